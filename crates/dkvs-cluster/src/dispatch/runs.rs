//! Handles listings, and sorted runs: large batches of quorum keys or registers, which backups, imports and
//! anti-entropy transfer in storage order. The caller has checked role and ring.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::RingId;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Outcome;
use dkvs_net::{Lease, Responder};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::admin::Operation;
use dkvs_proto::message::client::{ClientAnswer, List, Listed, OUTDATED_NAMESPACE, Token};
use dkvs_proto::message::register::CopiedState;
use dkvs_proto::message::replica::{DigestedEntry, ReplicaAnswer};
use dkvs_proto::message::run::{OwnRun, ReadRun, RunNames, RunOutcome, RunPart, WRITES_MAX, WriteRun};
use dkvs_replica::{Detail, Pacing, RecordKind, ReplicaError, WriteOptions};

use super::{Dispatcher, answer};
use crate::requests::client_reply::ClientReply;
use crate::requests::key::check_key;
use crate::shared::owners::store_refusal;

impl Dispatcher {
    pub(super) fn check_listing(&self, ring: RingId, names: RunNames) -> Result<(), Refusal> {
        self.check_ring(ring)?;
        match names {
            RunNames::Keys | RunNames::Items => self.owners.replica.check_up_to_date(),
            RunNames::Registers(OUTDATED_NAMESPACE) => Err(Refusal::invalid(
                "this client is older than 0.6.0: upgrade dkvs-client, or the crate dkvs",
            )),
            RunNames::Registers(_) => self.owners.replica.check_voting(),
        }
    }

    pub(super) fn list(self: &Rc<Self>, list: List, names: RunNames, is_limited: bool, reply: ClientReply) {
        let dispatcher = self.clone();
        self.answer_client(reply, async move {
            let page = dispatcher.read_page(list, names, Detail::Digests, is_limited).await?;
            Ok(ClientAnswer::List(page.listed))
        });
    }

    /// Reads a run for a backup: either its values, or only a checksum of them.
    pub(super) fn read_run(self: &Rc<Self>, read: ReadRun, is_limited: bool, reply: ClientReply) {
        let dispatcher = self.clone();
        self.answer_client(reply, async move {
            let ReadRun { list, names, wanted } = read;
            let ring = list.ring;
            let answer = match wanted {
                RunPart::Values => {
                    dispatcher.read_page(list, names, Detail::Values, is_limited).await.map(ClientAnswer::Run)
                }
                RunPart::Sum(until) => {
                    let expired_before = dispatcher.registers.expired_before();
                    let sum = dispatcher.owners.replica.sum_run(list, names, until, expired_before).await;
                    sum.map(ClientAnswer::RunSum)
                }
            };
            // Check the ring again: if it changed during the read, this server may have removed its copies.
            dispatcher.check_listing(ring, names)?;
            answer.map_err(Refusal::from)
        });
    }

    /// A listing of registers passes the keys of other databases, and may end at one. For a limited caller it goes on
    /// until its cursor tells no such name.
    async fn read_page(
        &self,
        mut list: List,
        names: RunNames,
        detail: Detail,
        is_limited: bool,
    ) -> Result<OwnRun, ReplicaError> {
        let is_hidden = |Token(name): &mut Token| {
            is_limited
                && matches!((names, name.first()), (RunNames::Registers(db), Some(first)) if *first != db)
        };
        let expired_before = self.registers.expired_before();
        loop {
            let mut page = self.owners.replica.list(list.clone(), names, detail, expired_before).await?;
            let Listed { keys, reached } = &mut page.listed;
            let Some(Token(hidden)) = reached.take_if(is_hidden) else { return Ok(page) };
            if let Some(last) = keys.last() {
                *reached = Some(Token(last.key.clone()));
                return Ok(page);
            }
            list.after = hidden;
        }
    }

    pub(super) fn write_run(self: &Rc<Self>, run: WriteRun, lease: Lease, reply: ClientReply) {
        let WriteRun { are_registers, durability, writes, .. } = run;
        if writes.len() > WRITES_MAX {
            return reply.refuse(Refusal::invalid("too many writes in one run"));
        }
        // The request may have been executed before, and its writes must not be applied twice.
        if reply.may_be_repeated() {
            return reply.send(ClientAnswer::RunWritten(vec![RunOutcome::Unknown; writes.len()]));
        }
        let dispatcher = self.clone();
        self.answer_client(reply, async move {
            let outcomes = if are_registers {
                dispatcher.registers.write_run(&writes, &lease).await
            } else {
                dispatcher.coordinator.write_run(&writes, durability, &lease).await
            };
            let written =
                writes.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == RunOutcome::Written);
            for (write, _) in written {
                let is_delete = write.value.is_none() && !are_registers;
                let operation = if is_delete { Operation::Delete } else { Operation::Put };
                dispatcher.metrics.requests.count_untimed(operation, Outcome::Ok, 1);
            }
            Ok(ClientAnswer::RunWritten(outcomes))
        });
    }

    /// Replies to the coordinator of a run with the digest of each key's record.
    pub(super) fn digest_run(self: &Rc<Self>, keys: Vec<Bytes>, pacing: Pacing, reply: Responder) {
        self.later(reply, async move |dispatcher| {
            keys.iter().try_for_each(|key| check_key(key))?;
            let replica = &dispatcher.owners.replica;
            let digests = RefCell::new(vec![None; keys.len()]);
            let tell = |index: usize| {
                digests.borrow_mut()[index] = replica.newest_digest(&keys[index]);
                Ok(())
            };
            replica.visit_run(RecordKind::QuorumKey, &keys, pacing, &tell).await?;
            dispatcher.owners.peers.check()?;
            Ok(ReplicaAnswer::Digests(digests.into_inner()))
        });
    }

    /// Merges a peer's run of records, and replies once they are committed.
    pub(super) fn merge_run(
        self: &Rc<Self>,
        from: SocketAddr,
        entries: Vec<DigestedEntry>,
        options: WriteOptions,
        pacing: Pacing,
        lease: Lease,
        reply: Responder,
    ) {
        if let Err(refusal) = entries.iter().try_for_each(|entry| check_key(&entry.key)) {
            return answer(reply, Err(refusal));
        }
        let dispatcher = self.clone();
        self.spawn(async move {
            dispatcher.merged(
                dispatcher.owners.merge_run(from, &entries, options, pacing, &lease).await,
                None,
                reply,
            );
        });
    }

    pub(super) fn take_copies(
        self: &Rc<Self>,
        from: ServerIndex,
        states: Vec<CopiedState>,
        reply: Responder,
    ) {
        self.owners.peers.note_run(RecordKind::Register);
        self.later(reply, async move |dispatcher| dispatcher.registers.take_copies(from, states).await);
    }

    /// Compares the `digests` of a peer's run with this acceptor's register states. Replies with the indices of those
    /// that it does not hold.
    pub(super) fn tell_lacking(
        self: &Rc<Self>,
        after: Bytes,
        until: Partition,
        digests: Vec<EntryHash>,
        reply: Responder,
    ) {
        self.later(reply, async move |dispatcher| {
            let replica = &dispatcher.owners.replica;
            let lacking = replica.lacking_registers(after, until, digests).await;
            dispatcher.registers.check().and_then(|()| replica.check_voting())?;
            lacking.map(ReplicaAnswer::Lacks).map_err(store_refusal)
        });
    }
}
