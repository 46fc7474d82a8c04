//! Values and tokens, which puts, gets and watches share.

use bytes::Bytes;
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::register::Kind;
use serde::{Deserialize, Serialize};

use crate::wire;

/// An opaque token: a causal context or a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token(#[serde(with = "wire::bytes")] pub Bytes);

/// The value of a put, or a deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PutBody {
    /// A value, possibly empty.
    Value(#[serde(with = "wire::bytes")] Bytes),
    /// A deletion.
    Tombstone,
    /// Only in answers: a counter or a collection that merges, encoded as in a register. Protocol 10.
    Merged(Kind, #[serde(with = "wire::bytes")] Bytes),
}

/// A value of a key, as a get finds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The value. An expired one has lost its bytes: it is a tombstone that expires.
    pub body: PutBody,
    /// When it was written, by its coordinator's clock.
    pub written: Hlc,
    /// The wall time from which it is hidden.
    pub expires: Option<WallMs>,
}

impl Found {
    /// Whether this is an expired value, which readers do not see.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        self.expires.is_some() && self.body == PutBody::Tombstone
    }
}
