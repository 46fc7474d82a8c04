//! A put or a delete, from its arrival until the coordinator has written it (DeCandia et al. 2007, §4.5).
//!
//! The coordinator turns the write into an *event*: a sibling with a new dot, in its own record of the key. Then
//! [`Replication`] sends the whole record to the other owners.
//!
//! ```text
//!   arrive ──> the puts of this tick ──┬── usual put ─────────────────────────> write ──> replicate, as one batch
//!      ^                               ├── its key is on the disk ──> load ──┐
//!      └───────────────────────────────│─────────────────────────────────────┘
//!                                      └── any other ──> forward, or load ────> write ──> replicate, alone
//! ```
//! An extra message or task costs far more than an extra record in one. That is why the puts of a tick share messages
//! and tasks.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::record::Body;
use dkvs_core::limits::{EXPIRES_MAX, TTL_MS_MAX};
use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::route::End;
use dkvs_core::quorum::scope::Scoped;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{ClientAnswer, Expiry, Failure, Put, PutBody};
use dkvs_proto::message::replica::Cause;
use dkvs_replica::{ClientWrite, Made, ReplicaError, Target, UnderWay, WriteOptions};
use tokio::time::timeout_at;

use super::active_put::{ActivePut, AskedWriteQuorum, LocalWrite, PutPlan};
use super::forward::NotCoordinated;
use super::replicate::Replication;
use super::timer::Times;
use super::{Coordinator, SHORT_RECORD_LEN, number, quorum_missed};
use crate::requests::client_reply::ClientReply;
use crate::requests::key::check_len;
use crate::shared::owners::Owners;

/// A put that waits for the end of its tick.
pub(super) struct ArrivedPut {
    request: PutRequest,
    reply: ClientReply,
    has_waited_for_disk: bool,
}

/// A put as its client has sent it.
pub(super) struct PutRequest {
    pub(super) put: Put,
    pub(super) scoped: Scoped,
    pub(super) lease: Lease,
    pub(super) times: Times,
}

/// Where a put that runs outside a batch was coordinated.
enum Begun {
    Here(Box<ActivePut>),
    /// The put was forwarded to an owner, and this is that owner's answer.
    Elsewhere(ClientAnswer),
}

impl Coordinator {
    /// Queues a put. It begins once all requests of this tick are dispatched.
    pub(crate) fn put(self: &Rc<Self>, put: Put, scoped: Scoped, lease: Lease, reply: ClientReply) {
        let times = Times::new(put.timeout_ms, self.timeout_max, &lease);
        let request = PutRequest { put, scoped, lease, times };
        self.arrive(ArrivedPut { request, reply, has_waited_for_disk: false });
    }

    fn arrive(self: &Rc<Self>, put: ArrivedPut) {
        let mut arrived = self.arrived.borrow_mut();
        if arrived.is_empty() {
            self.spawn(self.clone().begin_arrived());
        }
        arrived.push(put);
    }

    async fn begin_arrived(self: Rc<Self>) {
        let puts = self.arrived.take().into_iter().filter_map(|arrived| self.begin_in_batch(arrived));
        // Any of these puts may share a batch. Only those that wait for another datacenter must not, and they have
        // already moved to tasks of their own.
        let mut batches = into_batches(puts, |_| true);
        // Usually there is one batch, and it can reuse this task.
        let Some(last) = batches.pop() else { return };
        for batch in batches {
            self.spawn(Replication::new(self.clone(), batch).run());
        }
        Replication::new(self, last).run().await;
    }

    /// Replicates puts that are written locally. Those with equal options form a batch, unless they wait for
    /// another datacenter.
    pub(super) fn replicate_in_batches(self: &Rc<Self>, puts: impl IntoIterator<Item = Box<ActivePut>>) {
        let is_near =
            |put: &ActivePut| put.write.answers().all(|(owner, _)| !self.owners.peers.is_far(owner));
        for batch in into_batches(puts, is_near) {
            self.spawn(Replication::new(self.clone(), batch).run());
        }
    }

    /// Writes a put locally if that needs no waiting. Otherwise moves the put to a task of its own, and returns `None`.
    fn begin_in_batch(self: &Rc<Self>, arrived: ArrivedPut) -> Option<Box<ActivePut>> {
        let replica = &self.owners.replica;
        let Some(plan) = self.plan_for_batch(&arrived.request) else {
            self.spawn(self.clone().put_alone(arrived));
            return None;
        };
        if !replica.load_now([&arrived.request.put.key]) {
            // A put is queued again only once, because the load of its key may keep failing.
            if arrived.has_waited_for_disk {
                self.spawn(self.clone().put_alone(arrived));
            } else {
                self.spawn(self.clone().load_and_arrive_again(arrived));
            }
            return None;
        }
        if !self.has_memory_for(&arrived.request.put) {
            self.spawn(self.clone().put_alone(arrived));
            return None;
        }
        let in_use = replica.in_use().begin(&arrived.request.put.key);
        match self.write_locally(arrived.request, plan, in_use) {
            Ok(put) => Some(put.with_client(arrived.reply)),
            Err(refusal) => {
                arrived.reply.refuse(refusal);
                None
            }
        }
    }

    /// Plans a put that may join a batch. Only a strict (not sloppy) put of a key that this server owns qualifies, and
    /// only if it waits neither for another datacenter, nor for the time, nor for lost writes.
    fn plan_for_batch(&self, request: &PutRequest) -> Option<PutPlan> {
        let awaits_time = has_ttl(&request.put) && self.expects_witnesses();
        if request.put.sloppy || awaits_time || self.owners.may_have_lost_writes() {
            return None;
        }
        let plan = self.plan(request).ok()?;
        if !plan.slots.has(self.owners.peers.me) || plan.slots.has_far() {
            return None;
        }
        Some(plan)
    }

    fn plan(&self, PutRequest { put, scoped, .. }: &PutRequest) -> Result<PutPlan, Refusal> {
        let quorums = self.quorums(put.n, 1, put.w, *scoped)?;
        let slots = self.slots(&put.key, &quorums, put.sloppy);
        Ok(PutPlan { quorums, slots, hint_for: None })
    }

    /// Loads the put's key from disk, and queues the put again. Disk reads complete in groups, so their puts form a new
    /// batch.
    async fn load_and_arrive_again(self: Rc<Self>, arrived: ArrivedPut) {
        let PutRequest { put, times, .. } = &arrived.request;
        // If the read fails or is slow, the put then runs alone, and reports that.
        let _ = timeout_at(times.impatient, self.owners.replica.load(&put.key)).await;
        self.arrive(ArrivedPut { has_waited_for_disk: true, ..arrived });
    }

    async fn put_alone(self: Rc<Self>, ArrivedPut { request, reply, .. }: ArrivedPut) {
        match self.begin_alone(request).await {
            Ok(Begun::Here(put)) => Replication::new(self, vec![put.with_client(reply)]).run().await,
            Ok(Begun::Elsewhere(answer)) => reply.send(answer),
            Err(failure) => reply.send(ClientAnswer::Failed(failure)),
        }
    }

    async fn begin_alone(&self, request: PutRequest) -> Result<Begun, Failure> {
        let PutRequest { put, scoped, lease, times } = &request;
        let peers = &self.owners.peers;
        let mut plan = self.plan(&request).map_err(Failure::Refused)?;
        let w = number(plan.quorums.total(Quorum::w));
        // This is set if an owner may have run the put. A refusal would then be wrong, because it promises that nothing
        // was written.
        let mut unknown = None;
        if !plan.slots.has(peers.me) {
            let owners: Vec<ServerIndex> = plan.slots.owners().collect();
            let forward = self.forward(put, *scoped, w, &owners, *times, lease);
            let NotCoordinated { failure, end } = match self.stopping.run_until_cancelled(forward).await {
                Some(Ok(answer)) => return Ok(Begun::Elsewhere(answer)),
                Some(Err(not_coordinated)) => not_coordinated,
                None => return Err(quorum_missed(w, std::iter::empty(), Vec::new(), *times)),
            };
            // This server may coordinate a sloppy put as a stand-in, but not while an owner may still begin it.
            let may_stand_in = put.sloppy && !put.forwarded && end != End::MayBegin;
            if !may_stand_in {
                return Err(failure);
            }
            plan.hint_for = plan.slots.take_over(peers.me).map(|owner| peers.target(owner));
            if end == End::MaybeDone {
                unknown = Some(failure);
            }
        }
        if has_ttl(put) {
            self.await_witnesses(times.impatient).await;
        }
        if put.context.is_none() && plan.hint_for.is_none() {
            let fetched = times.deadline.run(lease, self.owners.fetch_lost_writes([&put.key])).await;
            fetched.ok_or_else(|| self.too_late(w, *times))?;
        }
        let in_use = self.owners.replica.in_use().begin(&put.key);
        if plan.hint_for.is_none() {
            // Half of the time is left for the write, or for another server.
            let _ = timeout_at(times.start + times.deadline.span() / 2, self.await_memory(put)).await;
        }
        let Some(loaded) = times.deadline.run(lease, self.load(&put.key, plan.hint_for)).await else {
            return Err(self.too_late(w, *times));
        };
        let admitted = loaded.map_err(Refusal::from).and_then(|()| self.write_locally(request, plan, in_use));
        admitted.map(Begun::Here).map_err(|refusal| unknown.unwrap_or(Failure::Refused(refusal)))
    }

    /// Caches the entry that receives the put's events: the key's record, or the hint for an owner.
    pub(super) async fn load(&self, key: &Bytes, hint_for: Option<Target>) -> Result<(), ReplicaError> {
        match hint_for {
            None => self.owners.replica.load(key).await,
            Some(_) => self.owners.replica.load_hints(hint_for, key).await,
        }
    }

    /// Checks a put, and makes its event. The key must be cached. A refusal means that nothing was written.
    fn write_locally(
        &self,
        request: PutRequest,
        plan: PutPlan,
        in_use: UnderWay,
    ) -> Result<Box<ActivePut>, Refusal> {
        check_expiry(&request.put)?;
        self.write_checked(request, plan, in_use)
    }

    /// Like [`Self::write_locally`], but without the check of the expiry. Only eviction needs that, to give a deletion
    /// an expiry.
    pub(super) fn write_checked(
        &self,
        request: PutRequest,
        plan: PutPlan,
        in_use: UnderWay,
    ) -> Result<Box<ActivePut>, Refusal> {
        let PutRequest { put, scoped, lease, times } = request;
        let Owners { peers, replica, .. } = &*self.owners;
        peers.check()?;
        if plan.hint_for.is_none() && !self.has_memory_for(&put) {
            return Err(Refusal::Overloaded);
        }
        let (body, cause) = self.checked_body(put.body)?;
        let contexts = peers.endpoint.keys().contexts();
        let context = put.context.map(|token| contexts.decode(&put.key, &token.0)).transpose();
        let context = context.map_err(|_| Refusal::BadContext)?;

        let is_blind = context.is_none();
        let value_len = body.len();
        let write = ClientWrite { op: put.op, body, context, expires: put.expires, written: put.written };
        let options = WriteOptions { durability: put.durability, cause, copies: plan.quorums.extra() };
        let made = match plan.hint_for {
            None => replica.put(&put.key, write, options, &lease),
            Some(target) => replica.put_in_hint(target, &put.key, write, options, &lease),
        };
        let Made { event, record, commit } = made?;
        let siblings_len = record.len().saturating_sub(value_len);
        let written =
            LocalWrite { key: put.key, event: Some(event), record, commit, options, is_blind, in_use };
        let asked = AskedWriteQuorum { n: put.n, w: put.w, scoped, is_sloppy: put.sloppy };
        let mut put = ActivePut::new(&self.owners, written, plan, asked, lease, times);
        if !is_blind && siblings_len > SHORT_RECORD_LEN {
            // One record may be longer than the budget.
            let left = self.sibling_bytes.limit() - self.sibling_bytes.taken();
            put.sibling_bytes = Some(self.sibling_bytes.charge(siblings_len.min(left)));
        }
        Ok(put)
    }

    /// Whether the budgets allow a put of a cached key now.
    fn has_memory_for(&self, put: &Put) -> bool {
        let taken = self.sibling_bytes.taken();
        let fits = || taken == 0 || taken + self.siblings_len(put) <= self.sibling_bytes.limit();
        self.owners.replica.admit_client().is_ok() && fits()
    }

    /// The bytes of a long record that a put may keep as siblings. However short the put is, it replicates them all.
    fn siblings_len(&self, put: &Put) -> usize {
        let len =
            if put.context.is_some() { self.owners.replica.newest(&put.key).record_bytes().len() } else { 0 };
        if len > SHORT_RECORD_LEN { len } else { 0 }
    }

    /// Lets a burst of long writes take turns.
    async fn await_memory(&self, put: &Put) -> Result<(), ReplicaError> {
        let replica = &self.owners.replica;
        loop {
            replica.until_client_may_write().await?;
            replica.load(&put.key).await?;
            if self.has_memory_for(put) {
                return Ok(());
            }
            drop(self.sibling_bytes.take(self.siblings_len(put)).await);
        }
    }

    /// Validates a put's body. A deletion frees space, so it is classed as background work, which a nearly full disk
    /// still accepts.
    fn checked_body(&self, body: PutBody) -> Result<(Body, Cause), Refusal> {
        match body {
            PutBody::Value(value) => {
                self.check_value_len(value.len()).map(|()| (Body::Value(value), Cause::Put))
            }
            PutBody::Tombstone => Ok((Body::Tombstone, Cause::Background)),
            PutBody::Merged(..) => Err(Refusal::invalid("only an edit writes a collection")),
        }
    }

    pub(super) fn check_value_len(&self, len: usize) -> Result<(), Refusal> {
        check_len("value", len, self.value_len_max)
    }
}

/// A message has one durability and cause for all its records, so only puts with equal options share a batch.
#[expect(clippy::vec_box, reason = "a put is large, and moves between batches and tasks")]
fn into_batches(
    puts: impl IntoIterator<Item = Box<ActivePut>>,
    may_share: impl Fn(&ActivePut) -> bool,
) -> Vec<Vec<Box<ActivePut>>> {
    let mut batches: Vec<Vec<Box<ActivePut>>> = Vec::new();
    for put in puts {
        let fits = |first: &ActivePut| first.options == put.options && may_share(first) && may_share(&put);
        match batches.iter_mut().find(|batch| fits(&batch[0])) {
            Some(batch) => batch.push(put),
            None => batches.push(vec![put]),
        }
    }
    batches
}

/// Whether the coordinator computes the put's expiry from the time.
fn has_ttl(put: &Put) -> bool {
    matches!(put.expires, Some(Expiry::After(_)))
}

fn check_expiry(put: &Put) -> Result<(), Refusal> {
    let is_in_range = match put.expires {
        None => return Ok(()),
        Some(Expiry::After(ttl_ms)) => (1..=TTL_MS_MAX).contains(&ttl_ms),
        Some(Expiry::At(time)) => time <= EXPIRES_MAX,
    };
    if is_in_range && put.body != PutBody::Tombstone {
        return Ok(());
    }
    let allowed = format!("after 1 to {TTL_MS_MAX} ms, or at most {EXPIRES_MAX} ms after 1970");
    Err(Refusal::Invalid(format!("only a value expires, {allowed}")))
}
