//! Hinted handoff to another datacenter: many hints per message, and several messages in flight.
//!
//! A hint's *target* is the owner that missed the write. One hint serves all owners in the target's datacenter, because
//! its receiver, the *relay*, passes it on to them. If the target is down, another owner there receives the hint, and
//! stores a hint of its own for the target.
//!
//! A hint may be one of the W copies of a sloppy quorum. Moving it to a disk that already has the write would then lose
//! a copy. So a server sends a hint to an owner other than its target only if the sender holds the key too. It merges
//! the hint into its own record first, which keeps the copy on this disk.

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Capacity, Packed, Packer};
use dkvs_proto::message::replica::Entry;
use dkvs_proto::record;
use dkvs_replica::{Hint, ReplicaError, WriteOptions};
use futures::future::try_join_all;
use tokio::time::Instant;

use super::HintPage;
use super::delivery::{Courier, Delivery};
use crate::shared::owners::Owners;

/// How many pages (batches) of hints are read ahead for one target. The peer's send window decides how many of their
/// bytes are in flight.
pub(super) const PAGES_AT_ONCE: usize = 16;

/// Sends the hints for a server in another datacenter.
pub(super) struct BatchSender<'a> {
    pub(super) courier: Courier<'a>,
    pub(super) server: ServerIndex,
}

/// A hint that is packed into a message, with the digest that identifies it when it is deleted.
struct Carried {
    entry: Entry,
    fingerprint: EntryHash,
}

impl BatchSender<'_> {
    /// Delivers a page of hints, and returns the worst outcome.
    pub(super) async fn send_page(&self, page: HintPage) -> Result<Delivery, ReplicaError> {
        let Owners { peers, replica, .. } = &**self.courier.owners;
        let _in_use: Vec<_> = page.iter().map(|(key, _)| replica.in_use().begin(key)).collect();
        let routes = try_join_all(page.iter().map(|(key, hint)| self.route(key, hint.as_ref()))).await?;
        let capacity = Capacity { bytes: peers.window(self.server).message_len(), ..Capacity::UNLIMITED };
        let mut packer = Packer::default();
        let mut alone = Vec::new();
        for ((key, hint), route) in page.into_iter().zip(routes) {
            match (route, hint) {
                (Some(route), Some(Hint { record, .. })) => {
                    let fingerprint = EntryHash::of(&key, &record);
                    let entry = Entry { key, record: record::to_vec(&record).into() };
                    let len = entry.key.len() + entry.record.len();
                    packer.add(route, Carried { entry, fingerprint }, len, capacity);
                }
                (_, hint) => alone.push((key, hint)),
            }
        }
        let mut worst = Delivery::Done;
        for message in packer {
            worst = worst.max(self.send(message).await?);
            if worst == Delivery::GiveUp {
                return Ok(worst);
            }
        }
        for (key, hint) in alone {
            let may_go =
                worst != Delivery::GiveUp && (peers.is_up(self.server) || !peers.ring.stays(self.server));
            worst =
                worst.max(if may_go { self.courier.deliver(key, hint).await? } else { Delivery::RetryLater });
        }
        Ok(worst)
    }

    /// Chooses the relay for a hint, and the options of its write. Returns `None` if the hint has to be delivered
    /// singly, by [`Courier::deliver`].
    async fn route(
        &self,
        key: &Bytes,
        hint: Option<&Hint>,
    ) -> Result<Option<(ServerIndex, WriteOptions)>, ReplicaError> {
        let Owners { peers, replica, .. } = &**self.courier.owners;
        let Some(Hint { record, durability, .. }) = hint else { return Ok(None) };
        let copies = replica.fetch(key).await?.entry().copies;
        let mut holders = peers.ring.all_holders(Partition::of_key(key), copies);
        if !(holders.contains(&peers.me) && peers.ring.stays(peers.me) && holders.contains(&self.server)) {
            return Ok(None);
        }
        holders.retain(|&holder| !peers.ring.is_far(holder, self.server));
        holders.sort_by_key(|&holder| holder != self.server);
        let Some(relay) = peers.best_relay(&holders).filter(|&relay| peers.is_up(relay)) else {
            return Ok(None);
        };
        let options = WriteOptions { durability: *durability, copies, ..self.courier.owners.catch_up() };
        // The hint may end on a disk that has the write already, so this server first keeps a copy in its own record.
        if relay != self.server || peers.ring.is_changing() {
            let record = record::to_vec(record).into();
            let options = WriteOptions { durability: *durability, ..WriteOptions::BACKGROUND };
            let kept = self.courier.owners.merge(
                peers.me,
                key.clone(),
                record,
                options,
                Instant::now() + self.courier.owners.call_max,
            );
            if kept.await.is_err() {
                return Ok(None);
            }
        }
        Ok(Some((relay, options)))
    }

    async fn send(
        &self,
        message: Packed<(ServerIndex, WriteOptions), Carried>,
    ) -> Result<Delivery, ReplicaError> {
        let Packed { key: (relay, options), items, .. } = message;
        let replica = &self.courier.owners.replica;
        let entries = items.iter().map(|carried| carried.entry.clone()).collect();
        let sent = self.courier.owners.deliver(relay, entries, options, self.courier.owners.call_max).await;
        match sent.map_err(|reason| Delivery::failed(&reason)) {
            Ok(()) => {}
            // Find the hints that are at fault, so that they do not hold up the others.
            Err(Delivery::Refused) => return self.send_each_alone(&items).await,
            Err(failed) => return Ok(failed),
        }
        for sent in &items {
            self.courier.owners.peers.far.caught_up(sent.entry.record.len());
        }
        let delete = async |Carried { entry: Entry { key, .. }, fingerprint }: &Carried| {
            replica.load_hints(Some(self.courier.target), key).await?;
            replica.hint_delivered(self.courier.target, key, Some(*fingerprint), options.durability)
        };
        let commits = try_join_all(items.iter().map(delete)).await?;
        replica.done(commits.into_iter().max().unwrap_or_default()).await?;
        Ok(Delivery::Done)
    }

    async fn send_each_alone(&self, items: &[Carried]) -> Result<Delivery, ReplicaError> {
        let mut worst = Delivery::Done;
        for Carried { entry: Entry { key, .. }, .. } in items {
            if let Some((hint, _)) = self.courier.owners.replica.hint_for(self.courier.target, key).await? {
                worst = worst.max(self.courier.deliver(key.clone(), hint).await?);
            }
        }
        Ok(worst)
    }
}
