//! The server's state for one caller's [link](crate::link): the answers to send on it, and its requests in progress.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::task::Waker;

use dkvs_metrics::{Budget, Permit};

use crate::link::local::Reply;
use crate::link::queue::SendQueue;
use crate::seal::channels::Sender;

/// The unsent answers of one link may use the clients' budget divided by this.
const BACKLOG_PART: usize = 4;

/// The most ids of long answers that a link remembers. A retransmission of an older request is executed again.
const ANSWERED_MAX: usize = 16_384;

/// The latest link of each caller, by the random id of its endpoint.
#[derive(Default)]
pub(super) struct Links(RefCell<BTreeMap<u64, Rc<Inbound>>>);

pub(super) struct Inbound {
    pub(super) sender: Sender,
    pub(super) is_local: bool,
    pub(super) queue: RefCell<SendQueue<(Reply, Option<Permit>)>>,
    /// The ids of requests that came in datagrams, and whose long answers were queued here. Their retransmissions only
    /// get the reply `Working`.
    answered: RefCell<BTreeSet<u64>>,
    /// Requests of this link that hold a part of the budget.
    pub(super) in_progress: Cell<usize>,
    /// Whether answers are unsent. A graceful shutdown waits for them.
    pub(super) is_sending: Cell<bool>,
    is_closed: Cell<bool>,
    pub(super) task: Cell<Option<Waker>>,
}

/// A request that came on a link.
pub(super) struct OnLink {
    pub(super) link: Rc<Inbound>,
    pub(super) is_short_only: bool,
    permit: Option<Permit>,
}

impl Links {
    /// Sends the caller's long answers on this link from now on.
    pub(super) fn register(&self, link: &Rc<Inbound>) {
        self.0.borrow_mut().insert(link.sender.session, link.clone());
    }

    /// Drops the answers of a link whose task has ended, and all later ones.
    pub(super) fn close(&self, link: &Rc<Inbound>) {
        link.is_closed.set(true);
        link.queue.take();
        let links = &mut *self.0.borrow_mut();
        if links.get(&link.sender.session).is_some_and(|latest| Rc::ptr_eq(latest, link)) {
            links.remove(&link.sender.session);
        }
    }

    pub(super) fn of(&self, sender: Sender) -> Option<Rc<Inbound>> {
        self.0.borrow().get(&sender.session).filter(|link| link.sender == sender).cloned()
    }
}

impl Inbound {
    pub(super) fn new(sender: Sender, is_local: bool) -> Rc<Self> {
        let (queue, answered, in_progress, is_sending, is_closed, task) = Default::default();
        Rc::new(Self { sender, is_local, queue, answered, in_progress, is_sending, is_closed, task })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    /// Whether the link's caller keeps up with reading its answers.
    pub(super) fn has_capacity(&self, budget: &Budget) -> bool {
        self.queue.borrow().len() <= budget.limit() / BACKLOG_PART
    }

    /// Whether the answer to the datagram request `id` was queued here. Forgets the ids below `oldest`, which the
    /// caller has acknowledged.
    pub(super) fn has_answer(&self, id: u64, oldest: u64) -> bool {
        let answered = &mut *self.answered.borrow_mut();
        while answered.first().is_some_and(|&first| first < oldest || answered.len() >= ANSWERED_MAX) {
            answered.pop_first();
        }
        answered.contains(&id)
    }

    pub(super) fn keep_answered(&self, id: u64) {
        self.answered.borrow_mut().insert(id);
    }

    /// Queues a reply. Returns true if the link had nothing to send before.
    pub(super) fn push(&self, len: usize, reply: Reply, permit: Option<Permit>) -> bool {
        if self.is_closed() {
            return false;
        }
        self.queue.borrow_mut().push(len, (reply, permit));
        self.wake();
        !self.is_sending.replace(true)
    }

    fn wake(&self) {
        self.task.take().into_iter().for_each(Waker::wake);
    }
}

impl OnLink {
    pub(super) fn new(link: &Rc<Inbound>, is_short_only: bool) -> Self {
        Self { link: link.clone(), is_short_only, permit: None }
    }

    pub(super) fn hold(&mut self, budget: &Budget, len: usize) -> bool {
        self.permit = budget.try_take(len.min(budget.limit()));
        self.link.in_progress.set(self.link.in_progress.get() + usize::from(self.permit.is_some()));
        self.permit.is_some()
    }
}

impl Drop for OnLink {
    fn drop(&mut self) {
        if self.permit.is_some() {
            self.link.in_progress.set(self.link.in_progress.get() - 1);
            self.link.wake();
        }
    }
}
