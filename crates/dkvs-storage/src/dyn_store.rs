//! Any [`Store`] behind one type, so that a server is compiled once for all of them.
//!
//! The type erasure costs an allocation for each commit, and three for each read that leaves the server's thread.

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;

use crate::{Batch, Contents, Durability, Keyspace, Store, StoreError, Usage};

/// A [`Store`] whose type is chosen at run time.
pub struct DynStore(Box<dyn BoxedStore>);

type Pending<'a, A> = Pin<Box<dyn Future<Output = Result<A, StoreError>> + Send + 'a>>;

/// The closure of a [`Store::read`], and what it returns, without their types.
type ErasedRead = Box<dyn FnOnce(&dyn Contents) -> Result<ErasedResult, StoreError> + Send>;
type ErasedResult = Box<dyn Any + Send>;

/// [`Store`] with boxed futures and closures, as a trait object needs them.
trait BoxedStore: Send + Sync {
    fn read(&self, reading: ErasedRead) -> Pending<'_, ErasedResult>;
    fn get_now(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<Bytes>>;
    fn commit(&self, batch: Batch, durability: Durability) -> Pending<'_, ()>;
    fn poisoned(&self) -> Option<Arc<str>>;
    fn stalled_by(&self) -> Option<StoreError>;
    fn free_bytes(&self) -> Option<u64>;
    fn capacity_bytes(&self) -> Option<u64>;
    fn gets_per_disk_read(&self) -> usize;
    fn usage(&self) -> Option<&Arc<Usage>>;
    fn close(&self) -> Pending<'_, ()>;
}

impl DynStore {
    /// Boxes `store`.
    pub fn new(store: impl Store) -> Self {
        Self(Box::new(store))
    }
}

impl std::fmt::Debug for DynStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DynStore")
    }
}

impl Store for DynStore {
    async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        let reading: ErasedRead = Box::new(move |contents| Ok(Box::new(reading(contents)?)));
        let found = self.0.read(reading).await?;
        Ok(*found.downcast().expect("a read returns what its closure has returned"))
    }

    fn get_now(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<Bytes>> {
        self.0.get_now(keyspace, key)
    }

    fn commit(
        &self,
        batch: Batch,
        durability: Durability,
    ) -> impl Future<Output = Result<(), StoreError>> + Send {
        self.0.commit(batch, durability)
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        self.0.poisoned()
    }

    fn stalled_by(&self) -> Option<StoreError> {
        self.0.stalled_by()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.0.free_bytes()
    }

    fn capacity_bytes(&self) -> Option<u64> {
        self.0.capacity_bytes()
    }

    fn gets_per_disk_read(&self) -> usize {
        self.0.gets_per_disk_read()
    }

    fn usage(&self) -> Option<&Arc<Usage>> {
        self.0.usage()
    }

    fn close(&self) -> impl Future<Output = Result<(), StoreError>> + Send {
        self.0.close()
    }
}

impl<T: Store> BoxedStore for T {
    fn read(&self, reading: ErasedRead) -> Pending<'_, ErasedResult> {
        Box::pin(Store::read(self, reading))
    }

    fn get_now(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<Bytes>> {
        Store::get_now(self, keyspace, key)
    }

    fn commit(&self, batch: Batch, durability: Durability) -> Pending<'_, ()> {
        Box::pin(Store::commit(self, batch, durability))
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        Store::poisoned(self)
    }

    fn stalled_by(&self) -> Option<StoreError> {
        Store::stalled_by(self)
    }

    fn free_bytes(&self) -> Option<u64> {
        Store::free_bytes(self)
    }

    fn capacity_bytes(&self) -> Option<u64> {
        Store::capacity_bytes(self)
    }

    fn gets_per_disk_read(&self) -> usize {
        Store::gets_per_disk_read(self)
    }

    fn usage(&self) -> Option<&Arc<Usage>> {
        Store::usage(self)
    }

    fn close(&self) -> Pending<'_, ()> {
        Box::pin(Store::close(self))
    }
}
