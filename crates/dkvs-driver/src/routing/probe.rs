//! Probes that measure the [distance](super::distance) to a server. A *probe* is a read of no keys.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Answered, CallOptions, Endpoint};
use dkvs_proto::message::Request;
use dkvs_proto::message::client::{ClientRequest, ReadMany};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use crate::driver::Driver;
use crate::driver::config::TIMEOUT_DEFAULT;
use crate::error::QuorumKind;
use crate::routing::distance::{Measured, NEAR};
use crate::routing::snapshot::Snapshot;

/// The most probes in one measurement. The first may wait for a handshake, and any may be lost.
const PROBES_MAX: usize = 3;

/// How many servers a new client probes if it may be far from them.
const FIRST_PROBED_MAX: usize = 16;

/// New reads avoid a server whose answer has been pending for `silence_max / OVERDUE_SHARE`.
const OVERDUE_SHARE: u32 = 16;

/// A server's answer to a probe. The minimum by `Ord` is the best estimate of the distance: not busy, and then
/// quickest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Probed {
    is_busy: bool,
    pub(crate) took: Duration,
}

impl Driver {
    /// Notes that a server has answered a call that began at `began`.
    pub(crate) fn note_answer(&self, snapshot: &Snapshot, server: ServerIndex, began: Instant) {
        let now = Instant::now();
        if now - began >= NEAR && !self.local_servers(snapshot).contains(&server) {
            self.measure(snapshot, server, now);
        }
    }

    /// The servers that a new operation avoids, because earlier calls have waited for them longer than their distance
    /// explains. Reads switch early, as any owner will do. Writes keep their coordinator longer, because writes through
    /// two coordinators may become siblings.
    pub(crate) fn overdue(&self, snapshot: &Snapshot, kind: QuorumKind) -> Vec<SocketAddr> {
        let share = if kind == QuorumKind::Write { 1 } else { OVERDUE_SHARE };
        let silence = self.config().silence_max / share;
        let mut overdue = self.endpoint().overdue(silence);
        if kind == QuorumKind::Read {
            // The read cache's checks of an owner may be late too. A read that gave up on such a check must not wait
            // for the same owner again.
            self.with_cache(|cache| overdue.extend(cache.late_owners()));
        }
        if !snapshot.distances.has_far() {
            return overdue;
        }
        let now = Instant::now();
        for (server, Measured { round_trip, due, .. }) in snapshot.distances.far() {
            if due <= now {
                self.measure(snapshot, server, now);
            }
            // A far server is overdue only once its round trip has passed too.
            if let Ok(to) = snapshot.address_of(server)
                && overdue.contains(&to)
                && !self.endpoint().overdue(silence + round_trip).contains(&to)
            {
                overdue.retain(|other| *other != to);
            }
        }
        overdue
    }

    /// Probes some servers, and returns with the first answer. Without that, the first operation would mistake far
    /// servers for silent ones.
    pub(crate) async fn measure_distances(&self) {
        let snapshot = self.snapshot();
        let servers = snapshot.ring.servers().indices().take(FIRST_PROBED_MAX);
        let probes: FuturesUnordered<_> =
            servers.map(|server| self.probe(&snapshot, server, Duration::MAX)).collect();
        // Without an answer, the first operation finds out why.
        let _ = timeout(TIMEOUT_DEFAULT, probes.any(|probed| ready(probed.is_some()))).await;
    }

    /// Probes a server in the background, if that is due.
    fn measure(&self, snapshot: &Snapshot, server: ServerIndex, now: Instant) {
        let Some(before) = snapshot.distances.begin(server, now) else { return };
        // One probe is enough if it takes at most an eighth longer than the last measurement.
        let probed = self.probe(snapshot, server, (before * 9 / 8).max(NEAR));
        let distances = Arc::clone(&snapshot.distances);
        self.spawn(async move {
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
    ) -> impl Future<Output = Option<Probed>> + use<> {
        let endpoint = self.endpoint().clone();
        let timeout = self.timeout();
        let to = snapshot.address_of(server);
        let probe =
            ReadMany { ring: snapshot.ring.id(), owner: server, keys: Vec::new(), with_values: false };
        async move { quickest(&endpoint, to.ok()?, probe, timeout, expected).await }
    }
}

/// The quickest of a few probes, or the first that takes less than `expected`. `None` if the server is silent.
async fn quickest(
    endpoint: &Endpoint,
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
