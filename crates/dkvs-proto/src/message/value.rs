//! Values and tokens, which puts, gets, ranges and watches share.

use bytes::Bytes;
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::merkle::EntryHash;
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
    /// A counter or a collection that merges, encoded as in a register. It occurs only in answers.
    Merged(Kind, #[serde(with = "wire::bytes")] Bytes),
}

/// A value of a key, as a get finds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The value. An expired value is sent without its bytes, as a tombstone with an expiry.
    pub body: PutBody,
    /// When it was written, by its coordinator's clock.
    pub written: Hlc,
    /// The wall time from which it is hidden.
    pub expires: Option<WallMs>,
}

/// One owner's copy of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnCopy {
    /// The record's digest, equal at two owners exactly when their copies are; [`EntryHash::ZERO`] without a record.
    pub fingerprint: EntryHash,
    /// Whether the bytes of an expired value were dropped here: another owner may still show them.
    pub has_dropped: bool,
    /// All values that no other has replaced, latest first; empty for a digest read.
    #[serde(with = "wire::list")]
    pub values: Vec<Found>,
    /// The context that covers these values; `None` for a digest read, or if the key was never written.
    pub context: Option<Token>,
}

impl OwnCopy {
    /// An upper bound on this copy's encoded length.
    #[must_use]
    pub fn len_max(&self) -> usize {
        const FIXED: usize = 24;
        let value = |found: &Found| match &found.body {
            PutBody::Value(value) | PutBody::Merged(_, value) => FIXED + value.len(),
            PutBody::Tombstone => FIXED,
        };
        let context = self.context.as_ref().map_or(0, |Token(context)| context.len());
        FIXED + context + self.values.iter().map(value).sum::<usize>()
    }
}
