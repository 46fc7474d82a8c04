//! A client's read of a range of [items](dkvs_core::item) from one owner.

use bytes::Bytes;
use dkvs_core::item::Direction;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use super::value::{OwnCopy, Token};
use crate::wire;

/// Reads one owner's copies of the first items of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRange {
    /// The ring the client knows.
    pub ring: RingId,
    /// The owner that is asked.
    pub owner: ServerIndex,
    /// The partition key.
    #[serde(with = "wire::bytes")]
    pub partition_key: Bytes,
    /// The lowest sort key in the range.
    #[serde(with = "wire::bytes")]
    pub start: Bytes,
    /// The lowest sort key above the range; `None` if there is no upper bound.
    pub end: Option<Token>,
    /// The order in which the owner reads the range.
    pub direction: Direction,
    /// The owner stops after this many items with a value, or earlier at its own limits.
    pub items_max: u32,
    /// Whether to return the values as well as the digests.
    pub with_values: bool,
}

/// All records that an owner has at the beginning of a range, tombstones included.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnRange {
    /// The items, in the direction of the request.
    #[serde(with = "wire::list")]
    pub items: Vec<OwnItem>,
    /// Whether the owner has more records in the range, beyond the last of these.
    pub has_more: bool,
}

/// One owner's copy of an item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnItem {
    /// The sort key.
    #[serde(with = "wire::bytes")]
    pub sort_key: Bytes,
    /// The copy. It has no values and no context if no value is left. A corrupt copy has the digest zero.
    pub copy: OwnCopy,
}
