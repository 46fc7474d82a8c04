//! Tombstone GC, called `Reap` on the wire ([`dkvs_core::tombstone_gc`]). A key's first owner has all servers of the
//! ring prove, in several phases, that no older value of the key is left.
//!
//! ```text
//!   Watch ──> Fence ──> (a pause longer than any message lives) ──> Confirm ──> Confirm ──> Forget
//! ```
//! From Watch on, a server notices any change of the key. Fence notes the operations in flight, Confirm checks that
//! they and their messages have ended, and Forget removes the record. A phase begins once all servers have answered the
//! previous one. Only keys that passed on every server continue.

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
