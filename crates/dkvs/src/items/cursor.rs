//! Where the next page of a range begins.
//!
//! A cursor's bytes are:
//!
//! ```text
//!   the last sort key of the page before | 8 bytes of checksum
//! ```
//! Servers keep no state, so any client can resume at any time. The checksum also covers the partition key and the
//! direction. It is not a MAC: a client that may read the partition key can request any bound anyway.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use dkvs_core::item::Direction;
use dkvs_core::ring::position::Position;
use dkvs_driver::quorum_keys::context::Context;

const CHECKSUM_LEN: usize = 8;

/// Where the next page of a range begins. You can store it as hexadecimal text, and give it to any client.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct RangeCursor(Bytes);

/// The text is not a cursor of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cursor is an even number of hexadecimal digits, as the page before gave it")]
#[non_exhaustive]
pub struct RangeCursorParseError;

impl RangeCursor {
    pub(super) fn new(partition_key: &[u8], direction: Direction, sort_key: &[u8]) -> Self {
        let start = [&[direction as u8][..], &(partition_key.len() as u64).to_be_bytes()].concat();
        let hash = Position::of_key(&[&start, partition_key, sort_key].concat());
        Self([sort_key, &hash.as_bytes()[..CHECKSUM_LEN]].concat().into())
    }

    /// The last sort key that was read. `None` if the cursor was altered, or belongs to another partition key or
    /// direction.
    pub(super) fn sort_key(&self, partition_key: &[u8], direction: Direction) -> Option<Bytes> {
        let sort_key = self.0.slice(..self.0.len().checked_sub(CHECKSUM_LEN)?);
        if *self == Self::new(partition_key, direction, &sort_key) { Some(sort_key) } else { None }
    }
}

impl fmt::Display for RangeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Context::from_bytes(self.0.clone()), f)
    }
}

impl fmt::Debug for RangeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RangeCursor({self})")
    }
}

impl FromStr for RangeCursor {
    type Err = RangeCursorParseError;

    fn from_str(text: &str) -> Result<Self, RangeCursorParseError> {
        text.parse().map(|context: Context| Self(context.into())).map_err(|_| RangeCursorParseError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_valid_only_unchanged_and_for_its_own_range() {
        let cursor = RangeCursor::new(b"room", Direction::Forward, b"7");
        assert_eq!(cursor.to_string().parse(), Ok(cursor.clone()));
        assert_eq!(cursor.sort_key(b"room", Direction::Forward), Some("7".into()));
        assert_eq!(cursor.sort_key(b"room", Direction::Reverse), None);
        assert_eq!(cursor.sort_key(b"roof", Direction::Forward), None);
        for at in 0..cursor.0.len() {
            let mut changed = cursor.0.to_vec();
            changed[at] ^= 1;
            assert_eq!(RangeCursor(changed.into()).sort_key(b"room", Direction::Forward), None);
            assert_eq!(RangeCursor(cursor.0.slice(..at)).sort_key(b"room", Direction::Forward), None);
        }
    }
}
