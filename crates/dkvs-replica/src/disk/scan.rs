//! Paged scans that tolerate corruption.
//!
//! A server survives corruption, because the other owners can repair its records. So corruption is a value here
//! ([`Corrupt`]). An error means that the store is unavailable for now. A *page* is one batch of a scan, and an entry's
//! *head* is its first bytes.

use std::ops::RangeInclusive;

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use dkvs_storage::{Contents, Head, Keyspace, ScanLimit, StoreError};

use super::{partition_at, start_of};

/// Corruption, with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Corrupt(pub(crate) String);

/// Separates corruption from the store's other errors.
pub(crate) fn or_corrupt<A>(read: Result<A, StoreError>) -> Result<Result<A, Corrupt>, StoreError> {
    match read {
        Ok(found) => Ok(Ok(found)),
        Err(error @ StoreError::Corrupt { .. }) => Ok(Err(Corrupt(error.to_string()))),
        Err(error) => Err(error),
    }
}

/// A page of entries in storage key order.
#[derive(Debug)]
pub(crate) struct EntryPage<V = Bytes> {
    pub(crate) entries: Vec<(Bytes, V)>,
    /// Set if the page ends at an unreadable entry.
    pub(crate) corruption: Option<Corrupt>,
}

impl<V> EntryPage<V> {
    /// The last storage key.
    pub(crate) fn last(&self) -> Option<&Bytes> {
        self.entries.last().map(|(storage_key, _)| storage_key)
    }

    /// Where a scan continues that has read this page from `after`; `None` at the end. The engine does not report where
    /// corruption ends, so the rest of its partition is skipped.
    pub(crate) fn next_position(&self, after: &[u8]) -> Option<Bytes> {
        match self.corruption {
            Some(_) => beyond(Some(self.last().map_or(after, |last| &last[..]))),
            None => self.last().cloned(),
        }
    }

    /// The [`gap`] of unreadable partitions at which this page ends, if any. `after` is the position from which the
    /// page was read.
    pub(crate) fn gap(
        &self,
        contents: &dyn Contents,
        keyspace: Keyspace,
        after: &[u8],
    ) -> Result<Option<RangeInclusive<u16>>, StoreError> {
        let after = self.last().map_or(after, |last| last);
        self.corruption.as_ref().map(|_| gap(contents, keyspace, after)).transpose()
    }
}

impl EntryPage {
    pub(crate) fn byte_len(&self) -> usize {
        self.entries.iter().map(|(storage_key, bytes)| storage_key.len() + bytes.len()).sum()
    }
}

/// Reads a page, up to the first entry whose key the engine cannot read. If only the value is corrupt, the entry is
/// returned truncated, so that its checksum fails.
pub(crate) fn page(
    contents: &dyn Contents,
    keyspace: Keyspace,
    after: Option<&[u8]>,
    limit: ScanLimit,
) -> Result<EntryPage, StoreError> {
    match or_corrupt(contents.scan(keyspace, after, limit))? {
        Ok(entries) => Ok(EntryPage { entries, corruption: None }),
        Err(_) => shortened(contents, keyspace, after, limit, &|_| None),
    }
}

/// Like [`page`], but avoids reading long values. `shorten` gets the first bytes of a long entry, and returns a short
/// substitute for it. If it returns `None`, the whole entry is read.
pub(crate) fn shortened(
    contents: &dyn Contents,
    keyspace: Keyspace,
    after: Option<&[u8]>,
    limit: ScanLimit,
    shorten: &dyn Fn(&[u8]) -> Option<Bytes>,
) -> Result<EntryPage, StoreError> {
    let EntryPage { entries: heads, corruption } = heads(contents, keyspace, after, limit)?;
    let mut entries = Vec::with_capacity(heads.len());
    let mut len = 0;
    for (storage_key, head) in heads {
        if len > 0 && len >= limit.bytes_max {
            return Ok(EntryPage { entries, corruption: None });
        }
        let bytes = complete(contents, keyspace, &storage_key, head, shorten)?;
        len += storage_key.len() + bytes.len();
        entries.push((storage_key, bytes));
    }
    Ok(EntryPage { entries, corruption })
}

/// The entry that begins with `head`, or what `shorten` makes of a long one.
pub(crate) fn complete(
    contents: &dyn Contents,
    keyspace: Keyspace,
    storage_key: &[u8],
    head: Head,
    shorten: &dyn Fn(&[u8]) -> Option<Bytes>,
) -> Result<Bytes, StoreError> {
    if head.is_whole() {
        return Ok(head.bytes);
    }
    if let Some(short) = shorten(&head.bytes) {
        return Ok(short);
    }
    // If the rest is unreadable, return the head as the entry, so that its checksum fails.
    Ok(or_corrupt(contents.get(keyspace, storage_key))?.ok().flatten().unwrap_or(head.bytes))
}

/// Reads the first bytes of entries, up to the first unreadable key. Such a key fails a whole scan, which is then
/// retried entry by entry.
pub(crate) fn heads(
    contents: &dyn Contents,
    keyspace: Keyspace,
    after: Option<&[u8]>,
    limit: ScanLimit,
) -> Result<EntryPage<Head>, StoreError> {
    if let Ok(entries) = or_corrupt(contents.scan_heads(keyspace, after, limit))? {
        return Ok(EntryPage { entries, corruption: None });
    }
    let one = ScanLimit { entries_max: 1, ..limit };
    let mut page = EntryPage { entries: Vec::new(), corruption: None };
    while page.entries.len() < limit.entries_max {
        let after = page.last().map(|storage_key| &storage_key[..]).or(after);
        match or_corrupt(contents.scan_heads(keyspace, after, one))? {
            Ok(next) if next.is_empty() => break,
            Ok(next) => page.entries.extend(next),
            Err(corruption) => {
                page.corruption = Some(corruption);
                break;
            }
        }
    }
    Ok(page)
}

/// Finds the range of unreadable partitions after a scan from `after` has failed. It runs from the partition of `after`
/// to the last one from whose start a scan still fails. In a sparse store that may be thousands, so the search gallops
/// and then bisects. It may therefore join two gaps, including the readable partitions between them.
fn gap(contents: &dyn Contents, keyspace: Keyspace, after: &[u8]) -> Result<RangeInclusive<u16>, StoreError> {
    let one = ScanLimit { entries_max: 1, bytes_max: 1 };
    let first = partition_at(after).number();
    let mut last = first;
    let mut last_max = u16::MAX;
    while last < last_max {
        let probe = last + (last - first + 1).min((last_max - last).div_ceil(2));
        match or_corrupt(contents.scan_heads(keyspace, Some(&start_of(Partition::new(probe))), one))? {
            Ok(_) => last_max = probe - 1,
            Err(_) => last = probe,
        }
    }
    Ok(first..=last)
}

/// The start of the next partition; `None` after the last.
pub(crate) fn beyond(storage_key: Option<&[u8]>) -> Option<Bytes> {
    let next = partition_at(storage_key.unwrap_or_default()).number().checked_add(1)?;
    Some(start_of(Partition::new(next)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_entries_are_passed_over_by_partitions() {
        assert_eq!(beyond(None).as_deref(), Some(&[0, 1][..]));
        assert_eq!(beyond(Some(&[0, 255, 7, 7])).as_deref(), Some(&[1, 0][..]));
        assert_eq!(beyond(Some(&[255, 255, 1])), None);
    }
}
