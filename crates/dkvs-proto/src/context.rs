//! Contexts: tokens that say which values of a key a client has seen. A token is a version vector, bound to
//! its key.
//!
//! ```text
//!   u8 version, 2 | u16 entries | per entry: u64 incarnation, u32 epoch, u64 counter | u64 checksum
//! ```
//! The checksum is a SipHash of the key's length, the key and everything before it in the token. Its key is a
//! secret of the servers. So only servers can make a token, and a put never replaces values that its client has
//! not seen: a client that invents a huge counter would hide all later writes. The checksum also finds damaged
//! tokens, and tokens of another key.
//!
//! An empty token covers no value. A client may send it without having got one.

use std::fmt;
use std::hash::Hasher;

use bytes::Bytes;
use dkvs_core::causal::version::VersionVector;
use dkvs_core::limits::VERSION_VECTOR_LEN_MAX;
use siphasher::sip::SipHasher24;

use crate::read::Reader;
use crate::record::{DOT_LEN, read_vector, write_dot};

const TOKEN_VERSION: u8 = 2;
const HEAD_LEN: usize = 3;
const CHECKSUM_LEN: usize = 8;

/// Bytes of a key for checksums.
pub const CONTEXT_KEY_LEN: usize = 16;

/// The token is damaged, of another version or key, or its secret is no longer accepted. Nothing was done with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the context is damaged, too old, or of another key: read the key again for a fresh one")]
pub struct ContextError;

/// Makes and checks the contexts of a cluster.
#[derive(Clone)]
pub struct ContextKeys {
    /// Makes tokens.
    first: SipHasher24,
    /// Tokens of these keys are accepted, too.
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

    /// For a cluster without a secret, in which everybody can make tokens.
    #[must_use]
    pub fn open() -> Self {
        Self::new(&[0; CONTEXT_KEY_LEN], [])
    }

    /// The token that says "has seen `vv`" of `key`.
    #[must_use]
    pub fn encode(&self, key: &[u8], vv: &VersionVector) -> Bytes {
        if vv.is_empty() {
            return Bytes::new();
        }
        let mut token = Vec::with_capacity(HEAD_LEN + vv.len() * DOT_LEN + CHECKSUM_LEN);
        token.push(TOKEN_VERSION);
        let entries = u16::try_from(vv.len()).expect("a vector within its limit");
        token.extend_from_slice(&entries.to_be_bytes());
        vv.iter().for_each(|dot| write_dot(dot, &mut token));
        let checksum = checksum(&self.first, key, &token);
        token.extend_from_slice(&checksum.to_be_bytes());
        token.into()
    }

    /// The events of `key` that the token covers.
    ///
    /// # Errors
    /// [`ContextError`] for anything that [`ContextKeys::encode`] did not make for this key, with one of these keys.
    pub fn decode(&self, key: &[u8], token: &[u8]) -> Result<VersionVector, ContextError> {
        let Some((body, sum)) = token.split_last_chunk() else { return read(token).ok_or(ContextError) };
        let sum = u64::from_be_bytes(*sum);
        let is_ours = |hasher| checksum(hasher, key, body) == sum;
        if !is_ours(&self.first) && !self.others.iter().any(is_ours) {
            return Err(ContextError);
        }
        read(token).ok_or(ContextError)
    }
}

/// Reads a token without a look at its checksum, as only servers can check it.
#[must_use]
pub fn read(token: &[u8]) -> Option<VersionVector> {
    if token.is_empty() {
        return Some(VersionVector::new());
    }
    let (body, _) = token.split_last_chunk::<CHECKSUM_LEN>()?;
    let mut reader = Reader(body);
    let version = reader.u8()?;
    let entries = usize::from(reader.u16()?);
    if version != TOKEN_VERSION || !(1..=VERSION_VECTOR_LEN_MAX).contains(&entries) {
        return None;
    }
    let vv = read_vector(&mut reader, entries)?;
    reader.0.is_empty().then_some(vv)
}

fn checksum(hasher: &SipHasher24, key: &[u8], body: &[u8]) -> u64 {
    let mut hasher = *hasher;
    hasher.write(&(key.len() as u64).to_be_bytes());
    hasher.write(key);
    hasher.write(body);
    hasher.finish()
}
