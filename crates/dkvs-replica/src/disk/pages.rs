//! Reads entries from a disk that may be damaged.
//!
//! A server goes on when its disk returns wrong bytes, because the other owners have the records. So damage
//! is a value here ([`Damaged`]), and the record is repaired later. An error means that the disk does not
//! answer at the moment.

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use dkvs_storage::{Contents, Head, Keyspace, ScanLimit, StoreError};

use super::entry::outline;
use super::{partition_at, start_of};

/// The reason why bytes on the disk cannot be read any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damaged(pub(crate) String);

/// Separates damage from other errors of the store.
///
/// # Errors
/// When the disk does not answer at the moment.
pub(crate) fn or_damaged<A>(read: Result<A, StoreError>) -> Result<Result<A, Damaged>, StoreError> {
    match read {
        Ok(found) => Ok(Ok(found)),
        Err(error @ StoreError::Corrupt { .. }) => Ok(Err(Damaged(error.to_string()))),
        Err(
            error @ (StoreError::Refused { .. }
            | StoreError::Poisoned { .. }
            | StoreError::Unknown { .. }
            | StoreError::Closed
            | StoreError::InUse { .. }
            | StoreError::Io { .. }),
        ) => Err(error),
    }
}

/// A page of entries in the order of their places.
#[derive(Debug)]
pub(crate) struct Page<V = Bytes> {
    /// The entries that were read, each with its place.
    pub(crate) entries: Vec<(Bytes, V)>,
    /// The reason why the next entry cannot be read, if the page ends there.
    pub(crate) damage: Option<Damaged>,
}

impl<V> Page<V> {
    /// The place of the last entry.
    pub(crate) fn last(&self) -> Option<&Bytes> {
        self.entries.last().map(|(place, _)| place)
    }
}

impl Page {
    /// The bytes of all places and entries.
    pub(crate) fn byte_len(&self) -> usize {
        self.entries.iter().map(|(place, bytes)| place.len() + bytes.len()).sum()
    }
}

/// Reads a page up to the first entry that the engine cannot find any more. An entry of which only the rest of a long
/// value is damaged is in the page, cut short: its own checksum then shows the damage, and its key is known.
pub(crate) fn page(
    contents: &dyn Contents,
    keyspace: Keyspace,
    after: Option<&[u8]>,
    limit: ScanLimit,
) -> Result<Page, StoreError> {
    match or_damaged(contents.scan(keyspace, after, limit))? {
        Ok(entries) => Ok(Page { entries, damage: None }),
        Err(_) => from_heads(contents, keyspace, after, limit, |_| None),
    }
}

/// A [`page`] of records for readers that need no values. Long ones are mostly not read: see [`outline`].
pub(crate) fn outlines(contents: &dyn Contents, after: &[u8], limit: ScanLimit) -> Result<Page, StoreError> {
    from_heads(contents, Keyspace::Records, Some(after), limit, outline)
}

/// Reads heads, and the whole of each entry that `shorten` cannot make from its head.
fn from_heads(
    contents: &dyn Contents,
    keyspace: Keyspace,
    after: Option<&[u8]>,
    limit: ScanLimit,
    shorten: fn(&[u8]) -> Option<Bytes>,
) -> Result<Page, StoreError> {
    let Page { entries: heads, damage } = heads(contents, keyspace, after, limit)?;
    let (mut entries, mut len) = (Vec::with_capacity(heads.len()), 0);
    for (place, head) in heads {
        if len > 0 && len >= limit.bytes_max {
            return Ok(Page { entries, damage: None });
        }
        let bytes = match head.is_whole().then(|| head.bytes.clone()).or_else(|| shorten(&head.bytes)) {
            Some(bytes) => bytes,
            None => or_damaged(contents.get(keyspace, &place))?.ok().flatten().unwrap_or(head.bytes),
        };
        len += place.len() + bytes.len();
        entries.push((place, bytes));
    }
    Ok(Page { entries, damage })
}

/// Reads the heads of entries up to the first damaged one. The engine reads blocks of many entries, and one flipped bit
/// spoils a whole block. A scan that meets such a block fails as a whole, and is then repeated entry by entry.
pub(crate) fn heads(
    contents: &dyn Contents,
    keyspace: Keyspace,
    after: Option<&[u8]>,
    limit: ScanLimit,
) -> Result<Page<Head>, StoreError> {
    if let Ok(entries) = or_damaged(contents.scan_heads(keyspace, after, limit))? {
        return Ok(Page { entries, damage: None });
    }
    let one = ScanLimit { entries_max: 1, ..limit };
    let mut page = Page { entries: Vec::new(), damage: None };
    while page.entries.len() < limit.entries_max {
        let after = page.last().map(|place| &place[..]).or(after);
        match or_damaged(contents.scan_heads(keyspace, after, one))? {
            Ok(next) if next.is_empty() => break,
            Ok(next) => page.entries.extend(next),
            Err(damage) => {
                page.damage = Some(damage);
                break;
            }
        }
    }
    Ok(page)
}

/// Where the partition after that of a place begins; `None` after the last. A reader skips damaged entries by
/// partitions, because the engine does not tell where the damage ends.
pub(crate) fn beyond(place: Option<&[u8]>) -> Option<Bytes> {
    let next = partition_at(place.unwrap_or_default()).number().checked_add(1)?;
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
