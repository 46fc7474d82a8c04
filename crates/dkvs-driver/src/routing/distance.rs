//! How far away the servers are, so that operations go to the nearest owners.
//!
//! A slow answer may be due to the network, to a disk or to other owners. So it only makes the client *probe* that
//! server, with reads of no keys. The quickest of a few probes is the distance. If all answers are quick, nothing is
//! measured, and all servers are equally near.
//!
//! Far servers get few requests, so they are probed again in the background: soon at first, and then ever more rarely.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Backoff;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::time::Instant;

/// Shorter round trips, and smaller differences, are ignored. Within a datacenter they reflect load, not distance.
pub(crate) const NEAR: Duration = Duration::from_millis(10);

/// Bounds of the time between two measurements of a server.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(32);

/// The servers of one ring that were measured.
#[derive(Default)]
pub(crate) struct Distances {
    measured: Mutex<BTreeMap<ServerIndex, Measured>>,
    /// Whether any server is far. If none is, operations skip the lock.
    has_far: AtomicBool,
}

#[derive(Clone, Copy)]
pub(crate) struct Measured {
    /// The measured round trip; zero for a near server.
    pub(crate) round_trip: Duration,
    /// No measurement begins before this.
    pub(crate) due: Instant,
    backoff: Backoff,
}

impl Distances {
    /// A copy for another ring. `index` maps each server to its index there.
    pub(crate) fn moved(&self, index: impl Fn(ServerIndex) -> Option<ServerIndex>) -> Self {
        let still = |(&server, &measured): (&ServerIndex, &Measured)| Some((index(server)?, measured));
        let measured = self.measured.lock().iter().filter_map(still).collect();
        Self { measured: Mutex::new(measured), has_far: self.has_far().into() }
    }

    /// The round trip to a server; zero for a near one.
    pub(crate) fn of(&self, server: ServerIndex) -> Duration {
        if !self.has_far() {
            return Duration::ZERO;
        }
        self.measured.lock().get(&server).map_or(Duration::ZERO, |it| it.round_trip)
    }

    /// Sorts by distance. Servers that are about equally far keep their order.
    pub(crate) fn nearest_first(&self, servers: &mut [ServerIndex]) {
        if !self.has_far() {
            return;
        }
        let measured = self.measured.lock();
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let distance = |server| measured.get(&server).map_or(0, |it| micros(it.round_trip));
        let mut ranked: SmallVec<[_; 8]> = servers.iter().map(|&server| (distance(server), server)).collect();
        let nearest = ranked.iter().map(|&(distance, _)| distance).min().unwrap_or_default();
        // Distances fall into bands that double in width. The sort is stable, so servers in one band keep their order.
        let band_width = micros(NEAR) + nearest / 2;
        ranked.sort_by_key(|(distance, _)| ((distance - nearest) / band_width).checked_ilog2());
        for (slot, (_, server)) in servers.iter_mut().zip(ranked) {
            *slot = server;
        }
    }

    pub(crate) fn has_far(&self) -> bool {
        self.has_far.load(Ordering::Relaxed)
    }

    pub(crate) fn far(&self) -> Vec<(ServerIndex, Measured)> {
        let measured = self.measured.lock();
        measured
            .iter()
            .filter(|(_, it)| !it.round_trip.is_zero())
            .map(|(&server, &it)| (server, it))
            .collect()
    }

    /// Claims a measurement if one is due, and returns the distance so far.
    pub(crate) fn begin(&self, server: ServerIndex, now: Instant) -> Option<Duration> {
        let mut measured = self.measured.lock();
        let it = measured.entry(server).or_insert(Measured {
            round_trip: Duration::ZERO,
            due: now,
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
        });
        if now < it.due {
            return None;
        }
        // This keeps a second measurement from beginning meanwhile. `end` sets the real time.
        it.due = now + PAUSE_MAX;
        Some(it.round_trip)
    }

    /// Ends a measurement. `None` leaves the distance as it is.
    pub(crate) fn end(&self, server: ServerIndex, round_trip: Option<Duration>, now: Instant) {
        let mut measured = self.measured.lock();
        let Some(it) = measured.get_mut(&server) else { return };
        let round_trip =
            round_trip.map_or(it.round_trip, |took| if took < NEAR { Duration::ZERO } else { took });
        let has_changed = round_trip.is_zero() != it.round_trip.is_zero();
        if has_changed {
            it.backoff.reset();
        } else {
            it.backoff.grow();
        }
        it.round_trip = round_trip;
        it.due = now + it.backoff.pause();
        self.has_far.store(measured.values().any(|it| !it.round_trip.is_zero()), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_that_are_about_equally_far_keep_their_order() {
        for (round_trips_ms, order) in
            [([9, 1, 4, 0], [0, 1, 2, 3]), ([120, 4, 30, 0], [1, 3, 2, 0]), ([95, 200, 80, 81], [0, 2, 3, 1])]
        {
            let (distances, now) = (Distances::default(), Instant::now());
            let mut servers = [0, 1, 2, 3].map(ServerIndex::new);
            for (server, ms) in servers.into_iter().zip(round_trips_ms) {
                distances.begin(server, now);
                distances.end(server, Some(Duration::from_millis(ms)), now);
            }
            distances.nearest_first(&mut servers);
            assert_eq!(servers.map(ServerIndex::number), order, "{round_trips_ms:?}");
        }
    }
}
