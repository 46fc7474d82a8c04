//! The *log* of a bundle. A commit appends its keys to the log as one [record], which costs far less than a copy of
//! each key's leaf. The directory is only a *checkpoint*, which follows in slices.
//!
//! ```text
//!   the directory, by order    0 ──────────────────── cursor ══slice══> ──────────────────── 2^52
//!   its keys were written      ... a moment ago              a whole lap ago ...
//! ```
//! A *cursor* goes round the directory. A commit that moves it writes the logged keys that it passes to their leaves,
//! where many keys then share each new page. A key is *pending* from its record until the cursor passes it. After a
//! whole *lap*, no key of a record is pending, and the record leaves the log. A log without pending keys ends.
//!
//! The log is a part of the register's tree, below a [head] page. So owners replicate, repair and sweep it like any
//! pages, and only front ends [fold] it.
//!
//! # Invariants
//! - A key's state is that of its newest change if that is pending, and else that in the directory. The directory alone
//!   shows no single moment.
//! - The cursor moves in the same commit that writes the keys which it passes.
//! - A record stays until the cursor has made a whole lap.
//! - A commit that writes a pending key straight to the directory logs a *mark* for it, which ends its changes. Values
//!   with pages are always written so, because a page may have only one parent.

pub(crate) mod record;

pub(crate) mod head;

mod fold;

pub(crate) mod cache;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_proto::page::{Child, Page};
use parking_lot::Mutex;

use self::fold::{Fold, Record};
use self::head::parts_in;
use self::record::{Change, Header, LAP, State};
use super::entry::{KeyRecord, Timeline, order};

/// The lap of a small bundle takes this long at most, however little is logged.
pub(crate) const LAP_MS: u64 = 5_000;

/// The log of one version of a bundle.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    head: Page,
    fold: Arc<Mutex<Fold>>,
    first: Arc<Record>,
    last: Arc<Record>,
}

/// A key whose state the directory does not have yet.
#[derive(Clone, Debug)]
pub struct PendingKey {
    /// The key's place in the directory.
    pub order: u64,
    /// The key's name.
    pub name: Bytes,
    /// `None` if the key is deleted.
    pub record: Option<KeyRecord>,
    /// The tree key under which the directory still lists the key on a timeline.
    pub(crate) stored_expiry: Option<u64>,
}

impl Log {
    /// The bytes of its records.
    pub(crate) fn len(&self) -> usize {
        parts_in(&self.head).map(|part| part.len).sum()
    }

    /// The header of the last record.
    pub(crate) fn header(&self) -> Header {
        self.last.header
    }

    /// When the last record was made, by its writer's clock.
    pub(crate) fn written_at(&self) -> WallMs {
        self.last.page.id().made_at()
    }

    /// The key with this name, if it is pending.
    pub(crate) fn find(&self, name: &[u8]) -> Option<PendingKey> {
        let fold = self.fold.lock();
        let (record, change) = self.newest(&fold, order(name), name)?;
        PendingKey::of(record, change)
    }

    /// The first pending keys with these orders, as the directory sorts them. It ends at the first order after
    /// `count_max` keys, and returns that order too.
    pub(crate) fn pending(
        &self,
        orders: Range<u64>,
        count_max: usize,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> (Vec<PendingKey>, u64) {
        let fold = self.fold.lock();
        let mut keys = Vec::new();
        let mut by_name = BTreeMap::new();
        for (order, history) in fold.histories(orders.start.min(orders.end)..orders.end) {
            if keys.len() >= count_max {
                return (keys, order);
            }
            for (record, change) in self.pending_in(history) {
                by_name.entry(change.name).or_insert((record, change));
            }
            while let Some((name, (record, change))) = by_name.pop_first() {
                keys.extend(PendingKey::of(record, change).filter(|_| is_wanted(name)));
            }
        }
        (keys, orders.end)
    }

    /// How many more values expire before `time` than the directory's timeline says.
    pub(crate) fn further_due(&self, time: WallMs, is_wanted: impl Fn(&[u8]) -> bool) -> i64 {
        let is_due = |expiry: Option<u64>| expiry.is_some_and(|expiry| expiry < Timeline::Values.key(time));
        let fold = self.fold.lock();
        let mut count = 0;
        for record in self.records(&fold).filter(|record| is_due(record.first_expiry)) {
            for change in record.changes() {
                let further = i64::from(is_due(change.expiry())) - i64::from(is_due(change.stored_expiry));
                if further != 0 && self.is_newest(&fold, record, &change) && is_wanted(change.name) {
                    count += further;
                }
            }
        }
        count
    }

    /// The first `count` pending keys on a timeline that expire before `time`, each with its tree key there. A version
    /// that is no longer the newest may find too few.
    pub(crate) fn first_expiring(&self, timeline: Timeline, time: WallMs, count: usize) -> Vec<(u64, Bytes)> {
        let expiries = timeline.key(0)..timeline.key(time);
        self.fold.lock().first_expiring(expiries, count, self.last.header.number, |fold, record, change| {
            let key = (change.expiry()?, record.page.bytes().slice_ref(change.name));
            self.is_newest(fold, record, &change).then_some(key)
        })
    }

    /// The head's children that stay in the log once a record with this header follows.
    pub(crate) fn parts_before(&self, next: Header) -> Vec<Child> {
        let fold = self.fold.lock();
        let mut parts = Vec::from_iter(parts_in(&self.head));
        let ends = parts.iter().skip(1).map(|part| part.key - 1).chain([self.last.header.number]);
        let is_lapped = |end: &u64| fold.record(*end).is_some_and(|record| record.header.way_to(next) >= LAP);
        parts.drain(..ends.take_while(is_lapped).count());
        parts
    }

    /// Whether this is the same log as `other`, with at least its records.
    fn follows(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.fold, &other.fold) && self.last.header.number >= other.last.header.number
    }

    fn records<'f>(&self, fold: &'f Fold) -> impl Iterator<Item = &'f Arc<Record>> + use<'f> {
        (self.first.header.number..=self.last.header.number).filter_map(|number| fold.record(number))
    }

    fn newest<'f>(&self, fold: &'f Fold, order: u64, name: &[u8]) -> Option<(&'f Record, Change<'f>)> {
        self.pending_in(fold.history(order)).find(|(_, change)| change.name == name)
    }

    /// Whether a change of `record` gives its key the state that it has in this version.
    fn is_newest(&self, fold: &Fold, record: &Record, change: &Change<'_>) -> bool {
        self.newest(fold, change.order, change.name).is_some_and(|(newest, _)| newest.header == record.header)
    }

    /// The changes of a history that this version has, and that its checkpoint has not passed.
    fn pending_in<'f>(
        &self,
        history: impl Iterator<Item = (&'f Record, Change<'f>)>,
    ) -> impl Iterator<Item = (&'f Record, Change<'f>)> {
        let last = self.last.header;
        history
            .skip_while(move |(record, _)| record.header.number > last.number)
            .take_while(move |(record, change)| !record.header.passes(change.order, last))
    }
}

impl PendingKey {
    /// `None` for a mark.
    fn of(record: &Record, Change { order, name, stored_expiry, state }: Change<'_>) -> Option<Self> {
        let bytes = record.page.bytes();
        let record = match state {
            State::Written(mut record, value) => {
                record.value.bytes = bytes.slice_ref(value);
                Some(record)
            }
            State::Deleted => None,
            State::Marked => return None,
        };
        Some(Self { order, name: bytes.slice_ref(name), record, stored_expiry })
    }
}
