//! A quorum put or delete (DeCandia et al. 2007, §4.5–4.6). [`dkvs_core::quorum::write`] decides the steps.
//!
//! The coordinator turns the write into an *event*: a sibling with a new dot, in its own record of the key. It then
//! sends the whole record to the other owners, which merge it.
//!
//! ```text
//!   event ──┬──> local commit ───────────────┬──> W copies are durable ──┬──> reply
//!           └──> merge at the other owners ──┘                           └──> second event, replicated likewise
//! ```
//! A put without a context overwrites all earlier values. If the owners report values that the coordinator had missed,
//! a second event supersedes those too.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_core::causal::record::Body;
use dkvs_core::limits::{EXPIRES_MAX, TTL_MS_MAX};
use dkvs_core::membership::features::WATCH_PROTOCOL;
use dkvs_core::quorum::route::End;
use dkvs_core::quorum::scope::{Quorums, Scoped};
use dkvs_core::quorum::slots::{Needed, Slots};
use dkvs_core::quorum::write::Write;
use dkvs_core::quorum::{Answer as Part, Progress, Quorum};
use dkvs_core::ring::Ring;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Permit;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{ClientAnswer, Expiry, Failure, OwnerAnswer, Put, PutBody, PutDone, Token};
use dkvs_proto::message::replica::Cause;
use dkvs_replica::{ClientWrite, Made, ReplicaError, Target, Terms, UnderWay};

use super::forward::InVain;
use super::hints::Missed;
use super::outbox::Held;
use super::{CALL_LEN, Coordinator, Times, missed, number, stand_ins};
use crate::metrics::ClientReply;
use crate::owners::Owners;

pub(super) struct Coordinated {
    pub(super) key: Bytes,
    write: ClientWrite,
    /// N and W as the client sent them.
    pub(super) asked: (u16, u16),
    /// On the client's ring.
    pub(super) scoped: Scoped,
    /// The effective W.
    pub(super) w: u16,
    pub(super) is_sloppy: bool,
    pub(super) terms: Terms,
    /// Set if this server is a stand-in. The events then go into the hint for this owner.
    pub(super) hint_for: Option<Target>,
    pub(super) lease: Lease,
    /// The client's ring. The reply names servers by their indices in it.
    pub(super) ring: Arc<Ring>,
}

/// `None` once the client has its reply.
type Client = Option<ClientReply>;

/// A put that has been applied locally, and is being replicated.
pub(super) struct Sent {
    pub(super) put: Coordinated,
    pub(super) made: Made,
    pub(super) write: Write<OwnerAnswer>,
    pub(super) times: Times,
    pub(super) client: Client,
    /// Covers the replication still pending when the client got its reply.
    permit: Option<Permit>,
    /// It moves to `_shared` if the outbox needs it too.
    in_use: Option<UnderWay>,
    _shared: Option<Rc<Option<UnderWay>>>,
}

impl Sent {
    pub(super) fn for_client(self, client: Client) -> Self {
        Self { client, ..self }
    }

    pub(super) fn missed(&self) -> Missed {
        let Self { put, made, times, .. } = self;
        Missed { key: put.key.clone(), record: made.record.clone(), terms: put.terms, since: times.start }
    }

    /// Keeps the key in use beyond the end of this put. Call it once.
    fn share_in_use(&mut self) -> Rc<Option<UnderWay>> {
        let shared = Rc::new(self.in_use.take());
        self._shared = Some(shared.clone());
        shared
    }
}

impl Coordinator {
    /// Coordinates or forwards a put outside any batch.
    pub(super) async fn put_alone(
        self: Rc<Self>,
        put: (Put, Scoped),
        lease: Lease,
        reply: ClientReply,
        times: Times,
    ) {
        let mut client = Some(reply);
        if let Err(failure) = self.try_put(put, lease, &mut client, times).await {
            answer(&mut client, ClientAnswer::Failed(failure));
        }
    }

    async fn try_put(
        self: &Rc<Self>,
        (put, scoped): (Put, Scoped),
        lease: Lease,
        client: &mut Client,
        times: Times,
    ) -> Result<(), Failure> {
        let quorums = self.quorums([put.n, 1, put.w], scoped).map_err(Failure::Refused)?;
        let me = self.owners.peers.me;
        let mut slots = self.slots(&put.key, &quorums, put.sloppy);
        let mut hint_for = None;
        let mut in_vain = None;
        if !slots.has(me) {
            let owners: Vec<ServerIndex> = slots.owners().collect();
            let w = number(quorums.total(Quorum::w));
            let passing =
                self.stopping.run_until_cancelled(self.forward(&put, scoped, w, &owners, times, &lease));
            let unknown = || missed(w, std::iter::empty(), Vec::new(), times);
            match passing.await.ok_or_else(unknown)? {
                Ok(done) => {
                    answer(client, done);
                    return Ok(());
                }
                Err(InVain { failure, end }) => match end {
                    End::NotDone | End::MaybeDone if put.sloppy && !put.forwarded => {
                        hint_for = slots.take_over(me).map(|owner| self.owners.peers.target(owner));
                        in_vain = (end == End::MaybeDone).then_some(failure);
                    }
                    End::NotDone | End::MaybeDone | End::MayBegin => return Err(failure),
                },
            }
        }
        let in_use = self.owners.replica.in_use().begin(&put.key);
        let sent = match times.deadline.run(&lease, self.load(&put.key, hint_for)).await {
            Some(loaded) => loaded
                .map_err(ReplicaError::refusal)
                .and_then(|()| self.admit((put, scoped), lease, (slots, &quorums), hint_for, times, in_use)),
            None => return Err(self.too_late(number(quorums.total(Quorum::w)), times)),
        };
        // A refusal would promise that nothing was written, but an owner may have run the forwarded put.
        let sent = sent.map_err(|refusal| in_vain.unwrap_or(Failure::Refused(refusal)))?;
        self.clone().finish(sent.for_client(client.take()), None).await;
        Ok(())
    }

    /// Validates a put and applies it locally. The key must be cached. A refusal means that nothing was written.
    pub(super) fn admit(
        &self,
        put: (Put, Scoped),
        lease: Lease,
        (slots, quorums): (Slots, &Quorums),
        hint_for: Option<Target>,
        times: Times,
        in_use: UnderWay,
    ) -> Result<Sent, Refusal> {
        let Owners { peers, replica, .. } = &*self.owners;
        peers.check()?;
        let put = self.checked(put, quorums, lease, hint_for)?;
        let made = match hint_for {
            None => replica.put(&put.key, put.write.clone(), put.terms, &put.lease),
            Some(target) => replica.put_in_hint(target, &put.key, put.write.clone(), put.terms, &put.lease),
        };
        let made = made.map_err(ReplicaError::refusal)?;
        let write =
            Write::new(slots, Needed::in_counts(quorums, Quorum::w), peers.me, put.write.context.is_none());
        Ok(Sent { put, made, write, times, client: None, permit: None, in_use: Some(in_use), _shared: None })
    }

    fn checked(
        &self,
        (put, scoped): (Put, Scoped),
        quorums: &Quorums,
        lease: Lease,
        hint_for: Option<Target>,
    ) -> Result<Coordinated, Refusal> {
        let is_allowed = match put.expires {
            None => true,
            Some(Expiry::After(ttl_ms)) => (1..=TTL_MS_MAX).contains(&ttl_ms),
            Some(Expiry::At(time)) => time <= EXPIRES_MAX,
        };
        if !is_allowed || (put.expires.is_some() && put.body == PutBody::Tombstone) {
            let allowed = format!("after 1 to {TTL_MS_MAX} ms, or at most {EXPIRES_MAX} ms after 1970");
            return Err(Refusal::Invalid(format!("only a value expires, {allowed}")));
        }
        let (body, cause) = match put.body {
            PutBody::Value(value) if value.len() > self.value_len_max => {
                let len = value.len() as u64;
                let len_max = self.value_len_max as u64;
                return Err(Refusal::TooLong { what: "value".into(), len, len_max });
            }
            PutBody::Value(value) => (Body::Value(value), Cause::Put),
            PutBody::Tombstone => (Body::Tombstone, Cause::Background),
        };
        let contexts = self.owners.peers.endpoint.keys().contexts();
        let seen = put.context.map(|token| contexts.decode(&put.key, &token.0)).transpose();
        let context = seen.map_err(|_| Refusal::BadContext)?;
        let write = ClientWrite { op: put.op, body, context, expires: put.expires, written: put.written };
        let peers = &self.owners.peers;
        let w = number(quorums.total(Quorum::w));
        let copies = quorums.extra();
        let terms = Terms { durability: put.durability, cause, copies };
        let asked = (put.n, put.w);
        let is_sloppy = put.sloppy;
        let ring = peers.ring.clone();
        Ok(Coordinated { key: put.key, write, asked, scoped, w, is_sloppy, terms, hint_for, lease, ring })
    }

    pub(super) fn too_late(&self, w: u16, times: Times) -> Failure {
        missed(w, std::iter::once((self.owners.peers.me, Part::Waiting)), Vec::new(), times)
    }

    /// Replies to the client, unless the background budget cannot cover the pending replication. The owners outside the
    /// put's scope get the record now, when no second event can follow.
    pub(super) fn try_answer(self: &Rc<Self>, sent: &mut Sent) -> bool {
        let len = CALL_LEN + sent.put.key.len() + 2 * sent.made.record.len();
        sent.permit = self.background_bytes.try_take(sent.write.awaited().count() * len);
        let receivers = self.receivers_outside(sent);
        if sent.permit.is_some() && !receivers.is_empty() {
            let Some(bytes) = self.background_bytes.try_take(receivers.len() * len) else { return false };
            self.send_outside(
                &sent.missed(),
                &receivers,
                Held { _in_use: sent.share_in_use(), _bytes: bytes },
            );
        }
        if sent.permit.is_some() {
            let done = self.done(sent);
            answer(&mut sent.client, done);
        }
        sent.permit.is_some()
    }

    /// For each datacenter with owners outside the put's scope, the one of them that gets the record.
    pub(super) fn receivers_outside(&self, Sent { put, write, .. }: &Sent) -> Vec<ServerIndex> {
        let peers = &self.owners.peers;
        let ring = &self.owners.peers.ring;
        if ring.datacenters().len() < 2 {
            return Vec::new();
        }
        let partition = Partition::of_key(&put.key);
        let n = Some(usize::from(put.asked.0)).filter(|&n| n > 0);
        let holders = ring.layouts().iter().flat_map(|layout| layout.holders(partition, n));
        let mut outside: Vec<_> = holders.filter(|&holder| !write.has_owner(holder)).collect();
        outside.sort_by_key(|&owner| ring.datacenter_of(owner));
        let by_datacenter =
            outside.chunk_by(|&one, &other| ring.datacenter_of(one) == ring.datacenter_of(other));
        by_datacenter.filter_map(|owners| peers.best_relay(owners)).collect()
    }

    pub(super) fn done(&self, Sent { put, made, write, times, .. }: &Sent) -> ClientAnswer {
        let servers = self.owners.peers.ring.servers();
        let is_same = put.ring.id() == self.owners.peers.ring.id();
        let in_clients_ring = |server: ServerIndex| {
            if is_same { Some(server) } else { put.ring.servers().position(&servers[server].name) }
        };
        let both = |(owner, server)| Some((in_clients_ring(owner)?, in_clients_ring(server)?));
        let stand_ins = stand_ins(write.stand_ins().filter_map(both));
        if write.progress() != Progress::Reached {
            let parts = write.answers().filter_map(|(server, part)| Some((in_clients_ring(server)?, part)));
            return ClientAnswer::Failed(missed(put.w, parts, stand_ins, *times));
        }
        let acked = write.answers().filter(|(_, part)| matches!(part, Part::Ok));
        let acked: Vec<_> = acked.filter_map(|(server, _)| in_clients_ring(server)).collect();
        let contexts = self.owners.peers.endpoint.keys().contexts();
        let context = if put.ring.features().speaks(WATCH_PROTOCOL) {
            contexts.encode_put(&put.key, &made.event.seen, made.event.dot, acked.is_empty())
        } else {
            contexts.encode(&put.key, &made.event.seen)
        };
        ClientAnswer::Put(PutDone { acked, context: Token(context), stand_ins })
    }

    /// Caches the entry that receives the put's events: the key's record, or the hint for an owner.
    pub(super) async fn load(&self, key: &Bytes, hint_for: Option<Target>) -> Result<(), ReplicaError> {
        match hint_for {
            None => self.owners.replica.load(key).await,
            Some(_) => self.owners.replica.load_hints(hint_for, key).await,
        }
    }
}

pub(super) fn answer(client: &mut Client, answer: ClientAnswer) {
    if let Some(reply) = client.take() {
        reply.send(answer);
    }
}
