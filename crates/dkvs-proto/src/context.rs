//! Causal contexts: the version vector that a client has seen, as a token bound to its key.
//!
//! ```text
//!   u8 version, 2 | u16 entries | per entry: u64 incarnation, u32 epoch, u64 counter | u64 checksum
//! ```
//! Versions 3 and 4 also have the dot of the put that returned the token, before the checksum. A later put ignores that
//! dot, but a get can wait for it.
//!
//! The checksum is a MAC: a SipHash, under the servers' secret, of the key's length, the key and the rest of the token.
//! So clients cannot forge a context, such as one with a huge counter that would hide all later writes. The checksum
//! also detects corrupt tokens, and tokens of another key.
//!
//! An empty token covers no value, and is always valid.

use std::fmt;
use std::hash::Hasher;

use bytes::Bytes;
use dkvs_core::causal::version::{Dot, VersionVector};
use dkvs_core::limits::VERSION_VECTOR_LEN_MAX;
use siphasher::sip::SipHasher24;

use crate::dot::{read_dot, write_dot};
use crate::read::Reader;
use crate::record::{DOT_LEN, read_vector};

const PLAIN: u8 = 2;
/// The version of a token whose vector could not cover its put, so that the put's dot follows.
const WITH_PUT: u8 = 3;
/// Like `WITH_PUT`, for a put that only stand-ins have acknowledged, as hints in place of its owners.
const WITH_HINTED_PUT: u8 = 4;
const HEAD_LEN: usize = 3;
const CHECKSUM_LEN: usize = 8;

/// Length of a MAC key, in bytes.
pub const CONTEXT_KEY_LEN: usize = 16;

/// The token is corrupt, of another version or key, or made with a retired secret. Nothing was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the context is corrupt, too old, or of another key: read the key again for a fresh one")]
pub struct ContextError;

/// The writes that the holder of a context knows of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Known {
    /// The events that the context covers, and the put that returned it.
    pub events: VersionVector,
    /// Whether that put may still be in hints only.
    pub is_hinted: bool,
}

/// The MAC keys with which a cluster signs and verifies contexts.
#[derive(Clone)]
pub struct ContextKeys {
    /// Signs new tokens.
    first: SipHasher24,
    /// Further keys whose tokens are accepted.
    others: Vec<SipHasher24>,
}

impl fmt::Debug for ContextKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ContextKeys")
    }
}

impl ContextKeys {
    /// Makes tokens with the first key, and accepts those of all keys.
    #[must_use]
    pub fn new(
        first: &[u8; CONTEXT_KEY_LEN],
        others: impl IntoIterator<Item = [u8; CONTEXT_KEY_LEN]>,
    ) -> Self {
        let others = others.into_iter().map(|key| SipHasher24::new_with_key(&key)).collect();
        Self { first: SipHasher24::new_with_key(first), others }
    }

    /// The keys of a cluster without a secret, where anyone can make tokens.
    #[must_use]
    pub fn open() -> Self {
        Self::new(&[0; CONTEXT_KEY_LEN], [])
    }

    /// Encodes `vv` as a context for `key`.
    #[must_use]
    pub fn encode(&self, key: &[u8], vv: &VersionVector) -> Bytes {
        if vv.is_empty() {
            return Bytes::new();
        }
        self.sign(key, PLAIN, vv, None)
    }

    /// The context to return for the put with this `dot`. It covers `seen`, and [`known`] also finds the put in it.
    #[must_use]
    pub fn encode_put(&self, key: &[u8], seen: &VersionVector, dot: Dot, is_hinted: bool) -> Bytes {
        match is_hinted {
            true => self.sign(key, WITH_HINTED_PUT, seen, Some(dot)),
            false if seen.covers(dot) => self.encode(key, seen),
            false => self.sign(key, WITH_PUT, seen, Some(dot)),
        }
    }

    fn sign(&self, key: &[u8], version: u8, vv: &VersionVector, put: Option<Dot>) -> Bytes {
        let dots = vv.len() + usize::from(put.is_some());
        let mut token = Vec::with_capacity(HEAD_LEN + dots * DOT_LEN + CHECKSUM_LEN);
        token.push(version);
        let entries = u16::try_from(vv.len()).expect("a vector within its limit");
        token.extend_from_slice(&entries.to_be_bytes());
        for dot in vv.iter().chain(put) {
            write_dot(dot, &mut token);
        }
        let checksum = checksum(&self.first, key, &token);
        token.extend_from_slice(&checksum.to_be_bytes());
        token.into()
    }

    /// The events of `key` that the token covers.
    ///
    /// # Errors
    /// [`ContextError`] for anything that [`ContextKeys::encode`] did not make for this key, with one of these keys.
    pub fn decode(&self, key: &[u8], token: &[u8]) -> Result<VersionVector, ContextError> {
        // Of the tokens that are too short for a checksum, `read` accepts only the empty one.
        let Some((body, sum)) = token.split_last_chunk() else { return read(token).ok_or(ContextError) };
        let sum = u64::from_be_bytes(*sum);
        let is_ours = |hasher| checksum(hasher, key, body) == sum;
        if !is_ours(&self.first) && !self.others.iter().any(is_ours) {
            return Err(ContextError);
        }
        read(token).ok_or(ContextError)
    }
}

/// Parses a token without verifying its checksum, which only servers can do.
#[must_use]
pub fn read(token: &[u8]) -> Option<VersionVector> {
    parse(token).map(|(vv, _)| vv)
}

/// Like [`read`], but includes the put that returned the token.
#[must_use]
pub fn known(token: &[u8]) -> Option<Known> {
    let (mut events, put) = parse(token)?;
    if let Some(dot) = put {
        events.add(dot);
    }
    Some(Known { events, is_hinted: token.first() == Some(&WITH_HINTED_PUT) })
}

fn parse(token: &[u8]) -> Option<(VersionVector, Option<Dot>)> {
    if token.is_empty() {
        return Some((VersionVector::new(), None));
    }
    let (body, _) = token.split_last_chunk::<CHECKSUM_LEN>()?;
    let mut reader = Reader(body);
    let version = reader.u8()?;
    let entries = usize::from(reader.u16()?);
    if entries > VERSION_VECTOR_LEN_MAX {
        return None;
    }
    let vv = read_vector(&mut reader, entries)?;
    let put = match version {
        PLAIN if entries > 0 => None,
        WITH_PUT | WITH_HINTED_PUT => Some(read_dot(&mut reader)?),
        _ => return None,
    };
    if !reader.0.is_empty() {
        return None;
    }
    Some((vv, put))
}

fn checksum(hasher: &SipHasher24, key: &[u8], body: &[u8]) -> u64 {
    let mut hasher = *hasher;
    hasher.write(&(key.len() as u64).to_be_bytes());
    hasher.write(key);
    hasher.write(body);
    hasher.finish()
}
