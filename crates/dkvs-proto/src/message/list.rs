//! A page of one owner's keys, and the request for it.

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::RingId;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use super::value::Token;
use crate::wire;

/// Lists one owner's keys in a range of partitions, ordered by partition and then by key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// The ring the client knows.
    pub ring: RingId,
    /// The owner that is asked. Another server may have taken over its address, and must refuse.
    pub owner: ServerIndex,
    /// The first partition.
    pub from: Partition,
    /// The cursor within `from`: the last key that the client has seen, or empty to start at the beginning.
    #[serde(with = "wire::bytes")]
    pub after: Bytes,
    /// The last partition.
    pub last: Partition,
    /// Roughly how many records to scan.
    pub records_max: u32,
}

/// Some keys of one owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// Keys with an unexpired value. A key whose record is corrupt is listed with [`EntryHash::ZERO`].
    #[serde(with = "wire::list")]
    pub keys: Vec<ListedKey>,
    /// The cursor: the list is complete up to this key, which need not exist. `None` at the end of the range.
    pub reached: Option<Token>,
}

/// A key in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedKey {
    /// The key.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The record's digest, which is equal at two owners exactly when their copies are.
    pub fingerprint: EntryHash,
}
