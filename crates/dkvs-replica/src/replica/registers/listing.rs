//! Lists the registers of one database for clients, with digests as in the [listing](crate::replica::listing) of keys.
//!
//! It seeks from one partition of the database to the next, which [`occupancy`](super::occupancy) names. So its cost
//! depends on the size of this database, and not on the others.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::merkle::{EntryHash, PartitionSet};
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::client::{List, Listed, ListedKey, Token};
use dkvs_proto::register::Head;
use dkvs_storage::{Contents, Keyspace, ScanLimit, Store, StoreError};

use super::occupancy::{SLOTS, Slot, slot_after, slot_at};
use crate::disk::{PARTITION_LEN, key_at, pages, partition_at, register, start_of};
use crate::replica::listing::{AT_ONCE_LEN_MAX, AT_ONCE_MAX, KEYS_LEN_MAX, RECORDS_MAX};
use crate::replica::{Replica, ReplicaError};

/// Scans of the store for one request. Each begins with a seek, which may wait for the disk.
const SCANS_MAX: usize = 64;

/// A scan reads at least this many entries, and this many times those that the last one had a use for.
const AT_ONCE_MIN: usize = 8;
const GROWTH: usize = 4;

/// What a request asks for.
struct Query {
    db: u8,
    /// Those in which the database may have registers.
    partitions: PartitionSet,
    last: Partition,
    records_max: usize,
    now: WallMs,
    expired_before: WallMs,
}

#[derive(Default)]
struct Findings {
    keys: Vec<ListedKey>,
    keys_len: usize,
    /// Entries of the database, also those that are not listed.
    looked_at: usize,
    /// The last storage key that was read, of any database.
    last_read: Option<Bytes>,
    is_done: bool,
    corrupt: Vec<Bytes>,
    empty: Vec<Range<Slot>>,
}

impl<T: Store> Replica<T> {
    /// Lists one page of the registers of a database, in a range of partitions. It leaves out values that expire before
    /// `expired_before`, which must be a time that no proposer would keep them for.
    ///
    /// # Errors
    /// When the next registers cannot be read: another owner has to be asked.
    pub async fn list_registers(
        self: &Rc<Self>,
        List { from, after, last, records_max, .. }: List,
        db: u8,
        expired_before: WallMs,
    ) -> Result<Listed, ReplicaError> {
        let after = if after.is_empty() { start_of(from) } else { register::place_of(&after) };
        let records_max = usize::try_from(records_max).unwrap_or(RECORDS_MAX).clamp(1, RECORDS_MAX);
        let (partitions, written) = self.state.borrow_mut().registers.census.occupancy.begin_listing(db);
        let query = Query { db, partitions, last, records_max, now: self.clock.now(), expired_before };
        if query.position_from(&after).is_none() {
            return Ok(Listed { keys: Vec::new(), reached: None });
        }
        let found = self.read(move |contents| query.run(contents, &after)).await?;
        self.state.borrow_mut().registers.census.occupancy.end_listing(&found.empty, &written);
        found.corrupt.iter().for_each(|place| self.check_for_corruption_in(Keyspace::Registers, place));
        let reached = match found.last_read {
            _ if found.is_done => None,
            Some(place) => Some(Token(key_at(&place).unwrap_or_default())),
            None => return Err(ReplicaError::Damaged),
        };
        Ok(Listed { keys: found.keys, reached })
    }
}

impl Query {
    fn run(&self, contents: &dyn Contents, after: &Bytes) -> Result<Findings, StoreError> {
        let mut found = Findings::default();
        let mut at_once = AT_ONCE_MIN;
        for _ in 0..SCANS_MAX {
            let Some(position) = self.position_from(found.last_read.as_ref().unwrap_or(after)) else {
                return Ok(Findings { is_done: true, ..found });
            };
            let entries_max = at_once.min(self.records_max - found.looked_at);
            let limit = ScanLimit { entries_max, bytes_max: AT_ONCE_LEN_MAX };
            let page = pages::outlines(contents, Keyspace::Registers, &position, limit)?;
            if page.entries.is_empty() && page.corruption.is_none() {
                found.empty.push(slot_after(&position)..SLOTS);
                return Ok(Findings { is_done: true, ..found });
            }
            let useful = self.add_page(&mut found, position, page.entries);
            at_once = (GROWTH * useful).clamp(AT_ONCE_MIN, AT_ONCE_MAX);
            let is_full = found.looked_at >= self.records_max || found.keys_len >= KEYS_LEN_MAX;
            if found.is_done || is_full || page.corruption.is_some() {
                break;
            }
        }
        Ok(found)
    }

    /// The scan position before the next register that the database may have in the range.
    fn position_from(&self, after: &Bytes) -> Option<Bytes> {
        let is_past_db = after.get(PARTITION_LEN).is_some_and(|db| *db > self.db);
        let from = partition_at(after).number().checked_add(is_past_db.into())?;
        let partition = self.partitions.next_from(Partition::new(from)).filter(|next| *next <= self.last)?;
        let mut position = start_of(partition).to_vec();
        position.extend(self.db.checked_sub(1).into_iter().flat_map(|before| [before, u8::MAX]));
        Some(Bytes::from(position).max(after.clone()))
    }

    /// Adds the entries that follow `position`. Returns how many were of the database, or have saved a seek.
    fn add_page(&self, found: &mut Findings, mut position: Bytes, entries: Vec<(Bytes, Bytes)>) -> usize {
        let mut useful = 0;
        for (place, bytes) in entries {
            let skipped = slot_after(&position)..slot_at(&place);
            found.empty.extend(Some(skipped).filter(|slots| !slots.is_empty()));
            let partition = partition_at(&place);
            if partition > self.last {
                found.is_done = true;
                break;
            }
            let is_wanted = place.get(PARTITION_LEN) == Some(&self.db);
            if is_wanted {
                self.add(found, &place, &bytes);
            }
            let saves_seek = partition != partition_at(&position) && self.partitions.contains(partition);
            useful += usize::from(is_wanted || saves_seek);
            found.last_read = Some(place.clone());
            position = place;
        }
        useful
    }

    fn add(&self, found: &mut Findings, place: &Bytes, bytes: &[u8]) {
        found.looked_at += 1;
        let fingerprint = match Head::read(bytes) {
            Ok(Head { is_damaged: true, .. }) => EntryHash::ZERO,
            Ok(Head { kind: None, .. }) => return,
            Ok(Head { expires: Some(expires), .. }) if expires < self.expired_before => return,
            // Only its proposer can tell whether it has expired.
            Ok(Head { expires: Some(expires), .. }) if expires < self.now => EntryHash::ZERO,
            Ok(head) => register::digest(place, Some(head)),
            Err(_) => {
                found.corrupt.push(place.clone());
                EntryHash::ZERO
            }
        };
        let key = place.slice(PARTITION_LEN..);
        found.keys_len += key.len();
        found.keys.push(ListedKey { key, fingerprint });
    }
}
