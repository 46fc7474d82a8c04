//! Routes the requests about registers. The caller has checked role and ring. Many carry the sender's vote counter
//! (`count`).

use std::rc::Rc;

use dkvs_core::register::bundle::is_bundle;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Outcome as RequestOutcome;
use dkvs_net::{Lease, Responder};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::admin::Operation;
use dkvs_proto::message::client::{ClientAnswer, Failure};
use dkvs_proto::message::pages::{LARGEST_MAX, ReadPages, WritePages};
use dkvs_proto::message::register::{Action, Effect, Order, Outcome, Propose, ReadRegisters, RegisterAsk};
use dkvs_proto::message::repair::{Compare, RepairAnswer};
use dkvs_proto::message::replica::ReplicaAnswer;
use dkvs_replica::RecordKind;

use super::{Dispatcher, answer};
use crate::requests::client_reply::ClientReply;
use crate::shared::owners::store_refusal;

impl Dispatcher {
    pub(super) fn register(self: &Rc<Self>, from: ServerIndex, ask: RegisterAsk, reply: Responder) {
        let replica = &self.owners.replica;
        match ask {
            RegisterAsk::Votes { count, votes } => {
                // Weak, because the replica keeps this closure.
                let disk_check = Rc::downgrade(&self.membership.disk_check);
                self.registers.vote_all(count, votes, move |mut voted| {
                    // The sender must not get this disk's counter before it has reported the one that it had stored.
                    if let Ok(ReplicaAnswer::Voted { count, .. }) = &mut voted {
                        count.count =
                            disk_check.upgrade().map_or(0, |check| check.vote_count_for(from, *count).count);
                    }
                    answer(reply, voted);
                });
            }
            RegisterAsk::Pages(read) => self.later(reply, async |dispatcher| {
                dispatcher.registers.read_pages(*read).await.map(ReplicaAnswer::Pages)
            }),
            RegisterAsk::CountOf(disk) => {
                answer(reply, Ok(ReplicaAnswer::Count { disk, count: replica.counter_of(disk) }));
            }
            RegisterAsk::Count(count) => {
                replica.hear_counter(count);
                self.confirm(reply, async |dispatcher| {
                    dispatcher.owners.replica.store_counters().await.map_err(Refusal::from)
                });
            }
            RegisterAsk::Compare(compare) => self.later(reply, async move |dispatcher| {
                // A server that will never vote needs no registers, so it reports no differences. The exception is a
                // membership change that needs its vote.
                if dispatcher.membership.is_left_out() {
                    let agreed = if compare == Compare::Done {
                        RepairAnswer::Done
                    } else {
                        RepairAnswer::Differing(Vec::new())
                    };
                    return Ok(ReplicaAnswer::Repair(agreed));
                }
                dispatcher.owners.replica.check_voting()?;
                let anti_entropy = &dispatcher.anti_entropy[RecordKind::Register];
                let answered = anti_entropy.answer(&dispatcher.owners.replica, from, compare).await?;
                Ok(ReplicaAnswer::Repair(answered))
            }),
            RegisterAsk::Holds { after, until, digests } => self.tell_lacking(after, until, digests, reply),
            RegisterAsk::Copy(states) => self.take_copies(from, states, reply),
            RegisterAsk::VoteRun { count, votes, removes } => self.later(reply, async move |dispatcher| {
                dispatcher.registers.vote_on_run(from, count, votes, removes).await
            }),
            RegisterAsk::Inherit { promise, floor } => {
                let commit = replica.inherit(promise, floor);
                self.confirm(reply, async move |dispatcher| {
                    dispatcher.owners.replica.done(commit).await.map_err(store_refusal)
                });
            }
            RegisterAsk::Erase(names) => {
                self.confirm(reply, async move |dispatcher| dispatcher.registers.erase(&names).await);
            }
            RegisterAsk::Forget(tombstones) => {
                self.confirm(reply, async move |dispatcher| dispatcher.registers.forget(&tombstones).await);
            }
        }
    }

    pub(super) fn propose(&self, propose: Propose, lease: Lease, reply: ClientReply) {
        if reply.may_be_repeated() {
            // The proposal may have run already. On `Interrupted` the client sends it again, marked as repeated.
            return reply.send(ClientAnswer::Proposed(vec![Outcome::Interrupted; propose.orders.len()]));
        }
        let operations: Vec<_> = propose.orders.iter().map(operation_of).collect();
        let requests = self.metrics.requests.clone();
        self.registers.propose(propose, lease, move |outcomes| {
            // Only successes are counted. The client retries the other orders, so only it knows whether they fail in
            // the end.
            for (operation, outcome) in operations.into_iter().zip(&outcomes) {
                if let (Some(operation), Outcome::Done { .. }) = (operation, outcome) {
                    requests.count_untimed(operation, RequestOutcome::Ok, 1);
                }
            }
            reply.send(ClientAnswer::Proposed(outcomes));
        });
    }

    pub(super) fn read_registers(&self, read: ReadRegisters, reply: ClientReply) {
        let operation = if read.command.is_empty() { Operation::Check } else { Operation::Read };
        let counted = read.names.iter().filter(|name| !is_bundle(name)).count();
        let requests = self.metrics.requests.clone();
        self.registers.read_all(read, reply.reach(), move |held| match held {
            Ok(held) => {
                // The client asks again for the states that are missing.
                let answered = counted.min(held.iter().flatten().count());
                requests.count_untimed(operation, RequestOutcome::Ok, answered as u64);
                reply.send(ClientAnswer::Held(held));
            }
            Err(refusal) => reply.refuse(refusal),
        });
    }

    pub(super) fn read_pages(&self, read: ReadPages, is_limited: bool, reply: ClientReply) {
        let registers = self.registers.clone();
        let owners = self.owners.clone();
        self.answer_client(reply, async move {
            let name = read.name.clone();
            let mut pages = registers.read_pages(read).await?;
            if is_limited {
                pages = owners.replica.keep_own_pages(&name, pages).await?;
            }
            Ok(ClientAnswer::Pages(pages))
        });
    }

    pub(super) fn write_pages(&self, write: WritePages, effect: Effect, reply: ClientReply) {
        let registers = self.registers.clone();
        self.answer_client(reply, async move {
            registers.write_pages(write, effect).await.map(|()| ClientAnswer::PagesWritten)
        });
    }

    pub(super) fn largest_collections(&self, reply: ClientReply) {
        let replica = self.owners.replica.clone();
        self.answer_client(reply, async move {
            let largest = replica.largest_collections(LARGEST_MAX).await?;
            Ok(ClientAnswer::LargestCollections(largest))
        });
    }

    pub(super) fn answer_client(
        &self,
        reply: ClientReply,
        work: impl Future<Output = Result<ClientAnswer, Refusal>> + 'static,
    ) {
        let refused = |refusal| ClientAnswer::Failed(Failure::Refused(refusal));
        self.spawn(async move { reply.send(work.await.unwrap_or_else(refused)) });
    }

    /// Runs `work` in a task, and answers with a plain acknowledgement.
    fn confirm(
        self: &Rc<Self>,
        reply: Responder,
        work: impl AsyncFnOnce(Rc<Self>) -> Result<(), Refusal> + 'static,
    ) {
        self.later(reply, async |dispatcher| work(dispatcher).await.map(|()| ReplicaAnswer::Alive));
    }
}

/// The operation under which an *order*, one action on one register, appears in the request metrics. Commands on a
/// bundle are counted by their front end instead.
fn operation_of(Order { name, action }: &Order) -> Option<Operation> {
    if is_bundle(name) {
        None
    } else if matches!(action, Action::Read(_)) {
        Some(Operation::Get)
    } else {
        action.stamp().map(|_| Operation::Put)
    }
}
