//! The fan-out of puts: sends their records to the owners through `FuturesUnordered`, and collects the replies.
//!
//! Each put has a [`Write`](dkvs_core::quorum::write::Write), which decides its actions. [`Replication`] performs them,
//! for one put or for a batch whose records share messages. An *event* is the sibling that a put adds to the record. A
//! put without a context makes a second event if owners report values that the first has not replaced.
//!
//! ```text
//!   event ──┬──> local commit ───────────────┬──> W copies are durable ──┬──> answer ──> hints for silent owners
//!           └──> merge at the other owners ──┘                           └──> second event, replicated likewise
//! ```
//! Replication overlaps the local commit, so the disks write in parallel. This is safe because no server acknowledges
//! before its own commit, and a server that loses a commit never reuses the dot.
//!
//! A put must not hold up the others of its batch. So it *splits off* into a replication of its own if one of its
//! actions has to wait, or if a shared message has failed.

use std::collections::VecDeque;
use std::mem::take;
use std::pin::pin;
use std::rc::Rc;

use dkvs_core::causal::version::{Dot, VersionVector};
use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::slots::Needed;
use dkvs_core::quorum::write::WriteStep;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Capacity, Packed, Packer};
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::Entry;
use dkvs_replica::{Made, ReplicaError, read_record};
use dkvs_storage::StoreError;
use futures::StreamExt;
use futures::future::{LocalBoxFuture, join_all};
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use super::active_put::ActivePut;
use super::timer::{Alarm, Timer};
use super::{Coordinator, DIGEST_LEN, ENTRY_LEN, LONG_RECORDS_LEN_MAX, ask_owner};
use crate::shared::owners::{Owners, Relayed, to_owner_answer};

/// The position of a put in [`Replication::puts`].
type PutIndex = usize;

/// The dots that a put's second event has to cover, as an owner reports them. See
/// [`Record::missed_by`](dkvs_core::causal::record::Record::missed_by).
type UnseenDots = Vec<Dot>;

/// Replicates one put, or a batch of puts with equal options, on one ring.
pub(super) struct Replication {
    coordinator: Rc<Coordinator>,
    /// A put becomes `None` when it is done or has split off, so that the others keep their indices.
    puts: Vec<Option<Box<ActivePut>>>,
    /// The puts that have had a reply or an alarm of their timer, and so may have further actions.
    ready: VecDeque<PutIndex>,
    /// The pending action for which a put has split off. It is kept here, because the state machine returns each action
    /// only once.
    first_action: Option<WriteStep>,
    /// The records that wait to be sent, packed into messages by owner.
    merges: Packer<ServerIndex, PutIndex>,
    message_capacity: Capacity,
    under_way: FuturesUnordered<LocalBoxFuture<'static, PutReply>>,
}

enum PutReply {
    /// The local commit of all puts has ended.
    OwnCopies(Result<(), StoreError>),
    Merged {
        put: PutIndex,
        owner: ServerIndex,
        merged: Result<UnseenDots, OwnerAnswer>,
    },
    MergedMany {
        puts: Vec<PutIndex>,
        owner: ServerIndex,
        merged: Result<UnseenDots, OwnerAnswer>,
    },
    Relayed {
        put: PutIndex,
        owner: ServerIndex,
        relayed: Result<Relayed, OwnerAnswer>,
    },
    StoodIn {
        put: PutIndex,
        owner: ServerIndex,
        server: ServerIndex,
        merged: Result<UnseenDots, OwnerAnswer>,
    },
}

#[expect(clippy::vec_box, reason = "a put is large, and moves between batches and tasks")]
impl Replication {
    /// The replication of puts whose local commits are under way.
    pub(super) fn new(coordinator: Rc<Coordinator>, puts: Vec<Box<ActivePut>>) -> Self {
        let last_commit = puts.iter().map(|put| put.commit).max().unwrap_or_default();
        let mut replication = Self::empty(coordinator);
        replication.await_own_copies(last_commit);
        replication.with(puts)
    }

    fn empty(coordinator: Rc<Coordinator>) -> Self {
        let capacity = coordinator.owners.peers.endpoint.batch_capacity();
        Self {
            coordinator,
            puts: Vec::new(),
            ready: VecDeque::new(),
            first_action: None,
            merges: Packer::default(),
            message_capacity: Capacity { long_bytes: LONG_RECORDS_LEN_MAX, ..capacity },
            under_way: FuturesUnordered::new(),
        }
    }

    fn with(self, puts: Vec<Box<ActivePut>>) -> Self {
        Self { ready: (0..puts.len()).collect(), puts: puts.into_iter().map(Some).collect(), ..self }
    }

    /// Runs until every put is done or has moved to another task.
    pub(super) async fn run(mut self) {
        let coordinator = self.coordinator.clone();
        let mut ring_change = pin!(coordinator.owners.peers.over.cancelled());
        let mut shutdown = pin!(coordinator.stopping.cancelled());
        let mut timer = pin!(sleep_until(self.next_due()));
        loop {
            while let Some(index) = self.ready.pop_front() {
                self.run_actions(index).await;
            }
            if self.puts.iter().all(Option::is_none) {
                return;
            }
            self.send_merges();
            tokio::select! {
                biased;
                () = &mut ring_change => return self.follow_ring_change(),
                Some(reply) = self.under_way.next() => self.report(reply),
                // A put whose time is up ends without waiting for any reply.
                () = &mut shutdown => self.tell_all(|put| put.write.time_is_up()),
                () = &mut timer => {
                    self.fire_timers();
                    timer.as_mut().reset(self.next_due());
                }
            }
        }
    }

    // ------------------------------------------------------------------------------------------------ actions

    /// Performs the actions of one put until it has to wait for a reply or a timer.
    async fn run_actions(&mut self, index: PutIndex) {
        let Some(mut put) = self.puts[index].take() else { return };
        let is_in_batch = self.puts.len() > 1;
        loop {
            let peers = &self.coordinator.owners.peers;
            let action =
                self.first_action.take().unwrap_or_else(|| put.write.next(|server| peers.is_up(server)));
            match action {
                WriteStep::Merge(owner) => self.queue_merge(index, &put, owner),
                WriteStep::Relay(owner) => self.send_to_relay(index, &put, owner),
                WriteStep::StandIn { owner, server } => self.send_to_stand_in(index, &put, owner, server),
                WriteStep::Answer if self.coordinator.try_answer(&mut put) => {}
                // Both actions have to wait: an answer gets here only if the budget for replication is exhausted.
                WriteStep::Answer | WriteStep::SecondEvent(_) if is_in_batch => {
                    return self.split_off(put, Some(action));
                }
                // These two futures are boxed, so that rare actions do not enlarge the task of every put.
                WriteStep::Answer => Box::pin(self.coordinator.answer_after_hints(&mut put)).await,
                WriteStep::SecondEvent(missed) => {
                    match Box::pin(self.coordinator.make_second_event(&put, &missed)).await {
                        Ok(second) => self.replicate_second_event(index, &mut put, second),
                        Err(_) if peers.check().is_err() => return self.move_to_next_ring(put),
                        Err(error) => put.write.second_event_failed(to_owner_answer(error)),
                    }
                }
                WriteStep::Hint(owner) => {
                    // Only queues the future. `store_hints` runs it once all calls have ended.
                    put.hints.push(self.coordinator.clone().store_hint_retrying(put.undelivered(), owner));
                }
                WriteStep::Done => return self.store_hints(put),
                WriteStep::Wait => break,
            }
        }
        self.puts[index] = Some(put);
    }

    /// Replicates the record of the second event. Pending replies about the first event are discarded.
    fn replicate_second_event(&mut self, index: PutIndex, put: &mut ActivePut, second: Made) {
        self.under_way.clear();
        self.merges = Packer::default();
        put.event = Some(second.event);
        put.record = second.record;
        put.commit = second.commit;
        put.digest = None;
        put.write.second_event_made();
        let me = self.coordinator.owners.peers.me;
        if put.hint_for.is_some() && put.write.has_owner(me) {
            // The event is in a hint, but a ring change has made this server an owner.
            self.queue_merge(index, put, me);
        } else {
            self.await_own_copies(put.commit);
        }
    }

    /// Ends a put by storing its hints. Until they are durable, the put keeps its key in use, and holds its share of
    /// the budget.
    fn store_hints(&self, mut put: Box<ActivePut>) {
        if !put.hints.is_empty() {
            self.coordinator.spawn(async move {
                join_all(take(&mut put.hints)).await;
                drop(put);
            });
        }
    }

    /// Moves a put out of its batch, into a task of its own. Replies to shared messages still arrive at the batch, so
    /// the put resends its record to the owners that it awaits.
    fn split_off(&self, put: Box<ActivePut>, first_action: Option<WriteStep>) {
        let mut alone = Self::empty(self.coordinator.clone());
        alone.first_action = first_action;
        alone.await_own_copies(put.commit);
        for owner in put.write.awaited() {
            alone.queue_merge(0, &put, owner);
        }
        self.coordinator.spawn(alone.with(vec![put]).run());
    }

    // -------------------------------------------------------------------------------------------------- calls

    fn await_own_copies(&mut self, commit: u64) {
        let replica = self.coordinator.owners.replica.clone();
        self.under_way.push(Box::pin(async move { PutReply::OwnCopies(replica.done(commit).await) }));
    }

    fn queue_merge(&mut self, index: PutIndex, put: &ActivePut, owner: ServerIndex) {
        let len = ENTRY_LEN + DIGEST_LEN + put.key.len() + put.record.len();
        self.merges.add(owner, index, len, self.message_capacity);
    }

    fn send_merges(&mut self) {
        for Packed { key: owner, items: mut puts, .. } in take(&mut self.merges) {
            puts.retain(|index| self.puts[*index].is_some());
            let call = match puts[..] {
                [only] => self.merge(only, owner),
                _ => self.merge_many(puts.into_vec(), owner),
            };
            self.under_way.extend(call);
        }
    }

    fn merge(&self, index: PutIndex, owner: ServerIndex) -> Option<LocalBoxFuture<'static, PutReply>> {
        let put = self.puts[index].as_deref()?;
        let owners = self.coordinator.owners.clone();
        let entry = put.digested_entry();
        let options = put.options;
        let deadline = put.call_deadline();
        Some(Box::pin(async move {
            let merge = || owners.merge_entry(owner, entry.clone(), options, deadline);
            PutReply::Merged { put: index, owner, merged: ask_owner(deadline, merge).await }
        }))
    }

    fn merge_many(
        &self,
        puts: Vec<PutIndex>,
        owner: ServerIndex,
    ) -> Option<LocalBoxFuture<'static, PutReply>> {
        let in_message = || puts.iter().filter_map(|&index| self.puts[index].as_deref());
        let most_urgent = in_message().min_by_key(|put| put.times.deadline.regular)?;
        let options = most_urgent.options;
        let deadline = most_urgent.call_deadline();
        let mut entries = Vec::with_capacity(puts.len());
        entries.extend(in_message().map(ActivePut::digested_entry));
        let owners = self.coordinator.owners.clone();
        Some(Box::pin(async move {
            PutReply::MergedMany {
                puts,
                owner,
                merged: owners.merge_many(owner, entries, options, deadline).await,
            }
        }))
    }

    fn send_to_relay(&mut self, index: PutIndex, put: &ActivePut, owner: ServerIndex) {
        let owners = self.coordinator.owners.clone();
        let entry = put.entry();
        let options = put.options;
        let deadline = put.call_deadline();
        let start = put.times.start;
        self.under_way.push(Box::pin(async move {
            let _counts_as_lag = owners.crossing(owner, start);
            let relay = || owners.relay(owner, vec![entry.clone()], options, deadline);
            PutReply::Relayed { put: index, owner, relayed: ask_owner(deadline, relay).await }
        }));
    }

    fn send_to_stand_in(
        &mut self,
        index: PutIndex,
        put: &ActivePut,
        owner: ServerIndex,
        server: ServerIndex,
    ) {
        let owners = self.coordinator.owners.clone();
        let Entry { key, record } = put.entry();
        let options = put.options;
        let deadline = put.call_deadline();
        self.under_way.push(Box::pin(async move {
            let stand_in = || owners.stand_in(server, owner, key.clone(), record.clone(), options, deadline);
            PutReply::StoodIn { put: index, owner, server, merged: ask_owner(deadline, stand_in).await }
        }));
    }

    // ------------------------------------------------------------------------------------------------ replies

    /// Passes a reply to the state machines of its puts.
    fn report(&mut self, reply: PutReply) {
        match reply {
            PutReply::OwnCopies(done) => {
                self.tell_all(|put| {
                    put.write.own_copy(done.clone().map_err(|error| to_owner_answer(error.into())));
                });
            }
            PutReply::Merged { put, owner, merged } => self.tell(put, |put| match merged {
                Ok(missed) => put.write.acked(owner, &missed),
                Err(reason) => put.write.failed(owner, reason),
            }),
            PutReply::MergedMany { puts, owner, merged: Ok(missed) } if missed.is_empty() => {
                for index in puts {
                    self.tell(index, |put| put.write.acked(owner, &[]));
                }
            }
            // A shared reply does not say which record was refused or lacked a value, and a timeout may apply to the
            // most urgent put only. So each put resends its record alone.
            PutReply::MergedMany { puts, owner, merged } => {
                for index in puts {
                    let Some(mut put) = self.puts[index].take() else { continue };
                    if merged == Err(OwnerAnswer::TimedOut) {
                        self.give_up_on_silent(owner, &mut put);
                    }
                    self.split_off(put, None);
                }
            }
            PutReply::Relayed { put, owner, relayed } => self.tell(put, |put| match relayed {
                Ok(Relayed { holders, missed }) => put.write.relayed(&holders, &missed),
                Err(reason) => put.write.failed(owner, reason),
            }),
            PutReply::StoodIn { put, owner, server, merged } => self.tell(put, |put| match merged {
                Ok(missed) => put.write.stood_in(owner, server, &missed),
                Err(_) => put.write.stand_in_failed(owner, server),
            }),
        }
    }

    /// Applies a reply or an alarm to a put that is still in this batch, and marks the put as ready for its next
    /// actions.
    fn tell(&mut self, index: PutIndex, news: impl FnOnce(&mut ActivePut)) {
        if let Some(put) = &mut self.puts[index] {
            news(put);
            self.ready.push_back(index);
        }
    }

    fn tell_all(&mut self, news: impl Fn(&mut ActivePut)) {
        for index in 0..self.puts.len() {
            self.tell(index, &news);
        }
    }

    // ------------------------------------------------------------------------------------------------- timers

    fn next_due(&self) -> Instant {
        self.puts.iter().flatten().map(|put| put.timer.due).min().unwrap_or_else(Instant::now)
    }

    fn fire_timers(&mut self) {
        let now = Instant::now();
        self.tell_all(|put| {
            if put.timer.due <= now {
                match put.timer.fire(put.times, &put.lease) {
                    Some(Alarm::Impatient) => put.write.impatient(),
                    Some(Alarm::TimeIsUp) => put.write.time_is_up(),
                    None => {}
                }
            }
        });
    }

    /// Keeps a put from spending *overtime*, the time beyond its deadline while its client still waits, on silent
    /// owners: the one that has `timed_out`, and others that have been silent as long.
    fn give_up_on_silent(&self, timed_out: ServerIndex, put: &mut ActivePut) {
        let deadline = put.times.deadline;
        let has_overtime = put.call_deadline().at > deadline.regular;
        if has_overtime {
            let peers = &self.coordinator.owners.peers;
            let is_silent =
                |&owner: &ServerIndex| owner == timed_out || !peers.shows_life(owner, deadline.silence_max());
            let silent: Vec<_> = put.write.awaited().filter(is_silent).collect();
            for owner in silent {
                put.write.failed(owner, OwnerAnswer::TimedOut);
            }
        }
    }

    // ---------------------------------------------------------------------------------------- a change of ring

    fn follow_ring_change(mut self) {
        for put in take(&mut self.puts).into_iter().flatten() {
            self.move_to_next_ring(put);
        }
    }

    /// Continues a put with the owners of the next ring. The put is already written locally, so it can no longer be
    /// refused.
    fn move_to_next_ring(&self, mut put: Box<ActivePut>) {
        let old = self.coordinator.clone();
        self.coordinator.spawn(async move {
            join_all(take(&mut put.hints)).await;
            let next = old.next.borrow().clone();
            match next {
                Some(next) => Self::on_new_ring(next, put).run().await,
                // This server has left the ring, or serves nobody.
                None => put.answer(Err(old.too_late(put.w, put.times))),
            }
        });
    }

    /// Restarts the put's quorum count on a new ring, where its key may have other owners.
    fn on_new_ring(coordinator: Rc<Coordinator>, mut put: Box<ActivePut>) -> Self {
        let ring = &coordinator.owners.peers.ring;
        let me = coordinator.owners.peers.me;
        // Without datacenters, a client sends the cluster's N explicitly. On a ring with datacenters, that N would
        // request as many copies in each datacenter.
        let gets_datacenters = ring.has_datacenters() && !put.clients_ring.has_datacenters();
        if gets_datacenters && usize::from(put.asked.n) == put.clients_ring.copies() {
            put.asked.n = 0;
        }
        let quorums = coordinator.quorums_again(
            put.asked.n,
            put.asked.w,
            put.asked.scoped.moved(&put.clients_ring, ring),
        );
        let slots = coordinator.slots(&put.key, &quorums, put.asked.is_sloppy);
        let is_owner = slots.has(me);
        put.options.copies = quorums.extra();
        put.write.moved(slots, Needed::in_counts(&quorums, Quorum::w), me);
        put.timer = Timer::new(put.times);

        let mut alone = Self::empty(coordinator);
        if is_owner {
            // The event may exist only in a hint, so the local copy is merged like that of any other owner.
            alone.queue_merge(0, &put, me);
        }
        alone.with(vec![put])
    }
}

impl Coordinator {
    /// A put without a context replaces all earlier values. If owners hold some that the first event has `missed`, a
    /// second event replaces those too.
    async fn make_second_event(&self, put: &ActivePut, missed: &VersionVector) -> Result<Made, ReplicaError> {
        let ActivePut { key, event, options, hint_for, lease, times, .. } = put;
        let first = event.as_ref().expect("no edit is blind");
        let Owners { peers, replica, .. } = &*self.owners;
        // The replica refuses a write whose lease has lapsed. That would leave the outcome unknown, because the first
        // event is stored. So give the client time to renew it.
        tokio::select! {
            biased;
            () = times.deadline.await_lease(lease) => {}
            () = peers.over.cancelled() => {}
            () = self.stopping.cancelled() => {}
        }
        self.load(key, *hint_for).await?;
        peers.check()?;
        match hint_for {
            None => replica.supersede(key, first, missed, *options, lease),
            Some(target) => {
                let record = read_record(&put.record)?;
                replica.supersede_in_hint(*target, key, (first, &record), missed, *options, lease)
            }
        }
    }
}
