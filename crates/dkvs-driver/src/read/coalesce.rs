//! Coalesces reads that begin at the same time into batches. Reads of the same key share one result.
//!
//! No read joins a batch that has been sent. So each read sees every write that was acknowledged before it began.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use smallvec::SmallVec;

/// The most keys in a batch. With several batches, the client uses the results of one while servers work on the next.
pub const BATCH_KEYS_MAX: usize = 112;

/// The batches that are not sent yet. Reads share a batch if their options `T` are equal. `W` is the waiter that
/// receives a read's result.
pub struct Coalescer<T, W> {
    open: Mutex<Vec<Batch<T, W>>>,
    generation: AtomicU64,
}

/// Reads that are sent together.
pub struct Batch<T, W> {
    /// The options of all its reads.
    pub options: T,
    /// The keys, each once, in the order of their first reads.
    pub keys: Vec<Bytes>,
    /// The reads of each key.
    pub waiters: Vec<SmallVec<[W; 1]>>,
    indices: HashMap<Bytes, usize>,
}

impl<T, W> Default for Coalescer<T, W> {
    fn default() -> Self {
        Self { open: Mutex::default(), generation: AtomicU64::new(0) }
    }
}

impl<T: PartialEq, W> Coalescer<T, W> {
    /// Adds a read. Returns true if no other read was waiting: the caller must then spawn a task that calls
    /// [`Coalescer::take`].
    #[must_use]
    pub fn add(&self, key: &Bytes, options: T, waiter: W) -> bool {
        let mut open = self.open.lock();
        let is_first = open.is_empty();
        let fits = |batch: &Batch<T, W>| batch.options == options && batch.keys.len() < BATCH_KEYS_MAX;
        let found = open.iter().rposition(fits).unwrap_or_else(|| {
            let keys = Vec::with_capacity(16);
            let waiters = Vec::with_capacity(16);
            open.push(Batch { options, keys, waiters, indices: HashMap::with_capacity(BATCH_KEYS_MAX) });
            open.len() - 1
        });
        let Batch { keys, waiters, indices, .. } = &mut open[found];
        match indices.entry(key.clone()) {
            Entry::Occupied(index) => waiters[*index.get()].push(waiter),
            Entry::Vacant(index) => {
                index.insert(keys.len());
                keys.push(key.clone());
                waiters.push([waiter].into());
            }
        }
        if keys.len() == BATCH_KEYS_MAX {
            self.generation.fetch_add(1, Ordering::Relaxed);
        }
        is_first
    }

    /// Takes out all batches, to send them.
    pub fn take(&self) -> Vec<Batch<T, W>> {
        self.generation.fetch_add(1, Ordering::Relaxed);
        std::mem::take(&mut *self.open.lock())
    }

    /// A counter that changes when a batch fills up or is sent. Reads of a key that begin in the same generation get
    /// the same result.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }
}
