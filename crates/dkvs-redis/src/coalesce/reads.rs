//! Reads that come at the same time form a group, which travels in few messages.
//!
//! A group takes no more reads once it has left. So each read sees every write that was acknowledged before it.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dkvs::Got;
use tokio::sync::oneshot;

use super::waiting::{Waiting, answered, tell};
use crate::failure::Failure;
use crate::store::{Numbers, Store};
use dkvs_metrics::{Budget, Permit};

/// Keys in a group. The door answers the first groups while servers work on the later ones.
const KEYS_MAX: usize = 112;

/// Shorter results are not charged to the budget. A connection has only a few hundred of them.
const FREE_LEN_MAX: usize = 2 * 1024;

/// The result of a read. It counts against the budget until all its commands have taken it.
pub(crate) struct Fetched {
    got: Got,
    _charge: Option<Permit>,
}

/// Sends reads to the cluster.
pub(crate) struct Reads {
    store: Arc<dyn Store>,
    budget: Budget,
    /// The groups that have not left yet.
    open: Mutex<Vec<Group>>,
    generation: AtomicU64,
}

struct Group {
    numbers: Numbers,
    /// The commands of each key, and the number of keys that came before it.
    readers: HashMap<Bytes, (usize, Waiting<Fetched>)>,
}

impl Deref for Fetched {
    type Target = Got;

    fn deref(&self) -> &Got {
        &self.got
    }
}

impl Reads {
    pub(crate) fn new(store: Arc<dyn Store>, budget: Budget) -> Arc<Self> {
        Arc::new(Self { store, budget, open: Mutex::default(), generation: AtomicU64::new(0) })
    }

    /// Changes when a group is full or leaves. Reads of a key that begin in one generation get the same result.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Reads a key. The read is under way when this returns, whether or not anybody polls the future.
    pub(crate) fn get(
        self: &Arc<Self>,
        key: &Bytes,
        numbers: Numbers,
    ) -> impl Future<Output = Result<Arc<Fetched>, Failure>> + use<> {
        let mut open = self.open();
        if open.is_empty() {
            // The task runs after those of all connections whose requests have arrived.
            tokio::spawn(self.clone().send_all());
        }
        let has_capacity = |group: &Group| group.numbers == numbers && group.readers.len() < KEYS_MAX;
        let group = open.iter().rposition(has_capacity).unwrap_or_else(|| {
            open.push(Group { numbers, readers: HashMap::with_capacity(KEYS_MAX) });
            open.len() - 1
        });
        let (reader, got) = oneshot::channel();
        let place = open[group].readers.len();
        open[group].readers.entry(key.clone()).or_insert_with(|| (place, Waiting::new())).1.push(reader);
        if open[group].readers.len() == KEYS_MAX {
            self.generation.fetch_add(1, Ordering::Relaxed);
        }
        answered(got)
    }

    fn open(&self) -> MutexGuard<'_, Vec<Group>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn send_all(self: Arc<Self>) {
        self.generation.fetch_add(1, Ordering::Relaxed);
        for group in self.open().drain(..) {
            tokio::spawn(self.clone().send(group));
        }
    }

    async fn send(self: Arc<Self>, Group { numbers, readers }: Group) {
        let readers = Vec::from_iter(readers);
        let keys = readers.iter().map(|(key, _)| key.clone()).collect();
        let found = self.store.get_many(keys, numbers).await;
        let mut left = Vec::new();
        for ((key, (place, readers)), got) in readers.into_iter().zip(found) {
            match got {
                Some(got) => tell(readers, Ok::<_, Failure>(self.fetched(got))),
                None => left.push((place, key, readers)),
            }
        }
        // Replies leave in order, so later values must not take the budget that earlier ones wait for.
        left.sort_unstable_by_key(|(place, ..)| *place);
        for (_, key, readers) in left {
            // The key needs a get of its own. The other keys do not wait for it.
            let (reads, getting) = (self.clone(), self.store.get(key, numbers));
            tokio::spawn(async move { tell(readers, getting.await.map(|got| reads.fetched(got))) });
        }
    }

    fn fetched(&self, got: Got) -> Fetched {
        let len = got.siblings().iter().flatten().map(Bytes::len).sum();
        Fetched { got, _charge: (len > FREE_LEN_MAX).then(|| self.budget.charge(len)) }
    }
}
