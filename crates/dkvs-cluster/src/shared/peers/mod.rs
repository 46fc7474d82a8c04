//! RPC to the other servers of the ring. The outcome of each call feeds the [`failure_detector`].
//!
//! A [`Peers`] belongs to one ring. A new view replaces it, and [`Peers::over`] notifies its remaining users.

mod addresses;
mod failure_detector;
pub(crate) mod far;
mod latch;
mod neighbors;
mod pings;
mod timeline;
mod transfer;
mod window;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::membership::failure_detector::{CallEnd, FailureDetector};
use dkvs_core::ring::machines::Exposure;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_core::ring::{Ring, RingId, placement};
use dkvs_net::pacer::Pacer;
use dkvs_net::{Addresses, CallError, CallOptions, Endpoint};
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::register::RegisterAsk;
use dkvs_proto::message::repair::Compare;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::{Answer, Refusal, Request};
use dkvs_replica::{PerKind, RecordKind, Target};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use self::failure_detector::outcome;
use self::far::Far;
pub(crate) use self::neighbors::ROUND_ROBIN_PINGS;
use self::pings::PingState;
use self::timeline::LastContact;
pub(crate) use self::timeline::Timeline;
pub(crate) use self::transfer::Transfer;
use self::window::Window;
use crate::shared::deadline::CallDeadline;
use crate::shared::exclusion::Exclusion;

/// The round trips that a call with a long message may need: one each to announce it, connect and handshake, and two
/// for TCP slow start.
const CALL_ROUND_TRIPS: u32 = 5;

/// Backoff of background work after a call has failed because the peer or this server is overloaded.
pub(crate) const CAPACITY_PAUSE: Duration = Duration::from_millis(100);

/// The state of the background tasks that serve one peer.
#[derive(Default)]
pub(crate) struct Work {
    /// Wakes hinted handoff: the peer is up again, or there is a new hint for it.
    pub(crate) hinted_handoff: Notify,
    /// Starts anti-entropy: the peer is up again, or is known to have missed a write.
    pub(crate) anti_entropy: PerKind<ExtraPass>,
    pings: PingState,
    last_contact: LastContact,
    /// Whether a call has failed to open a TCP connection to the peer since the health monitor last probed it.
    pub(crate) has_failed_to_connect: Cell<bool>,
    /// When the peer last failed to pass records on to the other owners in its datacenter.
    pub(crate) failed_as_relay: Cell<Option<Instant>>,
    /// When the peer last answered a [`Transfer`].
    transferred_at: Cell<Option<Instant>>,
    /// See [`Peers::window`].
    window: Window,
}

/// A request for an anti-entropy pass outside the periodic schedule. Such a pass is due at startup, and remains due
/// across a ring change.
#[derive(Debug, Default)]
pub(crate) struct ExtraPass {
    pub(crate) requested: Notify,
    pub(crate) is_done: Cell<bool>,
}

impl ExtraPass {
    pub(crate) fn request(&self) {
        self.is_done.set(false);
        self.requested.notify_one();
    }
}

pub(crate) struct Peers {
    pub(crate) ring: Arc<Ring>,
    /// See [`Ring::first_id`].
    pub(crate) first_id: Option<RingId>,
    pub(crate) me: ServerIndex,
    /// See [`Ring::exposure`]. During a membership change the copies are on the move, and it is `None`.
    pub(crate) exposure: Option<Exposure>,
    pub(crate) endpoint: Endpoint,
    pub(crate) addresses: Addresses,
    detector: RefCell<FailureDetector>,
    /// Indexed by `ServerIndex`.
    work: Vec<Work>,
    neighbors: BTreeSet<ServerIndex>,
    /// The peers with which the current membership change needs an exchange; see [`placement::partners_in_change`].
    partners: BTreeSet<ServerIndex>,
    /// Limits the concurrent calls of work that needs all servers.
    visits: Semaphore,
    pacer: Rc<Pacer>,
    pub(crate) far: Far,
    pub(crate) timeline: Timeline,
    /// When the last sorted run from a peer arrived, for each kind of record.
    pub(crate) run_arrived_at: PerKind<Cell<Option<Instant>>>,
    /// Peers found to be on another ring.
    elsewhere: RefCell<BTreeSet<ServerIndex>>,
    /// The ring that such a peer has named most recently.
    pub(crate) other_ring: Cell<Option<RingId>>,
    /// Notified when `elsewhere` grows.
    pub(crate) elsewhere_news: Notify,
    /// The peers at whose address the last answer came from a member of another cluster.
    strangers: RefCell<BTreeSet<ServerIndex>>,
    /// Set once this server has moved to another ring.
    next_ring: Cell<Option<RingId>>,
    pub(crate) exclusion: Cell<Option<Exclusion>>,
    /// Cancelled when a newer view supersedes this ring.
    pub(crate) over: CancellationToken,
    ping_interval: Duration,
    /// The longest lease of any message, because tombstone GC waits only this long for messages to expire.
    lease_max: Duration,
    start: Instant,
}

impl Peers {
    pub(crate) fn new(
        ring: Arc<Ring>,
        me: ServerIndex,
        endpoint: Endpoint,
        addresses: Addresses,
        ping_interval: Duration,
        lease_max: Duration,
        timeline: Timeline,
    ) -> Self {
        let servers = ring.servers().len();
        Self {
            first_id: ring.first_id(),
            exposure: if ring.is_changing() { None } else { ring.exposure(me) },
            neighbors: neighbors::of(&ring, me),
            partners: placement::partners_in_change(&ring, me),
            visits: Semaphore::new(neighbors::VISITS_MAX),
            pacer: Rc::default(),
            far: Far::new(latch::Latch::default()),
            timeline,
            run_arrived_at: PerKind::default(),
            ring,
            me,
            endpoint,
            addresses,
            detector: RefCell::new(FailureDetector::new(servers, ping_interval, Duration::ZERO)),
            work: (0..servers).map(|_| Work::default()).collect(),
            elsewhere: RefCell::default(),
            elsewhere_news: Notify::new(),
            other_ring: Cell::new(None),
            strangers: RefCell::default(),
            next_ring: Cell::new(None),
            exclusion: Cell::new(None),
            over: CancellationToken::new(),
            ping_interval,
            lease_max,
            start: Instant::now(),
        }
    }

    /// The peers of the next ring. Failure detector state carries over.
    pub(crate) fn follow(&self, ring: Arc<Ring>, me: ServerIndex, addresses: Addresses) -> Self {
        let before = self.ring.servers();
        let former_indices = ring.servers().iter().map(|entry| before.position(&entry.name));
        let detector = RefCell::new(self.detector.borrow().moved(former_indices, self.now()));
        let endpoint = self.endpoint.clone();
        let timeline = self.timeline.clone();
        let next = Self::new(ring, me, endpoint, addresses, self.ping_interval, self.lease_max, timeline);
        for server in next.others() {
            let Some(earlier) = before.position(next.name(server)) else { continue };
            let work = next.work(server);
            let earlier = self.work(earlier);
            work.last_contact.set(earlier.last_contact.get());
            // A large cluster does not repeat its first pass of anti-entropy with each peer on every ring.
            if next.is_large() {
                for kind in RecordKind::ALL {
                    work.anti_entropy[kind].is_done.set(earlier.anti_entropy[kind].is_done.get());
                }
            }
        }
        Self {
            detector,
            // Only a rollback excludes a server on every ring. The other reasons depend on the view.
            exclusion: Cell::new(self.exclusion.get().filter(|why| *why == Exclusion::OlderCopy)),
            start: self.start,
            pacer: self.pacer.clone(),
            far: Far::new(self.far.confirmed.clone()),
            ..next
        }
    }

    /// Marks this ring as superseded by `next`.
    pub(crate) fn end(&self, next: RingId) {
        self.next_ring.set(Some(next));
        self.over.cancel();
    }

    /// Fails if this server has left the ring or is excluded. Call it again after every wait: a copy that is read or
    /// written after a ring change must not count towards a quorum on the old ring.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        if let Some(ring) = self.next_ring.get() {
            return Err(Refusal::WrongRing { ring });
        }
        self.exclusion.get().map_or(Ok(()), |why| Err(why.refusal()))
    }

    /// Like [`Self::check`], for a request that names its ring. An excluded server first redirects the caller to the
    /// newest ring it knows. To a caller on that ring it looks down.
    pub(crate) fn check_ring(&self, ring: RingId) -> Result<(), Refusal> {
        let newest = self.next_ring.get().unwrap_or(self.ring.id());
        match self.exclusion.get() {
            Some(why) if ring == newest || self.next_ring.get().is_none() => Err(why.refusal()),
            Some(_) | None if ring != newest => Err(Refusal::WrongRing { ring: newest }),
            Some(_) | None => self.check(),
        }
    }

    /// The other servers, except those declared lost.
    pub(crate) fn others(&self) -> impl Iterator<Item = ServerIndex> {
        placement::members(&self.ring).filter(|&server| server != self.me)
    }

    /// Schedules gossip with a peer that is on another ring: one of the two has a stale view.
    pub(crate) fn schedule_gossip(&self, server: ServerIndex) {
        self.elsewhere.borrow_mut().insert(server);
        self.elsewhere_news.notify_one();
    }

    pub(crate) fn take_elsewhere(&self) -> BTreeSet<ServerIndex> {
        self.elsewhere.take()
    }

    pub(crate) fn name(&self, server: ServerIndex) -> &ServerName {
        &self.ring.servers()[server].name
    }

    /// The name under which a peer's hints are stored.
    pub(crate) fn target(&self, server: ServerIndex) -> Target {
        Target::of(self.name(server))
    }

    pub(crate) fn work(&self, server: ServerIndex) -> &Work {
        &self.work[server.as_usize()]
    }

    /// The time since the server started.
    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// The shortest recent round trip to a peer. Zero until it is measured.
    pub(crate) fn distance(&self, server: ServerIndex) -> Duration {
        self.addresses.current(server).map_or(Duration::ZERO, |address| self.endpoint.distance(address))
    }

    /// The least time that a call to a peer must be given.
    fn time_for_distance(&self, server: ServerIndex) -> Duration {
        (self.distance(server) * CALL_ROUND_TRIPS).min(self.lease_max)
    }

    /// Sends a peer the request of a client or an operator. Unlike [`Self::ask`], this does not feed the failure
    /// detector.
    pub(crate) async fn call(
        &self,
        to: ServerIndex,
        request: &Request,
        time_max: Duration,
    ) -> Option<Answer> {
        let address = self.addresses.current(to).ok()?;
        self.endpoint.call(address, request, CallOptions::until(Instant::now() + time_max)).await.ok()
    }

    /// Calls a peer. A background call gets at least the time that the round trips to the peer need. Errors are
    /// returned in the form in which clients receive them.
    pub(crate) async fn ask(
        &self,
        to: ServerIndex,
        ask: Ask,
        deadline: impl Into<CallDeadline>,
    ) -> Result<ReplicaAnswer, OwnerAnswer> {
        let CallDeadline { at: mut deadline, extension } = deadline.into();
        if extension.is_none() {
            deadline = deadline.max(Instant::now() + self.time_for_distance(to));
        }
        // No record may go to another datacenter until a server there has confirmed that this disk was not rolled back.
        if self.is_barred(to) && far::sends_records(&ask) {
            timeout_at(deadline, self.far.confirmed.wait()).await.map_err(|_| OwnerAnswer::TimedOut)?;
        }
        let began = self.now();
        let is_ping = ask == Ask::Ping;
        let is_for_any_ring = ask.is_for_any_ring();
        if !is_for_any_ring {
            self.expect_answer(to, began);
        }
        // The response time of a server in another datacenter reflects its distance, not its load.
        let is_quick = is_quick(&ask) && !self.is_far(to);
        // These calls move bulk data, possibly over a wide-area network, so they need TCP's congestion control.
        let wants_link = matches!(ask, Ask::Relay { .. } | Ask::Register(RegisterAsk::Pages(_)));
        let request = Request::Replica(ReplicaRequest { ring: self.ring.id(), from: self.me, to, ask });
        let address = self.addresses.current(to).ok();
        let answer = match address {
            Some(address) => self
                .endpoint
                .ask_owned(address, request, CallOptions::until(deadline))
                .with_extension(extension)
                .over_link(wants_link)
                .await
                .map(|answered| answered.answer),
            // A server without an address counts as a silent one.
            None => {
                sleep_until(deadline).await;
                Err(CallError::TimedOut)
            }
        };
        if let Ok(Answer::Replica(ReplicaAnswer::Refused(Refusal::AnotherServer))) = answer {
            // Another server has taken over the address, so the intended one did not reply.
            self.note(to, began, CallEnd::Unanswered);
            if let Some(address) = address {
                self.addresses.note_address_taken(to, address);
            }
            self.addresses.look_again(to);
            return Err(OwnerAnswer::Refused(Refusal::AnotherServer));
        }
        let end = match &answer {
            Ok(Answer::Replica(ReplicaAnswer::Refused(Refusal::WrongRing { ring }))) => {
                self.other_ring.set(Some(*ring));
                self.schedule_gossip(to);
                CallEnd::Runs
            }
            // A server with a failed store still answers pings, so a refused ping means that it is *excluded*: it
            // refuses all work.
            Ok(Answer::Replica(ReplicaAnswer::Refused(Refusal::Storage(_)))) if is_ping => CallEnd::Excluded,
            Ok(Answer::Replica(ReplicaAnswer::Refused(Refusal::Storage(_)))) => CallEnd::SaysNothing,
            Ok(_) if is_for_any_ring => CallEnd::Runs,
            answer => outcome(answer.as_ref().err()),
        };
        if is_quick && answer.is_ok() {
            self.pacer.sample(self.now().saturating_sub(began));
        }
        self.note(to, began, end);
        match answer {
            Ok(Answer::Replica(ReplicaAnswer::Refused(refusal))) => Err(OwnerAnswer::Refused(refusal)),
            Ok(Answer::Replica(answer)) => {
                if let Some(address) = address.filter(|_| !is_for_any_ring) {
                    self.check_timeline(to, address, CallDeadline { at: deadline, extension }).await?;
                }
                Ok(answer)
            }
            Ok(Answer::Client(_) | Answer::Admin(_)) => Err(another_question()),
            Err(CallError::Full | CallError::Overloaded { .. }) => {
                Err(OwnerAnswer::Refused(Refusal::Overloaded))
            }
            Err(error) => {
                tracing::debug!(server = %self.name(to), %error, "a server did not answer");
                Err(no_answer(&error))
            }
        }
    }
}

/// Whether a background call needs no disk, so that its response time reflects the peer's load.
fn is_quick(ask: &Ask) -> bool {
    matches!(
        ask,
        Ask::Ping
            | Ask::Suspects(_)
            | Ask::View { .. }
            | Ask::CountOf(_)
            | Ask::Repair(Compare::Hashes { .. })
            | Ask::Register(RegisterAsk::CountOf(_) | RegisterAsk::Compare(Compare::Hashes { .. }))
    )
}

/// The error for a reply of the wrong type.
pub(crate) fn another_question() -> OwnerAnswer {
    OwnerAnswer::Refused(Refusal::invalid("answered another question"))
}

/// Translates a transport error for clients.
pub(crate) fn no_answer(error: &CallError) -> OwnerAnswer {
    match error {
        CallError::NoStream { port, .. } => OwnerAnswer::NoStream { port: *port },
        CallError::Broken(_) | CallError::Ended => OwnerAnswer::Closed,
        CallError::NoAddress(_)
        | CallError::Absent(_)
        | CallError::Silent(_)
        | CallError::TimedOut
        | CallError::Full
        | CallError::Overloaded { .. }
        | CallError::TooLong { .. }
        | CallError::Restarted
        | CallError::Closed
        | CallError::LongAnswer
        | CallError::Malformed(_) => OwnerAnswer::TimedOut,
    }
}
