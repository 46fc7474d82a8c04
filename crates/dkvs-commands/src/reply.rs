//! What commands answer, and the classes of commands that follow from it.

use bytes::Bytes;
use dkvs_core::register::{Kind, Value};
use dkvs_proto::{codec, wire};
use serde::{Deserialize, Serialize};

use crate::error::CommandError;
use crate::slot::optional_value;

/// Where a command may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// It changes nothing, so any acceptor may run it.
    Read,
    /// A change whose encoded reply always fits [`ANSWER_LEN_MAX`](dkvs_core::register::ANSWER_LEN_MAX). It runs at the
    /// proposer, and the register remembers the reply.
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
}

impl Reply {
    pub(crate) fn length(len: usize) -> Self {
        Self::Integer(i64::try_from(len).unwrap_or(i64::MAX))
    }

    pub(crate) fn bulk_or_nil(bytes: Option<&Bytes>) -> Self {
        bytes.cloned().map_or(Self::Nil, Self::Bulk)
    }

    /// The length of the value that the reply carries.
    #[must_use]
    pub fn carried_len(&self) -> usize {
        match self {
            Self::Bulk(bytes) | Self::Whole(Some(Value { bytes, .. })) => bytes.len(),
            Self::Ok | Self::Nil | Self::Integer(_) | Self::Whole(None) | Self::Error(_) | Self::Kind(_) => 0,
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
