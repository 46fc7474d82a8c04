//! Handles the requests about quorum keys. The caller has checked role and ring.
//!
//! [`read`] serves the direct reads of clients. [`merge`] receives records as an owner, and [`stand_in`] receives them
//! in place of an owner.

mod merge;
mod read;
mod stand_in;

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::scope::Scoped;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_core::tombstone_gc::ForgetStep;
use dkvs_net::{Lease, Responder};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{ClientAnswer, Get, Token};
use dkvs_proto::message::reap::ReapKey;
use dkvs_proto::message::repair::Compare;
use dkvs_proto::message::replica::ReplicaAnswer;
use dkvs_proto::record;
use dkvs_replica::{RecordKind, Stored};

use super::{Dispatcher, answer};
use crate::background::tombstone_gc::run_phase;
use crate::requests::client_reply::ClientReply;
use crate::requests::key::check_key;

impl Dispatcher {
    pub(super) fn get(&self, get: Get, scoped: Scoped, lease: Lease, reply: ClientReply) {
        let coordinator = self.coordinator.clone();
        self.spawn(async move {
            reply.send(coordinator.get(get, scoped, &lease).await.unwrap_or_else(ClientAnswer::Failed));
        });
    }

    pub(super) fn check_context(&self, key: &[u8], context: &Token, reply: ClientReply) {
        let contexts = self.owners.peers.endpoint.keys().contexts();
        reply.send(ClientAnswer::Checked(contexts.decode(key, &context.0).is_ok()));
    }

    pub(super) fn fetch(self: &Rc<Self>, key: Bytes, known: EntryHash, reply: Responder) {
        if let Err(refusal) = check_key(&key) {
            return answer(reply, Err(refusal));
        }
        let replica = &self.owners.replica;
        if replica.is_at_hand(&key) {
            return answer(reply, Ok(self.copy_for(&replica.committed(&key), known)));
        }
        let dispatcher = self.clone();
        self.spawn(async move {
            let stored = dispatcher.fetch_on_ring(&key).await;
            answer(reply, stored.map(|stored| dispatcher.copy_for(&stored, known)));
        });
    }

    pub(super) fn fetch_many(self: &Rc<Self>, keys: Vec<Bytes>, reply: Responder) {
        self.later(reply, async move |dispatcher| {
            keys.iter().try_for_each(|key| check_key(key))?;
            let (entries, keys) = dispatcher.owners.replica.fetch_many(&keys).await?;
            Ok(ReplicaAnswer::Many { entries, keys: u32::try_from(keys).unwrap_or(u32::MAX) })
        });
    }

    pub(super) fn fetch_hints(self: &Rc<Self>, key: Bytes, reply: Responder) {
        self.later(reply, async move |dispatcher| {
            check_key(&key)?;
            let record = dispatcher.owners.stand_in_record(&key).await?;
            dispatcher.owners.peers.check()?;
            let is_empty = record.vv().is_empty();
            Ok(ReplicaAnswer::Record(if is_empty { Bytes::new() } else { record::to_vec(&record).into() }))
        });
    }

    pub(super) fn digests(&self, keys: &[Bytes], reply: Responder) {
        let digest = |key: &Bytes| check_key(key).map(|()| self.coordinator.own_digest(key));
        answer(reply, keys.iter().map(digest).collect::<Result<_, _>>().map(ReplicaAnswer::Digests));
    }

    /// Answers one comparison of a peer's anti-entropy pass.
    pub(super) fn compare_quorum_keys(
        self: &Rc<Self>,
        from: ServerIndex,
        compare: Compare,
        reply: Responder,
    ) {
        self.later(reply, async move |dispatcher| {
            let answered = dispatcher.anti_entropy[RecordKind::QuorumKey]
                .answer(&dispatcher.owners.replica, from, compare)
                .await?;
            Ok(ReplicaAnswer::Repair(answered))
        });
    }

    /// Runs one phase of a peer's tombstone GC cycle.
    pub(super) fn gc_phase(
        self: &Rc<Self>,
        from: ServerIndex,
        cycle: u64,
        phase: ForgetStep,
        keys: Vec<ReapKey>,
        lease: Lease,
        reply: Responder,
    ) {
        self.later(reply, async move |dispatcher| {
            keys.iter().try_for_each(|asked| check_key(&asked.key))?;
            let passed = run_phase(&dispatcher.owners, from, cycle, phase, &keys, &lease).await?;
            Ok(ReplicaAnswer::Reap(passed))
        });
    }

    /// Reads a key. Fails if this server moved to another ring, or stopped serving, while it waited for the disk.
    async fn fetch_on_ring(&self, key: &Bytes) -> Result<Stored, Refusal> {
        let stored = self.owners.replica.fetch(key).await?;
        self.owners.peers.check()?;
        Ok(stored)
    }

    /// Answers a conditional fetch: `Same` if the record's digest is `known`. An *incomplete* record may lack
    /// acknowledged writes, because it was corrupt or the disk is an older copy.
    fn copy_for(&self, stored: &Stored, known: EntryHash) -> ReplicaAnswer {
        if stored.is_incomplete() || self.owners.replica.check_up_to_date().is_err() {
            ReplicaAnswer::Incomplete(stored.record_bytes())
        } else if stored.fingerprint() == known {
            ReplicaAnswer::Same
        } else {
            ReplicaAnswer::Record(stored.record_bytes())
        }
    }
}
