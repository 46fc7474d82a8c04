//! The other servers of the ring: how to ask one, and whether it answers (DeCandia et al. 2007, §4.8.3).
//!
//! Every answer shows that a server is up, and every request without an answer in time speaks against it. A
//! silent server is sent a ping, so that an idle server does not count as down, and a returning one is
//! noticed. [`dkvs_core::membership::failure_detector`] has the rules.
//!
//! Each server has its own view of the others. The view decides the order in which servers are asked, and
//! delays work for servers that are down. It never changes the owners of a key, and an answer of a server
//! that seemed down still counts.
//!
//! Background tasks wait here for news about a server: see [`Work`].
//!
//! The ring of a [`Peers`] never changes. When servers come or go, the server goes on with another one, and
//! everything that still uses this one hears that it is [over](Peers::over).

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::membership::failure_detector::{CallEnd, FailureDetector, News, Reason, View};
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_core::ring::{Ring, RingId};
use dkvs_net::{Addresses, CallError, CallOptions, Endpoint, Socket};
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::{Answer, Refusal, Request};
use dkvs_replica::Target;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::exclusion::Exclusion;

/// Wakes the background tasks that work for another server.
#[derive(Debug, Default)]
pub(crate) struct Work {
    /// The server is up again, or there is a hint for it.
    pub(crate) hinted_handoff: Notify,
    /// The server is up again, or is known to lack something.
    pub(crate) compare: Notify,
}

/// The ring, as one of its servers sees it.
pub(crate) struct Peers<S: Socket> {
    pub(crate) ring: Arc<Ring>,
    /// See [`Ring::first_id`].
    pub(crate) first_id: Option<RingId>,
    pub(crate) me: ServerIndex,
    pub(crate) endpoint: Endpoint<S>,
    pub(crate) addresses: Addresses,
    detector: RefCell<FailureDetector>,
    /// In the ring's order.
    work: Vec<Work>,
    /// Servers that are on another ring.
    elsewhere: RefCell<BTreeSet<ServerIndex>>,
    /// There is one more of them.
    pub(crate) elsewhere_news: Notify,
    /// The ring that this server is on now, if it has left this one.
    next_ring: Cell<Option<RingId>>,
    /// Why this server serves nobody.
    pub(crate) exclusion: Cell<Option<Exclusion>>,
    /// Cancelled when this server leaves the ring.
    pub(crate) over: CancellationToken,
    ping_interval: Duration,
    start: Instant,
}

impl<S: Socket> Peers<S> {
    pub(crate) fn new(
        ring: Arc<Ring>,
        me: ServerIndex,
        endpoint: Endpoint<S>,
        addresses: Addresses,
        ping_interval: Duration,
    ) -> Self {
        let servers = ring.servers().len();
        Self {
            first_id: ring.first_id(),
            ring,
            me,
            endpoint,
            addresses,
            detector: RefCell::new(FailureDetector::new(servers, ping_interval, Duration::ZERO)),
            work: (0..servers).map(|_| Work::default()).collect(),
            elsewhere: RefCell::default(),
            elsewhere_news: Notify::new(),
            next_ring: Cell::new(None),
            exclusion: Cell::new(None),
            over: CancellationToken::new(),
            ping_interval,
            start: Instant::now(),
        }
    }

    /// The servers of the next ring, with all that is known about them.
    pub(crate) fn follow(&self, ring: Arc<Ring>, me: ServerIndex, addresses: Addresses) -> Self {
        let before = self.ring.servers();
        let places = ring.servers().iter().map(|entry| before.position(&entry.name));
        let detector = RefCell::new(self.detector.borrow().moved(places, self.now()));
        let next = Self::new(ring, me, self.endpoint.clone(), addresses, self.ping_interval);
        Self {
            detector,
            exclusion: Cell::new(self.exclusion.get().filter(|why| *why == Exclusion::OlderCopy)),
            start: self.start,
            ..next
        }
    }

    /// This server has left the ring, and is on another one.
    pub(crate) fn end(&self, next: RingId) {
        self.next_ring.set(Some(next));
        self.over.cancel();
    }

    /// Refuses work that was asked for on this ring if this server has left it. Work that has waited for anything
    /// has to look again: a copy that is changed or read afterwards must not count on this ring.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        if let Some(ring) = self.next_ring.get() {
            return Err(Refusal::WrongRing { ring });
        }
        self.exclusion.get().map_or(Ok(()), |why| Err(why.refusal()))
    }

    /// The same for a request that names its ring. A server that serves nobody first points to the newest ring that
    /// it knows. To a caller on that ring it is like a server that is down.
    pub(crate) fn check_ring(&self, ring: RingId) -> Result<(), Refusal> {
        let newest = self.next_ring.get().unwrap_or(self.ring.id());
        match self.exclusion.get() {
            Some(why) if ring == newest || self.next_ring.get().is_none() => Err(why.refusal()),
            Some(_) | None if ring != newest => Err(Refusal::WrongRing { ring: newest }),
            Some(_) | None => self.check(),
        }
    }

    /// The other servers, without those that have lost their disks.
    pub(crate) fn others(&self) -> impl Iterator<Item = ServerIndex> + use<'_, S> {
        let counts = |server| self.ring.layouts().iter().any(|layout| layout.has(server));
        self.ring.servers().indices().filter(move |&server| server != self.me && counts(server))
    }

    /// A server is on another ring: one of the two has not heard of a change.
    pub(crate) fn is_elsewhere(&self, server: ServerIndex) {
        self.elsewhere.borrow_mut().insert(server);
        self.elsewhere_news.notify_one();
    }

    /// The servers on other rings that were found since the last call.
    pub(crate) fn take_elsewhere(&self) -> BTreeSet<ServerIndex> {
        self.elsewhere.take()
    }

    pub(crate) fn name(&self, server: ServerIndex) -> &ServerName {
        &self.ring.servers()[server].name
    }

    /// The name under which hints for a server are kept.
    pub(crate) fn target(&self, server: ServerIndex) -> Target {
        Target::of(self.name(server))
    }

    pub(crate) fn work(&self, server: ServerIndex) -> &Work {
        &self.work[server.as_usize()]
    }

    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub(crate) fn is_up(&self, server: ServerIndex) -> bool {
        self.detector.borrow().is_up(server)
    }

    /// These servers, those first that answer.
    pub(crate) fn by_liveness(&self, servers: &[ServerIndex]) -> Vec<ServerIndex> {
        self.detector.borrow().by_liveness(servers)
    }

    /// The view of a server that `status` shows, and its age.
    pub(crate) fn shown(&self, server: ServerIndex) -> (View, Duration) {
        let now = self.now();
        let view = self.detector.borrow().view(server).shown(now);
        (view, now.saturating_sub(view.since))
    }

    /// Asks another server something.
    ///
    /// # Errors
    /// The owner's part in a request, as clients are told of it.
    pub(crate) async fn ask(
        &self,
        to: ServerIndex,
        ask: Ask,
        deadline: Instant,
    ) -> Result<ReplicaAnswer, OwnerAnswer> {
        let began = self.now();
        let (is_ping, is_for_any_ring) = (ask == Ask::Ping, ask.is_for_any_ring());
        let request = Request::Replica(ReplicaRequest { ring: self.ring.id(), from: self.me, to, ask });
        let answer = match self.addresses.current(to) {
            Ok(address) => self.endpoint.call(address, &request, CallOptions::until(deadline)).await,
            // A server without an address counts as a silent one.
            Err(_) => {
                sleep_until(deadline).await;
                Err(CallError::TimedOut)
            }
        };
        if let Ok(Answer::Replica(ReplicaAnswer::Refused(Refusal::AnotherServer))) = answer {
            // Another server has this address now. So the right one has not answered.
            self.learn(to, began, Some(&CallError::TimedOut));
            self.addresses.look_again(to);
            return Err(OwnerAnswer::Refused(Refusal::AnotherServer));
        }
        let end = match &answer {
            Ok(Answer::Replica(ReplicaAnswer::Refused(Refusal::WrongRing { .. }))) => {
                self.is_elsewhere(to);
                CallEnd::Runs
            }
            // A server whose store has failed still answers pings.
            Ok(Answer::Replica(ReplicaAnswer::Refused(Refusal::Storage(_)))) if is_ping => CallEnd::Excluded,
            Ok(Answer::Replica(ReplicaAnswer::Refused(Refusal::Storage(_)))) => CallEnd::SaysNothing,
            Ok(_) if is_for_any_ring => CallEnd::Runs,
            answer => outcome(answer.as_ref().err()),
        };
        self.note(to, began, end);
        match answer {
            Ok(Answer::Replica(ReplicaAnswer::Refused(refusal))) => Err(OwnerAnswer::Refused(refusal)),
            Ok(Answer::Replica(answer)) => Ok(answer),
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

    /// Learns from the end of a call that began at this time.
    pub(crate) fn learn(&self, server: ServerIndex, began: Duration, failure: Option<&CallError>) {
        self.note(server, began, outcome(failure));
    }

    /// A server has answered with another disk than the view names.
    pub(crate) fn has_other_disk(&self, server: ServerIndex) {
        self.note(server, self.now(), CallEnd::Excluded);
    }

    /// Whether a server runs, but serves nobody.
    pub(crate) fn is_excluded(&self, server: ServerIndex) -> bool {
        self.detector.borrow().view(server).reason == Reason::Excluded
    }

    fn note(&self, server: ServerIndex, began: Duration, end: CallEnd) {
        let news = self.detector.borrow_mut().learn(server, began, end, self.now());
        match news {
            Some(News::Up { away }) => {
                self.work(server).hinted_handoff.notify_one();
                self.work(server).compare.notify_one();
                if let Some(away) = away {
                    let (server, away_s) = (self.name(server), away.as_secs());
                    // The level is that of the message above about a server that is down, so that a log has
                    // both or neither.
                    tracing::warn!(%server, away_s, "another server is up again");
                }
            }
            Some(News::Down(reason)) => {
                let (server, reason) = (self.name(server), self.in_words(server, reason));
                tracing::warn!(%server, reason, "another server is down: this one keeps the writes that it misses");
            }
            None => {}
        }
    }

    /// The moment at which a call begins, for [`Peers::learn`].
    pub(crate) fn begin(&self) -> Duration {
        self.now()
    }

    /// Why a server is thought to be up or not, in words that follow its name.
    pub(crate) fn in_words(&self, server: ServerIndex, reason: Reason) -> String {
        match self.addresses.current(server) {
            Ok(_) => reason.to_string(),
            Err(error) => format!("{reason} ({error})"),
        }
    }

    /// Pings a server whenever it has been silent for an interval, until dropped.
    pub(crate) async fn watch(self: Rc<Self>, server: ServerIndex) {
        loop {
            let heard = self.detector.borrow().view(server).heard;
            let due = self.start + heard + self.ping_interval;
            if Instant::now() < due {
                sleep_until(due).await;
                continue;
            }
            let next = Instant::now() + self.ping_interval;
            // The failure detector learns from the call itself, so the answer does not matter.
            let _ = self.ask(server, Ask::Ping, next).await;
            if !self.is_up(server) {
                self.addresses.look_again(server);
            }
            sleep_until(next).await;
        }
    }
}

/// The report on a server whose answer does not fit the question.
pub(crate) fn another_question() -> OwnerAnswer {
    OwnerAnswer::Refused(Refusal::Invalid("answered another question".into()))
}

/// The same error in the words for clients.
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

/// Translates the end of a call for the failure detector.
fn outcome(failure: Option<&CallError>) -> CallEnd {
    match failure {
        None | Some(CallError::Malformed(_) | CallError::Restarted | CallError::LongAnswer) => {
            CallEnd::Answered
        }
        Some(CallError::NoStream { port, .. }) => CallEnd::NoStream { port: *port },
        Some(
            CallError::TimedOut
            | CallError::NoAddress(_)
            | CallError::Silent(_)
            | CallError::Absent(_)
            | CallError::Broken(_)
            | CallError::Ended,
        ) => CallEnd::Unanswered,
        Some(
            CallError::Full | CallError::Overloaded { .. } | CallError::TooLong { .. } | CallError::Closed,
        ) => CallEnd::SaysNothing,
    }
}
