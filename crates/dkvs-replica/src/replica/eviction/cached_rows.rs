//! An in-memory copy of the start of the registers' expiry index, restricted to the databases that are *caches*, whose
//! values may be evicted. Eviction finds its victims here.
//!
//! All databases share that index. If another database has sessions that expire before a cache's values, a scan passes
//! all of them before it finds a victim. So the rows of the caches are kept as far as the index has been read, and each
//! commit updates them.
//!
//! ```text
//!   index    s s s s c s s c c s │ s c s c       s: a session    c: in a cache
//!   memory           c     c c   │
//!                           complete_until
//! ```
//! Rows and positions here lack the index's first byte, which is the same for all of them.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::keyspace;
use dkvs_proto::register::Head;
use dkvs_storage::Keyspace;

use super::{PAGE, RowPage, first_position};
use crate::disk::register::{Due, indexed, storage_key_of};
use crate::disk::{PARTITION_LEN, scan};
use crate::replica::{Replica, ReplicaError};

const BYTES_MAX: usize = 4 << 20;

/// The memory overhead of a row, excluding its bytes.
const ROW_LEN: usize = 64;

const EXPIRING: u8 = Due::Expiring as u8;

pub(in crate::replica) struct CachedRows {
    caches: Vec<keyspace::Keyspace>,
    /// The known rows. They may include some beyond `complete_until`, since a commit may add a row while a scan passes
    /// its position.
    rows: BTreeSet<Bytes>,
    bytes: usize,
    /// The position up to which `rows` is complete. `None` if it is complete for the whole index.
    complete_until: Option<Bytes>,
}

impl Replica {
    /// The next rows of these caches, from memory if possible.
    pub(super) async fn rows_of_registers(
        &self,
        caches: &[keyspace::Keyspace],
        after: Bytes,
    ) -> Result<RowPage, ReplicaError> {
        if let Some(page) = self.with_cached_rows(caches, |cached| cached.page_after(&after)) {
            return Ok(page);
        }
        let start = [&[EXPIRING], &after[..]].concat();
        let page = self
            .read(move |contents| scan::page(contents, Keyspace::RegistersDue, Some(&start), PAGE))
            .await?;
        let next = page.last().and_then(expiring);
        let mut rows: Vec<_> = page.entries.iter().filter_map(|(row, _)| expiring(row)).collect();
        rows.retain(|row| is_in(caches, row));
        let page = RowPage { rows, next };
        self.with_cached_rows(caches, |cached| cached.add_page(&after, &page));
        Ok(page)
    }

    /// Drops a row that no longer matches its register, which must be cached. A scan may re-add a row that a commit has
    /// removed in the meantime.
    pub(super) fn forget_row_if_stale(&self, row: &Bytes, name: &Bytes) {
        let registers = &mut self.state.borrow_mut().registers;
        let current = row_of(&storage_key_of(name), &registers.common.cache.newest(name));
        if let Some(cached) = &mut registers.cached_rows
            && current.as_ref() != Some(row)
        {
            cached.remove(row);
        }
    }

    fn with_cached_rows<A>(
        &self,
        caches: &[keyspace::Keyspace],
        work: impl FnOnce(&mut CachedRows) -> A,
    ) -> A {
        let cached = &mut self.state.borrow_mut().registers.cached_rows;
        cached.take_if(|cached| cached.caches != caches);
        work(cached.get_or_insert_with(|| CachedRows::new(caches)))
    }
}

impl CachedRows {
    fn new(caches: &[keyspace::Keyspace]) -> Self {
        Self {
            caches: caches.to_vec(),
            rows: BTreeSet::new(),
            bytes: 0,
            complete_until: Some(first_position()),
        }
    }

    /// Notes that a commit replaces a state.
    pub(in crate::replica) fn replace(&mut self, storage_key: &[u8], before: &Bytes, after: &Bytes) {
        if let Some(row) = row_of(storage_key, before) {
            self.remove(&row);
        }
        if let Some(row) = row_of(storage_key, after).filter(|row| is_in(&self.caches, row)) {
            self.insert(row);
        }
    }

    /// The next page of rows from memory. `None` if the index has to be read.
    fn page_after(&self, after: &Bytes) -> Option<RowPage> {
        let is_known = |row: &Bytes| self.complete_until.as_ref().is_none_or(|until| row <= until);
        if self.complete_until.as_ref().is_some_and(|until| after >= until) {
            return None;
        }
        let later = self.rows.range::<Bytes, _>((Excluded(after), Unbounded));
        let rows: Vec<_> = later.take_while(|row| is_known(row)).take(PAGE.entries_max).cloned().collect();
        let next = rows.last().or(self.complete_until.as_ref()).cloned();
        Some(RowPage { rows, next })
    }

    fn add_page(&mut self, after: &Bytes, page: &RowPage) {
        // Ignore a page that does not continue the complete part. A scan reads beyond what fits in memory, and those
        // pages would leave a gap.
        if self.complete_until.as_ref() != Some(after) {
            return;
        }
        self.complete_until.clone_from(&page.next);
        for row in &page.rows {
            self.insert(Bytes::copy_from_slice(row));
        }
    }

    fn insert(&mut self, row: Bytes) {
        let len = ROW_LEN + row.len();
        if self.rows.insert(row) {
            self.bytes += len;
        }
        while self.bytes > BYTES_MAX
            && let Some(last) = self.rows.last().cloned()
        {
            self.remove(&last);
            // If the dropped row was in the complete part, that part now ends earlier.
            if self.complete_until.as_ref().is_none_or(|until| last <= *until) {
                self.complete_until = Some(self.rows.last().cloned().unwrap_or_else(first_position));
            }
        }
    }

    fn remove(&mut self, row: &Bytes) {
        if self.rows.remove(row) {
            self.bytes -= ROW_LEN + row.len();
        }
    }
}

/// The row for a register's state; `None` unless the state has an expiry.
fn row_of(storage_key: &[u8], state: &Bytes) -> Option<Bytes> {
    expiring(&indexed(storage_key, Head::trusted(state))?)
}

/// Strips the first byte from a row of the index; `None` if the row is not about an expiry.
fn expiring(row: &Bytes) -> Option<Bytes> {
    if !row.starts_with(&[EXPIRING]) {
        return None;
    }
    Some(row.slice(1..))
}

fn is_in(caches: &[keyspace::Keyspace], row: &[u8]) -> bool {
    row.get(size_of::<WallMs>() + PARTITION_LEN)
        .is_some_and(|db| caches.contains(&keyspace::Keyspace::Registers(*db)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(time: u64) -> Bytes {
        [&time.to_be_bytes()[..], &[0; 1_000]].concat().into()
    }

    #[test]
    fn rows_that_do_not_fit_are_read_from_the_index_again() {
        let mut cached = CachedRows::new(&[]);
        cached.add_page(&first_position(), &RowPage { rows: (1..=5_000).map(row).collect(), next: None });
        assert!(cached.bytes <= BYTES_MAX);

        let mut known = Vec::new();
        let mut position = first_position();
        while let Some(page) = cached.page_after(&position) {
            known.extend(page.rows);
            position = page.next.unwrap();
        }
        assert_eq!(known, Vec::from_iter((1..).map(row).take(cached.rows.len())));
        assert_eq!(known.last(), Some(&position));
    }
}
