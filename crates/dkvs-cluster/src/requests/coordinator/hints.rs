//! Stores a hint for each owner that missed a put. [`crate::background::hinted_handoff`] delivers them.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_replica::{ReplicaError, WriteOptions, read_record};
use dkvs_storage::StoreError;
use futures::future::LocalBoxFuture;
use tokio::time::{Instant, sleep};

use super::Coordinator;

const HINT_RETRY: Duration = Duration::from_secs(1);

/// The retry delay while a client is waiting.
pub(super) const RETRY_SOON: Duration = Duration::from_millis(20);
const HINT_TRIES: u32 = 4;

/// A record that an owner does not have yet.
#[derive(Clone)]
pub(crate) struct UndeliveredWrite {
    pub(crate) key: Bytes,
    pub(crate) record: Bytes,
    pub(crate) options: WriteOptions,
    /// When the record was written. The lag of another datacenter counts from this time.
    pub(crate) since: Instant,
}

impl Coordinator {
    /// Stores a hint for `owner`. Retries until the server stops or the store fails permanently.
    pub(crate) fn store_hint_retrying(
        self: Rc<Self>,
        write: UndeliveredWrite,
        owner: ServerIndex,
    ) -> LocalBoxFuture<'static, ()> {
        // If the owner is in another datacenter, the write counts towards its lag for as long as this guard lives.
        let crossing = self.owners.crossing(owner, write.since);
        Box::pin(async move {
            let _crossing = crossing;
            while let Err(error) = self.try_store_hint(&write, owner).await {
                let is_over = self.stopping.is_cancelled() || self.owners.replica.poisoned().is_some();
                if is_over {
                    return self.give_up_hint(&write, owner, &error);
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

    /// Stores a hint while the client waits. Retries I/O errors a few times, and waits out an overload, which ends
    /// with the commits under way.
    pub(crate) async fn store_hint_before_answer(&self, write: &UndeliveredWrite, owner: ServerIndex) {
        let mut tries = 1;
        while let Err(error) = self.try_store_hint(write, owner).await {
            match error {
                ReplicaError::Refused(Refusal::Overloaded) if !self.stopping.is_cancelled() => {}
                ReplicaError::Storage(StoreError::Io { .. }) if tries < HINT_TRIES => tries += 1,
                ReplicaError::Refused(_) | ReplicaError::Storage(_) | ReplicaError::Damaged => {
                    return self.give_up_hint(write, owner, &error);
                }
            }
            sleep(RETRY_SOON).await;
        }
    }

    async fn try_store_hint(
        &self,
        UndeliveredWrite { key, record, options, since }: &UndeliveredWrite,
        owner: ServerIndex,
    ) -> Result<(), ReplicaError> {
        let peers = &self.owners.peers;
        let replica = &self.owners.replica;
        let target = peers.target(owner);
        replica.load_hints(Some(target), key).await?;
        let (commit, needs_anti_entropy) =
            replica.keep_hint(target, key, read_record(record)?, options.durability)?;
        replica.done(commit).await?;
        peers.work(owner).hinted_handoff.notify_one();
        if needs_anti_entropy {
            self.owners.leave_to_anti_entropy(owner, *since);
        } else if let Some(datacenter) = peers.far_datacenter(owner) {
            self.owners.lags.hinted(datacenter, target, *since);
        }
        Ok(())
    }

    fn give_up_hint(&self, write: &UndeliveredWrite, owner: ServerIndex, error: &ReplicaError) {
        self.owners.leave_to_anti_entropy(owner, write.since);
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
