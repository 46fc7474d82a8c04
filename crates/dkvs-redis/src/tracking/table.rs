//! The keys that clients have read, with an entry for each key and client.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::UNFOLLOWED_FOR;
use super::reader::TrackedCommand;

/// The approximate memory of an entry in all indexes, beside its key.
const ENTRY_LEN: usize = 384;

/// Numbers the entries in the order in which they were made.
pub(super) type Serial = u64;

#[derive(Default)]
pub(super) struct Table {
    entries: BTreeMap<Serial, (Place, Entry)>,
    by_place: BTreeMap<Place, Serial>,
    by_reader: BTreeSet<(u64, Serial)>,
    by_deadline: BTreeSet<(Instant, Serial)>,
    last_serial: Serial,
    len: usize,
    len_max: usize,
}

/// A namespace of keys: one bundle, or all databases outside bundles. The latter are *unfollowed*: a front end does not
/// see what others write to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    Unfollowed,
    Bundle(u8),
}

pub(super) struct Entry {
    /// The last command that has read the key.
    pub(super) tracked: TrackedCommand,
    pub(super) deadline: Option<Instant>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    scope: Scope,
    key: Bytes,
    reader: u64,
}

impl Entry {
    pub(super) fn new(tracked: &TrackedCommand, lasts: Option<Duration>) -> Self {
        Self { tracked: tracked.clone(), deadline: lasts.and_then(|lasts| Instant::now().checked_add(lasts)) }
    }

    pub(super) fn until_expiry(tracked: &TrackedCommand, ttl_ms: Option<u64>) -> Self {
        // A key may outlive its expiry by a grace period, during which the client should not reread it in a tight loop.
        Self::new(tracked, ttl_ms.map(|ms| if ms == 0 { UNFOLLOWED_FOR } else { Duration::from_millis(ms) }))
    }
}

impl Table {
    pub(super) fn new(len_max: usize) -> Self {
        Self { len_max, ..Self::default() }
    }

    /// Adds an entry. If the reader has one for the key, that keeps its deadline.
    pub(super) fn insert(&mut self, scope: Scope, key: &[u8], entry: Entry) {
        // The key is copied, because a slice would pin the whole request buffer.
        let place = Place { scope, key: Bytes::copy_from_slice(key), reader: entry.tracked.reader.id };
        if let Some((_, known)) = self.by_place.get(&place).and_then(|serial| self.entries.get_mut(serial)) {
            known.tracked = entry.tracked;
            return;
        }
        self.last_serial += 1;
        let serial = self.last_serial;
        self.len += ENTRY_LEN + place.key.len();
        self.by_reader.insert((place.reader, serial));
        self.by_deadline.extend(entry.deadline.map(|deadline| (deadline, serial)));
        self.entries.insert(serial, (place.clone(), entry));
        self.by_place.insert(place, serial);
    }

    /// Returns the entry with its key.
    pub(super) fn remove(&mut self, serial: Serial) -> Option<(Bytes, Entry)> {
        let (place, entry) = self.entries.remove(&serial)?;
        self.len -= ENTRY_LEN + place.key.len();
        self.by_reader.remove(&(place.reader, serial));
        if let Some(deadline) = entry.deadline {
            self.by_deadline.remove(&(deadline, serial));
        }
        self.by_place.remove(&place);
        Some((place.key, entry))
    }

    pub(super) fn count(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_overfull(&self) -> bool {
        self.len > self.len_max
    }

    /// One reader's entry for a key.
    pub(super) fn find(&self, scope: Scope, key: &Bytes, reader: u64) -> Option<Serial> {
        self.by_place.get(&Place { scope, key: key.clone(), reader }).copied()
    }

    pub(super) fn oldest(&self) -> Option<Serial> {
        self.entries.keys().next().copied()
    }

    pub(super) fn first_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    pub(super) fn first_due(&self, now: Instant) -> Option<Serial> {
        self.by_deadline.first().filter(|(deadline, _)| *deadline <= now).map(|(_, serial)| *serial)
    }

    pub(super) fn first_of_reader(&self, reader: u64) -> Option<Serial> {
        self.by_reader.range((reader, 0)..=(reader, Serial::MAX)).next().map(|(_, serial)| *serial)
    }

    pub(super) fn first_in(&self, scope: Scope) -> Option<Serial> {
        let mut later = self.by_place.range(Place { scope, key: Bytes::new(), reader: 0 }..);
        later.next().filter(|(place, _)| place.scope == scope).map(|(_, serial)| *serial)
    }

    /// The entries of all readers of a key.
    pub(super) fn serials_of(&self, scope: Scope, key: &Bytes) -> Vec<Serial> {
        let place = |reader| Place { scope, key: key.clone(), reader };
        self.by_place.range(place(0)..=place(u64::MAX)).map(|(_, serial)| *serial).collect()
    }
}
