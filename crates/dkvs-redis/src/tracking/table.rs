//! The keys that clients have read, with an entry for each key and client.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::{Sighting, key_order};
use tokio::time::Instant;

use super::UNFOLLOWED_FOR;
use super::reader::TrackedCommand;

/// The approximate memory of an entry in all indexes, beside its key.
const ENTRY_LEN: usize = 384;

/// Numbers the entries in the order in which they were made.
pub(crate) type Serial = u64;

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
    /// The last command that has found or made this `revision`, a number that each write of a key in a bundle changes.
    pub(super) tracked: TrackedCommand,
    pub(super) revision: u64,
    pub(super) deadline: Option<Instant>,
    /// Set while the reader's [own write](super::no_loop) of the key is being committed.
    pub(super) is_shielded: bool,
}

/// Keys sort as in a bundle's directory, by a hash called their *order*. So the task that compares a bundle's versions
/// can skip the subtrees without tracked keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    scope: Scope,
    order: u64,
    key: Bytes,
    reader: u64,
}

impl Entry {
    pub(super) fn new(tracked: &TrackedCommand, revision: u64, lasts: Option<Duration>) -> Self {
        let deadline = lasts.and_then(|lasts| Instant::now().checked_add(lasts));
        Self { tracked: tracked.clone(), revision, deadline, is_shielded: false }
    }

    pub(super) fn sighted(tracked: &TrackedCommand, sighting: Sighting) -> Self {
        // A key may outlive its expiry by a grace period, during which the client should not reread it in a tight loop.
        let lasts =
            sighting.ttl_ms.map(|ms| if ms == 0 { UNFOLLOWED_FOR } else { Duration::from_millis(ms) });
        Self::new(tracked, sighting.revision, lasts)
    }
}

impl Table {
    pub(super) fn new(len_max: usize) -> Self {
        Self { len_max, ..Self::default() }
    }

    /// Adds an entry. Returns the reader's earlier entry for the key if that has another revision, and the caller must
    /// remove it.
    pub(super) fn insert(&mut self, scope: Scope, key: &[u8], entry: Entry) -> Option<Serial> {
        // The key is copied, because a slice would pin the whole request buffer.
        let key = Bytes::copy_from_slice(key);
        let place = Place { scope, order: key_order(&key), key, reader: entry.tracked.reader.id };
        if let Some((_, known)) = self.by_place.get(&place).and_then(|serial| self.entries.get_mut(serial))
            && known.revision == entry.revision
        {
            known.tracked = entry.tracked;
            return None;
        }
        self.last_serial += 1;
        let serial = self.last_serial;
        self.len += ENTRY_LEN + place.key.len();
        self.by_reader.insert((place.reader, serial));
        self.by_deadline.extend(entry.deadline.map(|deadline| (deadline, serial)));
        self.entries.insert(serial, (place.clone(), entry));
        self.by_place.insert(place, serial)
    }

    /// Returns the entry with its key.
    pub(super) fn remove(&mut self, serial: Serial) -> Option<(Bytes, Entry)> {
        let (place, entry) = self.entries.remove(&serial)?;
        self.len -= ENTRY_LEN + place.key.len();
        self.by_reader.remove(&(place.reader, serial));
        if let Some(deadline) = entry.deadline {
            self.by_deadline.remove(&(deadline, serial));
        }
        if self.by_place.get(&place) == Some(&serial) {
            self.by_place.remove(&place);
        }
        Some((place.key, entry))
    }

    pub(super) fn count(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_overfull(&self) -> bool {
        self.len > self.len_max
    }

    pub(super) fn last_serial(&self) -> Serial {
        self.last_serial
    }

    pub(super) fn get(&self, serial: Serial) -> Option<&Entry> {
        self.entries.get(&serial).map(|(_, entry)| entry)
    }

    /// One reader's entry for a key.
    pub(super) fn find(&mut self, scope: Scope, key: &Bytes, reader: u64) -> Option<(Serial, &mut Entry)> {
        let serial = *self.by_place.get(&Place { scope, order: key_order(key), key: key.clone(), reader })?;
        self.entries.get_mut(&serial).map(|(_, entry)| (serial, entry))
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
        self.among(scope, 0..=u64::MAX).next().map(|(_, serial)| serial)
    }

    /// The entries of all readers of a key.
    pub(super) fn serials_of(&self, scope: Scope, key: &Bytes) -> Vec<Serial> {
        let order = key_order(key);
        self.among(scope, order..=order)
            .filter(|(other, _)| *other == key)
            .map(|(_, serial)| serial)
            .collect()
    }

    /// The entries whose keys have these orders, each with its key.
    pub(super) fn among(
        &self,
        scope: Scope,
        orders: RangeInclusive<u64>,
    ) -> impl Iterator<Item = (&Bytes, Serial)> {
        let first = Place { scope, order: *orders.start(), key: Bytes::new(), reader: 0 };
        let places = self.by_place.range(first..);
        let places =
            places.take_while(move |(place, _)| place.scope == scope && place.order <= *orders.end());
        places.map(|(place, serial)| (&place.key, *serial))
    }

    /// The entries with these serials, each with its scope and its order.
    pub(super) fn places(
        &self,
        serials: RangeInclusive<Serial>,
    ) -> impl Iterator<Item = (Serial, Scope, u64)> {
        self.entries.range(serials).map(|(serial, (place, _))| (*serial, place.scope, place.order))
    }
}
