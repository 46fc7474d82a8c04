//! A range of keys, to be read forward or backward.

use bytes::Bytes;

use crate::{Contents, Head, Keyspace, ScanLimit, StoreError};

/// The size of each forward scan with which a range is read from a store that has no range scans.
const PAGE: ScanLimit = ScanLimit { entries_max: 256, bytes_max: 1 << 20 };

/// The keys of a [`Contents::scan_range`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The lowest key in the range.
    pub start: Bytes,
    /// The lowest key above the range.
    pub end: Bytes,
    /// Whether a scan begins with the highest key.
    pub is_reverse: bool,
}

impl KeyRange {
    /// Whether the range has this key.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && *key < *self.end
    }

    /// Whether the range contains no key at all.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    /// Puts items that are in ascending key order into the order of the scan.
    pub fn in_order<'a, T>(
        &self,
        ascending: impl DoubleEndedIterator<Item = T> + 'a,
    ) -> Box<dyn Iterator<Item = T> + 'a> {
        if self.is_reverse { Box::new(ascending.rev()) } else { Box::new(ascending) }
    }

    /// Reads a page by forward scans. For a reverse scan, that means reading the whole range.
    pub(crate) fn scan_forward_only(
        &self,
        contents: &(impl Contents + ?Sized),
        keyspace: Keyspace,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        let mut entries = Vec::new();
        // A scan starts strictly after a key, but `start` must be included. So it starts after `start` without its last
        // byte, which sorts earlier.
        let mut after = self.start.slice(..self.start.len().saturating_sub(1));
        while after < self.end && (self.is_reverse || entries.len() < limit.entries_max) {
            let page = contents.scan_heads(keyspace, Some(&after), PAGE)?;
            let Some((last, _)) = page.last() else { break };
            after = last.clone();
            entries.extend(page.into_iter().filter(|(key, _)| self.contains(key)));
        }
        limit.page(self.in_order(entries.into_iter()).map(Ok), |head| head.bytes.len())
    }
}
