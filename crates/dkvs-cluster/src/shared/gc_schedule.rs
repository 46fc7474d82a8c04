//! Decides when this server leads a cycle of tombstone GC, so that the messages per delete do not grow with the
//! cluster.
//!
//! A cycle calls every server, however few keys it has. So in a large cluster each leader has one *time slot* in a
//! *lap* of GC intervals, and waits until it has several keys for each server. A few tombstones take little
//! space, and can wait.
//!
//! ```text
//!   servers   a slot every   keys that fill a cycle   fewer keys wait for at most    (with the default interval)
//!   3         10 s           1                        10 s
//!   30        70 s           240                      8 minutes
//!   500       21 minutes     4,000                    2 days
//! ```

use crate::shared::peers::Peers;

const KEYS_PER_SERVER: usize = 8;

/// The keys of a batch in a small cluster.
const BATCH_KEYS_MIN: usize = 2_048;

/// The keys of a batch if some peer is distant (in another datacenter, or at least 20 ms away), because the path to it
/// may have little bandwidth.
const DISTANT_BATCH_KEYS_MIN: usize = 512;

/// The most concurrent calls in one phase. Each holds a copy of its batch's keys.
pub(crate) const CALLS_AT_ONCE: usize = 32;

/// One leader's schedule, for one kind of record.
#[derive(Default)]
pub(crate) struct GcSchedule {
    /// The number of the next interval in its lap.
    interval: u32,
    /// The number of time slots that must pass before a cycle with few keys is allowed. The first cycle need not wait.
    slots_to_wait: u32,
}

impl GcSchedule {
    /// Advances the schedule; call it once per interval. Returns whether this interval is this server's time slot.
    pub(crate) fn next_interval(&mut self, peers: &Peers) -> bool {
        let has_time_slot = peers.has_time_slot(self.interval);
        self.interval = (self.interval + 1) % peers.intervals_per_lap();
        self.slots_to_wait = self.slots_to_wait.saturating_sub(has_time_slot.into());
        has_time_slot
    }

    /// The fewest keys that are worth a cycle in this time slot.
    pub(crate) fn keys_min(&self, peers: &Peers) -> usize {
        if self.slots_to_wait == 0 { 1 } else { full_cycle(peers) }
    }

    /// Notes a cycle that all servers have answered. A failed one is tried again in the next time slot.
    pub(crate) fn note_cycle(&mut self, peers: &Peers) {
        self.slots_to_wait = peers.intervals_per_lap();
    }
}

/// The number of keys in a batch, which share the messages of each phase.
pub(crate) fn batch_keys(peers: &Peers) -> usize {
    let has_distant = peers.others().any(|server| peers.is_distant(server));
    full_cycle(peers).max(if has_distant { DISTANT_BATCH_KEYS_MIN } else { BATCH_KEYS_MIN })
}

fn full_cycle(peers: &Peers) -> usize {
    KEYS_PER_SERVER * peers.ring.servers().len()
}
