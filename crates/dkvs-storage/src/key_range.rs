//! A range of keys, to be read forward or backward.

use bytes::Bytes;

/// The keys of a [`Contents::scan_range`](crate::Contents::scan_range).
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
}
