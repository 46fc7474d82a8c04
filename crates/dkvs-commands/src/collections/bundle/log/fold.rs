//! A *fold* is the index of one log's records in memory. It only grows at its end, and each change links to the one
//! before with the same order. So one fold serves all recent versions of a bundle: a reader of an older version passes
//! over the newer changes.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter::successors;
use std::ops::Range;
use std::sync::Arc;

use dkvs_proto::page::{Child, Page};

use super::record::{Change, Header, LAP};

/// A record stays in the fold for this part of a lap after the checkpoint has passed it, for readers that lag.
const LINGERING: u64 = LAP / 16;

#[derive(Debug, Default)]
pub(super) struct Fold {
    /// Consecutive records. None leaves while a reader holds it or an older one.
    records: VecDeque<Arc<Record>>,
    /// The newest change with each order.
    newest: BTreeMap<u64, Place>,
    /// The changes that have an expiry, by its tree key. Outdated ones stay until a search meets them.
    timelines: BTreeSet<(u64, Place)>,
    /// The bytes of the records.
    pub(super) len: usize,
}

#[derive(Debug)]
pub(super) struct Record {
    pub(super) page: Page,
    pub(super) header: Header,
    /// The lowest expiry or stored expiry of its keys, as a tree key.
    pub(super) first_expiry: Option<u64>,
    /// For each change, the one before with the same order.
    earlier: Vec<Option<Place>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    number: u64,
    index: u32,
}

impl Record {
    pub(super) fn changes(&self) -> impl Iterator<Item = Change<'_>> {
        self.page.entries().skip(1).filter_map(Change::decode)
    }

    pub(super) fn change(&self, index: usize) -> Option<Change<'_>> {
        Change::decode(self.page.entry(index + 1)?)
    }
}

impl Fold {
    pub(super) fn record(&self, number: u64) -> Option<&Arc<Record>> {
        let index = number.checked_sub(self.records.front()?.header.number)?;
        self.records.get(usize::try_from(index).ok()?)
    }

    /// The record that a link leads to. Another log has other pages under the same numbers.
    pub(super) fn record_at(&self, link: Child) -> Option<&Arc<Record>> {
        self.record(link.key).filter(|record| record.page.id() == link.id)
    }

    /// Adds the record that follows `previous` in a log, unless the fold has it already, or ends otherwise.
    /// `None` if it is malformed.
    pub(super) fn push(&mut self, page: Page, previous: Option<Child>) -> Option<()> {
        let last = self.records.back();
        if last.map(|last| last.page.id()) != previous.map(|previous| previous.id) {
            return Some(());
        }
        let header = Header::decode(page.entry(0)?)?;
        if last.is_some_and(|last| last.header.number + 1 != header.number) {
            return None;
        }
        let changes: Vec<_> = page.entries().skip(1).map(Change::decode).collect::<Option<_>>()?;
        let first_expiry =
            changes.iter().flat_map(|change| [change.expiry(), change.stored_expiry]).flatten().min();
        let link = |(change, index): (&Change<'_>, u32)| {
            let place = Place { number: header.number, index };
            self.timelines.extend(change.expiry().map(|expiry| (expiry, place)));
            self.newest.insert(change.order, place)
        };
        let earlier = changes.iter().zip(0..).map(link).collect();
        self.len += page.bytes().len();
        self.records.push_back(Arc::new(Record { page, header, first_expiry, earlier }));
        Some(())
    }

    /// Drops the records that no reader needs.
    pub(super) fn prune(&mut self) {
        let Some(last) = self.records.back().map(|last| last.header) else { return };
        let is_unused = |first: &Arc<Record>| {
            first.header.way_to(last) >= LAP + LINGERING && Arc::strong_count(first) == 1
        };
        while self.records.front().is_some_and(is_unused)
            && let Some(record) = self.records.pop_front()
        {
            self.len -= record.page.bytes().len();
            for (change, index) in record.changes().zip(0..) {
                if let Some(expiry) = change.expiry() {
                    self.timelines.remove(&(expiry, Place { number: record.header.number, index }));
                }
                if let Entry::Occupied(newest) = self.newest.entry(change.order)
                    && newest.get().number == record.header.number
                {
                    newest.remove();
                }
            }
        }
    }

    /// The first `count` keys with these expiries, among the changes up to the record `last`. `current` returns `None`
    /// for a change that is outdated, and so will be in all later versions.
    pub(super) fn first_expiring<K>(
        &mut self,
        expiries: Range<u64>,
        count: usize,
        last: u64,
        current: impl Fn(&Self, &Record, Change<'_>) -> Option<K>,
    ) -> Vec<K> {
        let mut keys = Vec::new();
        let mut outdated = Vec::new();
        let range = (expiries.start, Place::default())..(expiries.end, Place::default());
        for &(expiry, place) in self.timelines.range(range).filter(|(_, place)| place.number <= last) {
            if keys.len() == count {
                break;
            }
            let change = self.changes_from(Some(place)).next();
            match change.and_then(|(record, change)| current(self, record, change)) {
                Some(key) => keys.push(key),
                None => outdated.push((expiry, place)),
            }
        }
        for entry in &outdated {
            self.timelines.remove(entry);
        }
        keys
    }

    /// The changes with this order, the newest first.
    pub(super) fn history(&self, order: u64) -> impl Iterator<Item = (&Record, Change<'_>)> {
        self.changes_from(self.newest.get(&order).copied())
    }

    /// Like [`history`](Self::history), for each of these orders that has changes.
    pub(super) fn histories(
        &self,
        orders: Range<u64>,
    ) -> impl Iterator<Item = (u64, impl Iterator<Item = (&Record, Change<'_>)>)> {
        self.newest.range(orders).map(|(order, place)| (*order, self.changes_from(Some(*place))))
    }

    fn changes_from(&self, place: Option<Place>) -> impl Iterator<Item = (&Record, Change<'_>)> {
        let find = |place: Option<Place>| Some((&**self.record(place?.number)?, place?.index as usize));
        successors(find(place), move |(record, index)| find(record.earlier[*index]))
            .filter_map(|(record, index)| Some((record, record.change(index)?)))
    }
}
