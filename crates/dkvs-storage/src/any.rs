//! Either of this crate's stores behind one type, for a program whose settings choose between them.

use std::sync::Arc;

use bytes::Bytes;

use crate::{Batch, Contents, DiskStore, Durability, Keyspace, MemoryStore, Store, StoreError, Usage};

/// A store on disk or in memory, chosen at run time.
#[derive(Debug)]
pub enum AnyStore {
    /// A store in a directory.
    Disk(DiskStore),
    /// A store in memory, which is lost when the process ends.
    Memory(MemoryStore),
}

macro_rules! on_either {
    ($any:expr, $store:ident => $call:expr) => {
        match $any {
            AnyStore::Disk($store) => $call,
            AnyStore::Memory($store) => $call,
        }
    };
}

impl Store for AnyStore {
    async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        on_either!(self, store => store.read(reading).await)
    }

    fn get_now(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<Bytes>> {
        on_either!(self, store => store.get_now(keyspace, key))
    }

    async fn commit(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        on_either!(self, store => store.commit(batch, durability).await)
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        on_either!(self, store => store.poisoned())
    }

    fn stalled_by(&self) -> Option<StoreError> {
        on_either!(self, store => store.stalled_by())
    }

    fn free_bytes(&self) -> Option<u64> {
        on_either!(self, store => store.free_bytes())
    }

    fn capacity_bytes(&self) -> Option<u64> {
        on_either!(self, store => store.capacity_bytes())
    }

    fn gets_per_disk_read(&self) -> usize {
        on_either!(self, store => store.gets_per_disk_read())
    }

    fn usage(&self) -> Option<&Arc<Usage>> {
        on_either!(self, store => store.usage())
    }

    async fn close(&self) -> Result<(), StoreError> {
        on_either!(self, store => store.close().await)
    }
}
