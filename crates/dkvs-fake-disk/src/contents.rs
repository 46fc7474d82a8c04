//! Reads of the entries on a disk.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use dkvs_storage::{Contents, Head, KeyRange, Keyspace, ScanLimit, StoreError};

/// The entries of all keyspaces.
pub type Tree = BTreeMap<(Keyspace, Bytes), Bytes>;

/// The marker that replaces an entry that the engine cannot read.
pub const UNREADABLE: &[u8] = b"an unreadable block";

/// The marker that replaces a value in a corrupt block. The engine still knows the value's key.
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
        page(self.after(keyspace, after), limit, read)
    }

    fn scan_heads(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        page(self.after(keyspace, after), limit, head)
    }

    fn scan_range(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let entries = self.0.range((keyspace, range.start.clone())..(keyspace, range.end.clone()));
        page(range.in_order(entries).map(|((_, key), value)| (key, value)), limit, head)
    }
}

impl Entries<'_> {
    fn after(&self, keyspace: Keyspace, after: Option<&[u8]>) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let from = match after {
            Some(key) => Bound::Excluded((keyspace, Bytes::copy_from_slice(key))),
            None => Bound::Included((keyspace, Bytes::new())),
        };
        let entries = self.0.range((from, Bound::Unbounded));
        entries.take_while(move |((space, _), _)| *space == keyspace).map(|((_, key), value)| (key, value))
    }
}

fn page<'a, V>(
    entries: impl Iterator<Item = (&'a Bytes, &'a Bytes)>,
    limit: ScanLimit,
    read: fn(&Bytes) -> Result<V, StoreError>,
) -> Result<Vec<(Bytes, V)>, StoreError> {
    let page = limit.page(entries.map(|(key, value)| Ok((key.clone(), value))), |value| value.len())?;
    page.into_iter().map(|(key, value)| Ok((key, read(value)?))).collect()
}

fn head(value: &Bytes) -> Result<Head, StoreError> {
    let bytes = if value == LOST { Bytes::new() } else { read(value)? };
    Ok(Head { bytes, len: value.len() })
}

fn read(value: &Bytes) -> Result<Bytes, StoreError> {
    if value == UNREADABLE || value == LOST {
        return Err(StoreError::Corrupt { what: "read", path: "disk".into(), detail: "a bad block".into() });
    }
    Ok(value.clone())
}
