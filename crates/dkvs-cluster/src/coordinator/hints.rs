//! Stores a hint for each owner that missed a put. [`crate::hinted_handoff`] delivers them.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Socket;
use dkvs_replica::{Made, ReplicaError, Terms};
use dkvs_storage::{Store, StoreError};
use futures::future::LocalBoxFuture;
use tokio::time::sleep;

use super::Coordinator;
use super::put::Coordinated;
use crate::owners::read_record;

const HINT_RETRY: Duration = Duration::from_secs(1);

/// The retry delay while a client is waiting.
const HINT_NOW_RETRY: Duration = Duration::from_millis(20);
const HINT_TRIES: u32 = 4;

impl<S: Socket, T: Store> Coordinator<S, T> {
    /// Stores a hint for `owner`. Retries until the server stops or the store fails permanently.
    pub(super) fn keep(
        self: Rc<Self>,
        put: &Coordinated,
        made: &Made,
        owner: ServerIndex,
    ) -> LocalBoxFuture<'static, ()> {
        let (key, record, terms) = (put.key.clone(), made.record.clone(), put.terms);
        Box::pin(async move {
            while let Err(error) = self.try_keep(&key, &record, terms, owner).await {
                let is_over = self.stopping.is_cancelled() || self.owners.replica.poisoned().is_some();
                if is_over {
                    return self.not_kept(owner, &error);
                }
                let name = self.owners.peers.name(owner);
                tracing::debug!(owner = %name, %error, "cannot keep a write for an owner that missed it; trying again");
                tokio::select! {
                    biased;
                    () = self.stopping.cancelled() => {}
                    () = sleep(HINT_RETRY) => {}
                }
            }
        })
    }

    /// Stores a hint while the client waits. Retries only I/O errors, and only a few times.
    pub(super) async fn keep_now(&self, put: &Coordinated, made: &Made, owner: ServerIndex) {
        let mut tries = 1;
        while let Err(error) = self.try_keep(&put.key, &made.record, put.terms, owner).await {
            let may_pass = matches!(error, ReplicaError::Storage(StoreError::Io { .. }));
            if !may_pass || tries == HINT_TRIES {
                return self.not_kept(owner, &error);
            }
            tries += 1;
            sleep(HINT_NOW_RETRY).await;
        }
    }

    async fn try_keep(
        &self,
        key: &Bytes,
        record: &Bytes,
        terms: Terms,
        owner: ServerIndex,
    ) -> Result<(), ReplicaError> {
        let (peers, replica) = (&self.owners.peers, &self.owners.replica);
        let target = peers.target(owner);
        replica.load_hints(Some(target), key).await?;
        let (commit, has_to_compare) =
            replica.keep_hint(target, key, read_record(record)?, terms.durability)?;
        replica.done(commit).await?;
        peers.work(owner).hinted_handoff.notify_one();
        if has_to_compare {
            peers.work(owner).compare.request();
        }
        Ok(())
    }

    fn not_kept(&self, owner: ServerIndex, error: &ReplicaError) {
        let count = self.owners.replica.hint_not_kept();
        let owner = self.owners.peers.name(owner);
        tracing::warn!(
            %owner,
            %error,
            count,
            "cannot keep a write for an owner that missed it; anti-entropy will copy it"
        );
    }
}
