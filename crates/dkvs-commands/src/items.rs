//! Many arguments, or the elements of a reply, in one buffer.
//!
//! The buffer travels as it is, so an element costs no allocation. Each item is a tag and its payload:
//!
//! | tag | item | payload, little-endian |
//! |---|---|---|
//! | 0, 4 | nil, no list | |
//! | 1, 2 | a number | an `i64`, an `f64` |
//! | 3 | a string | a `u32` length, and that many bytes |
//! | 5, 6 | the start of a list, of a map | the `u32` count of the elements or pairs that follow |
//!
//! The fields of a stream's entries are stored on disk in this format, so it must never change.

use std::fmt::Display;
use std::ops::Deref;

use bytes::Bytes;
use dkvs_core::register::ELEMENT_LEN_MAX;
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use crate::error::{CommandError, LONG_STEP_LEN_MAX, SHORT_REPLY_LEN_MAX};

/// The default limit on a buffer. Any flat collection fits it as a whole. So only repeated elements can make its reply
/// longer.
pub(crate) const ITEMS_LEN_MAX: usize = SHORT_REPLY_LEN_MAX;

/// Beyond this length a buffer grows to its limit at once. The allocator would keep the blocks that doubling leaves
/// behind, while untouched capacity takes no memory.
const DOUBLED_LEN_MAX: usize = 6 << 20;

/// The bytes of a string's tag and length.
pub(crate) const BULK_OVERHEAD: usize = 5;

const NIL: u8 = 0;
const INTEGER: u8 = 1;
const DOUBLE: u8 = 2;
const BULK: u8 = 3;
const NIL_ARRAY: u8 = 4;
const ARRAY: u8 = 5;
const MAP: u8 = 6;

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
    /// A nil list. Only streams reply with this item and the next two.
    NilArray,
    /// The header of a list, whose elements are this many following items.
    Array(usize),
    /// The header of a map, with the number of pairs that follow.
    Map(usize),
}

/// Builds [`Items`], and fails as soon as they exceed a limit.
pub(crate) struct ItemWriter {
    bytes: Vec<u8>,
    len_max: usize,
}

/// One argument.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Word(#[serde(with = "wire::bytes")] Bytes);

impl Items {
    /// Packs items, and fails as soon as they exceed `len_max`, so the iterator may be of any length.
    pub(crate) fn pack_within<'a>(
        items: impl IntoIterator<Item = Item<'a>>,
        len_max: usize,
    ) -> Result<Self, CommandError> {
        let mut writer = ItemWriter::new(len_max);
        writer.extend(items).map(|()| writer.finish())
    }

    /// Packs the arguments of a command, of which none may be longer than an element.
    pub(crate) fn arguments<'a>(items: impl IntoIterator<Item = Item<'a>>) -> Result<Self, CommandError> {
        let mut writer = ItemWriter::new(LONG_STEP_LEN_MAX);
        for item in items {
            if matches!(item, Item::Bulk(word) if word.len() > ELEMENT_LEN_MAX) || writer.push(item).is_err()
            {
                return Err(CommandError::ArgumentsTooLong);
            }
        }
        Ok(writer.finish())
    }

    pub(crate) fn of_words(words: &[Bytes]) -> Result<Self, CommandError> {
        Self::arguments(words.iter().map(|word| Item::Bulk(word)))
    }

    /// Iterates over the items, and stops at the first malformed one.
    pub fn iter(&self) -> impl Iterator<Item = Item<'_>> + Clone {
        Item::all_in(&self.0)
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

impl ItemWriter {
    pub(crate) fn new(len_max: usize) -> Self {
        Self { bytes: Vec::new(), len_max }
    }

    pub(crate) fn push(&mut self, item: Item<'_>) -> Result<(), CommandError> {
        let encode =
            |count| u32::try_from(count).map(u32::to_le_bytes).map_err(|_| CommandError::ReplyTooLong);
        match item {
            Item::Nil => self.bytes.push(NIL),
            Item::NilArray => self.bytes.push(NIL_ARRAY),
            Item::Integer(number) => self.push_tagged(INTEGER, number.to_le_bytes()),
            Item::Double(number) => self.push_tagged(DOUBLE, number.to_le_bytes()),
            Item::Array(count) => self.push_tagged(ARRAY, encode(count)?),
            Item::Map(count) => self.push_tagged(MAP, encode(count)?),
            Item::Bulk(text) => {
                self.push_tagged(BULK, encode(text.len())?);
                self.bytes.extend_from_slice(text);
            }
        }
        if self.len() > self.len_max {
            return Err(CommandError::reply_beyond(self.len_max));
        }
        if self.len() > DOUBLED_LEN_MAX {
            self.bytes.reserve_exact(self.len_max - self.len());
        }
        Ok(())
    }

    pub(crate) fn push_text(&mut self, text: impl Display) -> Result<(), CommandError> {
        self.push(Item::Bulk(text.to_string().as_bytes()))
    }

    pub(crate) fn extend<'a>(
        &mut self,
        items: impl IntoIterator<Item = Item<'a>>,
    ) -> Result<(), CommandError> {
        items.into_iter().try_for_each(|item| self.push(item))
    }

    /// The bytes written so far.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn finish(self) -> Items {
        Items(self.bytes.into())
    }

    fn push_tagged<const N: usize>(&mut self, tag: u8, payload: [u8; N]) {
        self.bytes.push(tag);
        self.bytes.extend_from_slice(&payload);
    }
}

impl<'a> Item<'a> {
    /// Iterates over the items in a buffer, and stops at the first malformed one.
    pub(crate) fn all_in(mut rest: &'a [u8]) -> impl Iterator<Item = Self> + Clone {
        std::iter::from_fn(move || {
            let item;
            (item, rest) = Item::read(rest)?;
            Some(item)
        })
    }

    pub(crate) fn unsigned(number: u64) -> Self {
        Self::Integer(i64::try_from(number).unwrap_or(i64::MAX))
    }

    pub(crate) fn count(count: usize) -> Self {
        Self::unsigned(count as u64)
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
            (&NIL_ARRAY, rest) => Some((Self::NilArray, rest)),
            (tag @ (&ARRAY | &MAP), rest) => {
                let (count, rest) = rest.split_first_chunk()?;
                let count = u32::from_le_bytes(*count) as usize;
                Some((if *tag == ARRAY { Self::Array(count) } else { Self::Map(count) }, rest))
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
