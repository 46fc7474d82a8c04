//! The gate through which requests enter at the moment.
//!
//! There is one [`Dispatcher`] for each ring. Another one takes its place when servers come or go. After a start, requests
//! wait before the gate until the server knows that its disk is the right one ([`crate::rollback_detection`]).

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use dkvs_net::{Arrived, Responder, Service, Socket};
use dkvs_proto::message::Request;
use dkvs_proto::message::replica::{Ask, ReplicaRequest};
use dkvs_storage::Store;
use tokio_util::sync::CancellationToken;

use crate::dispatch::Dispatcher;

/// The gate of the present ring.
pub(crate) struct CurrentDispatcher<S: Socket, T> {
    dispatcher: RefCell<Rc<Dispatcher<S, T>>>,
    /// Whether requests may enter. After a start they wait for [`crate::rollback_detection`].
    is_open: Cell<bool>,
    opened: CancellationToken,
}

impl<S: Socket, T: Store> CurrentDispatcher<S, T> {
    pub(crate) fn new(dispatcher: Rc<Dispatcher<S, T>>) -> Self {
        Self {
            dispatcher: RefCell::new(dispatcher),
            is_open: Cell::new(false),
            opened: CancellationToken::new(),
        }
    }

    pub(crate) fn dispatcher(&self) -> Rc<Dispatcher<S, T>> {
        self.dispatcher.borrow().clone()
    }

    /// Lets requests enter, also those that wait.
    pub(crate) fn open(&self) {
        self.is_open.set(true);
        self.opened.cancel();
    }

    /// Puts another gate in its place. Requests under way go on there.
    pub(crate) fn replace(&self, next: Rc<Dispatcher<S, T>>) {
        let before = self.dispatcher.replace(next.clone());
        before.coordinator.go_on_in(&next.coordinator);
    }
}

impl<S: Socket, T: Store> Service for CurrentDispatcher<S, T> {
    fn handle(self: &Rc<Self>, arrived: Arrived, reply: Responder) {
        let dispatcher = self.dispatcher();
        if self.is_open.get() || is_for_closed(&arrived.request) {
            return dispatcher.handle(arrived, reply);
        }
        let current = self.clone();
        dispatcher.spawn(async move {
            current.opened.cancelled().await;
            current.dispatcher().handle(arrived, reply);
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
