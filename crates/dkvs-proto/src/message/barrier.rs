//! Read barriers: a front end asks an owner which keys have changed.
//!
//! An owner that has not changed a key would answer a read of its own copy as it did before. So one barrier confirms
//! all answers that the front end has cached from this owner, except those that it lists.

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const QUORUM_KEY_SEED: u64 = 0;
const REGISTER_SEED: u64 = 1;

/// Asks one owner for its changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Barrier {
    /// The ring the client knows.
    pub ring: RingId,
    /// The owner that is asked.
    pub owner: ServerIndex,
    /// The cursor of an earlier answer, if the front end has one.
    pub since: Option<ChangeCursor>,
    /// The cached reads that wait for this barrier, which the owner adds to its request metrics.
    pub stands_for: CachedGets,
}

/// The requests that an owner would have received without the cache, for the reads that wait for a barrier. Reads in
/// bundles are not included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedGets {
    /// The number of reads of values.
    pub reads: u32,
    /// The number of reads of digests only.
    pub checks: u32,
}

/// A position in an owner's change log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCursor {
    /// The log's id. An owner begins a new log whenever any answer may have changed, as with each start and view.
    pub log: u64,
    /// The number of changes in that log so far.
    pub count: u64,
}

/// The answer to a [`Barrier`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesSince {
    /// The end of the log.
    pub cursor: ChangeCursor,
    /// One hash for each change between the two cursors, in order. `None` if everything may have changed.
    #[serde(with = "hashes")]
    pub changed: Option<Vec<KeyHash>>,
    /// The time by which the owner judges the expiry of quorum keys.
    pub quorum_time: WallMs,
    /// The time by which the owner judges the expiry of registers. `None` if it refuses reads of registers, or does not
    /// know the time.
    pub register_time: Option<WallMs>,
}

/// The hash that identifies a quorum key or a register in a change log. It needs no secret, because a collision only
/// costs a cache miss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// The hash of a quorum key.
    #[must_use]
    pub fn of_quorum_key(key: &[u8]) -> Self {
        Self(xxh3_64_with_seed(key, QUORUM_KEY_SEED))
    }

    /// The hash of a register's name, which includes its database.
    #[must_use]
    pub fn of_register(name: &[u8]) -> Self {
        Self(xxh3_64_with_seed(name, REGISTER_SEED))
    }
}

/// Hashes travel as one byte string, with 8 little-endian bytes for each.
mod hashes {
    use bytes::Bytes;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::KeyHash;

    #[derive(Serialize)]
    struct Packed(#[serde(with = "crate::wire::bytes")] Bytes);

    pub(super) fn serialize<S: Serializer>(hashes: &Option<Vec<KeyHash>>, to: S) -> Result<S::Ok, S::Error> {
        let pack = |hashes: &[KeyHash]| Packed(hashes.iter().flat_map(|hash| hash.0.to_le_bytes()).collect());
        hashes.as_deref().map(pack).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<KeyHash>>, D::Error> {
        let Some(packed) = Option::<&[u8]>::deserialize(from)? else { return Ok(None) };
        let (hashes, rest) = packed.as_chunks::<8>();
        if !rest.is_empty() {
            return Err(D::Error::invalid_length(packed.len(), &"hashes of 8 bytes"));
        }
        Ok(Some(hashes.iter().map(|hash| KeyHash(u64::from_le_bytes(*hash))).collect()))
    }
}
