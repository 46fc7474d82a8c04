//! Comparisons of two servers. They find writes that one server has missed, even if no client reads these
//! keys.
//!
//! ```text
//!   Hashes   root                          ──> Differing []       equal: the usual end
//!   Hashes   children of differing nodes   ──> Differing [...]    down to partitions
//!   Keys     entries of some partitions    ──> Keys               the keys that differ; their records follow
//!   Done                                   ──> Done               another server may compare now
//! ```

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::position::Partition;
use serde::{Deserialize, Serialize};

use crate::wire;

/// A step of a comparison.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compare {
    /// Nodes of the hash tree over the partitions that the two share.
    Hashes {
        /// Digits in each node's number: 0 for the root, 4 for a partition.
        level: u8,
        /// The nodes, and the asker's hash of each.
        #[serde(with = "wire::list")]
        nodes: Vec<(u16, EntryHash)>,
    },
    /// Neighbouring entries of some partitions: all that the asker has between two places. A place is the
    /// partition in two bytes, big-endian, and then the key.
    Keys {
        /// The place before the first entry.
        #[serde(with = "wire::bytes")]
        after: Bytes,
        /// The last partition.
        until: Partition,
        /// The last place that counts; empty for the end of the last partition.
        #[serde(with = "wire::bytes")]
        last: Bytes,
        /// Fingerprints of the asker's entries.
        #[serde(with = "wire::list")]
        entries: Vec<EntryHash>,
    },
    /// Nothing more, for now.
    Done,
}

/// The answer to a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairAnswer {
    /// The nodes that have another hash here.
    Differing(#[serde(with = "wire::list")] Vec<u16>),
    /// How the entries differ.
    Keys {
        /// Keys whose entries here are not among the asker's.
        #[serde(with = "wire::keys")]
        theirs: Vec<Bytes>,
        /// Places in the asker's list whose entries are not here.
        #[serde(with = "wire::list")]
        yours: Vec<u32>,
        /// The last place that was compared; empty when all were.
        #[serde(with = "wire::bytes")]
        last: Bytes,
    },
    /// A hash is not known here yet.
    NotBuilt,
    /// Another server compares just now.
    Busy,
    /// To [`Compare::Done`].
    Done,
}
