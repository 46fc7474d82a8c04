//! Hinted handoff to another datacenter: many hints in a message, and several messages under way.
//!
//! A hint stands for all owners in its target's datacenter, because its receiver relays it. If the target is down,
//! another owner there takes it, and keeps a hint of its own.
//!
//! A hint may count towards a sloppy quorum, and then must not end on a disk that has the write already. So only a
//! server that holds the key itself gives a hint to another than its target, and it keeps the record.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Capacity, Packed, Packer};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::Entry;
use dkvs_proto::record;
use dkvs_replica::{Hint, ReplicaError, Target, Terms};
use futures::future::try_join_all;
use futures::stream::{self, TryStreamExt};
use tokio::time::Instant;

use crate::hinted_handoff::{self, Delivery, Pass};
use crate::owners::Owners;

/// Pages of hints that are read ahead for one target. The window of the path decides how much of them is under way.
const PAGES_AT_ONCE: usize = 16;

/// One pass over the hints for a far server.
struct FarPass<'a> {
    owners: &'a Rc<Owners>,
    server: ServerIndex,
    target: Target,
}

/// A hint on its way.
struct Carried {
    entry: Entry,
    fingerprint: EntryHash,
}

/// Sends all hints for `server` once.
pub(crate) async fn all(
    owners: &Rc<Owners>,
    server: ServerIndex,
    target: Target,
) -> Result<Pass, ReplicaError> {
    let pass = FarPass { owners, server, target };
    owners.lags.begin_pass(target);
    let pages = stream::try_unfold(None, async |after: Option<Bytes>| {
        let page = owners.replica.hints_after(target, after.as_ref()).await?;
        let last = page.last().map(|(key, _)| key.clone());
        Ok::<_, ReplicaError>(last.map(|last| (page, Some(last))))
    });
    let mut deliveries =
        std::pin::pin!(pages.map_ok(|page| pass.page(page)).try_buffer_unordered(PAGES_AT_ONCE));
    let mut worst = None;
    while let Some(delivery) = deliveries.try_next().await? {
        worst = worst.max(Some(delivery));
        if delivery == Delivery::GiveUp {
            break;
        }
    }
    Ok(match worst {
        Some(Delivery::Done) => {
            owners.lags.end_pass(target);
            Pass::Delivered
        }
        Some(Delivery::Refused) => Pass::Refused,
        Some(Delivery::NoCapacity | Delivery::GiveUp) | None => Pass::Stuck,
    })
}

impl FarPass<'_> {
    /// Returns the worst outcome of the page's hints.
    async fn page(&self, page: Vec<(Bytes, Option<Hint>)>) -> Result<Delivery, ReplicaError> {
        let Owners { peers, replica, .. } = &**self.owners;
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
            worst = worst.max(if may_go { self.send_alone(key, hint).await? } else { Delivery::NoCapacity });
        }
        Ok(worst)
    }

    /// The relay for a hint, and its terms. `None` if the hint has to go by the rules for all hints.
    async fn route(
        &self,
        key: &Bytes,
        hint: Option<&Hint>,
    ) -> Result<Option<(ServerIndex, Terms)>, ReplicaError> {
        let Owners { peers, replica, .. } = &**self.owners;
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
        let terms = Terms { durability: *durability, copies, ..self.owners.catch_up() };
        if relay != self.server || peers.ring.is_changing() {
            let record = record::to_vec(record).into();
            let terms = Terms { durability: *durability, ..Terms::BACKGROUND };
            let kept = self.owners.merge(
                peers.me,
                key.clone(),
                record,
                terms,
                Instant::now() + self.owners.call_max,
            );
            if kept.await.is_err() {
                return Ok(None);
            }
        }
        Ok(Some((relay, terms)))
    }

    async fn send(&self, message: Packed<(ServerIndex, Terms), Carried>) -> Result<Delivery, ReplicaError> {
        let Packed { key: (relay, terms), items, .. } = message;
        let replica = &self.owners.replica;
        let entries = items.iter().map(|carried| carried.entry.clone()).collect();
        match self.owners.deliver(relay, entries, terms, self.owners.call_max).await {
            Ok(()) => items.iter().for_each(|sent| self.owners.peers.far.caught_up(sent.entry.record.len())),
            Err(OwnerAnswer::Refused(Refusal::Invalid(_) | Refusal::TooLong { .. })) => {
                let mut worst = Delivery::Done;
                for Carried { entry: Entry { key, .. }, .. } in items {
                    if let Some((hint, _)) = replica.hint_for(self.target, &key).await? {
                        worst = worst.max(self.send_alone(key, hint).await?);
                    }
                }
                return Ok(worst);
            }
            Err(OwnerAnswer::Refused(Refusal::Overloaded)) => return Ok(Delivery::NoCapacity),
            Err(_) => return Ok(Delivery::GiveUp),
        }
        let delete = async |Carried { entry: Entry { key, .. }, fingerprint }: &Carried| {
            replica.load_hints(Some(self.target), key).await?;
            replica.hint_delivered(self.target, key, Some(*fingerprint), terms.durability)
        };
        let commits = try_join_all(items.iter().map(delete)).await?;
        replica.done(commits.into_iter().max().unwrap_or_default()).await?;
        Ok(Delivery::Done)
    }

    async fn send_alone(&self, key: Bytes, hint: Option<Hint>) -> Result<Delivery, ReplicaError> {
        hinted_handoff::one(self.owners, Some(self.server), self.target, key, hint).await
    }
}
