//! The messages in which clients read and write runs: many keys at once, in storage order.
//!
//! A backup reads the keys of a range of partitions with their values:
//!
//! ```text
//!   TO             REQUEST             ANSWER
//!   one owner      ReadRun, Values ──> a page of a listing, with the content of each key
//!   other owners   ReadRun, Sum    ──> the XOR of the digests that they would list up to the same key
//! ```
//! If the sums are equal, a quorum agrees on each key of the page, just as if the client had read that key from each
//! owner.
//!
//! A restore, an import and `FLUSHDB` send a [`WriteRun`] to the first owner of its keys.

use bytes::Bytes;
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::causal::record::OpId;
use dkvs_core::register::Kind;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use super::Durability;
use super::list::{List, Listed};
use super::value::{Found, Token};
use crate::wire;

/// Most writes in a [`WriteRun`].
pub const WRITES_MAX: usize = 2_048;

/// Reads one owner's copies of a range, in storage order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRun {
    /// The range.
    pub list: List,
    /// Which kind of keys to read.
    pub names: RunNames,
    /// What to return about them.
    pub wanted: RunPart,
}

/// The kind of keys in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunNames {
    /// Quorum keys other than items.
    Keys,
    /// The names of items.
    Items,
    /// The names of the registers in this database.
    Registers(u8),
}

/// What an owner returns about a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunPart {
    /// The keys, digests and values, as an [`OwnRun`].
    Values,
    /// The XOR of the digests, up to the key that another owner's page has [reached](Listed::reached).
    Sum(Option<Token>),
}

/// One owner's page of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnRun {
    /// The keys and their digests.
    pub listed: Listed,
    /// The content of each listed key. `None` if the client has to read that key alone.
    #[serde(with = "wire::list")]
    pub contents: Vec<Option<RunContent>>,
    /// The `records_max` that a listing needs to cover this page.
    pub records: u32,
}

/// What a read of one key would find at this owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunContent {
    /// The siblings of a quorum key, latest first.
    Siblings(#[serde(with = "wire::list")] Vec<Found>),
    /// The value of a register that has no pages.
    Register {
        /// The value's type.
        kind: Kind,
        /// The encoded value.
        #[serde(with = "wire::bytes")]
        value: Bytes,
        /// The register's version.
        version: u64,
        /// The expiry time, if any.
        expires: Option<WallMs>,
    },
}

/// Gives values to keys that have none, or deletes keys. The answer has a [`RunOutcome`] for each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteRun {
    /// The client's ring.
    pub ring: RingId,
    /// The server that is asked.
    pub owner: ServerIndex,
    /// Whether the keys are the names of registers.
    pub are_registers: bool,
    /// The minimum durability at each owner before it acknowledges.
    pub durability: Durability,
    /// The writes, preferably in storage order.
    #[serde(with = "wire::list")]
    pub writes: Vec<RunWrite>,
}

/// The write of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunWrite {
    /// The quorum key, or the register's name.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The operation id, which is the same in every retry. Registers ignore it.
    pub op: OpId,
    /// The new value; `None` deletes the key.
    pub value: Option<NewValue>,
}

/// Whether all writes of a run are deletions.
#[must_use]
pub fn only_deletes(writes: &[RunWrite]) -> bool {
    writes.iter().all(|write| write.value.is_none())
}

/// The value for a key that has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewValue {
    /// The value's type. A quorum key accepts only strings.
    pub kind: Kind,
    /// The encoded value.
    #[serde(with = "wire::bytes")]
    pub bytes: Bytes,
    /// The expiry time, if any.
    pub expires: Option<WallMs>,
    /// The original timestamp, which a quorum key keeps.
    pub written: Option<Hlc>,
    /// A number that a register's new version will exceed.
    pub above: u64,
}

/// What a run has done to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunOutcome {
    /// All owners of a quorum key have the write, or a majority of a register's.
    Written,
    /// Nothing was written. The key may already have a value, or cannot be written as part of a run.
    Untouched,
    /// The write may have taken effect, or may do so later.
    Unknown,
}
