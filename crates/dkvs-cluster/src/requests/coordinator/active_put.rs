//! The state of a put between its local write and its end.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_core::causal::entry::Event;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::scope::{Quorums, Scoped};
use dkvs_core::quorum::slots::{Needed, Slots};
use dkvs_core::quorum::write::Write;
use dkvs_core::ring::Ring;
use dkvs_metrics::Permit;
use dkvs_net::Lease;
use dkvs_proto::message::client::{ClientAnswer, Failure, OwnerAnswer, PutDone};
use dkvs_proto::message::replica::{DigestedEntry, Entry};
use dkvs_replica::{Target, UnderWay, WriteOptions};
use futures::future::LocalBoxFuture;

use super::hints::UndeliveredWrite;
use super::number;
use super::timer::{Timer, Times};
use crate::requests::client_reply::ClientReply;
use crate::shared::deadline::CallDeadline;
use crate::shared::owners::Owners;

/// A put that the coordinator has written, and is replicating.
pub(super) struct ActivePut {
    pub(super) key: Bytes,
    /// The put's latest *event*: the sibling that it added to the record. `None` for an edit, which makes several
    /// events and never needs them again.
    pub(super) event: Option<Event>,
    /// The encoded record with that event. `commit` is the number of the local commit that stores it.
    pub(super) record: Bytes,
    pub(super) commit: u64,
    /// The digest of that record, if it is available from the cache.
    pub(super) digest: Option<EntryHash>,
    /// The state machine that decides the put's next action.
    pub(super) write: Write<OwnerAnswer>,
    pub(super) options: WriteOptions,
    /// Set if this server is a stand-in for an owner in a sloppy quorum. The events then go into the hint for that
    /// owner.
    pub(super) hint_for: Option<Target>,

    pub(super) asked: AskedWriteQuorum,
    /// The W on the client's ring, for the report of a missed quorum.
    pub(super) w: u16,
    /// `asked` and the answer name servers and datacenters by their indices in this ring.
    pub(super) clients_ring: Arc<Ring>,

    pub(super) lease: Lease,
    pub(super) times: Times,
    pub(super) timer: Timer,
    /// `None` once the client has its answer.
    pub(super) client: Option<Requester>,
    /// One future per owner that missed the put, which stores a hint for it. They run once the other owners have
    /// answered.
    pub(super) hints: Vec<LocalBoxFuture<'static, ()>>,

    /// The budget for the long siblings in `record`.
    pub(super) sibling_bytes: Option<Permit>,
    /// The budget for the replication that was still pending when the client got its answer.
    pub(super) background_bytes: Option<Permit>,
    /// A guard that keeps tombstone GC away from the key. It moves to `shared_in_use` if the outbox for other
    /// datacenters needs it too.
    pub(super) in_use: Option<UnderWay>,
    pub(super) shared_in_use: Option<Rc<Option<UnderWay>>>,
}

/// A record that a put or an edit has written at its coordinator.
pub(super) struct LocalWrite {
    pub(super) key: Bytes,
    pub(super) event: Option<Event>,
    pub(super) record: Bytes,
    pub(super) commit: u64,
    pub(super) options: WriteOptions,
    /// Whether the put came without a context, and so must also replace the values that only other owners have.
    pub(super) is_blind: bool,
    pub(super) in_use: UnderWay,
}

/// The quorum as the client requested it. If the ring changes, the put is planned again from these numbers.
pub(super) struct AskedWriteQuorum {
    /// For both N and W, 0 selects the layout's default.
    pub(super) n: u16,
    pub(super) w: u16,
    pub(super) scoped: Scoped,
    pub(super) is_sloppy: bool,
}

/// The servers that must acknowledge a put, and how many of them.
pub(super) struct PutPlan {
    pub(super) quorums: Quorums,
    pub(super) slots: Slots,
    /// Set if this server stands in for an owner.
    pub(super) hint_for: Option<Target>,
}

/// The party that waits for a put's result.
pub(super) enum Requester {
    Client(ClientReply),
    /// A batch of edits, or eviction.
    Callback(Box<dyn FnOnce(Result<PutDone, Failure>)>),
}

impl ActivePut {
    /// Creates a put that has no requester yet.
    // Inlined, so that its large arguments are not copied for each put.
    #[inline(always)]
    pub(super) fn new(
        owners: &Owners,
        written: LocalWrite,
        plan: PutPlan,
        asked: AskedWriteQuorum,
        lease: Lease,
        times: Times,
    ) -> Box<Self> {
        let Owners { peers, replica, .. } = owners;
        let LocalWrite { key, event, record, commit, options, is_blind, in_use } = written;
        let PutPlan { quorums, slots, hint_for } = plan;
        Box::new(Self {
            event,
            record,
            commit,
            digest: if hint_for.is_none() { replica.newest_digest(&key) } else { None },
            write: Write::new(slots, Needed::in_counts(&quorums, Quorum::w), peers.me, is_blind),
            key,
            options,
            hint_for,
            asked,
            w: number(quorums.total(Quorum::w)),
            clients_ring: Arc::clone(&peers.ring),
            lease,
            times,
            timer: Timer::new(times),
            client: None,
            hints: Vec::new(),
            sibling_bytes: None,
            background_bytes: None,
            in_use: Some(in_use),
            shared_in_use: None,
        })
    }

    pub(super) fn with_client(mut self: Box<Self>, client: ClientReply) -> Box<Self> {
        self.client = Some(Requester::Client(client));
        self
    }

    /// Sends the outcome to the requester. Later calls do nothing.
    pub(super) fn answer(&mut self, outcome: Result<PutDone, Failure>) {
        match self.client.take() {
            Some(Requester::Client(client)) => {
                client.send(outcome.map_or_else(ClientAnswer::Failed, ClientAnswer::Put));
            }
            Some(Requester::Callback(answer)) => answer(outcome),
            None => {}
        }
    }

    pub(super) fn entry(&self) -> Entry {
        Entry { key: self.key.clone(), record: self.record.clone() }
    }

    pub(super) fn digested_entry(&self) -> DigestedEntry {
        DigestedEntry { digest: self.digest, ..self.entry().into() }
    }

    pub(super) fn undelivered(&self) -> UndeliveredWrite {
        let Entry { key, record } = self.entry();
        UndeliveredWrite { key, record, options: self.options, since: self.times.start }
    }

    /// The deadline for a call to another server that begins now.
    pub(super) fn call_deadline(&self) -> CallDeadline {
        self.times.deadline.of_call(&self.lease)
    }

    /// Returns a shared guard, which keeps tombstone GC away from the key beyond the end of this put.
    pub(super) fn share_in_use(&mut self) -> Rc<Option<UnderWay>> {
        self.shared_in_use.get_or_insert_with(|| Rc::new(self.in_use.take())).clone()
    }
}
