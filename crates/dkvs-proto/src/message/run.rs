//! Sorted runs for clients: the keys of a range of partitions with their values, for a backup. Protocol 18.
//!
//! ```text
//!   one owner      ReadRun, Values ──> a page of a listing, with the content of each key
//!   other owners   ReadRun, Sum    ──> the XOR of the digests that they would list up to the same key
//! ```
//! If the sums are equal, a quorum agrees on each key of the page, just as in a direct read.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::Kind;
use serde::{Deserialize, Serialize};

use super::list::{List, Listed};
use super::value::{Found, Token};
use crate::wire;

/// Reads one owner's copies of a range, in their order on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRun {
    /// The range.
    pub list: List,
    /// Which of its keys count.
    pub names: RunNames,
    /// What to tell of them.
    pub wanted: RunPart,
}

/// The keys of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunNames {
    /// Quorum keys that are no items.
    Keys,
    /// The names of items.
    Items,
    /// The names of the registers in this database.
    Registers(u8),
}

/// What an owner tells of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunPart {
    /// Its keys, digests and values, as an [`OwnRun`].
    Values,
    /// The XOR of its digests, as far as another owner's page has [reached](Listed::reached).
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
    /// The `records_max` with which a listing covers this page.
    pub records: u32,
}

/// What a read of one key would find at this owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunContent {
    /// The siblings of a quorum key, latest first.
    Siblings(#[serde(with = "wire::list")] Vec<Found>),
    /// The value of a register that has no pages.
    Register {
        /// Its type.
        kind: Kind,
        /// Its encoding.
        #[serde(with = "wire::bytes")]
        value: Bytes,
        /// Its version.
        version: u64,
        /// When it expires.
        expires: Option<WallMs>,
    },
}
