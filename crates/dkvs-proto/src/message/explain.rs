//! What a server reports about its copy of one key.

use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::causal::record::{Body, OpId, Sibling};
use dkvs_core::causal::version::Dot;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use crate::wire;

/// One server's copy of a key and its hints for it, without the values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReport {
    /// The server's wall clock. Gets through this server do not show values that have expired by it.
    pub clock_ms: WallMs,
    /// Whether the record is corrupt and awaits repair. It is then not shown.
    pub is_damaged: bool,
    /// The record's digest.
    pub hash: EntryHash,
    /// Bytes of the record as it is stored; 0 when there is none.
    pub bytes: u64,
    /// The record's version vector.
    #[serde(with = "wire::list")]
    pub vv: Vec<Dot>,
    /// The siblings, in the order of their dots.
    #[serde(with = "wire::list")]
    pub siblings: Vec<SiblingReport>,
    /// The hints that the server keeps for others that have missed writes of the key.
    #[serde(with = "wire::list")]
    pub hints: Vec<HintReport>,
}

/// A value, without its bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiblingReport {
    /// The event that wrote the value.
    pub dot: Dot,
    /// The operation.
    pub op: OpId,
    /// When the value was written, by its coordinator's clock.
    pub hlc: Hlc,
    /// The value's expiry time.
    pub expires: Option<WallMs>,
    /// Whether the sibling is a value, a deletion, or an expired value without its bytes.
    pub state: SiblingState,
    /// Bytes of the value.
    pub len: u64,
}

impl From<&Sibling> for SiblingReport {
    fn from(sibling: &Sibling) -> Self {
        let Sibling { dot, write } = sibling;
        let state = match write.body {
            Body::Value(_) => SiblingState::Value,
            Body::Tombstone if sibling.is_dropped() => SiblingState::Dropped,
            Body::Tombstone => SiblingState::Tombstone,
        };
        let len = write.body.len() as u64;
        Self { dot: *dot, op: write.op, hlc: write.hlc, expires: write.expires, state, len }
    }
}

/// The state of a sibling.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiblingState {
    /// The value is present.
    Value,
    /// The sibling is a deletion.
    Tombstone,
    /// The value expired long ago, and its bytes were dropped.
    Dropped,
}

/// A hint, without its values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HintReport {
    /// The server to which the hint will be delivered.
    pub target: ServerIndex,
    /// The digest of its record; `None` when that is corrupt.
    pub hash: Option<EntryHash>,
    /// The hint's size in bytes.
    pub bytes: u64,
    /// The record's version vector; empty when the record is corrupt.
    #[serde(with = "wire::list")]
    pub vv: Vec<Dot>,
    /// The record's values, in the order of their dots.
    #[serde(with = "wire::list")]
    pub siblings: Vec<SiblingReport>,
}
