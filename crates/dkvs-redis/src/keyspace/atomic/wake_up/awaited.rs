//! The *counts* that blocked clients wait for in one register, and which of them are *due* to be recomputed. A count is
//! a command that says how much a key has to offer, such as the length of a list. A result above zero wakes clients.
//!
//! One task of the front end follows the register, and may skip some of its versions. A count is due when it is new,
//! and when its key differs from the last version that the task saw.
//!
//! A nonzero count is due after any change of the register, even if its key looks the same. Suppose that a list has one
//! element, and a client is woken. Another client pops the element first, so the woken one goes back to sleep. Then the
//! same element is pushed again. If the task skips the version with the empty list, it sees no change of the key, and
//! only a new result wakes the sleeper.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;
use dkvs_commands::transaction::key_order;
use dkvs_commands::{Command, Reply};
use dkvs_transaction::failure::Failure;
use tokio::sync::watch;

/// A count's latest result. `None` until it is first computed.
pub(super) type Counted = Option<Result<Reply, Failure>>;

#[derive(Default)]
pub(super) struct Awaited {
    counts: BTreeMap<CountId, Count>,
    last_number: u64,
    /// The due counts, oldest first. Some may have been removed from `counts`.
    due: VecDeque<CountId>,
    /// The counts whose latest result is not 0, unless a new version has made them due since.
    nonzero: BTreeSet<CountId>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CountId {
    /// The key's *order*: the hash by which a bundle's directory sorts it.
    order: u64,
    /// A serial number, which tells apart the counts of keys with the same order.
    number: u64,
}

struct Count {
    key: Bytes,
    command: Command,
    is_due: bool,
    counted: watch::Sender<Counted>,
}

impl Awaited {
    pub(super) fn add(&mut self, key: Bytes, command: Command, counted: watch::Sender<Counted>) -> CountId {
        self.last_number += 1;
        let id = CountId { order: key_order(&key), number: self.last_number };
        self.counts.insert(id, Count { key, command, is_due: false, counted });
        self.mark(id);
        id
    }

    pub(super) fn remove(&mut self, id: CountId) {
        self.counts.remove(&id);
        self.nonzero.remove(&id);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    pub(super) fn has_key_in(&self, orders: RangeInclusive<u64>) -> bool {
        self.ids_in(orders).next().is_some()
    }

    /// Takes note of a new version, in which the keys with these orders have changed.
    pub(super) fn mark_changed(&mut self, orders: &BTreeSet<u64>) {
        let mut ids = std::mem::take(&mut self.nonzero);
        ids.extend(orders.iter().flat_map(|order| self.ids_in(*order..=*order)));
        for id in ids {
            self.mark(id);
        }
    }

    pub(super) fn mark_all(&mut self) {
        self.due.retain(|id| self.counts.contains_key(id));
        for id in Vec::from_iter(self.counts.keys().copied()) {
            self.mark(id);
        }
    }

    /// Makes a count due, unless it is due already.
    pub(super) fn mark(&mut self, id: CountId) {
        if let Some(count) = self.counts.get_mut(&id)
            && !count.is_due
        {
            count.is_due = true;
            self.due.push_back(id);
        }
    }

    /// An upper bound on the number of counts that are due.
    pub(super) fn due_len(&self) -> usize {
        self.due.len()
    }

    /// Removes the next due count from the queue, and returns it with its key and its command.
    pub(super) fn pop_due(&mut self) -> Option<(CountId, Bytes, Command)> {
        loop {
            let id = self.due.pop_front()?;
            if let Some(count) = self.counts.get_mut(&id) {
                count.is_due = false;
                return Some((id, count.key.clone(), count.command.clone()));
            }
        }
    }

    /// Sends a count's new result to those who wait for it.
    pub(super) fn tell(&mut self, id: CountId, counted: Result<Reply, Failure>) {
        let Some(count) = self.counts.get(&id) else { return };
        if !matches!(counted, Ok(Reply::Integer(0))) {
            self.nonzero.insert(id);
        }
        count.counted.send_replace(Some(counted));
    }

    pub(super) fn fail_all(&self, failure: &Failure) {
        for count in self.counts.values() {
            count.counted.send_replace(Some(Err(failure.clone())));
        }
    }

    fn ids_in(&self, orders: RangeInclusive<u64>) -> impl Iterator<Item = CountId> {
        let first = CountId { order: *orders.start(), number: 0 };
        let last = CountId { order: *orders.end(), number: u64::MAX };
        self.counts.range(first..=last).map(|(id, _)| *id)
    }
}
