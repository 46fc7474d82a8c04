//! The on-disk formats: each entry's storage key and its value.
//!
//! ```text
//!   KEYSPACE     STORAGE KEY             VALUE                                             MODULE
//!   records/     partition, key          the record and its local metadata                 [entry]
//!   tombstones/  partition, key          empty: indexes records that hold only tombstones
//!   expiries/    time, partition, key    the entry's length: indexes values that expire    [expiry]
//!   hints/       target, partition, key  a record that another server has missed           [hint]
//!   registers/   partition, name         an accepted state; `registers-due/` indexes them  [register]
//!   pages/       name's hash, page id    a page of a large collection                      [collection]
//!   meta/        a name                  server metadata                                   [note]
//! ```
//! The partition prefix keeps a partition's records contiguous. Entries, hints and *notes* (the items of metadata) have
//! a version and checksums, so a corrupt one is never mistaken for another or for a missing one. [`scan`] reports
//! corruption as a value.

pub(crate) mod collection;

pub(crate) mod entry;

pub(crate) mod expiry;

pub(crate) mod hint;

pub(crate) mod note;

pub(crate) mod register;

pub(crate) mod scan;

use bytes::{BufMut, Bytes, BytesMut};
use dkvs_core::ring::position::Partition;

/// The bytes of the partition at the start of a storage key.
pub const PARTITION_LEN: usize = 2;

/// The storage key of a record: its partition, then its key.
pub fn storage_key_of(key: &[u8]) -> Bytes {
    storage_key_in(Partition::of_key(key), key)
}

/// The storage key of a record or register whose partition is known.
pub(crate) fn storage_key_in(partition: Partition, key: &[u8]) -> Bytes {
    [&partition.number().to_be_bytes()[..], key].concat().into()
}

/// Makes the storage keys of a commit, which share one allocation.
pub(crate) struct StorageKeys(BytesMut);

impl StorageKeys {
    /// Allocates space for the keys with the lengths `key_lens`.
    pub(crate) fn with_capacity(key_lens: impl Iterator<Item = usize>) -> Self {
        Self(BytesMut::with_capacity(key_lens.map(|len| PARTITION_LEN + len).sum()))
    }

    pub(crate) fn make(&mut self, partition: Partition, key: &[u8]) -> Bytes {
        self.0.put_u16(partition.number());
        self.0.put_slice(key);
        self.0.split().freeze()
    }
}

/// The key within a storage key; `None` if that is too short.
pub fn key_at(storage_key: &Bytes) -> Option<Bytes> {
    if storage_key.len() <= PARTITION_LEN {
        return None;
    }
    Some(storage_key.slice(PARTITION_LEN..))
}

/// The partition of a storage key.
pub fn partition_at(storage_key: &[u8]) -> Partition {
    Partition::new(storage_key.first_chunk().map_or(0, |number| u16::from_be_bytes(*number)))
}

/// The scan position before a partition's first record.
pub fn start_of(partition: Partition) -> Bytes {
    Bytes::copy_from_slice(&partition.number().to_be_bytes())
}
