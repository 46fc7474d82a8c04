//! The keys of a tombstone GC cycle: reads them from the tombstone index in batches, and stores them compactly while
//! the cycle waits for old messages to expire.

use bytes::{Buf, BufMut, Bytes};
use dkvs_core::merkle::EntryHash;
use dkvs_proto::message::reap::ReapKey;
use dkvs_replica::storage_key_of;
use dkvs_storage::StoreError;

use crate::shared::gc_schedule::batch_keys;
use crate::shared::owners::Owners;

/// The byte limit of a batch is its key limit times this length, so that long keys do not make a huge message.
const KEY_LEN_USUAL: usize = 128;

/// Keys and digests in one allocation, which takes less than half the memory of a `Vec<ReapKey>`.
pub(super) struct PackedKeys(Bytes);

impl PackedKeys {
    pub(super) fn new(keys: &[ReapKey]) -> Self {
        let len = |asked: &ReapKey| size_of::<u32>() + asked.key.len() + size_of::<EntryHash>();
        let mut bytes = Vec::with_capacity(keys.iter().map(len).sum());
        for ReapKey { key, hash } in keys {
            bytes.put_u32(u32::try_from(key.len()).expect("a key is shorter than 4 GiB"));
            bytes.put_slice(key);
            bytes.put_slice(hash.as_bytes());
        }
        Self(bytes.into())
    }

    pub(super) fn byte_len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn unpack(self) -> Vec<ReapKey> {
        let mut bytes = self.0;
        let mut keys = Vec::new();
        while bytes.has_remaining() {
            let len = bytes.get_u32() as usize;
            let key = bytes.split_to(len);
            keys.push(ReapKey { key, hash: EntryHash::from_bytes(bytes.get_u128().to_be_bytes()) });
        }
        keys
    }
}

/// One pass over the tombstone index. It may start anywhere, and wraps around.
pub(super) struct TombstoneScan {
    first: Option<Bytes>,
    after: Option<Bytes>,
    has_wrapped: bool,
    is_over: bool,
}

impl TombstoneScan {
    /// Starts a scan after the storage key `first`, or at the start of the index if that is `None`.
    pub(super) fn starting_after(first: Option<Bytes>) -> Self {
        Self { after: first.clone(), first, has_wrapped: false, is_over: false }
    }

    /// Where the next batch begins.
    pub(super) fn position(&self) -> Option<Bytes> {
        self.after.clone()
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }

    /// The next batch of the keys whose first owner is this server; empty at the end.
    pub(super) async fn next(&mut self, owners: &Owners) -> Result<Vec<ReapKey>, StoreError> {
        let ring = &owners.peers.ring;
        let me = owners.peers.me;
        let is_first = |partition| ring.owners(partition, 1) == [me];
        let keys_max = batch_keys(&owners.peers);
        let mut batch = Vec::new();
        while !self.is_over && batch.len() < keys_max && key_bytes(&batch) < keys_max * KEY_LEN_USUAL {
            let (mut keys, next) = owners.replica.deleted_keys(self.after.clone(), is_first).await?;
            match &self.first {
                Some(first) if self.has_wrapped && next.as_ref().is_none_or(|next| next >= first) => {
                    keys.retain(|deleted| storage_key_of(&deleted.key) <= *first);
                    self.is_over = true;
                }
                Some(_) => self.has_wrapped |= next.is_none(),
                None => self.is_over = next.is_none(),
            }
            self.after = next;
            batch.extend(keys);
        }
        Ok(batch)
    }
}

pub(super) fn key_bytes(keys: &[ReapKey]) -> usize {
    keys.iter().map(|asked| asked.key.len()).sum()
}
