//! Removes the expired keys of bundles that batches leave behind.
//!
//! Each shared batch deletes one *portion* of them in passing. A *purge* is a transaction of the front end's own that
//! removes more:
//!
//! | when | how much | clients |
//! |---|---|---|
//! | after a batch that wrote many keys with an expiry | twice what that wrote | wait, so writers cannot outrun it |
//! | before a refusal for a full bundle | until the transaction fits, or no key is due | wait |
//! | in the [background](Registers::purge_in_background) | all that is due | take turns with it |
//!
//! A purge has its batch to itself. So its failure, as on a full disk, is no client's failure, and only ends the
//! purging.

use std::sync::Arc;
use std::time::Duration;

use dkvs::register::BUNDLES;
use dkvs_core::membership::features::BUNDLES_PROTOCOL;
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::sleep;

use super::jobs::{Done, Job, PURGE_PORTIONS_MAX, QueuedTransaction, Results, StepSize, Transaction};
use super::queue::Queue;
use super::{Charged, Registers};
use crate::failure::Failure;
use crate::keyspace::RegisterName;

/// The pause between two rounds of the background purge.
const BACKGROUND_PAUSE: Duration = Duration::from_secs(5);

/// A bundle's first owner may be down, or have no front end. So one of the others looks after so many rounds.
const ROUNDS_PER_TURN: usize = 12;

type Purged = Result<Charged<Results>, Failure>;

impl Registers {
    /// Purges up to so many portions ahead of all in `queue`. Returns whether more can be purged.
    pub(super) async fn purge_ahead(&self, queue: &mut Queue<'_>, portions: usize) -> bool {
        for done in (0..portions).step_by(PURGE_PORTIONS_MAX) {
            let (purge, mut answer) = new_purge(PURGE_PORTIONS_MAX.min(portions - done));
            queue.waiting.push_front(purge);
            let mut purged = answer.try_recv();
            while matches!(purged, Err(TryRecvError::Empty)) {
                self.advance_boxed(queue).await;
                purged = answer.try_recv();
            }
            if !purged.is_ok_and(has_left_more) {
                return false;
            }
        }
        true
    }

    /// A purge runs like any transaction, within the advance that has asked for it.
    fn advance_boxed<'a>(&'a self, queue: &'a mut Queue<'_>) -> BoxFuture<'a, ()> {
        Box::pin(self.advance(queue))
    }

    /// Purges the bundles that no client touches. It never returns.
    pub(crate) async fn purge_in_background(self: Arc<Self>) {
        join_all(BUNDLES.map(|db| self.keep_purging(db))).await;
    }

    async fn keep_purging(self: &Arc<Self>, db: u8) {
        for round in 0.. {
            sleep(BACKGROUND_PAUSE).await;
            let mut has_more = self.is_on_duty(db, round) && self.has_keys(db).await;
            while has_more {
                let (purge, answer) = new_purge(PURGE_PORTIONS_MAX);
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
