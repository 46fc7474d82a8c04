//! Coalesces reads as the client library does, and charges their results to the reply budget.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use dkvs::register::Kind;
use dkvs::{Got, Version};
use dkvs_commands::CommandError;
use dkvs_driver::read::coalesce::{Batch, Coalescer};
use dkvs_driver::routing::snapshot::Chosen;
use dkvs_metrics::{Budget, Permit};
use dkvs_transaction::failure::Failure;
use dkvs_transaction::reply_budget::{FREE_LEN_MAX, charge};
use tokio::sync::oneshot;

use super::client::{QuorumClient, len};
use super::waiting::{Outcome, answered, tell};

/// The result of a read. It counts against the budget until the last command that shares it drops it.
pub(crate) struct Fetched {
    got: Got,
    _charge: Option<Permit>,
}

/// Sends reads to the cluster.
pub(crate) struct Reads {
    client: Arc<QuorumClient>,
    budget: Budget,
    waiting: Coalescer<Chosen, Reader>,
}

type Reader = oneshot::Sender<Outcome<Fetched>>;

impl Deref for Fetched {
    type Target = Got;

    fn deref(&self) -> &Got {
        &self.got
    }
}

impl Reads {
    pub(crate) fn new(client: Arc<QuorumClient>, budget: Budget) -> Arc<Self> {
        Arc::new(Self { client, budget, waiting: Coalescer::default() })
    }

    /// A counter that advances whenever a batch of reads is closed. Reads of a key that start in the same generation
    /// share one result.
    pub(crate) fn generation(&self) -> u64 {
        self.waiting.generation()
    }

    /// Starts a read of a key, whether or not the future is polled.
    pub(crate) fn get(
        self: &Arc<Self>,
        key: &Bytes,
        choice: Chosen,
    ) -> impl Future<Output = Result<Arc<Fetched>, Failure>> + use<> {
        let (reader, got) = oneshot::channel();
        if self.waiting.add(key, choice, reader) {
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

    async fn send(self: Arc<Self>, Batch { options: choice, keys, mut waiters, .. }: Batch<Chosen, Reader>) {
        // Replies are sent in the order of the keys, so later values must not take the budget that earlier ones wait
        // for. Once the budget runs short, long values are left to the reads below, which keep that order.
        let found = |index: usize, got| {
            if len(&got) <= FREE_LEN_MAX || self.budget.taken() < self.budget.limit() / 2 {
                tell(waiters[index].drain(..), Ok::<_, Failure>(self.fetched(got)));
            }
        };
        self.client.get_many(keys.clone(), choice, found).await;
        for (key, readers) in keys.into_iter().zip(waiters).filter(|(_, readers)| !readers.is_empty()) {
            let reads = self.clone();
            let getting = self.client.clone().get(key, choice);
            tokio::spawn(async move { tell(readers, getting.await.map(|got| reads.fetched(got))) });
        }
    }

    fn fetched(&self, got: Got) -> Fetched {
        Fetched { _charge: charge(&self.budget, len(&got)), got }
    }
}

/// Fails if the key holds a collection.
pub(crate) fn plain(got: &Got) -> Result<&Got, Failure> {
    if got.kind() == Kind::STRING { Ok(got) } else { Err(CommandError::WrongType.into()) }
}

/// The value that Redis clients see: the last write, if it is a value that has not expired.
pub(crate) fn shown(got: &Got) -> Option<(&Bytes, &Version)> {
    let last = got.versions().first()?;
    last.value.as_ref().map(|value| (value, last))
}

/// The expiry of the last write, in Unix milliseconds.
pub(crate) fn expires(got: &Got) -> Option<i64> {
    got.versions().first()?.expires.map(|time| i64::try_from(time).unwrap_or(i64::MAX))
}
