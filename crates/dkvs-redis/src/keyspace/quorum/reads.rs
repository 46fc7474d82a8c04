//! Coalesces reads as the client library does, and charges their results to the reply budget.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use dkvs::{Batch, Coalescer, Got};
use dkvs_metrics::{Budget, Permit};
use tokio::sync::oneshot;

use super::waiting::{Outcome, answered, tell};
use crate::failure::Failure;
use crate::keyspace::backpressure::len;
use crate::reply_budget::{FREE_LEN_MAX, charge};
use crate::store::{Numbers, Store};

/// The result of a read. It counts against the budget until the last command that shares it drops it.
pub(crate) struct Fetched {
    got: Got,
    _charge: Option<Permit>,
}

/// Sends reads to the cluster.
pub(crate) struct Reads {
    store: Arc<dyn Store>,
    budget: Budget,
    waiting: Coalescer<Numbers, Reader>,
}

type Reader = oneshot::Sender<Outcome<Fetched>>;

impl Deref for Fetched {
    type Target = Got;

    fn deref(&self) -> &Got {
        &self.got
    }
}

impl Reads {
    pub(crate) fn new(store: Arc<dyn Store>, budget: Budget) -> Arc<Self> {
        Arc::new(Self { store, budget, waiting: Coalescer::default() })
    }

    /// Reads of a key that start in the same generation share one result.
    pub(crate) fn generation(&self) -> u64 {
        self.waiting.generation()
    }

    /// Starts a read of a key, whether or not the future is polled.
    pub(crate) fn get(
        self: &Arc<Self>,
        key: &Bytes,
        numbers: Numbers,
    ) -> impl Future<Output = Result<Arc<Fetched>, Failure>> + use<> {
        let (reader, got) = oneshot::channel();
        if self.waiting.add(key, numbers, reader) {
            // The task runs after all connections that are ready now, so their reads join the batch.
            tokio::spawn(self.clone().send_all());
        }
        answered(got)
    }

    async fn send_all(self: Arc<Self>) {
        for batch in self.waiting.take() {
            tokio::spawn(self.clone().send(batch));
        }
    }

    async fn send(self: Arc<Self>, Batch { terms: numbers, keys, mut waiters, .. }: Batch<Numbers, Reader>) {
        // Replies leave in the order of the keys, so later values must not take the budget that earlier ones wait for.
        // Once it runs short, long values are left to the reads below, which keep that order.
        let mut found = |index: usize, got| {
            if len(&got) <= FREE_LEN_MAX || self.budget.taken() < self.budget.limit() / 2 {
                tell(waiters[index].drain(..), Ok::<_, Failure>(self.fetched(got)));
            }
        };
        self.store.get_many(keys.clone(), numbers, &mut found).await;
        for (key, readers) in keys.into_iter().zip(waiters).filter(|(_, readers)| !readers.is_empty()) {
            let (reads, getting) = (self.clone(), self.store.get(key, numbers));
            tokio::spawn(async move { tell(readers, getting.await.map(|got| reads.fetched(got))) });
        }
    }

    fn fetched(&self, got: Got) -> Fetched {
        Fetched { _charge: charge(&self.budget, len(&got)), got }
    }
}
