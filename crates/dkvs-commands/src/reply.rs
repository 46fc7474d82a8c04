//! The replies of commands, and the classes that decide where a command may run.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::state::Reading;
use dkvs_core::register::{Kind, Value};
use dkvs_proto::{codec, wire};
use serde::{Deserialize, Serialize};

use crate::double::Double;
use crate::error::CommandError;
use crate::items::{ITEMS_LEN_MAX, Item, Items};
use crate::slot::optional_value;

/// Where a command may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A command that changes nothing, so any acceptor may run it.
    Read,
    /// A change whose encoded reply always fits [`ANSWER_LEN_MAX`](dkvs_core::register::ANSWER_LEN_MAX). It runs at the
    /// proposer, and the register remembers the reply, in case the client sends the command again.
    Short,
    /// Any other change. It runs in the client, as a transaction.
    Long,
}

/// A command's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Done.
    Ok,
    /// No value, or a condition did not hold.
    Nil,
    /// A number.
    Integer(i64),
    /// A string.
    Bulk(#[serde(with = "wire::bytes")] Bytes),
    /// The value with its kind and expiry.
    Whole(#[serde(with = "optional_value")] Option<Value>),
    /// Nothing was changed.
    Error(CommandError),
    /// The kind of the value, if there is one.
    Kind(Option<Kind>),
    /// A nil list.
    NilArray,
    /// A score.
    Double(Double),
    /// Several elements.
    Items(Shape, Items),
    /// The whole value, and the time at which it was read.
    Timed(#[serde(with = "optional_value")] Option<Value>, WallMs),
    /// The stored value, and the clock of the server that has read it.
    Clocked(Box<ClockedValue>),
}

/// A value with a clock reading. It is boxed in a [`Reply`], so that the other variants stay small.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockedValue {
    /// The value or its descriptor.
    #[serde(with = "optional_value")]
    pub value: Option<Value>,
    /// The time of the read.
    pub clock: Reading,
}

/// How the [`Items`] of a reply are grouped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shape {
    /// A list.
    Array,
    /// An unordered list.
    Set,
    /// Fields and values alternate.
    Map,
    /// A list of pairs, whose first and second elements alternate.
    Pairs,
    /// The last page of a scan. Its scores are strings in every protocol.
    Page,
    /// Any other page of a scan. The first item is the next cursor.
    Part,
}

impl Reply {
    /// The reply to `FetchClocked`.
    #[must_use]
    pub fn clocked(value: Option<Value>, clock: Reading) -> Self {
        Self::Clocked(Box::new(ClockedValue { value, clock }))
    }

    pub(crate) fn length(len: usize) -> Self {
        Self::Integer(i64::try_from(len).unwrap_or(i64::MAX))
    }

    pub(crate) fn bulk_or_nil(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Nil, Self::Bulk)
    }

    /// Copies, because a slice would keep the whole value in memory.
    pub(crate) fn copy_or_nil(bytes: Option<&[u8]>) -> Self {
        bytes.map(Bytes::copy_from_slice).map_or(Self::Nil, Self::Bulk)
    }

    pub(crate) fn double_or_nil(number: Option<f64>) -> Self {
        number.map_or(Self::Nil, |number| Self::Double(number.into()))
    }

    pub(crate) fn array<'a>(items: impl IntoIterator<Item = Item<'a>>) -> Result<Self, CommandError> {
        Ok(Self::Items(Shape::Array, Items::pack_within(items, ITEMS_LEN_MAX)?))
    }

    /// The length of the value that the reply carries.
    #[must_use]
    pub fn carried_len(&self) -> usize {
        match self {
            Self::Bulk(bytes) => bytes.len(),
            Self::Whole(value) | Self::Timed(value, _) => value.as_ref().map_or(0, |value| value.bytes.len()),
            Self::Clocked(read) => read.value.as_ref().map_or(0, |value| value.bytes.len()),
            Self::Items(_, items) => items.bytes().len(),
            Self::Ok | Self::Nil | Self::NilArray | Self::Integer(_) | Self::Double(_) => 0,
            Self::Error(_) | Self::Kind(_) => 0,
        }
    }

    /// The reply's bytes, which are never empty.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        // Registers keep short replies for a while, so leave no spare capacity.
        let mut bytes = Vec::with_capacity(codec::encoded_len(self));
        codec::encode(self, &mut bytes);
        bytes.into()
    }

    /// Undoes [`encode`](Self::encode). `None` for any other bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode(bytes).ok()
    }
}
