//! The ids of entries, as commands name them.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::ParseError;

const INVALID: ParseError = ParseError::Other("Invalid stream ID specified as stream command argument");

/// Orders the entries of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct StreamId {
    /// A time in milliseconds, unless the producer has chosen the id.
    pub(super) ms: u64,
    pub(super) sequence: u64,
}

/// The ids from `first` to `last`, inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdRange {
    pub(super) first: StreamId,
    pub(super) last: StreamId,
}

impl StreamId {
    /// The lowest id, which no entry can have.
    pub(super) const ZERO: Self = Self::new(0, 0);
    pub(super) const MAX: Self = Self::new(u64::MAX, u64::MAX);

    pub(super) const fn new(ms: u64, sequence: u64) -> Self {
        Self { ms, sequence }
    }

    /// Reads `ms-sequence`, or `ms` with the sequence 0.
    pub(super) fn parse(text: &[u8]) -> Result<Self, ParseError> {
        Self::parse_or(text, 0)
    }

    pub(super) fn parse_all(words: &[Bytes]) -> Result<Vec<Self>, ParseError> {
        words.iter().map(|word| Self::parse(word)).collect()
    }

    /// Reads an id, or `-` or `+`, which are the lowest and the highest id.
    pub(super) fn parse_bound(text: &[u8], default_sequence: u64) -> Result<Self, ParseError> {
        match text {
            b"-" => Ok(Self::ZERO),
            b"+" => Ok(Self::MAX),
            _ => Self::parse_or(text, default_sequence),
        }
    }

    pub(super) fn next(self) -> Option<Self> {
        match self.sequence.checked_add(1) {
            Some(sequence) => Some(Self { sequence, ..self }),
            None => Some(Self::new(self.ms.checked_add(1)?, 0)),
        }
    }

    fn previous(self) -> Option<Self> {
        match self.sequence.checked_sub(1) {
            Some(sequence) => Some(Self { sequence, ..self }),
            None => Some(Self::new(self.ms.checked_sub(1)?, u64::MAX)),
        }
    }

    fn parse_or(text: &[u8], default_sequence: u64) -> Result<Self, ParseError> {
        match text.iter().position(|byte| *byte == b'-') {
            Some(dash) => Ok(Self::new(parse_part(&text[..dash])?, parse_part(&text[dash + 1..])?)),
            None => Ok(Self::new(parse_part(text)?, default_sequence)),
        }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}

impl IdRange {
    pub(super) const ALL: Self = Self { first: StreamId::ZERO, last: StreamId::MAX };
    const EMPTY: Self = Self { first: StreamId::MAX, last: StreamId::ZERO };

    /// A bound that begins with `(` is excluded.
    pub(super) fn parse(first: &[u8], last: &[u8]) -> Result<Self, ParseError> {
        let first = match first.strip_prefix(b"(") {
            Some(id) => {
                StreamId::parse(id)?.next().ok_or(ParseError::Other("invalid start ID for the interval"))?
            }
            None => StreamId::parse_bound(first, 0)?,
        };
        let last = match last.strip_prefix(b"(") {
            Some(id) => StreamId::parse_or(id, u64::MAX)?
                .previous()
                .ok_or(ParseError::Other("invalid end ID for the interval"))?,
            None => StreamId::parse_bound(last, u64::MAX)?,
        };
        Ok(Self { first, last })
    }

    pub(super) fn after(id: StreamId) -> Self {
        id.next().map_or(Self::EMPTY, |first| Self { first, ..Self::ALL })
    }

    pub(super) fn before(id: StreamId) -> Self {
        id.previous().map_or(Self::EMPTY, |last| Self { last, ..Self::ALL })
    }
}

/// Reads one of the two numbers of an id.
pub(super) fn parse_part(text: &[u8]) -> Result<u64, ParseError> {
    std::str::from_utf8(text).ok().and_then(|text| text.trim_ascii_start().parse().ok()).ok_or(INVALID)
}
