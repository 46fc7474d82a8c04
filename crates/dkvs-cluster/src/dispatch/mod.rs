//! The single entry point for requests: checks the caller's rights, the ring and the key, then routes the request.
//!
//! A server has one thread, so a handler must not block. A request that needs only the cache runs inline, within the
//! current tick of the event loop. Everything else runs as a task.
//!
//! ```text
//!   read, merge, fetch ──cached?──┬─yes─> handled inline
//!                                 └─no──> a task loads the key from disk
//!   barrier ────────────────────────────> handled inline
//!   put, get, edit ─────────────────────> the coordinator
//!   propose, vote ──────────────────────> the registers
//!   watch ──────────────────────────────> parked until a commit
//!   publish ────────────────────────────> the Redis front end of this process
//!   range, list, background work ───────> a task
//! ```
//! This file checks and routes. The handlers are in [`quorum_keys`], [`register`], [`runs`], [`barrier`],
//! [`membership`] and [`front_end`].
//!
//! Invariants:
//! - A merge is acknowledged only after its commit, over UDP and TCP alike.
//! - A [`Dispatcher`] serves one ring. A new view replaces it ([`current`]), and the old one refuses work for its ring.
//!   A task that has waited for the disk therefore checks the ring again.

mod barrier;
pub(crate) mod current;
mod front_end;
mod limit;
mod membership;
mod quorum_keys;
mod register;
mod role;
mod runs;
mod stop_notice;

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Arrived, Lease, Responder};
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::barrier::Barrier;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Get, List, Put, Read, ReadMany};
use dkvs_proto::message::range::ReadRange;
use dkvs_proto::message::register::{Propose, ReadRegisters};
use dkvs_proto::message::replica::{Ask, Cause, Entry, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::run::{ReadRun, WriteRun};
use dkvs_proto::message::watch::Watch;
use dkvs_proto::message::{Answer, Refusal, Request};
use dkvs_replica::anti_entropy::AntiEntropy;
use dkvs_replica::{Pacing, PerKind, RecordKind, WriteOptions};
use futures::FutureExt;

use self::limit::confine;
use self::role::permit;
use crate::membership::Membership;
use crate::observation::metrics::Metrics;
use crate::observation::status::Status;
use crate::requests::client_reply::{ClientReply, is_foreground};
use crate::requests::coordinator::Coordinator;
use crate::requests::key::{check_item, check_key, check_range};
use crate::requests::register::Registers;
use crate::requests::watch::Watches;
use crate::shared::millis::ms_u32;
use crate::shared::owners::Owners;
use crate::shared::peers::far::fetches_records;

pub(crate) struct Dispatcher {
    pub(crate) owners: Rc<Owners>,
    pub(crate) coordinator: Rc<Coordinator>,
    pub(crate) registers: Rc<Registers>,
    pub(crate) watches: Rc<Watches>,
    pub(crate) anti_entropy: PerKind<Rc<AntiEntropy>>,
    pub(crate) membership: Rc<Membership>,
    pub(crate) status: Status,
    pub(crate) metrics: Arc<Metrics>,
}

impl Dispatcher {
    pub(crate) fn handle(self: &Rc<Self>, arrived: Arrived, reply: Responder) {
        let Arrived { from, role, limit, request, lease } = arrived;
        if let Err(refusal) = permit(role, &request) {
            tracing::debug!(%from, %role, "a caller exceeds its role");
            return self.refuse(&request, refusal, reply);
        }
        if let Some(limit) = limit
            && let Err(refusal) = confine(limit, &request)
        {
            tracing::debug!(%from, %limit, "a caller exceeds its databases");
            return self.refuse(&request, refusal, reply);
        }
        match request {
            Request::Client(request) => self.client(request, limit.is_some(), lease, reply),
            Request::Replica(request) => self.replica(from, request, lease, reply),
            Request::Admin(request) => {
                // An `Explain` without a key asks for the server's health, which needs no matching ring.
                if let AdminRequest::Explain { ring, key } = &request
                    && !key.is_empty()
                    && let Err(refusal) = self.check(*ring, key)
                {
                    return reply.send(&Answer::Admin(AdminAnswer::Refused(refusal)));
                }
                let dispatcher = self.clone();
                self.spawn(async move {
                    let answer = dispatcher.status.answer(request).await;
                    reply.send(&Answer::Admin(answer.unwrap_or_else(AdminAnswer::Refused)));
                });
            }
        }
    }

    fn refuse(&self, request: &Request, refusal: Refusal, reply: Responder) {
        match request {
            Request::Client(request) => {
                ClientReply::new(reply, request, &self.metrics.requests, &self.owners.replica)
                    .refuse(refusal);
            }
            Request::Replica(_) => answer(reply, Err(refusal)),
            Request::Admin(_) => reply.send(&Answer::Admin(AdminAnswer::Refused(refusal))),
        }
    }

    fn check_ring(&self, ring: RingId) -> Result<(), Refusal> {
        self.owners.peers.check_ring(ring)
    }

    /// Checks a request whose answer counts in a read quorum of quorum keys.
    fn check_read(&self, ring: RingId) -> Result<(), Refusal> {
        self.check_ring(ring)?;
        self.owners.replica.check_up_to_date()
    }

    fn check(&self, ring: RingId, key: &[u8]) -> Result<(), Refusal> {
        self.check_ring(ring)?;
        check_key(key)
    }

    // ---------------------------------------------------------------------------------------------- clients

    fn client(self: &Rc<Self>, mut request: ClientRequest, is_limited: bool, lease: Lease, reply: Responder) {
        // A client that knows only `servers.txt` sends the ring id of epoch 0, the view before any was decided. Accept
        // that id for requests that this server coordinates, which is safe because the whole quorum is then counted on
        // the current ring. With datacenters the client must fetch the ring first, which tells it the scopes.
        if let ClientRequest::Put(Put { ring, forwarded: false, .. }, _)
        | ClientRequest::Get(Get { ring, .. }, _) = &mut request
            && Some(*ring) == self.owners.peers.first_id
            && !self.owners.peers.ring.has_datacenters()
        {
            *ring = self.owners.peers.ring.id();
        }
        if is_foreground(&request) {
            // `pieces` is the throttle of background work, which gives way while clients are active.
            self.owners.replica.pieces.client_asked();
        }
        let reply = ClientReply::new(reply, &request, &self.metrics.requests, &self.owners.replica);
        if let Err(refusal) = self.check_client(&request) {
            return reply.refuse(refusal);
        }
        self.status.activity.count(&request);
        match request {
            // These requests name the owner that they are meant for, whose address this server may have taken over.
            ClientRequest::Read(Read { owner, .. })
            | ClientRequest::List(List { owner, .. }, _)
            | ClientRequest::ReadRun(ReadRun { list: List { owner, .. }, .. })
            | ClientRequest::WriteRun(WriteRun { owner, .. })
            | ClientRequest::ReadRange(ReadRange { owner, .. })
            | ClientRequest::ReadMany(ReadMany { owner, .. })
            | ClientRequest::ReadRegisters(ReadRegisters { owner, .. })
            | ClientRequest::Barrier(Barrier { owner, .. })
            | ClientRequest::Watch(Watch { owner, .. })
            | ClientRequest::Propose(Propose { owner, .. })
                if owner != self.owners.peers.me =>
            {
                reply.refuse(Refusal::AnotherServer);
            }

            // Quorum keys.
            ClientRequest::Put(put, scoped) => self.coordinator.put(put, scoped, lease, reply),
            ClientRequest::Edit(edit) => self.coordinator.edit(edit, lease, reply),
            ClientRequest::Get(get, scoped) => self.get(get, scoped, lease, reply),
            ClientRequest::Read(read) => self.read(read, reply),
            ClientRequest::ReadMany(read) => self.read_many(read, reply),
            ClientRequest::CheckContext { key, context } => self.check_context(&key, &context, reply),
            ClientRequest::ReadRange(range) => self.range(range, reply),

            // Registers.
            ClientRequest::Propose(propose) => self.propose(propose, lease, reply),
            ClientRequest::OutcomesSoFar(batch) => {
                reply.send(ClientAnswer::Proposed(self.registers.outcomes_so_far(batch)));
            }
            ClientRequest::ReadRegisters(read) => self.read_registers(read, reply),
            ClientRequest::ReadPages(read) => self.read_pages(read, is_limited, reply),
            ClientRequest::WritePages(write, effect) => self.write_pages(write, effect, reply),
            ClientRequest::LargestCollections => self.largest_collections(reply),

            // These apply to both kinds of keys, apart from the requests for the front end.
            ClientRequest::List(list, names) => self.list(list, names, is_limited, reply),
            ClientRequest::ReadRun(read) => self.read_run(read, is_limited, reply),
            ClientRequest::WriteRun(run) => self.write_run(run, lease, reply),
            ClientRequest::Barrier(barrier) => self.barrier(barrier, reply),
            ClientRequest::FrontEnd(ask) => self.front_end(ask, &lease, reply),
            ClientRequest::Watch(watch) => self.watches.handle(&watch, reply.into_responder()),
        }
    }

    fn check_client(&self, request: &ClientRequest) -> Result<(), Refusal> {
        match request {
            ClientRequest::Put(put, _) => {
                self.check(put.ring, &put.key).and_then(|()| check_item(&put.key, &self.owners.peers.ring))
            }
            ClientRequest::Get(get, _) => self.check(get.ring, &get.key),
            ClientRequest::Edit(edit) => self.check(edit.ring, &edit.key),
            ClientRequest::Read(read) => self.check_read(read.ring).and_then(|()| check_key(&read.key)),
            ClientRequest::ReadRange(range) => self.check_read(range.ring).and_then(|()| check_range(range)),
            ClientRequest::ReadMany(ReadMany { ring, .. }) | ClientRequest::Barrier(Barrier { ring, .. }) => {
                self.check_read(*ring)
            }
            ClientRequest::List(list, names) | ClientRequest::ReadRun(ReadRun { list, names, .. }) => {
                self.check_listing(list.ring, *names)
            }
            ClientRequest::ReadRegisters(ReadRegisters { ring, .. })
            | ClientRequest::Watch(Watch { ring, .. })
            | ClientRequest::WriteRun(WriteRun { ring, .. })
            | ClientRequest::Propose(Propose { ring, .. }) => self.check_ring(*ring),
            ClientRequest::FrontEnd(_) | ClientRequest::CheckContext { .. } => Ok(()),
            ClientRequest::ReadPages(_)
            | ClientRequest::WritePages(..)
            | ClientRequest::OutcomesSoFar(_)
            | ClientRequest::LargestCollections => self.registers.check(),
        }
    }

    // ---------------------------------------------------------------------------------------------- servers

    fn replica(
        self: &Rc<Self>,
        address: SocketAddr,
        request: ReplicaRequest,
        lease: Lease,
        reply: Responder,
    ) {
        let ReplicaRequest { ring, from, to, ask } = request;
        if !ask.is_for_any_ring() {
            if let Err(refusal) = self.check_servers(ring, from, to) {
                return answer(reply, Err(refusal));
            }
            if let Some(source) = reply.datagram_source() {
                self.owners.peers.note_call_from(from, source);
            }
            // No record may go to another datacenter until a server there has confirmed that this disk was not rolled
            // back.
            if fetches_records(&ask) && self.owners.peers.is_barred(from) {
                return answer(reply, Err(Refusal::Overloaded));
            }
        }
        match ask {
            // Quorum keys.
            Ask::Merge { entries, durability, cause, copies } => {
                self.merge_all(address, entries, WriteOptions { durability, cause, copies }, lease, reply);
            }
            Ask::MergeRun(entries) => {
                self.owners.peers.note_run(RecordKind::QuorumKey);
                self.merge_run(address, entries, self.owners.catch_up(), Pacing::Yield, lease, reply);
            }
            Ask::ReplicateRun { entries, durability, cause } => {
                let options = WriteOptions { durability, cause, copies: 0 };
                self.merge_run(address, entries, options, Pacing::of(cause != Cause::Put), lease, reply);
            }
            Ask::DigestRun { keys, removes } => self.digest_run(keys, Pacing::of(removes), reply),
            Ask::Relay { entries, durability, cause, copies } => {
                self.relay(address, entries, WriteOptions { durability, cause, copies }, lease, reply);
            }
            Ask::MergeHint { key, record, owner, durability, cause } => {
                let options = WriteOptions { durability, cause, copies: 0 };
                self.merge_hint(address, Entry { key, record }, owner, options, lease, reply);
            }
            Ask::Digests(keys) => self.digests(&keys, reply),
            Ask::Fetch { key, known } => self.fetch(key, known, reply),
            Ask::FetchMany(keys) => self.fetch_many(keys, reply),
            Ask::FetchHints { key } => self.fetch_hints(key, reply),
            Ask::Repair(compare) => self.compare_quorum_keys(from, compare, reply),
            Ask::Reap { cycle, step, keys } => self.gc_phase(from, cycle, step, keys, lease, reply),

            // Registers.
            Ask::Register(ask) => self.register(from, ask, reply),

            // Membership and rollback detection.
            Ask::View { epoch, name } => self.tell_view(epoch, name, reply),
            Ask::Join(view) => self.join(view, reply),
            Ask::Vote { ballot, view } => self.vote_on_view(ballot, view, reply),
            Ask::Revoked(revoked) => self.exchange_revoked(revoked, reply),
            Ask::Count => self.count_gc_cycle(reply),
            Ask::Counts(counts) => self.note_gc_counts(counts, reply),
            Ask::CountOf(disk) => self.tell_gc_count(disk, reply),

            // The state of this server and of its peers.
            Ask::Ping => answer(reply, Ok(ReplicaAnswer::Alive)),
            Ask::Suspects(suspects) => {
                self.owners.peers.hear_suspects(&suspects);
                answer(reply, Ok(ReplicaAnswer::Alive));
            }
            Ask::Quiet => {
                let quiet_ms = ms_u32(self.owners.peers.far.quiet_for());
                answer(reply, Ok(ReplicaAnswer::Quiet(quiet_ms)));
            }
        }
    }

    /// Checks that a request comes from another server of the ring, and is meant for this one.
    fn check_servers(&self, ring: RingId, from: ServerIndex, to: ServerIndex) -> Result<(), Refusal> {
        self.check_ring(ring)?;
        let peers = &self.owners.peers;
        if to != peers.me {
            return Err(Refusal::AnotherServer);
        }
        if from == peers.me || from.as_usize() >= peers.ring.servers().len() {
            return Err(Refusal::invalid("the sender is no other server of the ring"));
        }
        Ok(())
    }

    /// Spawns a task that is cancelled when the server stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + 'static) {
        self.spawn_unboxed(work.boxed_local());
    }

    /// Like [`Self::spawn`], for hot paths. It saves an allocation, but Tokio's task code is compiled again for each
    /// caller.
    fn spawn_unboxed(&self, work: impl Future<Output = ()> + 'static) {
        let stopping = self.coordinator.stopping.clone();
        self.coordinator.tasks.spawn_local(stopping.run_until_cancelled_owned(work));
    }

    /// Answers a peer from a task, with the result of `work`.
    fn later(
        self: &Rc<Self>,
        reply: Responder,
        work: impl AsyncFnOnce(Rc<Self>) -> Result<ReplicaAnswer, Refusal> + 'static,
    ) {
        let dispatcher = self.clone();
        self.spawn(async move { answer(reply, work(dispatcher).await) });
    }
}

fn answer(reply: Responder, answer: Result<ReplicaAnswer, Refusal>) {
    reply.send(&Answer::Replica(answer.unwrap_or_else(ReplicaAnswer::Refused)));
}
