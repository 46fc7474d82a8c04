//! The schedule by which a front end *probes* the other front ends, that is, checks whether they are up. Its
//! *neighbors* are up to four servers, chosen by their place in the list of servers.
//!
//! In a small cluster all are probed in every interval. In a larger one the neighbors are probed round robin, and so
//! are the rest, more slowly. Each server that is found down, or up again, triggers a few more probes at once. So a
//! single failure costs a few probes, and a network partition is known within seconds.

use std::sync::Arc;
use std::time::Duration;

use dkvs_core::membership::neighbors::{NEIGHBORS_MAX, intervals_per_lap};

use super::outbox::{Outbox, Peer};

pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Once in this many intervals, the server with the oldest probe is probed, even if it is no neighbor and seemed
/// healthy.
const DISTANT_INTERVALS: u64 = 5;

/// Requests the probes of the interval with this number.
pub(super) fn of_interval(outboxes: &[Arc<Outbox>], interval: u64, wants_all: bool) {
    if wants_all || intervals_per_lap(outboxes.len()) == 1 {
        return outboxes.iter().for_each(|outbox| outbox.request_probe());
    }
    let is_amiss = |peer: Peer| !peer.is_up() || peer.address.is_some() && !peer.takes_clients();
    // Each interval probes one neighbor, and one server that is down or has stopped taking clients.
    oldest(outboxes, 1, Outbox::is_neighbor);
    oldest(outboxes, 1, |outbox| is_amiss(outbox.peer()));
    if interval == 0 {
        oldest(outboxes, NEIGHBORS_MAX, Outbox::is_neighbor);
    } else if interval.is_multiple_of(DISTANT_INTERVALS) {
        oldest(outboxes, 1, |_| true);
    }
}

/// Probes more servers after one was found up or down, because others may have changed with it.
pub(super) fn after_change(outboxes: &[Arc<Outbox>], is_up: bool) {
    oldest(outboxes, NEIGHBORS_MAX, |outbox| outbox.peer().is_up() != is_up);
}

/// Requests probes of the `count` wanted servers whose last probes are the oldest.
fn oldest(outboxes: &[Arc<Outbox>], count: usize, is_wanted: impl Fn(&Outbox) -> bool) {
    let mut wanted: Vec<_> = outboxes.iter().filter(|outbox| is_wanted(outbox)).collect();
    wanted.sort_by_cached_key(|outbox| outbox.probe_requested());
    for outbox in wanted.into_iter().take(count) {
        outbox.queue_probe();
    }
}
