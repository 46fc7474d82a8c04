//! The single entry point for requests: checks the caller's role, the ring and the key, then routes the request.
//!
//! A server has one thread, so a handler must not block. A request that needs only the cache runs inline, within the
//! current tick of the event loop. Everything else runs as a task.
//!
//! ```text
//!   read, merge, fetch ──cached?──┬─yes─> handled inline
//!                                 └─no──> a task loads the key from disk
//!   put, get, edit ─────────────────────> the coordinator
//!   propose, vote ──────────────────────> the registers
//!   watch ──────────────────────────────> parked until a commit
//!   publish ────────────────────────────> the Redis front end of this process
//!   range, list, background work ───────> a task
//! ```
//! Invariants:
//! - A merge is acknowledged only after its commit, over UDP and TCP alike.
//! - A [`Dispatcher`] serves one ring. A new view replaces it ([`current`]), and the old one refuses work for its ring.
//!   A task that has waited for the disk therefore checks the ring again.

pub(crate) mod current;
mod front_end;
mod merge;
mod read;
mod register;
mod role;

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::scope::Scoped;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Arrived, Lease, Responder};
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, NEEDS_DATACENTERS};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, Get, List, Put, Read, ReadMany};
use dkvs_proto::message::range::ReadRange;
use dkvs_proto::message::register::{Outcome, Propose, ReadRegisters};
use dkvs_proto::message::replica::{Ask, Entry, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::watch::Watch;
use dkvs_proto::message::{Answer, Refusal, Request};
use dkvs_proto::record;
use dkvs_replica::anti_entropy::AntiEntropy;
use dkvs_replica::throttle::PIECE_LEN;
use dkvs_replica::{ReplicaError, Stored, Target, WriteOptions};
use tokio::time::Instant;

use self::role::permit;
use crate::client_reply::ClientReply;
use crate::coordinator::Coordinator;
use crate::key::{check_item, check_key, check_range};
use crate::kind::{PerKind, RecordKind};
use crate::membership::Membership;
use crate::metrics::Metrics;
use crate::owners::{Merging, Owners, without_digests};
use crate::peers::far::fetches_records;
use crate::register::Registers;
use crate::status::Status;
use crate::tombstone_gc::take_step;
use crate::watch::Watches;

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
    pub(crate) fn handle(self: &Rc<Self>, Arrived { from, role, request, lease }: Arrived, reply: Responder) {
        if let Err(refusal) = permit(role, &request) {
            tracing::debug!(%from, %role, "a caller exceeds its role");
            return self.refuse(&request, refusal, reply);
        }
        match request {
            Request::Client(request) => self.client(request, lease, reply),
            Request::Replica(request) => self.replica(from, request, lease, reply),
            Request::Admin(request) => {
                if let AdminRequest::Explain { ring, key } = &request
                    && !key.is_empty()
                    && let Err(refusal) = self.check(*ring, key)
                {
                    return reply.send(&Answer::Admin(AdminAnswer::Refused(refusal)));
                }
                let dispatcher = self.clone();
                self.spawn(
                    async move { reply.send(&Answer::Admin(dispatcher.status.answer(request).await)) },
                );
            }
        }
    }

    fn refuse(&self, request: &Request, refusal: Refusal, reply: Responder) {
        match request {
            Request::Client(request) => {
                ClientReply::new(reply, request, &self.metrics.requests, &self.owners.replica)
                    .send(ClientAnswer::Failed(Failure::Refused(refusal)))
            }
            Request::Replica(_) => answer(reply, Err(refusal)),
            Request::Admin(_) => reply.send(&Answer::Admin(AdminAnswer::Refused(refusal))),
        }
    }

    fn check_ring(&self, ring: RingId) -> Result<(), Refusal> {
        self.owners.peers.check_ring(ring)
    }

    fn check(&self, ring: RingId, key: &[u8]) -> Result<(), Refusal> {
        self.check_ring(ring)?;
        check_key(key)
    }

    // ---------------------------------------------------------------------------------------------- clients

    fn client(self: &Rc<Self>, mut request: ClientRequest, lease: Lease, reply: Responder) {
        // A client that knows only `servers.txt` sends the ring id of epoch 0. Accept it for requests that this server
        // coordinates: the whole quorum is then counted on the current ring.
        if let ClientRequest::Put(Put { ring, forwarded: false, .. })
        | ClientRequest::Get(Get { ring, .. })
        | ClientRequest::ScopedPut(Put { ring, forwarded: false, .. }, _)
        | ClientRequest::ScopedGet(Get { ring, .. }, _) = &mut request
            && Some(*ring) == self.owners.peers.first_id
        {
            *ring = self.owners.peers.ring.id();
        }
        // Probes of front ends and idle watches come all the time, and must not slow down background work.
        if !matches!(request, ClientRequest::FrontEnd(_) | ClientRequest::Watch(_)) {
            self.owners.replica.pieces.client_asked();
        }
        let reply = ClientReply::new(reply, &request, &self.metrics.requests, &self.owners.replica);
        let refuse = |reply: ClientReply, refusal| {
            reply.send(ClientAnswer::Failed(Failure::Refused(refusal)));
        };
        let checked = match &request {
            ClientRequest::Put(put) | ClientRequest::ScopedPut(put, _) => {
                self.check(put.ring, &put.key).and_then(|()| check_item(&put.key, &self.owners.peers.ring))
            }
            ClientRequest::Get(get) | ClientRequest::ScopedGet(get, _) => self.check(get.ring, &get.key),
            ClientRequest::Edit(edit) => self.check(edit.ring, &edit.key),
            ClientRequest::Read(read) => self.check(read.ring, &read.key),
            ClientRequest::ReadRange(range) => self.check_ring(range.ring).and_then(|()| check_range(range)),
            ClientRequest::List(list) | ClientRequest::ListItems(list) => self.check_ring(list.ring),
            ClientRequest::ListRegisters { list, .. } => {
                self.check_ring(list.ring).and_then(|()| self.owners.replica.check_voting())
            }
            ClientRequest::ReadRegisters(ReadRegisters { ring, .. })
            | ClientRequest::Watch(Watch { ring, .. })
            | ClientRequest::Propose(Propose { ring, .. }) => self.check_ring(*ring),
            ClientRequest::ReadMany(read) => self.check_ring(read.ring),
            ClientRequest::FrontEnd(_) | ClientRequest::CheckContext { .. } => Ok(()),
            ClientRequest::ReadPages(_)
            | ClientRequest::WritePages(_)
            | ClientRequest::LargestCollections => self.registers.check(),
        };
        if let Err(refusal) = self.for_datacenters(&request, checked) {
            return refuse(reply, refusal);
        }
        match request {
            ClientRequest::Put(put) => self.coordinator.put(put, Scoped::default(), lease, reply),
            ClientRequest::ScopedPut(put, scoped) => self.coordinator.put(put, scoped, lease, reply),
            ClientRequest::Edit(edit) => self.coordinator.edit(edit, lease, reply),
            ClientRequest::Get(get) => self.get(get, Scoped::default(), lease, reply),
            ClientRequest::ScopedGet(get, scoped) => self.get(get, scoped, lease, reply),
            ClientRequest::Read(Read { owner, .. })
            | ClientRequest::List(List { owner, .. })
            | ClientRequest::ListItems(List { owner, .. })
            | ClientRequest::ReadRange(ReadRange { owner, .. })
            | ClientRequest::ReadMany(ReadMany { owner, .. })
            | ClientRequest::ListRegisters { list: List { owner, .. }, .. }
            | ClientRequest::ReadRegisters(ReadRegisters { owner, .. })
            | ClientRequest::Watch(Watch { owner, .. })
            | ClientRequest::Propose(Propose { owner, .. })
                if owner != self.owners.peers.me =>
            {
                refuse(reply, Refusal::AnotherServer);
            }
            ClientRequest::Read(read) => self.read(read, reply),
            ClientRequest::ReadMany(read) => self.read_many(read, reply),
            ClientRequest::FrontEnd(ask) => self.front_end(ask, &lease, reply),
            ClientRequest::Watch(watch) => self.watches.handle(&watch, reply.into_responder()),
            ClientRequest::CheckContext { key, context } => {
                let contexts = self.owners.peers.endpoint.keys().contexts();
                reply.send(ClientAnswer::Checked(contexts.decode(&key, &context.0).is_ok()));
            }
            ClientRequest::ReadRange(range) => self.range(range, reply),
            ClientRequest::List(list) => {
                self.list(reply, async move |replica| replica.list(list, None).await);
            }
            ClientRequest::ListItems(list) => {
                self.list(reply, async move |replica| replica.list_items(list).await);
            }
            ClientRequest::ListRegisters { list, db } => {
                let expired_before = self.registers.expired_before();
                self.list(reply, async move |replica| replica.list_registers(list, db, expired_before).await);
            }
            ClientRequest::ReadRegisters(read) => {
                self.registers.read_all(read, reply.reach(), move |held| match held {
                    Ok(held) => reply.send(ClientAnswer::Held(held)),
                    Err(refusal) => refuse(reply, refusal),
                });
            }
            ClientRequest::ReadPages(read) => self.read_pages(read, reply),
            ClientRequest::WritePages(write) => self.write_pages(write, reply),
            ClientRequest::LargestCollections => self.largest_collections(reply),
            // Its client sends it again, marked as repeated.
            ClientRequest::Propose(propose) if reply.may_be_repeated() => {
                reply.send(ClientAnswer::Proposed(vec![Outcome::Interrupted; propose.orders.len()]));
            }
            ClientRequest::Propose(propose) => {
                self.registers
                    .propose(propose, lease, |outcomes| reply.send(ClientAnswer::Proposed(outcomes)));
            }
        }
    }

    fn get(&self, get: Get, scoped: Scoped, lease: Lease, reply: ClientReply) {
        let coordinator = self.coordinator.clone();
        self.spawn(async move {
            reply.send(coordinator.get(get, scoped, &lease).await.unwrap_or_else(ClientAnswer::Failed));
        });
    }

    /// Tells a client that may be too old for datacenters why it is refused. A newer one fetches the ring then.
    fn for_datacenters(&self, request: &ClientRequest, checked: Result<(), Refusal>) -> Result<(), Refusal> {
        let is_plain = matches!(request, ClientRequest::Put(_) | ClientRequest::Get(_));
        let is_read = matches!(request, ClientRequest::Read(_) | ClientRequest::ReadMany(_));
        let may_be_old = match &checked {
            Ok(()) => is_plain,
            Err(refusal) => matches!(refusal, Refusal::WrongRing { .. }) && (is_plain || is_read),
        };
        if may_be_old && self.owners.peers.ring.has_datacenters() {
            return Err(Refusal::Invalid(NEEDS_DATACENTERS.into()));
        }
        checked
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
                self.owners.peers.has_called(from, source);
            }
            if fetches_records(&ask) && self.owners.peers.is_barred(from) {
                return answer(reply, Err(Refusal::Overloaded));
            }
        }
        let replica = &self.owners.replica;
        match ask {
            Ask::Ping => answer(reply, Ok(ReplicaAnswer::Alive)),
            Ask::Suspects(suspects) => {
                self.owners.peers.hear_suspects(&suspects);
                answer(reply, Ok(ReplicaAnswer::Alive));
            }
            Ask::Merge { key, record, durability, cause } => {
                let options = WriteOptions { durability, cause, copies: 0 };
                self.merge_all(address, vec![Entry { key, record }.into()], options, lease, reply);
            }
            Ask::Fetch { key, known } => {
                if let Err(refusal) = check_key(&key) {
                    return answer(reply, Err(refusal));
                }
                if replica.is_at_hand(&key) {
                    return answer(reply, Ok(copy_for(&replica.committed(&key), known)));
                }
                let dispatcher = self.clone();
                self.spawn(async move {
                    let stored = dispatcher.owners.replica.fetch(&key).await;
                    let stored = stored.and_then(|stored| dispatcher.still().map(|()| stored));
                    let copy = stored.map(|stored| copy_for(&stored, known));
                    answer(reply, copy.map_err(ReplicaError::refusal));
                });
            }
            Ask::MergeHint { key, record, owner, durability, cause } => {
                let dispatcher = self.clone();
                self.spawn(async move {
                    let options = WriteOptions { durability, cause, copies: 0 };
                    let merging = dispatcher.stand_in(address, &key, &record, owner, options, &lease);
                    let merged = merging.await;
                    dispatcher.merged(merged, None, reply);
                });
            }
            Ask::FetchHints { key } => self.later(reply, async move |dispatcher| {
                check_key(&key)?;
                let record = dispatcher.owners.stand_in_record(&key).await.map_err(ReplicaError::refusal)?;
                dispatcher.owners.peers.check()?;
                let is_empty = record.vv().is_empty();
                Ok(ReplicaAnswer::Record(if is_empty {
                    Bytes::new()
                } else {
                    record::to_vec(&record).into()
                }))
            }),
            Ask::Repair(compare) => self.later(reply, async move |dispatcher| {
                let answered = dispatcher.anti_entropy[RecordKind::QuorumKey]
                    .answer(&dispatcher.owners.replica, from, compare)
                    .await;
                answered.map(ReplicaAnswer::Repair).map_err(ReplicaError::refusal)
            }),
            Ask::MergeMany { entries, durability, cause } => {
                let options = WriteOptions { durability, cause, copies: 0 };
                self.merge_all(address, without_digests(entries), options, lease, reply);
            }
            Ask::MergeExtra { entries, durability, cause, copies } => {
                let options = WriteOptions { durability, cause, copies };
                self.merge_all(address, without_digests(entries), options, lease, reply);
            }
            Ask::MergeDigested { entries, durability, cause, copies } => {
                // The batches of puts and deletes are shorter.
                if entries.len() >= PIECE_LEN {
                    self.owners.peers.run_arrived_at.set(Some(Instant::now()));
                }
                self.merge_all(address, entries, WriteOptions { durability, cause, copies }, lease, reply);
            }
            Ask::Relay { entries, durability, cause, copies } => {
                self.relay(address, entries, WriteOptions { durability, cause, copies }, lease, reply);
            }
            Ask::Digests(keys) => {
                let digest = |key: &Bytes| check_key(key).map(|()| self.coordinator.own_digest(key));
                answer(reply, keys.iter().map(digest).collect::<Result<_, _>>().map(ReplicaAnswer::Digests));
            }
            Ask::Quiet => {
                let quiet_ms = u32::try_from(self.owners.peers.far.quiet_for().as_millis());
                answer(reply, Ok(ReplicaAnswer::Quiet(quiet_ms.unwrap_or(u32::MAX))));
            }
            Ask::FetchMany(keys) => self.later(reply, async move |dispatcher| {
                keys.iter().try_for_each(|key| check_key(key))?;
                let read = dispatcher.owners.replica.fetch_many(&keys).await;
                let (entries, keys) = read.map_err(ReplicaError::refusal)?;
                Ok(ReplicaAnswer::Many { entries, keys: u32::try_from(keys).unwrap_or(u32::MAX) })
            }),
            Ask::View { epoch, name } => self.later(reply, async move |dispatcher| {
                dispatcher.membership.answer(epoch, &name).await.map_err(ReplicaError::refusal)
            }),
            Ask::Join(view) => self.later(reply, async move |dispatcher| {
                dispatcher.membership.join(&view).await.map_err(ReplicaError::refusal)
            }),
            Ask::Vote { ballot, view } => self.later(reply, async move |dispatcher| {
                dispatcher.membership.vote(ballot, view.as_deref()).await.map_err(ReplicaError::refusal)
            }),
            Ask::Count if self.membership.is_count_frozen() => answer(reply, Err(Refusal::Overloaded)),
            Ask::Count => self.later(reply, async move |dispatcher| {
                let (disk, count) =
                    dispatcher.membership.views.count().await.map_err(ReplicaError::refusal)?;
                Ok(ReplicaAnswer::Count { disk, count })
            }),
            Ask::Counts(counts) => self.later(reply, async move |dispatcher| {
                dispatcher.membership.views.note_counts(&counts).await.map_err(ReplicaError::refusal)?;
                Ok(ReplicaAnswer::Alive)
            }),
            Ask::CountOf(disk) => {
                answer(reply, Ok(ReplicaAnswer::Count { disk, count: self.membership.views.count_of(disk) }));
            }
            Ask::Register(ask) => self.register(from, ask, reply),
            Ask::Reap { round, step, keys } => self.later(reply, async move |dispatcher| {
                keys.iter().try_for_each(|asked| check_key(&asked.key))?;
                let passed = take_step(&dispatcher.owners, from, round, step, &keys, &lease).await;
                passed.map(ReplicaAnswer::Reap).map_err(ReplicaError::refusal)
            }),
        }
    }

    /// Fails if this server left the ring while a task was waiting.
    fn still(&self) -> Result<(), ReplicaError> {
        self.owners.peers.check().map_err(ReplicaError::Refused)
    }

    /// Checks that a request comes from another server of the ring, and is meant for this one.
    fn check_servers(&self, ring: RingId, from: ServerIndex, to: ServerIndex) -> Result<(), Refusal> {
        self.check_ring(ring)?;
        let peers = &self.owners.peers;
        if to != peers.me {
            return Err(Refusal::AnotherServer);
        }
        if from == peers.me || from.as_usize() >= peers.ring.servers().len() {
            return Err(Refusal::Invalid("the sender is no other server of the ring".into()));
        }
        Ok(())
    }

    /// Sloppy quorum: stores a record as a hint for `owner`.
    async fn stand_in(
        &self,
        address: SocketAddr,
        key: &Bytes,
        record: &Bytes,
        owner: ServerIndex,
        options: WriteOptions,
        lease: &Lease,
    ) -> Merging {
        let target = self.check_stand_in(key, owner).map_err(ReplicaError::Refused)?;
        let record = self.owners.received(address, record)?;
        let Owners { peers, replica, .. } = &*self.owners;
        replica.load_hints(Some(target), key).await?;
        self.still()?;
        let merged = replica.stand_in(target, key, &record, options, lease)?;
        let peers = peers.clone();
        replica.after(merged.commit, move |_| peers.work(owner).hinted_handoff.notify_one());
        Ok(merged)
    }

    fn check_stand_in(&self, key: &[u8], owner: ServerIndex) -> Result<Target, Refusal> {
        check_key(key)?;
        let peers = &self.owners.peers;
        if owner == peers.me || owner.as_usize() >= peers.ring.servers().len() {
            return Err(Refusal::Invalid("there is no other server of this number to stand in for".into()));
        }
        Ok(peers.target(owner))
    }

    /// Spawns a task that is cancelled when the server stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + 'static) {
        let stopping = self.coordinator.stopping.clone();
        self.coordinator.tasks.spawn_local(stopping.run_until_cancelled_owned(work));
    }

    fn later(
        self: &Rc<Self>,
        reply: Responder,
        work: impl AsyncFnOnce(Rc<Self>) -> Result<ReplicaAnswer, Refusal> + 'static,
    ) {
        let dispatcher = self.clone();
        self.spawn(async move { answer(reply, work(dispatcher).await) });
    }
}

/// Conditional fetch: `Same` if the digests match.
fn copy_for(stored: &Stored, known: EntryHash) -> ReplicaAnswer {
    match stored.is_incomplete() {
        true => ReplicaAnswer::Incomplete(stored.record_bytes()),
        false if stored.fingerprint() == known => ReplicaAnswer::Same,
        false => ReplicaAnswer::Record(stored.record_bytes()),
    }
}

fn answer(reply: Responder, answer: Result<ReplicaAnswer, Refusal>) {
    reply.send(&Answer::Replica(answer.unwrap_or_else(ReplicaAnswer::Refused)));
}
