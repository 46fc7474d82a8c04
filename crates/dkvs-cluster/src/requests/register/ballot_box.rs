//! Collects the votes of one phase of Paxos for its proposer.
//!
//! ```text
//!   the own commit is done ──┐
//!   B has answered ──────────┼──> ballot box ──> proposer
//!   C has answered ──────────┘
//! ```
//! No vote needs a future or a channel of its own. Each phase has a new box, and only its proposer keeps the box alive.
//! So a late vote cannot count in another phase, and no request is retried once the phase has ended.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use dkvs_core::register::proposer::{Promise, Proposer};
use dkvs_core::ring::groups::{Group, GroupId};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::register::{Vote, Voted};
use dkvs_proto::page::PageId;
use dkvs_proto::register::Accepted;
use tokio::time::Instant;

/// The request of one phase, and the votes that the proposer has not consumed yet.
pub(super) struct BallotBox {
    pub(super) group: GroupId,
    pub(super) asked: Vote,
    /// The deadline of the attempt.
    pub(super) deadline: Instant,
    votes: RefCell<VecDeque<(ServerIndex, Voted)>>,
    /// The minimum number of further votes that a quorum needs.
    missing: Cell<usize>,
    proposer: Cell<Option<Waker>>,
}

impl BallotBox {
    pub(super) fn new(group: &Group, asked: Vote, deadline: Instant) -> Rc<Self> {
        Rc::new(Self {
            group: group.id,
            asked,
            deadline,
            votes: RefCell::new(VecDeque::with_capacity(group.owners.len())),
            missing: Cell::new(group.settled().needed()),
            proposer: Cell::new(None),
        })
    }

    /// Adds an owner's vote. An acceptance that cannot complete a quorum does not wake the proposer.
    pub(super) fn cast(&self, owner: ServerIndex, voted: Voted) {
        self.missing.update(|missing| missing.saturating_sub(1));
        let may_end_phase = self.missing.get() == 0 || !matches!(voted, Voted::Accepted);
        self.votes.borrow_mut().push_back((owner, voted));
        if may_end_phase && let Some(proposer) = self.proposer.take() {
            proposer.wake();
        }
    }

    /// Takes the oldest vote, or waits for one. Poll it before a timer, because not every vote wakes the task.
    pub(super) fn next(&self) -> impl Future<Output = (ServerIndex, Voted)> {
        poll_fn(|cx| {
            if let Some(vote) = self.votes.borrow_mut().pop_front() {
                return Poll::Ready(vote);
            }
            self.proposer.set(Some(cx.waker().clone()));
            Poll::Pending
        })
    }
}

/// Passes a vote on to its proposer. An owner whose state has one of the `lost_roots` counts as failed.
pub(super) fn report(
    proposer: &mut Proposer<'_, Accepted>,
    owner: ServerIndex,
    voted: Voted,
    lost_roots: &[PageId],
) {
    match voted {
        Voted::Promised { ballot, state, floor } => {
            let state = Accepted::read(state).ok().filter(|state| Some(state.head().ballot) == ballot);
            let is_lost =
                |state: &Accepted| state.descriptor().is_some_and(|it| lost_roots.contains(&it.root.id));
            proposer.promised(owner, Promise { ballot, state: state.filter(|state| !is_lost(state)), floor });
        }
        Voted::Accepted => proposer.accepted(owner),
        Voted::TooLate(_) => proposer.outbid(),
        Voted::Refused(_) | Voted::Behind => proposer.failed(owner),
    }
}
