//! The fan-out of a [put](super::put): runs the steps of [`dkvs_core::quorum::write`] through `FuturesUnordered`.
//!
//! Replication overlaps the local commit, so the disks write in parallel. This is safe because no server acknowledges
//! before its own commit, and a server that loses a commit never reuses the dot.
//!
//! The task outlives the reply, until every owner has the record or a hint is stored for it.

use std::future::pending;
use std::rc::Rc;

use dkvs_core::causal::version::{Dot, VersionVector};
use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::slots::Needed;
use dkvs_core::quorum::write::WriteStep;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::client::{ClientAnswer, OwnerAnswer};
use dkvs_proto::message::replica::Entry;
use dkvs_replica::{Made, ReplicaError};
use dkvs_storage::StoreError;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::sleep_until;

use super::put::{Coordinated, Sent, answer};
use super::{Coordinator, Times, on_one_ring};
use crate::owners::{Owners, Relayed, read_record, told};

enum Event {
    OwnCopy(Result<(), StoreError>),
    Merged(ServerIndex, Result<Vec<Dot>, OwnerAnswer>),
    Relayed(ServerIndex, Result<Relayed, OwnerAnswer>),
    StoodIn { owner: ServerIndex, server: ServerIndex, merged: Result<Vec<Dot>, OwnerAnswer> },
}

/// How replication on one ring ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Spread {
    /// Every owner has the record, or a hint.
    Done,
    /// The ring has changed, so the key may have other owners.
    Moved,
}

impl Coordinator {
    /// Replicates until every owner has the record or a hint, across ring changes. `next` is a step that was decided
    /// but not yet run. Merges that are still unacknowledged are sent again.
    pub(super) async fn finish(self: Rc<Self>, mut sent: Sent, mut next: Option<WriteStep>) {
        let mut coordinator = self;
        let mut own_copy = coordinator.own_copy(sent.made.commit);
        while coordinator.spread(&mut sent, own_copy, next.take()).await == Spread::Moved {
            let next = coordinator.next.borrow().clone();
            let Some(next) = next else { break };
            coordinator = next;
            let Sent { put, made, write, times, .. } = &mut sent;
            let ring = &coordinator.owners.peers.ring;
            if ring.has_datacenters()
                && !put.ring.has_datacenters()
                && usize::from(put.asked.0) == put.ring.copies()
            {
                // Without datacenters a client spells the cluster's N out. A smaller datacenter is to get no extra
                // copy.
                put.asked.0 = 0;
            }
            let quorums = coordinator.quorums_again(put.asked, put.scoped.moved(&put.ring, ring));
            put.terms.copies = quorums.extra();
            let slots = coordinator.slots(&put.key, &quorums, put.is_sloppy);
            let me = coordinator.owners.peers.me;
            // The event may be in a hint, and this server may own the key now.
            own_copy =
                if slots.has(me) { coordinator.merge(put, made, me, *times) } else { Box::pin(pending()) };
            write.moved(slots, Needed::in_counts(&quorums, Quorum::w), me);
        }
        if sent.client.is_some() {
            let failure = coordinator.too_late(sent.put.w, sent.times);
            answer(&mut sent.client, ClientAnswer::Failed(failure));
        }
    }

    /// Drives the state machine on one ring.
    async fn spread(
        self: &Rc<Self>,
        sent: &mut Sent,
        own_copy: LocalBoxFuture<'static, Event>,
        mut decided: Option<WriteStep>,
    ) -> Spread {
        let peers = &self.owners.peers;
        let times = sent.times;
        let mut under_way = FuturesUnordered::new();
        under_way.push(own_copy);
        for owner in sent.write.awaited() {
            under_way.push(self.merge(&sent.put, &sent.made, owner, times));
        }
        let mut hints = FuturesUnordered::new();
        let mut time = Box::pin(sleep_until(times.impatient));
        let mut is_patient = true;
        let mut is_over = false;
        let spread = loop {
            let next = decided.take().unwrap_or_else(|| sent.write.next(|server| peers.is_up(server)));
            let Sent { put, made, write, .. } = &mut *sent;
            match next {
                WriteStep::Merge(owner) => under_way.push(self.merge(put, made, owner, times)),
                WriteStep::Relay(owner) => under_way.push(self.send_to_relay(put, made, owner, times)),
                WriteStep::StandIn { owner, server } => {
                    under_way.push(self.stand_in(put, made, owner, server, times));
                }
                WriteStep::SecondEvent(missed) => match self.supersede(put, made, &missed, times).await {
                    Ok(second) => {
                        *made = second;
                        under_way = FuturesUnordered::new();
                        // After a ring change, the events may be in a hint although this server owns the key.
                        under_way.push(if put.hint_for.is_some() && write.has_owner(peers.me) {
                            self.merge(put, made, peers.me, times)
                        } else {
                            self.own_copy(made.commit)
                        });
                        write.second_event_made();
                    }
                    Err(_) if peers.check().is_err() => break Spread::Moved,
                    Err(error) => write.second_event_failed(told(error)),
                },
                WriteStep::Answer => {
                    if !self.try_answer(sent) {
                        // Backpressure: the background budget is spent, so the client waits for the hints.
                        let done = self.done(sent);
                        let missed = sent.missed();
                        sent.write.time_is_up();
                        while let WriteStep::Hint(owner) = sent.write.next(|_| false) {
                            self.keep_now(&missed, owner).await;
                        }
                        self.keep_for_outside(&missed, &self.receivers_outside(sent)).await;
                        answer(&mut sent.client, done);
                    }
                }
                WriteStep::Hint(owner) => hints.push(self.clone().keep(sent.missed(), owner)),
                WriteStep::Done => break Spread::Done,
                WriteStep::Wait => tokio::select! {
                    biased;
                    () = peers.over.cancelled() => break Spread::Moved,
                    Some(event) = under_way.next() => match event {
                        Event::OwnCopy(done) => write.own_copy(done.map_err(|error| told(error.into()))),
                        Event::Merged(owner, Ok(missed)) => write.acked(owner, &missed),
                        Event::Relayed(_, Ok(Relayed { holders, missed })) => write.relayed(&holders, &missed),
                        Event::Merged(owner, Err(reason)) | Event::Relayed(owner, Err(reason)) => {
                            write.failed(owner, reason);
                        }
                        Event::StoodIn { owner, server, merged: Ok(missed) } => {
                            write.stood_in(owner, server, &missed);
                        }
                        Event::StoodIn { owner, server, merged: Err(_) } => write.stand_in_failed(owner, server),
                    },
                    () = self.stopping.cancelled(), if !is_over => {
                        is_over = true;
                        write.time_is_up();
                    }
                    () = &mut time, if !is_over => {
                        if std::mem::take(&mut is_patient) {
                            write.impatient();
                            time.as_mut().reset(times.deadline.regular);
                        } else if let Some(later) = times.deadline.renewed(&put.lease, time.deadline()) {
                            time.as_mut().reset(later);
                        } else {
                            is_over = true;
                            write.time_is_up();
                        }
                    }
                },
            }
        };
        while hints.next().await.is_some() {}
        spread
    }

    async fn supersede(
        &self,
        Coordinated { key, terms, hint_for, lease, .. }: &Coordinated,
        first: &Made,
        missed: &VersionVector,
        times: Times,
    ) -> Result<Made, ReplicaError> {
        let Owners { peers, replica, .. } = &*self.owners;
        // The first event is stored, so a refusal would leave the client with an unknown outcome.
        tokio::select! {
            biased;
            () = times.deadline.await_lease(lease) => {}
            () = peers.over.cancelled() => {}
            () = self.stopping.cancelled() => {}
        }
        self.load(key, *hint_for).await?;
        peers.check().map_err(ReplicaError::Refused)?;
        match hint_for {
            None => replica.supersede(key, &first.event, missed, *terms, lease),
            Some(target) => {
                let record = read_record(&first.record)?;
                replica.supersede_in_hint(*target, key, (&first.event, &record), missed, *terms, lease)
            }
        }
    }

    fn own_copy(&self, commit: u64) -> LocalBoxFuture<'static, Event> {
        let replica = self.owners.replica.clone();
        Box::pin(async move { Event::OwnCopy(replica.done(commit).await) })
    }

    fn merge(
        &self,
        put: &Coordinated,
        made: &Made,
        owner: ServerIndex,
        times: Times,
    ) -> LocalBoxFuture<'static, Event> {
        let owners = self.owners.clone();
        let key = put.key.clone();
        let record = made.record.clone();
        let terms = put.terms;
        let deadline = times.deadline.of_call(&put.lease);
        Box::pin(async move {
            let merge = || owners.merge(owner, key.clone(), record.clone(), terms, deadline);
            Event::Merged(owner, on_one_ring(deadline.at, merge).await)
        })
    }

    fn send_to_relay(
        &self,
        put: &Coordinated,
        made: &Made,
        owner: ServerIndex,
        times: Times,
    ) -> LocalBoxFuture<'static, Event> {
        let owners = self.owners.clone();
        let terms = put.terms;
        let entry = Entry { key: put.key.clone(), record: made.record.clone() };
        let deadline = times.deadline.of_call(&put.lease);
        Box::pin(async move {
            let _crossing = owners.crossing(owner, times.start);
            let relay = || owners.relay(owner, vec![entry.clone()], terms, deadline);
            Event::Relayed(owner, on_one_ring(deadline.at, relay).await)
        })
    }

    fn stand_in(
        &self,
        put: &Coordinated,
        made: &Made,
        owner: ServerIndex,
        server: ServerIndex,
        times: Times,
    ) -> LocalBoxFuture<'static, Event> {
        let owners = self.owners.clone();
        let key = put.key.clone();
        let record = made.record.clone();
        let terms = put.terms;
        let deadline = times.deadline.of_call(&put.lease);
        Box::pin(async move {
            let stand_in = || owners.stand_in(server, owner, key.clone(), record.clone(), terms, deadline);
            let merged = on_one_ring(deadline.at, stand_in).await;
            Event::StoodIn { owner, server, merged }
        })
    }
}
