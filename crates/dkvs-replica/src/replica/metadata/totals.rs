//! Key and byte counts, persisted with each commit.

use bytes::Bytes;
use dkvs_storage::{Batch, Keyspace};

use crate::disk::entry::Stored;

pub(crate) const KEY: &[u8] = b"totals";

/// The size of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Keys with a value.
    pub keys: u64,
    /// Keys without a live value.
    pub tombstones: u64,
    /// Bytes of all storage keys and entries.
    pub bytes: u64,
}

impl Totals {
    /// The share of one entry.
    pub fn of(storage_key: &Bytes, stored: &Stored) -> Self {
        if stored.is_nothing() {
            return Self::default();
        }
        Self::of_one(stored.is_live(), storage_key.len() + stored.len())
    }

    pub(crate) fn of_one(is_live: bool, len: usize) -> Self {
        Self { keys: u64::from(is_live), tombstones: u64::from(!is_live), bytes: len as u64 }
    }

    /// Exchanges an entry's share.
    pub fn replace(&mut self, before: Self, after: Self) {
        let replace =
            |total: &mut u64, before: u64, after: u64| *total = (*total + after).saturating_sub(before);
        replace(&mut self.keys, before.keys, after.keys);
        replace(&mut self.tombstones, before.tombstones, after.tombstones);
        replace(&mut self.bytes, before.bytes, after.bytes);
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[keys, tombstones, bytes], []) = bytes.as_chunks::<8>() else { return None };
        let [keys, tombstones, bytes] = [keys, tombstones, bytes].map(u64::from_be_bytes);
        Some(Self { keys, tombstones, bytes })
    }

    /// Adds the write of these totals to a batch.
    pub fn stage(self, batch: &mut Batch) {
        let bytes = [self.keys, self.tombstones, self.bytes].map(u64::to_be_bytes).concat();
        batch.put(Keyspace::Meta, Bytes::from_static(KEY), bytes);
    }
}
