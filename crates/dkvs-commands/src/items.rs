//! Many arguments, or the elements of a reply, in one buffer.
//!
//! The buffer travels as it is, so an element costs no allocation, and nothing nests. Each item is a tag and its
//! payload: 0 for nil, 1 and an `i64`, 2 and an `f64`, or 3, a `u32` length and that many bytes. Numbers are
//! little-endian.

use std::ops::Deref;

use bytes::Bytes;
use dkvs_core::register::VALUE_LEN_MAX;
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use crate::error::CommandError;

/// Any flat collection fits as a whole. Only repeated elements can make a reply longer.
pub(crate) const ITEMS_LEN_MAX: usize = 2 * VALUE_LEN_MAX;

/// A longer buffer grows to its limit at once. The allocator would keep what doubling leaves behind, while untouched
/// capacity takes no memory.
const DOUBLED_LEN_MAX: usize = 6 << 20;

/// The bytes of a string's tag and length.
pub(crate) const BULK_OVERHEAD: usize = 5;

const NIL: u8 = 0;
const INTEGER: u8 = 1;
const DOUBLE: u8 = 2;
const BULK: u8 = 3;

/// A flat sequence of [`Item`]s.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Items(#[serde(with = "wire::bytes")] Bytes);

/// One of [`Items`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Item<'a> {
    /// No value.
    Nil,
    /// A whole number.
    Integer(i64),
    /// A score.
    Double(f64),
    /// A string.
    Bulk(&'a [u8]),
}

/// One argument.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Word(#[serde(with = "wire::bytes")] Bytes);

impl Items {
    pub(crate) fn pack<'a>(items: impl IntoIterator<Item = Item<'a>>) -> Result<Self, CommandError> {
        Self::pack_within(items, ITEMS_LEN_MAX)
    }

    /// Fails as soon as the items pass `len_max`, so there may be any number of them.
    pub(crate) fn pack_within<'a>(
        items: impl IntoIterator<Item = Item<'a>>,
        len_max: usize,
    ) -> Result<Self, CommandError> {
        let mut bytes = Vec::new();
        for item in items {
            match item {
                Item::Nil => bytes.push(NIL),
                Item::Integer(number) => bytes.extend([INTEGER].into_iter().chain(number.to_le_bytes())),
                Item::Double(number) => bytes.extend([DOUBLE].into_iter().chain(number.to_le_bytes())),
                Item::Bulk(text) => {
                    let len = u32::try_from(text.len()).map_err(|_| CommandError::ReplyTooLong)?;
                    bytes.push(BULK);
                    bytes.extend_from_slice(&len.to_le_bytes());
                    bytes.extend_from_slice(text);
                }
            }
            if bytes.len() > len_max {
                return Err(CommandError::reply_beyond(len_max));
            }
            if bytes.len() > DOUBLED_LEN_MAX {
                bytes.reserve_exact(len_max - bytes.len());
            }
        }
        Ok(Self(bytes.into()))
    }

    /// Packs the arguments of a command.
    pub(crate) fn arguments<'a>(items: impl IntoIterator<Item = Item<'a>>) -> Result<Self, CommandError> {
        Self::pack(items).map_err(|_| CommandError::ArgumentsTooLong)
    }

    pub(crate) fn of_words(words: &[Bytes]) -> Result<Self, CommandError> {
        Self::arguments(words.iter().map(|word| Item::Bulk(word)))
    }

    /// The items, up to the first bytes that are none.
    pub fn iter(&self) -> impl Iterator<Item = Item<'_>> + Clone {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let item;
            (item, rest) = Item::read(rest)?;
            Some(item)
        })
    }

    /// The buffer, of which each [`Item::Bulk`] is a part.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    pub(crate) fn words(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.iter().filter_map(|item| if let Item::Bulk(word) = item { Some(word) } else { None })
    }

    pub(crate) fn doubles(&self) -> impl Iterator<Item = f64> + Clone {
        self.iter().filter_map(|item| if let Item::Double(number) = item { Some(number) } else { None })
    }
}

impl<'a> Item<'a> {
    pub(crate) fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    fn read(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        match bytes.split_first()? {
            (&NIL, rest) => Some((Self::Nil, rest)),
            (&INTEGER, rest) => rest
                .split_first_chunk()
                .map(|(bytes, rest)| (Self::Integer(i64::from_le_bytes(*bytes)), rest)),
            (&DOUBLE, rest) => {
                rest.split_first_chunk().map(|(bytes, rest)| (Self::Double(f64::from_le_bytes(*bytes)), rest))
            }
            (&BULK, rest) => {
                let (len, rest) = rest.split_first_chunk()?;
                let (text, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
                Some((Self::Bulk(text), rest))
            }
            _ => None,
        }
    }
}

impl From<&Bytes> for Word {
    fn from(bytes: &Bytes) -> Self {
        Self(bytes.clone())
    }
}

impl Deref for Word {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}
