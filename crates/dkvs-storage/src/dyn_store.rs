//! Any [`Store`] behind one type, so that a server is compiled once for all of them.
//!
//! The type erasure costs an allocation for each commit, and three for each read that leaves the server's thread.

use std::any::Any;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;

use crate::{Batch, Contents, Durability, Keyspace, Store, StoreError, Usage};

/// A [`Store`] whose type is chosen at run time. It has the same methods.
pub struct DynStore(Arc<dyn BoxedStore>);

type Pending<'a, A> = Pin<Box<dyn Future<Output = Result<A, StoreError>> + Send + 'a>>;

/// The closure of a [`Store::read`], and what it returns, without their types.
type ErasedRead = Box<dyn FnOnce(&dyn Contents) -> Result<ErasedResult, StoreError> + Send>;
type ErasedResult = Box<dyn Any + Send>;

/// [`Store`] with boxed futures and closures, as a trait object needs them.
pub trait BoxedStore: Send + Sync {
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

impl<T: Store> From<T> for DynStore {
    fn from(store: T) -> Self {
        Self(Arc::new(store))
    }
}

impl<T: Store> From<Arc<T>> for DynStore {
    fn from(store: Arc<T>) -> Self {
        Self(store)
    }
}

impl std::fmt::Debug for DynStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DynStore")
    }
}

impl DynStore {
    /// See [`Store::read`].
    ///
    /// # Errors
    /// When the store or `reading` fails.
    pub async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        let reading: ErasedRead = Box::new(move |contents| Ok(Box::new(reading(contents)?)));
        let found = self.0.read(reading).await?;
        Ok(*found.downcast().expect("a read returns what its closure has returned"))
    }
}

impl Deref for DynStore {
    type Target = dyn BoxedStore;

    fn deref(&self) -> &Self::Target {
        &*self.0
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
