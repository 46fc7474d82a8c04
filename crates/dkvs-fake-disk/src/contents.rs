//! Reads of the entries on a disk.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use dkvs_storage::{Contents, Head, Keyspace, ScanLimit, StoreError};

/// The entries of all keyspaces.
pub type Tree = BTreeMap<(Keyspace, Bytes), Bytes>;

/// Stands in the place of an entry that the engine cannot read.
pub const UNREADABLE: &[u8] = b"an unreadable block";

/// Stands in the place of a value in a corrupt block. The engine still knows its key.
pub const LOST: &[u8] = b"a lost value";

/// One state of a disk.
pub struct Entries<'a>(pub &'a Tree);

impl Contents for Entries<'_> {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(&(keyspace, Bytes::copy_from_slice(key))).map(read).transpose()
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.page(keyspace, after, limit, read)
    }

    fn scan_heads(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        self.page(keyspace, after, limit, |value| {
            let bytes = if value == LOST { Bytes::new() } else { read(value)? };
            Ok(Head { bytes, len: value.len() })
        })
    }
}

impl Entries<'_> {
    fn page<V>(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
        read: fn(&Bytes) -> Result<V, StoreError>,
    ) -> Result<Vec<(Bytes, V)>, StoreError> {
        let from = match after {
            Some(key) => Bound::Excluded((keyspace, Bytes::copy_from_slice(key))),
            None => Bound::Included((keyspace, Bytes::new())),
        };
        let (mut entries, mut len) = (Vec::new(), 0);
        for ((space, key), value) in self.0.range((from, Bound::Unbounded)) {
            let entry_len = key.len() + value.len();
            let fits = entries.len() < limit.entries_max
                && (entries.is_empty() || len + entry_len <= limit.bytes_max);
            if *space != keyspace || !fits {
                break;
            }
            len += entry_len;
            entries.push((key.clone(), read(value)?));
        }
        Ok(entries)
    }
}

fn read(value: &Bytes) -> Result<Bytes, StoreError> {
    if value == UNREADABLE || value == LOST {
        return Err(StoreError::Corrupt { what: "read", path: "disk".into(), detail: "a bad block".into() });
    }
    Ok(value.clone())
}
