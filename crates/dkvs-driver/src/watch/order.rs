//! Orders two states of a quorum key.
//!
//! Version vectors order them, with two exceptions. An expiry changes no vector, so if the vectors are equal, the state
//! with fewer values is later. And tombstone GC erases a vector: a state that lacks some *events*, the writes that a
//! vector counts, may be later, or may not have received them yet. Only a read of all owners can decide which.

use dkvs_core::causal::version::VersionVector;
use dkvs_proto::context;

use crate::quorum_keys::got::Got;

/// The parts of a state that determine its order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StateVersion {
    pub(super) events: VersionVector,
    /// The values that have not expired.
    pub(super) live: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Earlier,
    Same,
    Later,
    /// The state is later only if all owners hold it.
    Unproven,
}

impl StateVersion {
    pub(super) fn of(got: &Got) -> Self {
        Self { events: context::read(got.context().as_bytes()).unwrap_or_default(), live: got.live() }
    }

    /// Orders the result of a read that began after `known` was seen.
    pub(super) fn against(&self, known: &Self) -> Order {
        let has_new_actors_only = || self.events.iter().all(|dot| known.events.counter(dot.actor) == 0);
        if self.events == known.events {
            if self.live < known.live { Order::Later } else { Order::Same }
        } else if self.events.descends_from(&known.events) {
            Order::Later
        } else if self.events.is_empty() {
            // This state has no record: either tombstone GC has removed it, or its owners have not received it yet.
            if known.live == 0 { Order::Same } else { Order::Unproven }
        } else if known.events.descends_from(&self.events) {
            Order::Earlier
        } else if known.live == 0 && has_new_actors_only() {
            // The known state has no value to lose. The new one has only writes by coordinators that the known state
            // has never seen, so none of them can have been replaced.
            Order::Later
        } else {
            Order::Unproven
        }
    }

    /// Whether `known` has events, and this state has all of them. Then this state is not earlier, however long ago it
    /// was read.
    pub(super) fn builds_on(&self, known: &Self) -> bool {
        !known.events.is_empty() && self.events.descends_from(&known.events)
    }
}

#[cfg(test)]
mod tests {
    use dkvs_core::causal::version::{Actor, Dot};

    use super::Order::{Earlier, Later, Same, Unproven};
    use super::*;

    fn version(([a, b], live): ([u64; 2], usize)) -> StateVersion {
        let dot = |(epoch, counter)| Dot { actor: Actor { incarnation: 1, epoch }, counter };
        StateVersion {
            events: [(1, a), (2, b)].into_iter().filter(|(_, counter)| *counter > 0).map(dot).collect(),
            live,
        }
    }

    #[test]
    fn only_all_owners_can_tell_a_collected_tombstone_from_a_late_write() {
        let (value, deleted) = (([2, 0], 1), ([2, 0], 0));
        for (known, found, order) in [
            (value, value, Same),
            (value, deleted, Later),
            (deleted, value, Same),
            (value, ([2, 1], 2), Later),
            (value, ([1, 0], 1), Earlier),
            (deleted, ([1, 0], 1), Earlier),
            (value, ([0, 0], 0), Unproven),
            (deleted, ([0, 0], 0), Same),
            (value, ([0, 1], 1), Unproven),
            (deleted, ([0, 1], 1), Later),
            (deleted, ([1, 1], 2), Unproven),
        ] {
            assert_eq!(version(found).against(&version(known)), order, "{found:?} after {known:?}");
        }
    }
}
