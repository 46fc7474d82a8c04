//! A snapshot of the disk store.
//!
//! ```text
//!   LAYER              HOLDS THE WRITES OF                       AGE
//!   active memtable    the WAL segment that is being written     newest
//!   full memtables     segments that wait for their flush
//!   the engine         everything else                           oldest
//! ```
//! A key may occur in several layers, and the newest write wins.
//!
//! Only the memtables are frozen in a snapshot. The engine (the LSM trees and blob files) may change under it, because
//! a flush adds a segment's writes. That is safe. A snapshot taken after the segment was full has the same writes in a
//! memtable, which hides the engine's copy. A snapshot taken earlier may lack some of them, so the flush first waits
//! until all reads on such snapshots have ended.
//!
//! A long value is *separated*: the engine's trees hold only its first bytes, the [`Head`], and a blob file has the
//! rest. A value is *lost* if its block in a table is corrupt. Its key is still known, but reading the value fails.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use crate::engine::value::Value;
use crate::engine::{Engine, Reader};
use crate::memtable::{LayeredMemtable, Memtable};
use crate::merge::{Layer, merge};
use crate::{Contents, Head, KeyRange, Keyspace, ScanLimit, StoreError};

/// The contents of a [`DiskStore`](crate::DiskStore) at one moment.
#[derive(Clone)]
pub struct DiskContents {
    pub(crate) active: LayeredMemtable,
    /// The memtables of the segments that wait for their flush, oldest first.
    pub(crate) full: VecDeque<Arc<Memtable>>,
    pub(crate) engine: Arc<Engine>,
    /// Set if the WAL could not be read back, so recent writes may be missing.
    pub(crate) failure: Option<StoreError>,
}

impl DiskContents {
    /// All memtables, newest first.
    fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        self.active.newest_first().chain(self.full.iter().rev().map(|memtable| &**memtable))
    }

    fn reader(&self) -> Result<Reader<'_>, StoreError> {
        self.failure.clone().map_or_else(|| Ok(self.engine.reader()), Err)
    }

    /// One page of a scan: the entries after `after` that fit `limit`. `len` gives the bytes that a value is charged
    /// against the limit.
    fn page(
        &self,
        reader: &Reader<'_>,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
        len: fn(&Value) -> usize,
    ) -> Result<Vec<(Bytes, Value)>, StoreError> {
        let in_memory = self.memtables().map(|memtable| memtable_layer(memtable.after(keyspace, after)));
        let on_disk = engine_layer(reader.after(keyspace, after));
        let entries = merge(in_memory.chain([on_disk]).collect(), Ordering::Less);
        limit.page(entries.map(|entry| entry.map(|(key, value)| (Bytes::copy_from_slice(&key), value))), len)
    }

    /// The entries of a range, in its direction.
    fn range<'a>(
        &'a self,
        reader: &'a Reader<'_>,
        keyspace: Keyspace,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = Result<(Bytes, Value), StoreError>> {
        let in_memory =
            self.memtables().map(|memtable| memtable_layer(range.in_order(memtable.range(keyspace, range))));
        let layers = in_memory.chain([engine_layer(reader.range(keyspace, range))]);
        merge(layers.collect(), if range.is_reverse { Ordering::Greater } else { Ordering::Less })
    }
}

fn memtable_layer<'a>(writes: impl Iterator<Item = (&'a Bytes, &'a Option<Bytes>)> + 'a) -> Layer<'a, Value> {
    Box::new(writes.map(|(key, value)| Ok((key.clone(), value.clone().map(Value::Inline)))))
}

fn engine_layer<'a>(
    entries: impl Iterator<Item = Result<(Bytes, Value), StoreError>> + 'a,
) -> Layer<'a, Value> {
    Box::new(entries.map(|entry| entry.map(|(key, value)| (key, Some(value)))))
}

// Keys and values are copied if they would otherwise keep a whole buffer of the WAL or of a table in memory.
impl Contents for DiskContents {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.get_up_to(keyspace, key, usize::MAX)?.map(|head| head.bytes))
    }

    fn get_up_to(&self, keyspace: Keyspace, key: &[u8], len_max: usize) -> Result<Option<Head>, StoreError> {
        let reader = self.reader()?;
        match self.memtables().find_map(|memtable| memtable.get(keyspace, key)) {
            Some(Some(value)) if value.len() > len_max => Ok(Some(Value::Inline(value.clone()).to_head())),
            Some(write) => Ok(write.as_deref().map(Bytes::copy_from_slice).map(Head::whole)),
            None => {
                let start = Instant::now();
                let load = |value: Value| {
                    if value.len() > len_max {
                        Ok(value.to_head())
                    } else {
                        reader.load(value).map(Head::whole)
                    }
                };
                let get = || reader.get(keyspace, key)?.map(load).transpose();
                let found = self.engine.read_with_retry(get);
                // The kernel does not say whether a read hit the page cache, so the duration tells a hit from a miss.
                self.engine.hit_rate.saw(start.elapsed());
                found
            }
        }
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let reader = self.reader()?;
        let whole = |value: Value| match value {
            Value::Inline(value) => Ok(Bytes::copy_from_slice(&value)),
            // `load` reads the rest from the blob file, or fails for a lost value.
            Value::Separated { .. } | Value::Lost => reader.load(value),
        };
        self.engine.read_with_retry(|| {
            let page = self.page(&reader, keyspace, after, limit, Value::len)?;
            page.into_iter().map(|(key, value)| Ok((key, whole(value)?))).collect()
        })
    }

    fn scan_heads(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        let reader = self.reader()?;
        let heads = || self.page(&reader, keyspace, after, limit, |value| value.head().len());
        let page = self.engine.read_with_retry(heads)?;
        Ok(page.into_iter().map(|(key, value)| (key, value.to_head())).collect())
    }

    fn scan_range(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        let reader = self.reader()?;
        if range.is_empty() {
            return Ok(Vec::new());
        }
        self.engine.read_with_retry(|| {
            let entries = self.range(&reader, keyspace, range);
            let heads = entries.map(|entry| entry.map(|(key, value)| (key, value.into_head())));
            limit.page(heads, |head| head.bytes.len())
        })
    }
}
