//! Items: quorum keys with a partition key and a sort key, which are read in ranges. DynamoDB and Cassandra have the
//! same.
//!
//! An item is an ordinary record with a special key, its *name*:
//!
//! ```text
//!   MARK, 16 bytes | u16 length of the partition key | partition key | sort key
//!                                                      ^^^^^^^^^^^^^
//!                                                      the ring hashes only this
//! ```
//! So the items of a partition key have the same owners, and lie on their disks in the order of their sort keys. Puts,
//! hints, anti-entropy and tombstone GC need not know about them.
//!
//! Invariant: no plain key begins with the [`MARK`]. It is random, and clients and servers refuse such keys.
//!
//! The items of a partition key never spread over several partitions of the ring, however many they are.

mod range;

use bytes::Bytes;

pub use self::range::{Direction, SortRange};

/// The first bytes of each item's name. No text begins with 0xff.
pub const MARK: [u8; 16] =
    [0xff, 0xe2, 0x75, 0xa7, 0xe3, 0x0f, 0xa2, 0x35, 0x30, 0xee, 0x2f, 0x77, 0xa0, 0xc3, 0x31, 0x17];

/// Longest partition key, in bytes. Each item stores its own copy of the partition key.
pub const PARTITION_KEY_LEN_MAX: usize = 1_024;

/// Longest sort key, in bytes.
pub const SORT_KEY_LEN_MAX: usize = 1_024;

/// The two keys of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ItemName<'a> {
    /// Chooses the owners.
    pub partition_key: &'a [u8],
    /// Orders the items of a partition key, byte by byte.
    pub sort_key: &'a [u8],
}

/// Why a key is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ItemError {
    /// The length of a partition key is out of range.
    #[error("the partition key has {0} bytes; 1 to {PARTITION_KEY_LEN_MAX} are allowed")]
    PartitionKey(usize),
    /// The length of a sort key is out of range.
    #[error("the sort key has {0} bytes; 1 to {SORT_KEY_LEN_MAX} are allowed")]
    SortKey(usize),
    /// A plain key, or the key of a register, begins with the [`MARK`].
    #[error("the key begins with the 16 bytes that mark an item (ff e2 75 a7 ...): choose another key")]
    Mark,
}

/// Whether a key begins with the [`MARK`].
#[must_use]
#[inline]
pub fn has_mark(key: &[u8]) -> bool {
    key.first_chunk() == Some(&MARK)
}

/// Checks the length of a partition key.
///
/// # Errors
/// [`ItemError::PartitionKey`].
pub fn check_partition_key(key: &[u8]) -> Result<(), ItemError> {
    if (1..=PARTITION_KEY_LEN_MAX).contains(&key.len()) {
        Ok(())
    } else {
        Err(ItemError::PartitionKey(key.len()))
    }
}

impl<'a> ItemName<'a> {
    /// Splits the key of a record; `None` for a plain key.
    #[must_use]
    #[inline]
    pub fn of(key: &'a [u8]) -> Option<Self> {
        let (len, keys) = key.strip_prefix(&MARK)?.split_first_chunk()?;
        let (partition_key, sort_key) = keys.split_at_checked(u16::from_be_bytes(*len).into())?;
        Some(Self { partition_key, sort_key })
    }

    /// The key of the item's record. Invalid lengths are not refused here: they stay invalid in the result.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let len = u16::try_from(self.partition_key.len()).unwrap_or(u16::MAX);
        [&MARK[..], &len.to_be_bytes(), self.partition_key, self.sort_key].concat().into()
    }

    /// Checks the lengths of both keys.
    ///
    /// # Errors
    /// [`ItemError::PartitionKey`] or [`ItemError::SortKey`].
    pub fn check(self) -> Result<(), ItemError> {
        check_partition_key(self.partition_key)?;
        let len = self.sort_key.len();
        if (1..=SORT_KEY_LEN_MAX).contains(&len) { Ok(()) } else { Err(ItemError::SortKey(len)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::position::Position;

    #[test]
    fn an_item_lies_where_its_partition_key_does() {
        let item = ItemName { partition_key: b"room", sort_key: b"7" };
        let name = item.encode();
        assert_eq!(name[..], *b"\xff\xe2\x75\xa7\xe3\x0f\xa2\x35\x30\xee\x2f\x77\xa0\xc3\x31\x17\0\x04room7");
        assert_eq!(ItemName::of(&name), Some(item));
        assert_eq!(Position::of_key(&name), Position::of_key(b"room"));
        for len in 0..name.len() - 1 {
            assert_eq!(ItemName::of(&name[..len]), None, "{len} bytes");
        }
    }

    #[test]
    fn wrong_lengths_are_still_wrong_in_the_name() {
        for (partition_len, sort_len, expected) in [
            (1_024, 1_024, Ok(())),
            (0, 1, Err(ItemError::PartitionKey(0))),
            (1_025, 1, Err(ItemError::PartitionKey(1_025))),
            (65_537, 1, Err(ItemError::PartitionKey(65_535))),
            (1, 0, Err(ItemError::SortKey(0))),
            (1, 1_025, Err(ItemError::SortKey(1_025))),
        ] {
            let name =
                ItemName { partition_key: &vec![0; partition_len], sort_key: &vec![0; sort_len] }.encode();
            assert_eq!(ItemName::of(&name).unwrap().check(), expected);
        }
    }
}
