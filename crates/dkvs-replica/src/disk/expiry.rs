//! The expiry index: finds the records with expired values without a scan of all records.
//!
//! ```text
//!   KEYSPACE   KEY                                                        VALUE
//!   expiries/  u64 time of the record's next expiry, its storage key  ->  u32 length of its entry
//! ```
//! The index changes in the same commits as the records. The length lets readers pace themselves by bytes.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_storage::{Batch, Keyspace};

use super::entry::Stored;
use super::key_at;

const TIME_LEN: usize = size_of::<WallMs>();

/// An entry of the index.
#[derive(Clone, Debug)]
pub(crate) struct Expiring {
    /// The entry's key in the index.
    pub(crate) indexed: Bytes,
    pub(crate) time: WallMs,
    pub(crate) key: Bytes,
    pub(crate) len: usize,
}

impl Expiring {
    pub(crate) fn read((indexed, len): (Bytes, Bytes)) -> Option<Self> {
        let time = WallMs::from_be_bytes(*indexed.first_chunk()?);
        let key = key_at(&indexed.slice(TIME_LEN..))?;
        // Corruption may have left only the key.
        let len = len.first_chunk().map_or(u32::MAX, |len| u32::from_be_bytes(*len));
        Some(Self { indexed, time, key, len: len as usize })
    }
}

/// The scan position before all entries of this time.
pub(crate) fn start_of(time: WallMs) -> Bytes {
    indexed(time, &[])
}

/// Updates the index when `after` replaces `before`. Returns the next expiry of `after`.
pub fn stage(batch: &mut Batch, storage_key: &[u8], before: &Stored, after: &Stored) -> Option<WallMs> {
    let was = before.next_expiry();
    let is = after.next_expiry();
    if let Some(was) = was.filter(|&was| Some(was) != is) {
        batch.delete(Keyspace::Expiries, indexed(was, storage_key));
    }
    let len = u32::try_from(after.len()).unwrap_or(u32::MAX);
    batch.put(Keyspace::Expiries, indexed(is?, storage_key), len.to_be_bytes().to_vec());
    is
}

fn indexed(time: WallMs, storage_key: &[u8]) -> Bytes {
    [&time.to_be_bytes(), storage_key].concat().into()
}
