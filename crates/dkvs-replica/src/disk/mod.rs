//! The contents of the store: the place of each entry, and its bytes.
//!
//! ```text
//!   records/     partition, key           an entry: the record, and this server's notes about it  [entry]
//!   tombstones/  partition, key           nothing: marks records that hold nothing but tombstones
//!   expiries/    time, partition, key     the entry's length: marks records with a value that expires  [expiry]
//!   hints/       target, partition, key   a record that another server has missed                 [hint]
//!   meta/        a name                   facts about the server                                  [note]
//! ```
//! A key's partition stands before the key, so that the records of a partition stand together. All layouts
//! have a version and checksums. So a damaged entry is noticed, and never taken for another entry or for a
//! missing one.
//!
//! Damage is a value here, not an error: [`pages`] returns it. An error means that the disk does not answer
//! at the moment.

pub(crate) mod entry;

pub(crate) mod expiry;

pub(crate) mod hint;

pub(crate) mod legacy;

pub(crate) mod note;

pub(crate) mod pages;

use bytes::Bytes;
use dkvs_core::ring::position::Partition;

/// Bytes of the partition before a key.
pub(crate) const PARTITION_LEN: usize = 2;

/// The place of a key's record.
pub fn place_of(key: &[u8]) -> Bytes {
    [&Partition::of_key(key).number().to_be_bytes()[..], key].concat().into()
}

/// The key whose record stands in a place; `None` when the place is too short for one.
pub fn key_at(place: &Bytes) -> Option<Bytes> {
    (place.len() > PARTITION_LEN).then(|| place.slice(PARTITION_LEN..))
}

/// The partition in which a place lies.
pub fn partition_at(place: &[u8]) -> Partition {
    Partition::new(place.first_chunk().map_or(0, |number| u16::from_be_bytes(*number)))
}

/// The place before the first record of a partition.
pub fn start_of(partition: Partition) -> Bytes {
    Bytes::copy_from_slice(&partition.number().to_be_bytes())
}
