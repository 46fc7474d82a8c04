//! How far away the servers are, so that operations go to the nearest owners.
//!
//! A slow answer may be due to the network, to a disk or to other owners. So it only makes the client *probe* that
//! server, with reads of no keys. The quickest of a few probes is the distance. If all answers are quick, nothing is
//! measured, and all servers are equally near.
//!
//! Far servers get few requests, so they are probed again in the background: soon at first, and then ever more rarely.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Answered, CallOptions, Endpoint, Socket};
use dkvs_proto::message::Request;
use dkvs_proto::message::client::{ClientRequest, ReadMany};
use tokio::time::Instant;

use crate::client::Client;
use crate::error::QuorumKind;
use crate::lock;
use crate::snapshot::Snapshot;

/// Shorter round trips, and smaller differences, do not count. Within a datacenter they show the load, not the path.
pub(crate) const NEAR: Duration = Duration::from_millis(10);

/// The first probe may wait for a handshake, and any may be lost.
const PROBES_MAX: usize = 3;

/// Bounds of the time between two measurements of a server.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(32);

/// New reads avoid a server whose answer has been pending for `silence_max / OVERDUE_SHARE`.
const OVERDUE_SHARE: u32 = 16;

/// The servers of one ring that were measured.
#[derive(Default)]
pub(crate) struct Distances {
    measured: Mutex<BTreeMap<ServerIndex, Measured>>,
    /// Saves operations the lock.
    has_far: AtomicBool,
}

#[derive(Clone, Copy)]
struct Measured {
    /// Zero for a near server.
    round_trip: Duration,
    /// No measurement begins before this.
    due: Instant,
    pause: Duration,
}

/// A server's answer to a probe. A lesser one says more about its distance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Probed {
    is_busy: bool,
    pub(crate) took: Duration,
}

impl Distances {
    /// The same servers under the indices of another ring.
    pub(crate) fn moved(&self, index: impl Fn(ServerIndex) -> Option<ServerIndex>) -> Self {
        let still = |(&server, &measured): (&ServerIndex, &Measured)| Some((index(server)?, measured));
        let measured = lock(&self.measured).iter().filter_map(still).collect();
        Self { measured: Mutex::new(measured), has_far: self.has_far().into() }
    }

    /// The round trip to a server; zero for a near one.
    pub(crate) fn of(&self, server: ServerIndex) -> Duration {
        let measured = self.has_far().then(|| lock(&self.measured).get(&server).copied());
        measured.flatten().map_or(Duration::ZERO, |it| it.round_trip)
    }

    /// Sorts by distance. Servers that are about equally far keep their order.
    pub(crate) fn nearest_first(&self, servers: &mut [ServerIndex]) {
        if !self.has_far() {
            return;
        }
        let measured = lock(&self.measured);
        let distance = |server: &ServerIndex| measured.get(server).map_or(Duration::ZERO, |it| it.round_trip);
        let nearest = servers.iter().map(distance).min().unwrap_or_default();
        let step = (NEAR + nearest / 2).as_micros();
        servers.sort_by_key(|server| {
            (distance(server).saturating_sub(nearest).as_micros() / step).checked_ilog2()
        });
    }

    fn has_far(&self) -> bool {
        self.has_far.load(Ordering::Relaxed)
    }

    fn far(&self) -> Vec<(ServerIndex, Measured)> {
        let measured = lock(&self.measured);
        measured
            .iter()
            .filter(|(_, it)| !it.round_trip.is_zero())
            .map(|(&server, &it)| (server, it))
            .collect()
    }

    /// Claims a measurement if one is due, and returns the distance so far.
    fn begin(&self, server: ServerIndex, now: Instant) -> Option<Duration> {
        let mut measured = lock(&self.measured);
        let it = measured.entry(server).or_insert(Measured {
            round_trip: Duration::ZERO,
            due: now,
            pause: PAUSE_MIN,
        });
        (it.due <= now).then(|| {
            it.due = now + PAUSE_MAX;
            it.round_trip
        })
    }

    /// Ends a measurement. `None` leaves the distance as it is.
    fn end(&self, server: ServerIndex, round_trip: Option<Duration>, now: Instant) {
        let mut measured = lock(&self.measured);
        let Some(it) = measured.get_mut(&server) else { return };
        let round_trip =
            round_trip.map_or(it.round_trip, |took| if took < NEAR { Duration::ZERO } else { took });
        let has_changed = round_trip.is_zero() != it.round_trip.is_zero();
        let pause = if has_changed { PAUSE_MIN } else { (it.pause * 2).min(PAUSE_MAX) };
        *it = Measured { round_trip, due: now + pause, pause };
        self.has_far.store(measured.values().any(|it| !it.round_trip.is_zero()), Ordering::Relaxed);
    }
}

impl<S: Socket> Client<S> {
    /// Notes that a server has answered a call that began at `began`.
    pub(crate) fn note_answer(&self, snapshot: &Snapshot, server: ServerIndex, began: Instant) {
        let now = Instant::now();
        if now - began >= NEAR && !self.local_servers(snapshot).contains(&server) {
            self.measure(snapshot, server, now);
        }
    }

    /// The servers that a new operation avoids because earlier ones wait for them longer than their distance explains.
    /// Reads switch early, as any owner will do. Writes keep their coordinator longer, because writes through two
    /// coordinators may become siblings.
    pub(crate) fn overdue(&self, snapshot: &Snapshot, kind: QuorumKind) -> Vec<SocketAddr> {
        let share = if kind == QuorumKind::Write { 1 } else { OVERDUE_SHARE };
        let silence = self.config().silence_max / share;
        let mut overdue = self.endpoint().overdue(silence);
        if !snapshot.distances.has_far() {
            return overdue;
        }
        let now = Instant::now();
        for (server, Measured { round_trip, due, .. }) in snapshot.distances.far() {
            if due <= now {
                self.measure(snapshot, server, now);
            }
            if let Ok(to) = snapshot.address_of(server)
                && overdue.contains(&to)
                && !self.endpoint().overdue(silence + round_trip).contains(&to)
            {
                overdue.retain(|other| *other != to);
            }
        }
        overdue
    }

    /// Probes a server in the background, if that is due.
    fn measure(&self, snapshot: &Snapshot, server: ServerIndex, now: Instant) {
        let Some(before) = snapshot.distances.begin(server, now) else { return };
        let probed = self.probe(snapshot, server, (before * 9 / 8).max(NEAR));
        let distances = Arc::clone(&snapshot.distances);
        self.window(QuorumKind::Read).runtime.spawn(async move {
            let idle = probed.await.filter(|probed| !probed.is_busy);
            distances.end(server, idle.map(|probed| probed.took), Instant::now());
        });
    }

    /// Measures the round trip to a server, as [`quickest`] does.
    pub(crate) fn probe(
        &self,
        snapshot: &Snapshot,
        server: ServerIndex,
        expected: Duration,
    ) -> impl Future<Output = Option<Probed>> + use<S> {
        let (endpoint, timeout, to) = (self.endpoint().clone(), self.timeout(), snapshot.address_of(server));
        let probe =
            ReadMany { ring: snapshot.ring.id(), owner: server, keys: Vec::new(), with_values: false };
        async move { quickest(&endpoint, to.ok()?, probe, timeout, expected).await }
    }
}

/// The quickest of a few probes, or the first that takes less than `expected`. `None` if the server is silent.
async fn quickest<S: Socket>(
    endpoint: &Endpoint<S>,
    to: SocketAddr,
    probe: ReadMany,
    timeout: Duration,
    expected: Duration,
) -> Option<Probed> {
    let request = Request::Client(ClientRequest::ReadMany(probe));
    let mut best = None;
    for _ in 0..PROBES_MAX {
        let began = Instant::now();
        let answered = endpoint.ask(to, &request, CallOptions::until(began + timeout)).await;
        let Ok(Answered { is_busy, .. }) = answered else { break };
        let probed = Probed { is_busy, took: began.elapsed() };
        best = Some(best.map_or(probed, |best| probed.min(best)));
        if is_busy || probed.took < expected {
            break;
        }
    }
    best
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
