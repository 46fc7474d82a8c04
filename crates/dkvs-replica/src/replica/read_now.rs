//! Cache misses that the store answers at once, from the page cache.
//!
//! Such a request stays in its tick and its batch, and wakes no thread. All others [wait for a read](super::loading),
//! and so does one that finds corruption.

use bytes::Bytes;
use dkvs_proto::register::Accepted;
use dkvs_storage::{Keyspace, Store};

use super::Replica;
use crate::disk::entry::Stored;
use crate::disk::{place_of, register};

impl<T: Store> Replica<T> {
    /// Loads the entries of these keys, if that needs no wait. Returns whether all of them are cached now.
    pub fn load_now<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes> + Clone) -> bool {
        self.load_all_now(Keyspace::Records, keys)
    }

    /// [`Replica::load_now`] for the registers with these names.
    pub fn load_registers_now<'a>(&self, names: impl IntoIterator<Item = &'a Bytes> + Clone) -> bool {
        self.load_all_now(Keyspace::Registers, names)
    }

    /// The committed entry of a key, if that needs no wait. It need not be cached afterwards.
    pub fn committed_now(&self, key: &Bytes) -> Option<Stored> {
        self.committed_at_hand(key).or_else(|| {
            let bytes = self.get_now(Keyspace::Records, key)?;
            if self.state.borrow_mut().records.admits_read() {
                self.add_to_cache(Keyspace::Records, key, bytes.clone());
            }
            Some(Stored::trusted(bytes))
        })
    }

    pub(super) fn load_all_now<'a>(
        &self,
        keyspace: Keyspace,
        keys: impl IntoIterator<Item = &'a Bytes> + Clone,
    ) -> bool {
        let is_cached = |key: &Bytes| self.state.borrow_mut().table(keyspace).has(key);
        let mut has_loaded = false;
        for key in keys.clone().into_iter().filter(|key| !is_cached(key)) {
            let Some(bytes) = self.get_now(keyspace, key) else { return false };
            self.add_to_cache(keyspace, key, bytes);
            has_loaded = true;
        }
        // Each load may evict.
        !has_loaded || keys.into_iter().all(is_cached)
    }

    /// The verified bytes of a record or register that is not cached; empty if there is none.
    fn get_now(&self, keyspace: Keyspace, key: &Bytes) -> Option<Bytes> {
        // A read in flight could return after a write and an eviction, and bring the old entry back.
        if self.state.borrow().loading.has(keyspace, key) {
            return None;
        }
        let is_register = keyspace == Keyspace::Registers;
        let place = if is_register { register::place_of(key) } else { place_of(key) };
        let Some(bytes) = self.store.get_now(keyspace, &place)? else { return Some(Bytes::new()) };
        let is_whole = if is_register {
            Accepted::read(bytes.clone()).is_ok()
        } else {
            Stored::read(bytes.clone()).is_ok()
        };
        is_whole.then_some(bytes)
    }

    fn add_to_cache(&self, keyspace: Keyspace, key: &Bytes, bytes: Bytes) {
        let state = &mut *self.state.borrow_mut();
        state.table(keyspace).insert(key, bytes);
        self.balance(state);
    }
}
