//! Delivers one hint, and deletes it when all its receivers have acknowledged it. The usual receiver is the hint's
//! *target*, the owner that missed the write.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::placement::hint_receivers;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::Entry;
use dkvs_proto::record;
use dkvs_replica::{Hint, ReplicaError, TOO_MANY_VERSIONS, Target, WriteOptions};
use tokio::time::{Instant, sleep};

use crate::shared::owners::Owners;
use crate::shared::peers::{CAPACITY_PAUSE, Transfer};

const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Delivers the hints of one target.
#[derive(Clone, Copy)]
pub(super) struct Courier<'a> {
    pub(super) owners: &'a Rc<Owners>,
    /// The target on the present ring; `None` if it has left.
    pub(super) server: Option<ServerIndex>,
    pub(super) target: Target,
}

/// The outcome of delivering a hint, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Delivery {
    Done,
    /// Refused permanently. The hint is kept, and delivery of the others continues.
    Refused,
    /// The target is overloaded, or this hint has to wait until the target is up.
    RetryLater,
    /// The target is unavailable, so this pass ends.
    GiveUp,
}

impl Delivery {
    pub(super) fn failed(reason: &OwnerAnswer) -> Self {
        match reason {
            OwnerAnswer::Refused(Refusal::Overloaded) => Self::RetryLater,
            OwnerAnswer::Refused(Refusal::Invalid(_) | Refusal::TooLong { .. }) => Self::Refused,
            OwnerAnswer::Refused(_)
            | OwnerAnswer::TimedOut
            | OwnerAnswer::NoStream { .. }
            | OwnerAnswer::Closed
            | OwnerAnswer::Ok => Self::GiveUp,
        }
    }
}

impl Courier<'_> {
    pub(super) async fn deliver(self, key: Bytes, hint: Option<Hint>) -> Result<Delivery, ReplicaError> {
        let replica = &self.owners.replica;
        // Tombstone GC must not collect the key while an older value of it is under way.
        let _in_use = replica.in_use().begin(&key);
        let Some(Hint { record, durability, .. }) = hint else {
            self.drop_corrupt(&key).await?;
            return Ok(Delivery::Done);
        };
        let options = WriteOptions { durability, ..self.owners.catch_up() };
        let entry = Entry { key: key.clone(), record: record::to_vec(&record).into() };
        let receivers = self.receivers(&key).await?;
        // The receivers are called one after another. Under a tight limit on calls, concurrent sends of one hint would
        // starve each other forever.
        for &to in &receivers {
            match self.send(to, entry.clone(), options, receivers.len() == 1).await {
                Ok(()) => {}
                // The hint and the receiver's record are too large to merge, which no retry fixes. Drop the hint,
                // because the membership change that removes this server waits until it has no hints.
                Err(OwnerAnswer::Refused(Refusal::Invalid(reason)))
                    if reason == TOO_MANY_VERSIONS && self.is_leaving() =>
                {
                    tracing::warn!(?key, reason, "a hint is not handed over");
                }
                Err(reason) => {
                    tracing::debug!(server = ?self.server, ?reason, "a hint was not acknowledged");
                    let delivery = Delivery::failed(&reason);
                    if delivery == Delivery::RetryLater {
                        sleep(CAPACITY_PAUSE).await;
                    }
                    return Ok(delivery);
                }
            }
        }
        // The digest detects whether another write has changed the hint in the meantime. In that case the hint is kept.
        replica.load_hints(Some(self.target), &key).await?;
        let delivered = EntryHash::of(&key, &record);
        let commit = replica.hint_delivered(self.target, &key, Some(delivered), durability)?;
        replica.done(commit).await?;
        Ok(Delivery::Done)
    }

    /// Whether the present membership change removes this server.
    fn is_leaving(self) -> bool {
        let peers = &self.owners.peers;
        matches!(peers.ring.layouts(), [_, new] if !new.has(peers.me))
    }

    /// The servers that must receive the hint: its target, or the key's current owners if the ring has changed.
    async fn receivers(self, key: &Bytes) -> Result<Vec<ServerIndex>, ReplicaError> {
        let ring = &self.owners.peers.ring;
        let mut receivers = Vec::from_iter(hint_receivers(ring, self.server, key));
        if !ring.is_first_layout() && receivers.last().is_some_and(|&last| !ring.owns(last, key)) {
            // The target may no longer own the key. It gets an extra copy only if a put asked for one, with an N above
            // the cluster's.
            let copies = self.owners.replica.fetch(key).await?.entry().copies;
            receivers.retain(|&to| {
                ring.owns(to, key) || ring.holders(key, copies.into()).any(|holder| holder == to)
            });
        }
        Ok(receivers)
    }

    /// Sends a hint to one receiver. `may_relay` must be set only for a hint's sole receiver: a *relay*, which passes
    /// the record on to the other owners in its datacenter, may store hints of its own, and each of those would be sent
    /// to all owners again.
    async fn send(
        self,
        to: ServerIndex,
        entry: Entry,
        options: WriteOptions,
        may_relay: bool,
    ) -> Result<(), OwnerAnswer> {
        let owners = self.owners;
        if to == owners.peers.me {
            owners.merge(to, entry.key, entry.record, options, Instant::now() + ANSWER_MAX).await.map(drop)
        } else if may_relay {
            owners.deliver(to, vec![entry], options, ANSWER_MAX).await
        } else {
            let transfer = Transfer { to, len: entry.record.len(), work_max: ANSWER_MAX };
            let merge = async |deadline| owners.merge_many(to, vec![entry], options, deadline).await;
            owners.peers.transfer(transfer, merge).await.map(drop)
        }
    }

    async fn drop_corrupt(self, key: &Bytes) -> Result<(), ReplicaError> {
        let replica = &self.owners.replica;
        tracing::error!(
            key = format_args!("{:?}", String::from_utf8_lossy(key)),
            "a hint is corrupt: anti-entropy will copy the write instead"
        );
        replica.load_hints(Some(self.target), key).await?;
        let commit = replica.hint_delivered(self.target, key, None, WriteOptions::BACKGROUND.durability)?;
        replica.done(commit).await?;
        if let Some(server) = self.server {
            self.owners.leave_to_anti_entropy(server, Instant::now());
        }
        Ok(())
    }
}
