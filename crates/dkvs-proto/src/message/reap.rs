//! Tombstone GC, called `Reap` on the wire ([`dkvs_core::tombstone_gc`]). A key's first owner has all servers of the
//! ring prove, in several phases, that no older value of the key is left.
//!
//! ```text
//!   Watch ──> Fence ──> (a pause longer than any message lives) ──> Confirm ──> Confirm ──> Forget
//! ```
//! A phase begins once all servers have answered the previous one. Only keys that passed on every server continue.

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
pub use dkvs_core::tombstone_gc::ForgetStep;
use serde::{Deserialize, Serialize};

use crate::wire;

/// A candidate for tombstone GC.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReapKey {
    /// The key.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The digest of its record.
    pub hash: EntryHash,
}
