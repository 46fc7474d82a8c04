//! Removes the expired keys of bundles that batches leave behind.
//!
//! A batch of clients' transactions deletes one *chunk*, a bounded number, of expired keys in passing. A *purge* is a
//! transaction of the front end's own that removes more:
//!
//! | when | how much | clients |
//! |---|---|---|
//! | after a batch that wrote many keys with an expiry | twice what that wrote | wait, so writers cannot outrun it |
//! | before a refusal for a full bundle | until the transaction fits, or no key is due | wait |
//! | in each tick of the [writer](crate::writer), while keys have an expiry | all that is due | alternate with it |
//! | every few seconds, in the [background](Transactions::purge_in_background) | the same | the same |
//!
//! In a bundle that is a cache, each purge also [evicts](crate::purge::eviction) the keys that expire next. A batch of
//! clients' transactions never evicts. Otherwise a reply could show a key as gone, although a full disk then refuses
//! the commit.
//!
//! The purge in the background also checkpoints the log of a bundle that nobody writes, until the log ends. And like
//! any command, it gives the bundle a writer if that has none.
//!
//! A purge has its batch to itself. So its failure, as on a full disk, is no client's failure, and only ends the
//! purging.

pub(crate) mod eviction;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::eviction::EvictionGoal;
use dkvs_core::keyspace::RegisterName;
use dkvs_core::ring::servers::ServerName;
use futures::future::BoxFuture;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::Transactions;

use crate::jobs::{Done, Job, PURGE_CHUNKS_MAX, PurgeBacklog, Transaction};
use crate::queue::Queue;
use crate::queued::{Answer, Caller, QueuedTransaction};

/// The pause between two passes of the background purge.
pub(crate) const BACKGROUND_PAUSE: Duration = Duration::from_secs(5);

/// A checkpoint in the background rests this many times as long as it works, because reads wait for its commits.
const REST_FACTOR: u32 = 3;

impl Transactions {
    /// Purges up to `chunks` chunks after a commit, to keep pace with what that commit has written.
    pub(crate) async fn pay_debt(&self, queue: &mut Queue<'_>, chunks: usize) {
        if chunks > 0 {
            let goals = self.eviction_goals(&queue.name);
            self.purge_ahead(queue, chunks, &goals).await;
        }
    }

    /// Purges up to this many chunks for a transaction that does not fit. Returns whether more can be purged.
    pub(crate) async fn make_room(&self, queue: &mut Queue<'_>, chunks: usize) -> bool {
        // The space that the transaction needs is unknown, so a cache evicts whole chunks.
        let goal = self.evicts_from(&queue.name).then_some(EvictionGoal::of_len(0));
        self.purge_ahead(queue, chunks, goal.as_slice()).await
    }

    /// Purges ahead of all transactions in `queue`. Returns whether more can be purged.
    async fn purge_ahead(&self, queue: &mut Queue<'_>, chunks: usize, goals: &[EvictionGoal]) -> bool {
        for done in (0..chunks).step_by(PURGE_CHUNKS_MAX) {
            let (purge, mut answer) = new_purge(PURGE_CHUNKS_MAX.min(chunks - done), goals.to_vec(), false);
            queue.waiting.push_front(purge);
            let mut purged = answer.try_recv();
            while matches!(purged, Err(TryRecvError::Empty)) {
                if queue.writer.is_lost {
                    return false;
                }
                self.advance_boxed(queue).await;
                purged = answer.try_recv();
            }
            if !purged.is_ok_and(|purged| self.finish_purge(purged) != PurgeBacklog::Nothing) {
                return false;
            }
        }
        true
    }

    /// A boxed `advance`, which a purge calls recursively: it runs like any transaction, inside the advance that needs
    /// it.
    fn advance_boxed<'a>(&'a self, queue: &'a mut Queue<'_>) -> BoxFuture<'a, ()> {
        Box::pin(self.advance(queue))
    }

    /// Purges the bundles that no client touches. It never returns.
    pub async fn purge_in_background(self: Arc<Self>) {
        let mut tasks = JoinSet::new();
        let mut purges = BTreeMap::<u8, AbortHandle>::new();
        loop {
            sleep(BACKGROUND_PAUSE).await;

            while tasks.try_join_next().is_some() {}
            purges.retain(|_, purge| !purge.is_finished());
            for db in self.bundles_to_purge().await {
                purges.entry(db).or_insert_with(|| tasks.spawn(self.clone().purge_all(db, true)));
            }
        }
    }

    /// Purges one bundle until nothing is due.
    pub(crate) async fn purge_all(self: Arc<Self>, db: u8, checkpoints: bool) {
        loop {
            let began = Instant::now();
            match self.purge_behind(&RegisterName::of_bundle(db), checkpoints).await {
                PurgeBacklog::Keys => {}
                PurgeBacklog::Checkpoint => {
                    sleep((began.elapsed() * REST_FACTOR).min(BACKGROUND_PAUSE)).await;
                }
                PurgeBacklog::Nothing => return,
            }
        }
    }

    /// Runs one purge behind the transactions that wait.
    pub(crate) async fn purge_behind(
        self: &Arc<Self>,
        bundle: &RegisterName,
        checkpoints: bool,
    ) -> PurgeBacklog {
        let (purge, answer) = new_purge(PURGE_CHUNKS_MAX, self.eviction_goals(bundle), checkpoints);
        self.push(bundle.clone(), purge);
        answer.await.map_or(PurgeBacklog::Nothing, |purged| self.finish_purge(purged))
    }

    /// Records a purge's evictions. A failure ends the purging.
    fn finish_purge(&self, purged: Answer) -> PurgeBacklog {
        let purged =
            purged.inspect_err(|failure| tracing::debug!(error = failure.text(), "cannot purge a bundle"));
        let Ok((Some(results), _)) = purged else { return PurgeBacklog::Nothing };
        let [Done::Purged { backlog, evicted_count }] = results[..] else { return PurgeBacklog::Nothing };
        self.hooks.count_evicted(evicted_count);
        backlog
    }

    /// Whether this front end looks after the bundle. Only one does, so that the cost is the same for any number of
    /// them.
    pub(crate) fn is_on_duty(&self, db: u8) -> bool {
        self.cluster.ring().features().has_met() && self.other_on_duty(db).is_none()
    }

    /// The front end that looks after a bundle, unless it is this one. It is the first that is up, among those of the
    /// owners and then of all servers.
    pub fn other_on_duty(&self, db: u8) -> Option<ServerName> {
        let ring = self.cluster.ring();
        let servers = ring.servers();
        let order = self.cluster.bundle_owners(db).into_iter().chain(servers.indices());
        self.hooks.first_among(&mut order.filter_map(|index| Some(&servers.get(index)?.name)))
    }

    /// The bundles in this front end's care that have keys. It asks each server at most once, and only one owner about
    /// each bundle, so unused bundles cost nothing.
    async fn bundles_to_purge(&self) -> Vec<u8> {
        let mut answers = BTreeMap::new();
        let mut bundles = Vec::new();
        for db in self.cluster.numbering().stored_bundles().filter(|db| self.is_on_duty(*db)) {
            for owner in self.cluster.bundle_owners(db) {
                let answer = match answers.entry(owner) {
                    Entry::Occupied(answer) => answer.into_mut(),
                    Entry::Vacant(unasked) => unasked.insert(self.cluster.key_counts(owner).await),
                };
                if let Some(counts) = answer {
                    bundles.extend((counts.of(db) > 0).then_some(db));
                    break;
                }
            }
        }
        bundles
    }
}

fn new_purge(
    chunks: usize,
    goals: Vec<EvictionGoal>,
    checkpoints: bool,
) -> (QueuedTransaction, oneshot::Receiver<Answer>) {
    let transaction = Transaction::of(vec![Job::Purge { chunks, goals, checkpoints }]);
    let (caller, answer) = oneshot::channel();
    (QueuedTransaction::new(transaction, Caller::Local(caller)), answer)
}
