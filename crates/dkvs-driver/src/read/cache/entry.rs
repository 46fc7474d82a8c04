//! What the cache keeps of a read, and the handles of reads that use or fill it.
//!
//! A `Fill` is a read whose result is to be cached. A `Hit` is a read that has found an entry. It is valid once
//! *barriers*, requests that ask the owners what they have changed, have confirmed it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::Value;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::barrier::KeyHash;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::quorum_keys::got::{Got, Version};
use crate::read::batching::BATCH_KEY_LEN_MAX;
use crate::routing::snapshot::Chosen;

/// Longer values are not cached: copying them costs more than asking their owners.
pub(crate) const CACHED_LEN_MAX: u32 = 8 << 10;

/// What a read asks for.
#[derive(Clone, Copy)]
pub(crate) enum CacheKey<'a> {
    QuorumKey(&'a [u8], &'a Chosen),
    Register(&'a [u8]),
}

/// What a quorum has agreed on.
pub(crate) enum Cached {
    QuorumKey(Got),
    Register(RegisterState),
}

/// The state of a register. The value of a large collection is its descriptor.
pub(crate) struct RegisterState {
    pub version: u64,
    pub(crate) value: Option<Value>,
}

/// A cached result. `repr(C)` keeps the order of the fields, so that those which confirm a hit are adjacent in memory.
#[repr(C)]
pub(super) struct CacheEntry {
    /// Set once the entry has left the table. Only the holder of the cache's lock uses this flag.
    pub(super) is_removed: AtomicBool,
    pub(super) is_register: bool,
    /// When its fill began, by the cache's logical clock.
    pub(super) began: u64,
    /// The earliest expiry of its values.
    pub(super) expires: WallMs,
    /// The owners that agreed on the result, the nearest first.
    pub(super) owners: SmallVec<[ServerIndex; 8]>,
    pub(super) renew_at: Instant,
    key: OwnedKey,
    pub(super) cached: Cached,
    pub(super) hash: KeyHash,
}

/// An entry that a read has found. It may be used only once its barriers have confirmed it.
pub struct Hit {
    pub(super) entry: Arc<CacheEntry>,
    /// The number of the first batch of barriers that can confirm this hit.
    pub(super) batch: u64,
    /// The entry's expiry or, in a bundle, that of the key that was read if it is earlier.
    pub(super) expires: WallMs,
}

/// A read that may become an entry.
pub(crate) struct Fill {
    pub(super) hash: KeyHash,
    pub(super) began: u64,
    key: OwnedKey,
}

struct OwnedKey {
    name: SmallVec<[u8; 24]>,
    /// The quorum settings of the read. `None` for a register.
    chosen: Option<Chosen>,
}

impl<'a> CacheKey<'a> {
    pub(super) fn hash(self) -> KeyHash {
        match self {
            Self::QuorumKey(key, _) => KeyHash::of_quorum_key(key),
            Self::Register(name) => KeyHash::of_register(name),
        }
    }

    pub(super) fn is_short(self) -> bool {
        self.name().len() <= BATCH_KEY_LEN_MAX
    }

    fn name(self) -> &'a [u8] {
        let (Self::QuorumKey(name, _) | Self::Register(name)) = self;
        name
    }

    fn chosen(self) -> Option<&'a Chosen> {
        if let Self::QuorumKey(_, chosen) = self { Some(chosen) } else { None }
    }
}

/// Both constructors copy the bytes, so that a small value does not keep a whole message in memory.
impl Cached {
    /// Copies a get's result for the cache. `None` if it is long, or if time alone may change it before its stated
    /// expiry. That can happen in two ways: the parts of a key that merges expire one by one, and a value that looks
    /// expired reappears if a wrong clock is set back.
    pub(crate) fn of_quorum_key(got: &Got) -> Option<Self> {
        let depends_on_clock = got.is_merged() || got.versions().iter().any(Version::has_expired);
        if depends_on_clock || got.heap_len() > CACHED_LEN_MAX as usize {
            return None;
        }
        Some(Self::QuorumKey(got.deep_copy()))
    }

    pub(crate) fn of_register(version: u64, value: Option<Value>) -> Self {
        let value = value.map(|value| Value { bytes: Bytes::copy_from_slice(&value.bytes), ..value });
        Self::Register(RegisterState { version, value })
    }
}

impl CacheEntry {
    /// Whether the entry belongs to `key`. Keys with equal hashes share a slot, and so do reads of one key with
    /// different quorums.
    pub(super) fn is_for(&self, key: CacheKey<'_>) -> bool {
        *self.key.name == *key.name() && self.key.chosen.as_ref() == key.chosen()
    }

    pub(super) fn memory_len(&self) -> usize {
        let values_len = match &self.cached {
            Cached::QuorumKey(got) => got.heap_len(),
            Cached::Register(state) => state.value.as_ref().map_or(0, |value| value.bytes.len()),
        };
        size_of::<Self>() + self.key.name.len() + values_len
    }
}

impl Hit {
    pub(crate) fn got(&self) -> Option<&Got> {
        if let Cached::QuorumKey(got) = &self.entry.cached { Some(got) } else { None }
    }

    pub(crate) fn register_state(&self) -> Option<&RegisterState> {
        if let Cached::Register(state) = &self.entry.cached { Some(state) } else { None }
    }
}

impl Fill {
    pub(super) fn new(key: CacheKey<'_>, hash: KeyHash, began: u64) -> Self {
        let key = OwnedKey { name: SmallVec::from_slice(key.name()), chosen: key.chosen().copied() };
        Self { hash, began, key }
    }

    pub(super) fn into_entry(self, owners: &[ServerIndex], cached: Cached, renew_at: Instant) -> CacheEntry {
        let Self { hash, began, key } = self;
        let expires = match &cached {
            Cached::QuorumKey(got) => got.versions().iter().filter_map(|version| version.expires).min(),
            Cached::Register(state) => state.value.as_ref().and_then(|value| value.expires),
        };
        let expires = expires.unwrap_or(WallMs::MAX);
        CacheEntry {
            is_removed: AtomicBool::new(false),
            is_register: matches!(cached, Cached::Register(_)),
            hash,
            key,
            began,
            owners: SmallVec::from_slice(owners),
            expires,
            renew_at,
            cached,
        }
    }
}
