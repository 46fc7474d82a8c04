//! Any [`Store`] behind one type, so that a server is compiled once for all of them.
//!
//! The type erasure costs an allocation for each commit, and three for each read that leaves the server's thread.

use std::any::Any;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;

use crate::{Batch, Contents, Durability, Store, StoreError};

/// A [`Store`] whose type is chosen at run time. It has the same methods.
pub struct DynStore(Arc<dyn BoxedStore>);

type Pending<'a, A> = Pin<Box<dyn Future<Output = Result<A, StoreError>> + Send + 'a>>;

/// The closure of a [`Store::read`], and what it returns, without their types.
type ErasedRead = Box<dyn FnOnce(&dyn Contents) -> Result<ErasedResult, StoreError> + Send>;
type ErasedResult = Box<dyn Any + Send>;

/// The asynchronous methods of [`Store`] with boxed futures and closures, as a trait object needs them.
pub trait BoxedStore: Store {
    fn read_boxed(&self, reading: ErasedRead) -> Pending<'_, ErasedResult>;
    fn commit_boxed(&self, batch: Batch, durability: Durability) -> Pending<'_, ()>;
    fn close_boxed(&self) -> Pending<'_, ()>;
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
        let found = self.0.read_boxed(reading).await?;
        Ok(*found.downcast().expect("a read returns what its closure has returned"))
    }

    /// See [`Store::commit`].
    pub fn commit(&self, batch: Batch, durability: Durability) -> Pending<'_, ()> {
        self.0.commit_boxed(batch, durability)
    }

    /// See [`Store::close`].
    pub fn close(&self) -> Pending<'_, ()> {
        self.0.close_boxed()
    }
}

impl Deref for DynStore {
    type Target = dyn BoxedStore;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl<T: Store> BoxedStore for T {
    fn read_boxed(&self, reading: ErasedRead) -> Pending<'_, ErasedResult> {
        Box::pin(self.read(reading))
    }

    fn commit_boxed(&self, batch: Batch, durability: Durability) -> Pending<'_, ()> {
        Box::pin(self.commit(batch, durability))
    }

    fn close_boxed(&self) -> Pending<'_, ()> {
        Box::pin(self.close())
    }
}
