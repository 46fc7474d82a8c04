//! The gate through which requests enter at the moment.
//!
//! There is one [`Gate`] for each ring. Another one takes its place when servers come or go. After a start, requests
//! wait before the gate until the server knows that its disk is the right one ([`crate::upkeep::restored`]).

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use dkvs_net::{Arrived, Reply, Service, Socket};
use dkvs_proto::message::Request;
use dkvs_proto::message::replica::{Ask, ReplicaRequest};
use dkvs_storage::Store;
use tokio_util::sync::CancellationToken;

use crate::gate::Gate;

/// The gate of the present ring.
pub(crate) struct Present<S: Socket, T> {
    gate: RefCell<Rc<Gate<S, T>>>,
    /// Whether requests may enter. After a start they wait for [`crate::upkeep::restored`].
    is_open: Cell<bool>,
    opened: CancellationToken,
}

impl<S: Socket, T: Store> Present<S, T> {
    pub(crate) fn new(gate: Rc<Gate<S, T>>) -> Self {
        Self { gate: RefCell::new(gate), is_open: Cell::new(false), opened: CancellationToken::new() }
    }

    pub(crate) fn gate(&self) -> Rc<Gate<S, T>> {
        self.gate.borrow().clone()
    }

    /// Lets requests enter, also those that wait.
    pub(crate) fn open(&self) {
        self.is_open.set(true);
        self.opened.cancel();
    }

    /// Puts another gate in its place. Requests under way go on there.
    pub(crate) fn replace(&self, next: Rc<Gate<S, T>>) {
        let before = self.gate.replace(next.clone());
        before.requests.go_on_in(&next.requests);
    }
}

impl<S: Socket, T: Store> Service for Present<S, T> {
    fn handle(self: &Rc<Self>, arrived: Arrived, reply: Reply) {
        let gate = self.gate();
        if self.is_open.get() || is_for_closed(&arrived.request) {
            return gate.handle(arrived, reply);
        }
        let present = self.clone();
        gate.spawn(async move {
            present.opened.cancelled().await;
            present.gate().handle(arrived, reply);
        });
    }
}

/// Whether a server answers this before it is open: no record comes to other servers by it.
fn is_for_closed(request: &Request) -> bool {
    match request {
        Request::Client(_) => false,
        Request::Admin(_) => true,
        Request::Replica(ReplicaRequest { ask, .. }) => {
            matches!(ask, Ask::Ping | Ask::Vote { .. }) || ask.is_for_any_ring()
        }
    }
}
