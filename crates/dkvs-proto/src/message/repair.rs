//! Anti-entropy, called `Repair` on the wire. Two servers compare Merkle trees ([`dkvs_core::merkle`]) to find writes
//! that one of them missed, even to keys that no client reads.
//!
//! ```text
//!   REQUEST  ABOUT                             ANSWER             MEANING
//!   Hashes   root                          ──> Differing []       equal: the usual end
//!   Hashes   children of differing nodes   ──> Differing [...]    down to partitions
//!   Keys     entries of some partitions    ──> Keys               the keys that differ; their records follow
//!   Sum      of the next 1,024 entries     ──> Same               skips the equal parts of a large partition
//!   Done                                   ──> Done               another server may start an exchange
//! ```

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::position::Partition;
use serde::{Deserialize, Serialize};

use crate::wire;

/// A request in an anti-entropy exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compare {
    /// Nodes of the Merkle tree over the partitions that the two servers share.
    Hashes {
        /// Digits in each node's number: 0 for the root, 4 for a partition.
        level: u8,
        /// Each node's number, with the sender's hash.
        #[serde(with = "wire::list")]
        nodes: Vec<(u16, EntryHash)>,
    },
    /// All of the sender's entries between two cursors. A cursor is the partition (u16, big-endian), then the key.
    Keys {
        /// The start cursor, exclusive.
        #[serde(with = "wire::bytes")]
        after: Bytes,
        /// The last partition.
        until: Partition,
        /// The end cursor, inclusive; empty for the end of the last partition.
        #[serde(with = "wire::bytes")]
        last: Bytes,
        /// Digests of the sender's entries.
        #[serde(with = "wire::list")]
        entries: Vec<EntryHash>,
    },
    /// Ends the exchange. The receiver syncs its disk before it answers.
    Done,
    /// The XOR of the digests of the sender's next 1,024 entries in one partition.
    Sum {
        /// The start cursor, exclusive.
        #[serde(with = "wire::bytes")]
        after: Bytes,
        /// The last of these entries; empty if they end with the partition.
        #[serde(with = "wire::bytes")]
        last: Bytes,
        /// The XOR.
        sum: EntryHash,
    },
}

/// The answer to a request of anti-entropy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairAnswer {
    /// The nodes whose hashes differ.
    Differing(#[serde(with = "wire::list")] Vec<u16>),
    /// How the entries differ.
    Keys {
        /// Keys whose entries at the receiver are not in the sender's list.
        #[serde(with = "wire::keys")]
        theirs: Vec<Bytes>,
        /// Indices into the sender's list of the entries that the receiver lacks.
        #[serde(with = "wire::list")]
        yours: Vec<u32>,
        /// The cursor at which the receiver stopped; empty if it compared the whole range.
        #[serde(with = "wire::bytes")]
        last: Bytes,
    },
    /// The receiver has not built this part of its Merkle tree yet.
    NotBuilt,
    /// The receiver is in an exchange with another server.
    Busy,
    /// The answer to [`Compare::Done`].
    Done,
    /// The answer to [`Compare::Sum`]: whether the receiver has the same entries.
    Same(bool),
}
