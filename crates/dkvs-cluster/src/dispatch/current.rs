//! Switches requests to a new [`Dispatcher`] when the view changes, and holds them back at startup until
//! [`crate::membership::rollback_detection`] lets the server serve, which *opens* it. That check finds a disk that was
//! restored from an older copy.
//!
//! A request may be the first news that the next view is decided. It then waits until the server has entered that view.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use dkvs_auth::Role;
use dkvs_core::ring::RingId;
use dkvs_net::{Arrived, Responder, Service};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure};
use dkvs_proto::message::register::RegisterAsk;
use dkvs_proto::message::replica::{Ask, ReplicaRequest};
use dkvs_proto::message::{Answer, Refusal, Request};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::dispatch::Dispatcher;
use crate::dispatch::stop_notice::StopNotice;
use crate::shared::peers::far::AWAITS_VIEWS;

/// How often a held request checks whether it should be refused.
const POLL: Duration = Duration::from_millis(500);

/// Requests are held only for this long after the start. Rollback detection usually takes a few round trips, or a
/// second if a peer is down.
const HOLD_MAX: Duration = Duration::from_secs(3);

pub(crate) struct CurrentDispatcher {
    dispatcher: RefCell<Rc<Dispatcher>>,
    /// False until rollback detection has heard all peers that are up.
    is_open: Cell<bool>,
    opened: CancellationToken,
    pub(crate) notice: StopNotice,
}

impl CurrentDispatcher {
    pub(crate) fn new(dispatcher: Rc<Dispatcher>) -> Self {
        Self {
            dispatcher: RefCell::new(dispatcher),
            is_open: Cell::new(false),
            opened: CancellationToken::new(),
            notice: StopNotice::new(),
        }
    }

    pub(crate) fn dispatcher(&self) -> Rc<Dispatcher> {
        self.dispatcher.borrow().clone()
    }

    /// Releases the waiting requests, and admits all later ones.
    pub(crate) fn open(&self) {
        self.is_open.set(true);
        self.opened.cancel();
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.get()
    }

    /// Waits until requests are admitted. Fails if the server has long been waiting for its peers. Held requests would
    /// otherwise use up its capacity, so it could not answer the servers that wait for it in turn.
    async fn until_open(&self) -> Result<(), Refusal> {
        while !self.is_open() {
            let peers = self.dispatcher().owners.peers.clone();
            if peers.far.are_views_overdue() {
                return Err(Refusal::Storage(AWAITS_VIEWS.into()));
            }
            if peers.now() > HOLD_MAX && peers.far.views_awaited_since.get().is_none() {
                return Err(Refusal::Overloaded);
            }
            let _ = timeout(POLL, self.opened.cancelled()).await;
        }
        Ok(())
    }

    /// Installs the dispatcher of the next ring. Puts in flight continue in its coordinator.
    pub(crate) fn replace(&self, next: Rc<Dispatcher>) {
        let before = self.dispatcher.replace(next.clone());
        before.coordinator.hand_over_to(&next.coordinator);
    }
}

impl Service for CurrentDispatcher {
    fn handle(self: &Rc<Self>, arrived: Arrived, reply: Responder) {
        self.notice.note(&arrived.request);
        let dispatcher = self.dispatcher();
        // If the caller uses the ring of the view that this server has voted for, that view is decided.
        if let Some(view) = ring_of(&arrived).and_then(|ring| dispatcher.membership.views.accepted_as(ring))
            && dispatcher.owners.peers.check().is_ok()
        {
            let current = self.clone();
            let old = dispatcher.clone();
            return dispatcher.spawn(async move {
                if old.membership.views.learn(view).await.is_ok() {
                    old.owners.peers.over.cancelled().await;
                }
                current.opened.cancelled().await;
                current.dispatcher().handle(arrived, reply);
            });
        }
        if self.is_open() || is_safe_before_open(&arrived.request) {
            return dispatcher.handle(arrived, reply);
        }
        let current = self.clone();
        dispatcher.spawn(async move {
            match current.until_open().await {
                Ok(()) => current.dispatcher().handle(arrived, reply),
                Err(refusal) => current.dispatcher().refuse(&arrived.request, refusal, reply),
            }
        });
    }

    /// Only edits get a refusal from a stopping server, because clients may repeat all other writes at another server.
    fn refusal_at_stop(&self, request: &Request) -> Option<Answer> {
        let is_edit = matches!(request, Request::Client(ClientRequest::Edit(_)));
        // After the grace period, this may be a retransmission of an edit that was cut short.
        if !is_edit || self.dispatcher().coordinator.stopping.is_cancelled() {
            return None;
        }
        Some(Answer::Client(ClientAnswer::Failed(Failure::Refused(Refusal::Stopping))))
    }
}

/// The id of the ring that the caller uses. `None` unless the caller's role may change the membership, because only
/// such a caller is trusted about a new view.
fn ring_of(arrived: &Arrived) -> Option<RingId> {
    let ring = match &arrived.request {
        // These requests must not wait for a view to be stored, so that they are answered even while the disk hangs.
        Request::Replica(request) if request.ask.is_for_any_ring() => return None,
        Request::Replica(request) => request.ring,
        Request::Client(ClientRequest::Put(put, _)) => put.ring,
        Request::Client(ClientRequest::Get(get, _)) => get.ring,
        Request::Client(ClientRequest::Edit(edit)) => edit.ring,
        Request::Client(ClientRequest::Read(read)) => read.ring,
        Request::Client(ClientRequest::ReadMany(read)) => read.ring,
        Request::Client(ClientRequest::ReadRegisters(read)) => read.ring,
        Request::Client(ClientRequest::Barrier(barrier)) => barrier.ring,
        Request::Client(ClientRequest::Propose(propose)) => propose.ring,
        Request::Client(ClientRequest::List(list, _)) => list.ring,
        Request::Client(ClientRequest::ReadRun(read)) => read.list.ring,
        Request::Client(ClientRequest::WriteRun(run)) => run.ring,
        Request::Client(ClientRequest::ReadRange(range)) => range.ring,
        Request::Client(ClientRequest::Watch(watch)) => watch.ring,
        Request::Client(
            ClientRequest::FrontEnd(_)
            | ClientRequest::CheckContext { .. }
            | ClientRequest::ReadPages(_)
            | ClientRequest::WritePages(..)
            | ClientRequest::OutcomesSoFar(_)
            | ClientRequest::LargestCollections,
        )
        | Request::Admin(_) => return None,
    };
    if arrived.role < Role::Admin {
        return None;
    }
    Some(ring)
}

/// Whether a request is safe before rollback detection ends: it cannot spread a record to other servers. Servers
/// that start together are each other's witnesses, so they must tell the counters that they have stored.
fn is_safe_before_open(request: &Request) -> bool {
    match request {
        Request::Client(_) => false,
        Request::Admin(_) => true,
        Request::Replica(ReplicaRequest { ask, .. }) => {
            matches!(ask, Ask::Ping | Ask::Vote { .. } | Ask::Register(RegisterAsk::CountOf(_)))
                || ask.is_for_any_ring()
        }
    }
}
