//! Handles sorted runs, of both kinds of records. The caller has checked role and ring.

use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Lease, Responder};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::ClientAnswer;
use dkvs_proto::message::register::CopiedState;
use dkvs_proto::message::replica::{DigestedEntry, ReplicaAnswer};
use dkvs_proto::message::run::{ReadRun, RunNames, RunPart};
use dkvs_replica::{RecordKind, ReplicaError};

use super::{Dispatcher, answer};
use crate::requests::client_reply::ClientReply;
use crate::requests::key::check_key;

impl Dispatcher {
    pub(super) fn check_run(&self, read: &ReadRun) -> Result<(), Refusal> {
        self.check_ring(read.list.ring)?;
        match read.names {
            RunNames::Keys | RunNames::Items => Ok(()),
            RunNames::Registers(_) => self.owners.replica.check_voting(),
        }
    }

    /// Reads a page for a backup, or its sum.
    pub(super) fn read_run(self: &Rc<Self>, read: ReadRun, reply: ClientReply) {
        let dispatcher = self.clone();
        self.answer_client(reply, async move {
            let replica = &dispatcher.owners.replica;
            let expired_before = dispatcher.registers.expired_before();
            let ReadRun { list, names, wanted } = read.clone();
            let answer = match wanted {
                RunPart::Values => replica.read_run(list, names, expired_before).await.map(ClientAnswer::Run),
                RunPart::Sum(until) => {
                    replica.sum_run(list, names, until, expired_before).await.map(ClientAnswer::RunSum)
                }
            };
            // On a later ring, this server may have removed its copies.
            dispatcher.check_run(&read)?;
            answer.map_err(ReplicaError::refusal)
        });
    }

    /// Merges a peer's run of records, and replies once they are committed.
    pub(super) fn merge_run(
        self: &Rc<Self>,
        from: SocketAddr,
        entries: Vec<DigestedEntry>,
        lease: Lease,
        reply: Responder,
    ) {
        if let Err(refusal) = entries.iter().try_for_each(|entry| check_key(&entry.key)) {
            return answer(reply, Err(refusal));
        }
        self.owners.peers.note_run(RecordKind::QuorumKey);
        let dispatcher = self.clone();
        self.spawn(async move {
            dispatcher.merged(dispatcher.owners.merge_run(from, &entries, &lease).await, None, reply);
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

    /// Tells a peer which states of its run this acceptor does not hold.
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
            lacking.map(ReplicaAnswer::Lacks).map_err(|error| ReplicaError::from(error).refusal())
        });
    }
}
