//! Removes the expired keys of bundles that batches leave behind.
//!
//! Each batch purges one *portion* in passing. A *purge* is a transaction of the front end's own that removes more:
//!
//! | when | how much | clients |
//! |---|---|---|
//! | after a batch that has written many keys with an expiry | twice as much as that has written | wait, so writers cannot outrun it |
//! | before a refusal for a full bundle | until the transaction fits, or no key is due | wait |
//! | on a [patrol](Registers::patrol) | all that is due | take turns with it |
//!
//! A purge has its batch to itself. So its failure, as on a full disk, is no client's failure, and only ends the purging.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dkvs::register::BUNDLES;
use dkvs_core::membership::features::BUNDLES_PROTOCOL;
use futures::future::join_all;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::sleep;

use super::jobs::{Done, Job, Outcome, QueuedTransaction, Results, StepSize, Transaction};
use super::{Charged, Registers};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::RegisterName;

/// The portions of one purge. More would save syncs, but keep clients waiting longer.
const PORTIONS_MAX: usize = 4;

/// The pause between two rounds of a patrol.
const PATROL_PAUSE: Duration = Duration::from_secs(5);

/// A bundle's first owner may be down, or have no front end. So one of the others looks after so many rounds.
const ROUNDS_PER_TURN: usize = 12;

type Purged = Result<Charged<Results>, Failure>;

/// The purging that stands between the first transaction of a queue and its refusal.
pub(super) struct Reprieve {
    /// Before its next attempt. They double, so that it runs only a few times. `None` once its refusal stands.
    portions: Option<usize>,
}

impl Default for Reprieve {
    fn default() -> Self {
        Self { portions: Some(PORTIONS_MAX) }
    }
}

impl Registers {
    /// Purges if the only outcome of a batch is a refusal for a full bundle. Returns whether that outcome is void.
    pub(super) async fn purge_before_refusal(
        &self,
        name: &RegisterName,
        queue: &mut VecDeque<QueuedTransaction>,
        outcomes: &[Outcome],
        reprieve: &mut Reprieve,
    ) -> bool {
        if matches!(outcomes, [Err(failure)] if failure.kind() == FailureKind::BundleFull)
            && let Some(portions) = reprieve.portions
        {
            let has_more = self.purge_ahead(name, queue, portions).await;
            reprieve.portions = has_more.then(|| portions.saturating_mul(2));
            return true;
        }
        if !outcomes.is_empty() {
            *reprieve = Reprieve::default();
        }
        false
    }

    /// Purges up to so many portions ahead of all in `queue`. Returns whether more can be purged.
    pub(super) async fn purge_ahead(
        &self,
        name: &RegisterName,
        queue: &mut VecDeque<QueuedTransaction>,
        portions: usize,
    ) -> bool {
        for done in (0..portions).step_by(PORTIONS_MAX) {
            let (purge, mut answer) = new_purge(PORTIONS_MAX.min(portions - done));
            queue.push_front(purge);
            let mut purged = answer.try_recv();
            while matches!(purged, Err(TryRecvError::Empty)) {
                // Boxed, so that this rare path does not enlarge the task of every register.
                let outcomes = Box::pin(self.decide(name, queue, &mut 0)).await;
                self.answer(queue, outcomes);
                purged = answer.try_recv();
            }
            if !purged.is_ok_and(has_left_more) {
                return false;
            }
        }
        true
    }

    /// Purges the bundles that no client touches. It never returns.
    pub(crate) async fn patrol(self: Arc<Self>) {
        join_all(BUNDLES.map(|db| self.patrol_bundle(db))).await;
    }

    async fn patrol_bundle(self: &Arc<Self>, db: u8) {
        for round in 0.. {
            sleep(PATROL_PAUSE).await;
            let mut has_more = self.is_on_duty(db, round) && self.has_keys(db).await;
            while has_more {
                let (purge, answer) = new_purge(PORTIONS_MAX);
                self.push(RegisterName::of_bundle(db), purge);
                has_more = answer.await.is_ok_and(has_left_more);
            }
        }
    }

    /// The front end of a bundle's first owner looks in each round. The others take turns, so that the cost is the same
    /// for any number of them.
    fn is_on_duty(&self, db: u8, round: usize) -> bool {
        let ring = self.cluster.ring();
        if !ring.features().speaks(BUNDLES_PROTOCOL) {
            return false;
        }
        let servers = ring.servers();
        let own: Vec<_> =
            self.cluster.own_servers().iter().filter_map(|name| servers.position(name)).collect();
        let place = own.first().map_or(0, |server| server.as_usize());
        let has_turn = round % (ROUNDS_PER_TURN * servers.len()) + 1 == ROUNDS_PER_TURN * (place + 1);
        has_turn || self.cluster.bundle_owners(db).first().is_some_and(|owner| own.contains(owner))
    }

    /// Asks a single owner, so that an unused bundle costs no read of a quorum.
    async fn has_keys(&self, db: u8) -> bool {
        for owner in self.cluster.bundle_owners(db) {
            if let Some(count) = self.cluster.bundle_key_count(owner, db).await {
                return count > 0;
            }
        }
        false
    }
}

fn new_purge(portions: usize) -> (QueuedTransaction, oneshot::Receiver<Purged>) {
    let transaction =
        Transaction { jobs: vec![Job::Purge { portions }], watched: None, must_be_known: false };
    let (caller, answer) = oneshot::channel();
    (
        QueuedTransaction {
            transaction: Arc::new(transaction),
            caller,
            pipeline: None,
            size: StepSize::Alone,
        },
        answer,
    )
}

fn has_left_more(purged: Purged) -> bool {
    let purged =
        purged.inspect_err(|failure| tracing::debug!(error = failure.text(), "cannot purge a bundle"));
    purged.is_ok_and(|(results, _)| matches!(results.as_deref(), Some([Done::Purged { has_more: true }])))
}
