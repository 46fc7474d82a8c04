//! Scans the records for a listing of either items, or *plain* keys, which are all other quorum keys.
//!
//! Both are in one keyspace, but the items of a partition are contiguous. So a scan that meets the other kind seeks
//! past it. A listing of plain keys then skips a million items at the cost of a few dozen, and vice versa.
//!
//! ```text
//!   partition 7: plain keys, items, plain keys that begin with 0xff | partition 8: plain keys, ...
//! ```

use std::ops::RangeInclusive;

use bytes::Bytes;
use dkvs_core::item::{MARK, has_mark};
use dkvs_core::ring::position::Partition;
use dkvs_storage::{Contents, StoreError};

use super::listing_page::{AT_ONCE_MAX, Listing};
use crate::disk::{PARTITION_LEN, key_at, partition_at, storage_key_in};

/// The size of a scan after one whose entries were mostly skipped. A seek costs about as much as reading this many
/// entries.
const AT_ONCE_MIN: usize = 32;

/// A request may skip this many records for each one that it may list.
const SKIPS_PER_VISIT: usize = 4;

/// A request that ends because of its skips places its cursor within this many of the partitions that it passed last.
const CURSOR_PARTITIONS: u16 = 16;

/// Which records a listing includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Names {
    PlainKeys,
    Items,
}

/// Where a request ends.
pub(super) enum Reached {
    /// The listing is complete up to this key.
    Key(Bytes),
    /// The listing is complete to the end of its range.
    End,
    /// The next record is unreadable.
    Corruption,
}

impl Names {
    fn has(self, storage_key: &[u8]) -> bool {
        has_mark(storage_key.get(PARTITION_LEN..).unwrap_or_default()) == (self == Self::Items)
    }

    /// Where a scan resumes after a record of the other kind; `None` at the end of the keyspace.
    fn skip(self, storage_key: &[u8]) -> Option<Bytes> {
        let partition = partition_at(storage_key);
        let before_items = storage_key_in(partition, &MARK);
        match self {
            // No partition key has the length `0xffff`, so this position is past all items of the partition.
            Self::PlainKeys => Some([&before_items[..], &[u8::MAX; 2]].concat().into()),
            Self::Items if *storage_key < *before_items => Some(before_items),
            Self::Items => Some(storage_key_in(Partition::new(partition.number().checked_add(1)?), &MARK)),
        }
    }

    /// Visits the records after the storage key `start`, up to partition `last`.
    pub(super) fn fill(
        self,
        listing: &mut Listing,
        contents: &dyn Contents,
        start: &Bytes,
        last: Partition,
    ) -> Result<Reached, StoreError> {
        let mut after = start.clone();
        let mut visited = None;
        let mut at_once = AT_ONCE_MAX;
        let mut skipped = 0;
        'scans: while !listing.is_full() {
            let page = listing.scan(contents, &after, at_once)?;
            if page.entries.is_empty() && page.corruption.is_none() {
                return Ok(Reached::End);
            }
            let mut visits = 0;
            for (storage_key, head) in &page.entries {
                if partition_at(storage_key) > last {
                    return Ok(Reached::End);
                }
                if self.has(storage_key) {
                    if listing.is_full() {
                        break 'scans;
                    }
                    listing.visit(contents, storage_key, head)?;
                    visits += 1;
                    visited = key_at(storage_key).or(visited);
                }
            }
            // Corruption ends the request at the last key that was visited.
            let (Some(end), None) = (page.last(), &page.corruption) else { break };
            let next = if self.has(end) { Some(end.clone()) } else { self.skip(end) };
            let Some(next) = next.filter(|next| partition_at(next) <= last) else { return Ok(Reached::End) };
            after = next.max(end.clone());
            at_once = (2 * visits).clamp(AT_ONCE_MIN, AT_ONCE_MAX);
            skipped += page.entries.len() - visits;
            // Bound the work of a request that meets mostly the other kind. It ends with a made-up key as its cursor.
            if !self.has(end)
                && skipped > SKIPS_PER_VISIT * listing.visits_max
                && let Some(passed) = last_passed(start, &after)
            {
                return Ok(Reached::Key(plain_key_in(&passed)));
            }
        }
        Ok(visited.map_or(Reached::Corruption, Reached::Key))
    }
}

/// The last `CURSOR_PARTITIONS` partitions that a scan has entered between two storage keys; `None` if it has entered
/// fewer.
fn last_passed(start: &[u8], now: &[u8]) -> Option<RangeInclusive<u16>> {
    let last = partition_at(now).number();
    let before =
        last.checked_sub(CURSOR_PARTITIONS).filter(|before| *before >= partition_at(start).number())?;
    Some(before + 1..=last)
}

/// Makes up a key that sorts before the items of one of these partitions. A cursor must be a plain key, because older
/// clients would look for an item's name in another partition.
fn plain_key_in(partitions: &RangeInclusive<u16>) -> Bytes {
    let mut keys = (0_u64..).map(u64::to_be_bytes);
    let key = keys.find(|key| partitions.contains(&Partition::of_key(key).number()));
    Bytes::copy_from_slice(&key.expect("SHA-1 reaches every partition"))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use dkvs_fake_disk::{Entries, Tree};
    use dkvs_storage::{HEAD_LEN, Head, KeyRange, Keyspace, ScanLimit};

    use super::*;
    use crate::kind::{ListingTimes, RecordKind};
    use crate::replica::listing_page::Detail;

    /// Counts the bytes of whole values that are read.
    struct Counting<'a>(Entries<'a>, Cell<usize>);

    impl Contents for Counting<'_> {
        fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            let value = self.0.get(keyspace, key)?;
            self.1.update(|len| len + value.as_ref().map_or(0, Bytes::len));
            Ok(value)
        }

        fn scan(
            &self,
            keyspace: Keyspace,
            after: Option<&[u8]>,
            limit: ScanLimit,
        ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
            let page = self.0.scan(keyspace, after, limit)?;
            self.1.update(|len| len + page.iter().map(|(_, value)| value.len()).sum::<usize>());
            Ok(page)
        }

        fn scan_heads(
            &self,
            keyspace: Keyspace,
            after: Option<&[u8]>,
            limit: ScanLimit,
        ) -> Result<Vec<(Bytes, Head)>, StoreError> {
            let mut page = self.0.scan_heads(keyspace, after, limit)?;
            page.iter_mut().for_each(|(_, head)| head.bytes.truncate(HEAD_LEN));
            Ok(page)
        }

        fn scan_range(
            &self,
            keyspace: Keyspace,
            range: &KeyRange,
            limit: ScanLimit,
        ) -> Result<Vec<(Bytes, Head)>, StoreError> {
            self.0.scan_range(keyspace, range, limit)
        }
    }

    #[test]
    fn a_page_with_values_reads_only_those_that_it_may_send() {
        let entry = |partition, key: &[u8], len| {
            ((Keyspace::Registers, storage_key_in(Partition::new(partition), key)), vec![0; len].into())
        };
        let tree = Tree::from([
            entry(1, b"sent", 10_000),
            entry(1, b"too long", 2 << 20),
            entry(1, &MARK, 20_000),
            entry(2, b"beyond the range", 40_000),
        ]);
        let contents = Counting(Entries(&tree), Cell::new(0));
        let times = ListingTimes { now: 0, expired_before: 0 };
        let mut listing = Listing::new(RecordKind::Register, Detail::Values, 100, times);
        let reached =
            Names::PlainKeys.fill(&mut listing, &contents, &Bytes::from(vec![0, 0]), Partition::new(1));
        assert_eq!(contents.1.get(), 10_000);
        assert!(matches!(reached, Ok(Reached::End)));
    }
}
