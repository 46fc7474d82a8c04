//! A *record*: the page in which one commit logs its keys. This format is stored on disk, so it must never change.
//!
//! ```text
//!   entry         fields
//!   the first     u64 number | u64 cursor | u64 debt
//!   each other    u8 kind | [u64 stored expiry] | a key's entry, as in the directory          kind 1: a write
//!                 u8 kind | [u64 stored expiry] | u64 order | name                            kind 2: a deletion
//!                 u8 kind | u64 order | name                                                  kind 3: a mark
//! ```
//! The *stored expiry* is the tree key under which the directory still lists the key on a timeline. It is present if
//! the kind has the bit 0x80.

use std::ops::Range;

use dkvs_proto::page::key_of;

use crate::collections::bundle::entry::KeyRecord;

/// The number of orders that keys can have, and so the way of the cursor in one lap.
pub(crate) const LAP: u64 = 1 << 52;

const WRITE: u8 = 1;
const DELETION: u8 = 2;
const MARK: u8 = 3;
const STORED_EXPIRY_FLAG: u8 = 0x80;

/// The first entry of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Header {
    /// The record's place in its log. Parents see it as the key of the page.
    pub(crate) number: u64,
    /// How far the checkpoint has come, in orders. It keeps counting from lap to lap, and may wrap around.
    pub(crate) cursor: u64,
    /// How many orders the checkpoint lags behind the log.
    pub(crate) debt: u64,
}

/// What a record says of one key.
pub(super) struct Change<'a> {
    pub(super) order: u64,
    pub(super) name: &'a [u8],
    pub(super) stored_expiry: Option<u64>,
    pub(super) state: State<'a>,
}

pub(super) enum State<'a> {
    /// The key has this record, and these bytes as its value.
    Written(KeyRecord, &'a [u8]),
    Deleted,
    /// The directory has the key's state, so older records of it no longer count.
    Marked,
}

impl Header {
    pub(super) fn encode(self) -> Vec<u8> {
        [self.number, self.cursor, self.debt].map(u64::to_be_bytes).concat()
    }

    pub(super) fn decode(entry: &[u8]) -> Option<Self> {
        let ([number, cursor, debt], []) = entry.as_chunks() else { return None };
        let [number, cursor, debt] = [number, cursor, debt].map(|bytes| u64::from_be_bytes(*bytes));
        (debt <= LAP && number < u64::MAX / 2).then_some(Self { number, cursor, debt })
    }

    /// How many orders the checkpoint has passed between this record and a `later` one.
    pub(crate) fn way_to(self, later: Self) -> u64 {
        later.cursor.wrapping_sub(self.cursor)
    }

    /// Whether the checkpoint has passed an order between this record and a `later` one.
    pub(crate) fn passes(self, order: u64, later: Self) -> bool {
        order.wrapping_sub(self.cursor) % LAP < self.way_to(later)
    }

    /// The next `count` orders after the cursor: those up to the end of the directory, and those from its start.
    pub(crate) fn next_orders(self, count: u64) -> [Range<u64>; 2] {
        let start = self.cursor % LAP;
        let end = start + count.min(LAP);
        [start..end.min(LAP), 0..end.saturating_sub(LAP)]
    }
}

impl<'a> Change<'a> {
    pub(super) fn decode(entry: &'a [u8]) -> Option<Self> {
        let (kind, mut rest) = entry.split_first()?;
        let stored_expiry = match kind & STORED_EXPIRY_FLAG {
            0 => None,
            _ => Some(key_of(rest.split_off(..size_of::<u64>())?)),
        };
        let (name, state) = match kind & !STORED_EXPIRY_FLAG {
            WRITE => {
                KeyRecord::split(rest).map(|(name, record, value)| (name, State::Written(record, value)))?
            }
            DELETION => (rest.get(size_of::<u64>()..)?, State::Deleted),
            MARK => (rest.get(size_of::<u64>()..)?, State::Marked),
            _ => return None,
        };
        Some(Self { order: key_of(rest), name, stored_expiry, state }).filter(|change| change.order < LAP)
    }

    /// The tree key under which the directory will list the key on a timeline.
    pub(super) fn expiry(&self) -> Option<u64> {
        if let State::Written(record, _) = &self.state { record.expiry_key() } else { None }
    }
}

/// The entry that gives a key this record, or deletes it.
pub(crate) fn encode_change(
    order: u64,
    name: &[u8],
    record: Option<&KeyRecord>,
    stored_expiry: Option<u64>,
) -> Vec<u8> {
    let kind = if record.is_some() { WRITE } else { DELETION };
    let mut entry = Vec::with_capacity(change_len_max(name, record));
    entry.push(kind | stored_expiry.map_or(0, |_| STORED_EXPIRY_FLAG));
    entry.extend(stored_expiry.into_iter().flat_map(u64::to_be_bytes));
    match record {
        Some(record) => record.encode_into(name, &mut entry),
        None => entry.extend([&order.to_be_bytes()[..], name].concat()),
    }
    entry
}

pub(crate) fn change_len_max(name: &[u8], record: Option<&KeyRecord>) -> usize {
    1 + size_of::<u64>() + record.map_or(size_of::<u64>() + name.len(), |record| record.len_max(name))
}

pub(crate) fn encode_mark(order: u64, name: &[u8]) -> Vec<u8> {
    [&[MARK][..], &order.to_be_bytes(), name].concat()
}
