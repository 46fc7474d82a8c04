//! The lines of keys that an export has read, with the counts for its report.

use dkvs::Got;
use dkvs::register::{Kind, Versioned};

use crate::error::Error;
use crate::format::line;

/// The lines of one or more keys, or one line of a large collection.
pub(super) struct KeyLines {
    pub(super) bytes: Vec<u8>,
    /// The number of keys that these lines complete. Only the last part of a collection completes its key.
    pub(super) keys: u64,
    pub(super) with_siblings: u64,
    /// Whether the first line holds a stream.
    pub(super) is_stream: bool,
}

impl KeyLines {
    /// The only line of a key with one value.
    pub(super) fn single(bytes: Vec<u8>) -> Self {
        Self { bytes, keys: 1, with_siblings: 0, is_stream: false }
    }

    /// `None` if the key has no value.
    pub(super) fn of_key(key: &[u8], got: &Got) -> Option<Self> {
        let with_siblings = u64::from(got.siblings().len() > 1);
        line::of_key(key, got).map(|line| Self { with_siblings, ..Self::single(line) })
    }

    pub(super) fn of_register(db: u8, key: &[u8], got: &Versioned) -> Result<Self, Error> {
        Ok(Self { is_stream: got.kind == Kind::STREAM, ..Self::single(line::of_register(db, key, got)?) })
    }

    pub(super) fn append(&mut self, next: &Self) {
        self.bytes.extend_from_slice(&next.bytes);
        self.keys += next.keys;
        self.with_siblings += next.with_siblings;
    }
}
