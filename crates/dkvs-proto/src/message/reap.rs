//! Forgetting deletions. A tombstone is needed while an older value of its key is left anywhere. So the first
//! owner of the key asks all servers of the ring, step by step, for a proof that none is.
//!
//! ```text
//!   Watch ──> Fence ──> (a pause longer than any message lives) ──> Confirm ──> Confirm ──> Forget
//! ```
//! A step begins when all servers have answered the one before. A key takes part in a step if it has passed
//! the earlier ones at every server.

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
pub use dkvs_core::tombstone_gc::ForgetStep;
use serde::{Deserialize, Serialize};

use crate::wire;

/// A key, and the fingerprint of its record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReapKey {
    /// The key.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The record's fingerprint.
    pub hash: EntryHash,
}
