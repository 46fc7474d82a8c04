//! Batches the puts that arrive in one tick of the event loop.
//!
//! A message or a task costs far more than one more record in it, so the puts of a tick share both:
//!
//! ```text
//!   puts of one tick ──events──┬──> one local commit
//!                              ├──> owner B: several records per message
//!                              └──> owner C: likewise
//! ```
//! Each put keeps its own [`Write`](dkvs_core::quorum::write::Write), so it obeys the rules of a single put and is
//! answered as soon as it has W copies. It leaves the batch and [continues alone](Coordinator::finish) if an owner
//! fails, is silent, or knows a value that one of the records lacks.
//!
//! A put whose record has to come from the disk waits for it, and joins the batch of a later tick.

use std::pin::pin;
use std::rc::Rc;

use dkvs_core::causal::version::Dot;
use dkvs_core::quorum::scope::Scoped;
use dkvs_core::quorum::write::WriteStep;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Capacity, Lease, Packed, Packer};
use dkvs_proto::message::client::{ClientAnswer, Failure, OwnerAnswer, Put};
use dkvs_proto::message::replica::Entry;
use dkvs_replica::Terms;
use dkvs_storage::StoreError;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::put::Sent;
use super::{Coordinator, ENTRY_LEN, LONG_RECORDS_LEN_MAX, Times};
use crate::deadline::CallDeadline;
use crate::metrics::ClientReply;
use crate::owners::told;

pub(super) struct Arrived {
    put: Put,
    scoped: Scoped,
    lease: Lease,
    reply: ClientReply,
    times: Times,
    /// Whether it has already waited for the disk once.
    has_waited: bool,
}

/// A slot becomes `None` when its put is done or has left the batch.
type Batch = Vec<Option<Box<Sent>>>;

enum Event {
    /// The earliest deadline has come.
    Due,
    OwnCopies(Result<(), StoreError>),
    Merged {
        owner: ServerIndex,
        puts: Vec<usize>,
        merged: Result<Vec<Dot>, OwnerAnswer>,
    },
}

impl Coordinator {
    /// Queues a put. The batch starts once all requests of this tick are dispatched.
    pub(crate) fn put(self: &Rc<Self>, put: Put, scoped: Scoped, lease: Lease, reply: ClientReply) {
        let times = self.times(put.timeout_ms, &lease);
        self.arrive(Arrived { put, scoped, lease, reply, times, has_waited: false });
    }

    fn arrive(self: &Rc<Self>, put: Arrived) {
        let is_first = {
            let arrived = &mut *self.arrived.borrow_mut();
            arrived.push(put);
            arrived.len() == 1
        };
        if is_first {
            // Not cancelled at shutdown, because it must store hints first.
            drop(self.tasks.spawn_local(self.clone().put_all()));
        }
    }

    async fn put_all(self: Rc<Self>) {
        let mut batches: Vec<(Terms, Batch)> = Vec::new();
        for arrived in self.arrived.take() {
            let Some(sent) = self.begin(arrived) else { continue };
            let terms = sent.put.terms;
            match batches.iter_mut().find(|(others, _)| *others == terms) {
                Some((_, batch)) => batch.push(Some(sent)),
                None => batches.push((terms, vec![Some(sent)])),
            }
        }
        // Usually there is one batch, and it can reuse this task.
        let Some((terms, last)) = batches.pop() else { return };
        for (terms, batch) in batches {
            drop(self.tasks.spawn_local(self.clone().replicate_batch(terms, batch)));
        }
        self.replicate_batch(terms, last).await;
    }

    /// Loads the key and queues the put again. Disk reads complete in groups, so their puts form a batch again.
    async fn read_first(self: Rc<Self>, arrived: Arrived) {
        // If the read fails or is slow, the put runs alone and handles that itself.
        let _ = timeout_at(arrived.times.impatient, self.owners.replica.load(&arrived.put.key)).await;
        self.arrive(Arrived { has_waited: true, ..arrived });
    }

    /// Admits a strict put for a cached key that this server owns, if it waits for no other datacenter. Other puts load
    /// their key first, or run alone.
    fn begin(self: &Rc<Self>, arrived: Arrived) -> Option<Box<Sent>> {
        let replica = &self.owners.replica;
        let me = self.owners.peers.me;
        let put = &arrived.put;
        let quorums = self.quorums([put.n, 1, put.w], arrived.scoped).ok().filter(|_| !put.sloppy);
        let planned = quorums.map(|quorums| (self.slots(&put.key, &quorums, false), quorums));
        let planned = planned.filter(|(slots, _)| slots.has(me) && !slots.has_far());
        let is_at_hand = planned.is_some() && replica.load_now([&put.key]);
        if planned.is_some() && !is_at_hand && !arrived.has_waited {
            drop(self.tasks.spawn_local(self.clone().read_first(arrived)));
            return None;
        }
        let Arrived { put, scoped, lease, reply, times, .. } = arrived;
        let Some((slots, quorums)) = planned.filter(|_| is_at_hand) else {
            drop(self.tasks.spawn_local(self.clone().put_alone((put, scoped), lease, reply, times)));
            return None;
        };
        let in_use = replica.in_use().begin(&put.key);
        match self.admit((put, scoped), lease, (slots, &quorums), None, times, in_use) {
            Ok(sent) => Some(Box::new(sent.for_client(Some(reply)))),
            Err(refusal) => {
                reply.send(ClientAnswer::Failed(Failure::Refused(refusal)));
                None
            }
        }
    }

    async fn replicate_batch(self: Rc<Self>, terms: Terms, mut batch: Batch) {
        let peers = &self.owners.peers;
        let sent = || batch.iter().flatten();
        let Some(first) = sent().min_by_key(|sent| sent.times.deadline.regular) else { return };
        let deadline = first.times.deadline.of_call(&first.put.lease);
        let commit = sent().map(|sent| sent.made.commit).max().unwrap_or_default();
        let mut under_way = FuturesUnordered::new();
        under_way.push(self.own_copies(commit));
        let mut time = pin!(sleep_until(deadline.at));
        let mut moved = pin!(peers.over.cancelled());
        let mut stopping = pin!(self.stopping.cancelled());
        let capacity = Capacity { long_bytes: LONG_RECORDS_LEN_MAX, ..peers.endpoint.batch_capacity() };
        let mut news: Vec<usize> = (0..batch.len()).collect();
        loop {
            let mut packer = Packer::default();
            for place in news.drain(..) {
                self.go_on(&mut batch, place, |owner, sent| {
                    packer.add(
                        owner,
                        place,
                        ENTRY_LEN + sent.put.key.len() + sent.made.record.len(),
                        capacity,
                    );
                });
            }
            under_way.extend(
                packer.into_iter().filter_map(|message| self.merge_many(&batch, message, terms, deadline)),
            );
            if batch.iter().all(Option::is_none) {
                return;
            }
            let event = tokio::select! {
                biased;
                () = &mut moved => None,
                () = &mut stopping => None,
                event = under_way.next() => event,
                () = &mut time => Some(Event::Due),
            };
            match event {
                Some(Event::OwnCopies(done)) => {
                    for (place, sent) in batch.iter_mut().enumerate() {
                        if let Some(sent) = sent {
                            sent.write.own_copy(done.clone().map_err(|error| told(error.into())));
                            news.push(place);
                        }
                    }
                }
                // The reply does not say which record lacked a value. In that case each put asks again alone.
                Some(Event::Merged { owner, puts, merged: Ok(missed) })
                    if missed.is_empty() || puts.len() == 1 =>
                {
                    for &place in &puts {
                        batch[place].iter_mut().for_each(|sent| sent.write.acked(owner, &missed));
                    }
                    news = puts;
                }
                Some(Event::Merged { owner, puts, merged }) => {
                    for place in puts {
                        if merged == Err(OwnerAnswer::TimedOut) {
                            batch[place].iter_mut().for_each(|sent| self.give_up_on_silent(owner, sent));
                        }
                        self.leave(&mut batch[place], None);
                    }
                }
                Some(Event::Due) => {
                    let Some(later) = self.prolong(&mut batch, time.deadline()) else { return };
                    time.as_mut().reset(later);
                }
                None => batch.iter_mut().for_each(|sent| self.leave(sent, None)),
            }
        }
    }

    /// Keeps the puts that get overtime in the batch, so that slow owners need not take their records again. Returns
    /// their next deadline.
    fn prolong(self: &Rc<Self>, batch: &mut Batch, due: Instant) -> Option<Instant> {
        let renew = |place: &mut Option<Box<Sent>>| {
            let Sent { put, times, .. } = place.as_deref()?;
            let later = times.deadline.renewed(&put.lease, due);
            if later.is_none() {
                self.leave(place, None);
            }
            later
        };
        batch.iter_mut().filter_map(renew).min()
    }

    /// Keeps a put from spending overtime on the owner that has `timed_out`, and on others that are as silent.
    fn give_up_on_silent(&self, timed_out: ServerIndex, Sent { put, write, times, .. }: &mut Sent) {
        let deadline = times.deadline;
        if deadline.of_call(&put.lease).at > deadline.regular {
            let is_silent = |&owner: &ServerIndex| {
                owner == timed_out || !self.owners.peers.shows_life(owner, deadline.silence_max())
            };
            let silent: Vec<_> = write.awaited().filter(is_silent).collect();
            silent.into_iter().for_each(|owner| write.failed(owner, OwnerAnswer::TimedOut));
        }
    }

    /// Advances one put. `merge` queues its record for an owner.
    fn go_on(self: &Rc<Self>, batch: &mut Batch, place: usize, mut merge: impl FnMut(ServerIndex, &Sent)) {
        while let Some(sent) = &mut batch[place] {
            match sent.write.next(|server| self.owners.peers.is_up(server)) {
                WriteStep::Merge(owner) => merge(owner, sent),
                WriteStep::Answer if self.try_answer(sent) => {}
                WriteStep::Wait => return,
                WriteStep::Done => batch[place] = None,
                step @ (WriteStep::Answer
                | WriteStep::StandIn { .. }
                | WriteStep::Relay(_)
                | WriteStep::SecondEvent(_)
                | WriteStep::Hint(_)) => self.leave(&mut batch[place], Some(step)),
            }
        }
    }

    /// Moves a put out of the batch into a task of its own, starting with `next`.
    fn leave(self: &Rc<Self>, sent: &mut Option<Box<Sent>>, next: Option<WriteStep>) {
        if let Some(sent) = sent.take() {
            drop(self.tasks.spawn_local(self.clone().finish(*sent, next)));
        }
    }

    fn own_copies(&self, commit: u64) -> LocalBoxFuture<'static, Event> {
        let replica = self.owners.replica.clone();
        Box::pin(async move { Event::OwnCopies(replica.done(commit).await) })
    }

    /// Sends an owner the records of those of the message's puts that are still in the batch.
    fn merge_many(
        &self,
        batch: &Batch,
        Packed { key: owner, items: places, .. }: Packed<ServerIndex, usize>,
        terms: Terms,
        deadline: CallDeadline,
    ) -> Option<LocalBoxFuture<'static, Event>> {
        let entry = |place: usize| {
            let Sent { put, made, .. } = batch[place].as_deref()?;
            Some((place, Entry { key: put.key.clone(), record: made.record.clone() }))
        };
        let (puts, entries): (Vec<_>, Vec<_>) = places.into_iter().filter_map(entry).unzip();
        if puts.is_empty() {
            return None;
        }
        let owners = self.owners.clone();
        Some(Box::pin(async move {
            let merged = owners.merge_many(owner, entries, terms, deadline).await;
            Event::Merged { owner, puts, merged }
        }))
    }
}
