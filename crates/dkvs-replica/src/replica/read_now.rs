//! Cache misses that the store answers at once, from the kernel's page cache.
//!
//! A request with such a miss stays in its tick and its batch, and wakes no thread. Other misses [wait for a
//! read](super::loading), as does one that finds corruption.

use bytes::Bytes;

use super::Replica;
use crate::disk::entry::Stored;
use crate::disk::storage_key_in;
use crate::kind::RecordKind;

impl Replica {
    /// Loads the entries of these keys, if that needs no wait. Returns whether all of them are cached now.
    pub fn load_now<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes> + Clone) -> bool {
        self.load_all_now(RecordKind::QuorumKey, keys)
    }

    /// Like [`Replica::load_now`], but for the registers with these names.
    pub fn load_registers_now<'a>(&self, names: impl IntoIterator<Item = &'a Bytes> + Clone) -> bool {
        self.load_all_now(RecordKind::Register, names)
    }

    /// The committed entry of a key, if that needs no wait. It need not be cached afterwards.
    pub fn committed_now(&self, key: &Bytes) -> Option<Stored> {
        self.committed_at_hand(key).or_else(|| {
            let bytes = self.get_now(RecordKind::QuorumKey, key)?;
            if self.state.borrow_mut().quorum_keys.common.cache.try_admit_read() {
                self.add_to_cache(RecordKind::QuorumKey, key, bytes.clone());
            }
            Some(Stored::trusted(bytes))
        })
    }

    pub(super) fn load_all_now<'a>(
        &self,
        kind: RecordKind,
        keys: impl IntoIterator<Item = &'a Bytes> + Clone,
    ) -> bool {
        let is_cached = |key: &Bytes| self.state.borrow().of(kind).cache.has(key);
        let mut has_loaded = false;
        for key in keys.clone().into_iter().filter(|key| !is_cached(key)) {
            let Some(bytes) = self.get_now(kind, key) else { return false };
            self.add_to_cache(kind, key, bytes);
            has_loaded = true;
        }
        // Check again, because each load may have evicted an earlier key.
        !has_loaded || keys.into_iter().all(is_cached)
    }

    /// The verified bytes of a record or register that is not cached; empty if there is none.
    fn get_now(&self, kind: RecordKind, key: &Bytes) -> Option<Bytes> {
        // A read in flight could return after a write and an eviction, and bring the old entry back.
        if self.state.borrow().loading.has(kind, key) {
            return None;
        }
        let partition = self.state.borrow_mut().of_mut(kind).cache.partition_of(key);
        let storage_key = storage_key_in(partition, key);
        let Some(bytes) = self.store.get_now(kind.keyspace(), &storage_key)? else {
            return Some(Bytes::new());
        };
        if kind.schema().verify(&bytes).is_err() {
            // The asynchronous read that follows will find the corruption too, and list it for repair.
            return None;
        }
        Some(bytes)
    }

    fn add_to_cache(&self, kind: RecordKind, key: &Bytes, bytes: Bytes) {
        let state = &mut *self.state.borrow_mut();
        state.of_mut(kind).cache.insert(key, bytes);
        self.balance(state);
    }
}
