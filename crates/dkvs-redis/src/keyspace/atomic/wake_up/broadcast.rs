//! The task that finds all writes of other front ends to a bundle, while clients listen for
//! [broadcasts](crate::tracking). It compares each [state](super::states) with the one before.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use dkvs::register::BUNDLES;
use dkvs_commands::transaction::{AttemptPages, BundleComparer};
use dkvs_core::keyspace::RegisterName;
use dkvs_proto::page::Descriptor;
use dkvs_transaction::failure::Failure;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;

use super::READ_PAUSE;
use super::states::States;
use crate::keyspace::atomic::Registers;

/// The pause after a comparison, in which the changes for the next one gather.
const ROUND_PAUSE: Duration = Duration::from_millis(1);

/// Listeners learn of an expiry only when a commit removes the key, so they need more frequent purges than others.
const PURGE_PAUSE: Duration = Duration::from_millis(250);

impl Registers {
    /// Follows each bundle while it has listeners. It never returns.
    pub(crate) async fn follow_for_broadcasts(self: Arc<Self>) {
        join_all(BUNDLES.map(|db| self.broadcast_bundle(db))).await;
    }

    async fn broadcast_bundle(&self, db: u8) {
        let broadcasts = &self.tracking.broadcasts;
        loop {
            broadcasts.until_listeners(db, true).await;
            let has_keys = watch::Sender::new(false);
            // Boxed, to keep the task of idle bundles small.
            let failure = tokio::select! {
                biased;
                () = broadcasts.until_listeners(db, false) => None,
                Err(failure) = Box::pin(self.broadcast_changes(db, &has_keys)) => Some(failure),
                never = Box::pin(self.purge_often(db, has_keys.subscribe())) => match never {},
            };
            broadcasts.set_followed(db, false);
            if let Some(failure) = failure {
                tracing::debug!(db, error = failure.text(), "cannot follow a bundle for broadcasts");
                sleep(READ_PAUSE).await;
            }
        }
    }

    async fn broadcast_changes(&self, db: u8, has_keys: &watch::Sender<bool>) -> Result<Infallible, Failure> {
        let broadcasts = &self.tracking.broadcasts;
        let register = self.cluster.register_named(&RegisterName::of_bundle(db), None);
        let mut comparer = BundleComparer::default();
        let mut states = States::new(register.clone());
        let mut state = states.next().await?;
        broadcasts.set_followed(db, true);
        loop {
            has_keys.send_replace(state.is_some());
            let next = states.next().await?;
            let [first, last] = [&state, &next].map(|state| Descriptor::root_of(state.as_ref()));
            let are_all_own = broadcasts.are_all_own(db, first, last);
            // Even with nothing to find, the comparer keeps the log of `next`, which a cache drops at the next commit.
            let before = if are_all_own { next.as_ref() } else { state.as_ref() };
            let compare = |pages: AttemptPages| ready(comparer.written_names(before, next.as_ref(), &pages));
            match register.open_known(next.clone()).reader.run(compare).await {
                _ if are_all_own => states.note_other_state(first != last),
                Ok(Some(names)) => {
                    broadcasts.tell(db, &names.into_iter().map(|name| (name, None)).collect());
                    states.note_awaited_change();
                }
                Ok(None) | Err(_) => broadcasts.tell_all_stale(Some(db)),
            }
            state = next;
            sleep(ROUND_PAUSE).await;
        }
    }

    async fn purge_often(&self, db: u8, mut has_keys: watch::Receiver<bool>) -> Infallible {
        loop {
            drop(has_keys.wait_for(|has_keys| *has_keys).await);
            sleep(PURGE_PAUSE).await;
            self.transactions.clone().purge_all(db).await;
        }
    }
}
