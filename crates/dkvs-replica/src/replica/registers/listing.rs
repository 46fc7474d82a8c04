//! Lists the registers of one database for clients, with digests as in the
//! [listing](crate::replica::quorum_keys::listing) of keys.
//!
//! A listing seeks from one partition of the database to the next, as given by [`occupancy`](super::occupancy). So its
//! cost depends on the size of this database, and not on the others. A *slot* is the place of one database within one
//! partition.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::merkle::PartitionSet;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::client::{List, Token};
use dkvs_proto::message::run::OwnRun;
use dkvs_storage::{Contents, Head, StoreError};

use super::occupancy::{SLOTS, Slot, slot_after, slot_at};
use crate::disk::{PARTITION_LEN, key_at, partition_at, register, start_of};
use crate::kind::{ListingTimes, RecordKind};
use crate::replica::listing_page::{AT_ONCE_MAX, Detail, Listing};
use crate::replica::{Replica, ReplicaError};

/// Scans of the store for one request. Each begins with a seek, which may wait for the disk.
const SCANS_MAX: usize = 64;

/// A scan reads at least `AT_ONCE_MIN` entries, and `GROWTH` times as many as were useful in the previous scan.
const AT_ONCE_MIN: usize = 8;
const GROWTH: usize = 4;

/// One request's walk through the partitions of a database.
struct DatabaseWalk {
    db: u8,
    /// The partitions in which the database may have registers.
    partitions: PartitionSet,
    last: Partition,
    listing: Listing,
    /// The last storage key that was read, of any database.
    last_read: Option<Bytes>,
    /// Whether the walk has passed partition `last`.
    is_done: bool,
    /// Slots that turned out to have no register. Later listings skip them.
    empty: Vec<Range<Slot>>,
}

impl Replica {
    pub(in crate::replica) async fn list_database(
        self: &Rc<Self>,
        List { from, after, last, records_max, .. }: List,
        db: u8,
        expired_before: WallMs,
        detail: Detail,
    ) -> Result<OwnRun, ReplicaError> {
        let after = if after.is_empty() { start_of(from) } else { register::storage_key_of(&after) };
        let times = ListingTimes { now: self.clock.now(), expired_before };
        let listing = Listing::new(RecordKind::Register, detail, records_max, times);
        let (partitions, written) = self.state.borrow_mut().registers.census.occupancy.begin_listing(db);
        let walk = DatabaseWalk {
            db,
            partitions,
            last,
            listing,
            last_read: None,
            is_done: false,
            empty: Vec::new(),
        };
        if walk.position_from(&after).is_none() {
            return Ok(walk.listing.finish(self, None));
        }
        let walk = self.read(move |contents| walk.run(contents, &after)).await?;
        self.state.borrow_mut().registers.census.occupancy.end_listing(&walk.empty, &written);
        let reached = match walk.last_read {
            _ if walk.is_done => None,
            Some(storage_key) => Some(Token(key_at(&storage_key).unwrap_or_default())),
            None => return Err(ReplicaError::Damaged),
        };
        Ok(walk.listing.finish(self, reached))
    }
}

impl DatabaseWalk {
    fn run(mut self, contents: &dyn Contents, after: &Bytes) -> Result<Self, StoreError> {
        let mut at_once = AT_ONCE_MIN;
        for _ in 0..SCANS_MAX {
            let Some(position) = self.position_from(self.last_read.as_ref().unwrap_or(after)) else {
                self.is_done = true;
                break;
            };
            let page = self.listing.scan(contents, &position, at_once)?;
            if page.entries.is_empty() && page.corruption.is_none() {
                self.empty.push(slot_after(&position)..SLOTS);
                self.is_done = true;
                break;
            }
            let useful = self.add_page(contents, position, page.entries)?;
            at_once = (GROWTH * useful).clamp(AT_ONCE_MIN, AT_ONCE_MAX);
            if self.is_done || self.listing.is_full() || page.corruption.is_some() {
                break;
            }
        }
        Ok(self)
    }

    /// The scan position before the next register that the database may have in the range.
    fn position_from(&self, after: &Bytes) -> Option<Bytes> {
        let is_past_db = after.get(PARTITION_LEN).is_some_and(|db| *db > self.db);
        let from = partition_at(after).number().checked_add(is_past_db.into())?;
        let partition = self.partitions.next_from(Partition::new(from)).filter(|next| *next <= self.last)?;
        let mut position = start_of(partition).to_vec();
        // A scan begins after its position, so place that near the end of the previous database.
        position.extend(self.db.checked_sub(1).into_iter().flat_map(|before| [before, u8::MAX]));
        Some(Bytes::from(position).max(after.clone()))
    }

    /// Adds the entries that follow `position`. Returns how many were of the database, or have saved a seek.
    fn add_page(
        &mut self,
        contents: &dyn Contents,
        mut position: Bytes,
        entries: Vec<(Bytes, Head)>,
    ) -> Result<usize, StoreError> {
        let mut useful = 0;
        for (storage_key, head) in entries {
            let skipped = slot_after(&position)..slot_at(&storage_key);
            if !skipped.is_empty() {
                self.empty.push(skipped);
            }
            let partition = partition_at(&storage_key);
            if partition > self.last {
                self.is_done = true;
                break;
            }
            let is_wanted = storage_key.get(PARTITION_LEN) == Some(&self.db);
            if is_wanted {
                if self.listing.is_full() {
                    break;
                }
                self.listing.visit(contents, &storage_key, &head)?;
            }
            let saves_seek = partition != partition_at(&position) && self.partitions.contains(partition);
            useful += usize::from(is_wanted || saves_seek);
            self.last_read = Some(storage_key.clone());
            position = storage_key;
        }
        Ok(useful)
    }
}
