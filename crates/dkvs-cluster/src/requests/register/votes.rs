//! Sends the proposer's *questions*, its prepare and accept requests, to the other acceptors. The questions of one tick
//! share messages and a task.
//!
//! A message stays in flight after its quorum is reached. So a slow acceptor receives the state too, and a late refusal
//! still ends the proposer's round. Otherwise the proposer would keep a round that this acceptor has outbid, and go on
//! without its votes.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use dkvs_core::ring::groups::GroupId;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Capacity, Extension, Packed, Packer, others_first};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::register::{Phase, RegisterAsk, Vote, Voted};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::page::total_len;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use super::ballot_box::BallotBox;
use super::{CALL_MAX, Registers};
use crate::shared::deadline::CallDeadline;

/// The size limit of a message with long questions, so that it fits a link.
const LONG_LEN_MAX: usize = 256 << 10;

/// Most questions in a message.
pub(super) const VOTES_MAX: usize = 128;

/// The encoding overhead of a question or its answer, excluding the name and the state.
const PREPARE_LEN: usize = 42;
const ACCEPT_LEN: usize = 7;
const DELTA_LEN: usize = 24;
const PAGE_LEN: usize = 5;

/// Limits for the messages in flight to one acceptor. An acceptor that is down still gets a few, so that its return is
/// noticed.
pub(super) const BYTES_MAX: usize = 64 << 20;
const MESSAGES_MAX: usize = 256;
const MESSAGES_WHILE_DOWN_MAX: usize = 2;

/// The pause between two batches of questions that are asked again.
const RETRY: Duration = Duration::from_millis(10);

/// The questions that have not been sent yet, for all acceptors.
#[derive(Default)]
pub(super) struct UnsentQuestions {
    /// The messages of this tick.
    open: RefCell<Packer<Lane, (Vote, Question)>>,
    /// The questions that are sent again after [`RETRY`].
    failed: RefCell<Vec<Question>>,
}

/// The messages in flight to one other acceptor.
#[derive(Default)]
pub(super) struct VoteOutbox {
    messages: Cell<usize>,
    bytes: Cell<usize>,
    /// Whether the acceptor has failed a client or this server since its last vote. Clients are not redirected to a
    /// suspected acceptor.
    pub(super) is_suspected: Cell<bool>,
}

/// What the questions of a message have in common.
#[derive(PartialEq)]
struct Lane {
    to: ServerIndex,
    /// Promises seldom wait for a sync, so they travel apart from proposals.
    is_accept: bool,
}

/// Asks one acceptor for its vote in one phase.
struct Question {
    to: ServerIndex,
    group: GroupId,
    /// The deadline of the question's attempt.
    deadline: Instant,
    /// Receives the vote. The box is dropped once the phase has ended.
    ballot_box: Weak<BallotBox>,
    /// Whether the acceptor has answered `Behind`, because it lacks the tree that the proposal builds on. It keeps the
    /// proposal's pages or pulls them, so they are not sent again.
    is_behind: bool,
}

/// A message that is about to leave.
struct VoteMessage {
    to: ServerIndex,
    votes: Vec<Vote>,
    /// The bookkeeping for each entry of `votes`.
    questions: Vec<Question>,
    len: usize,
}

impl Registers {
    /// Requests an acceptor's vote. Retries after transient failures, until the vote is in the ballot box or the box is
    /// dropped.
    pub(super) fn ask(self: &Rc<Self>, to: ServerIndex, ballot_box: &Rc<BallotBox>) {
        let BallotBox { group, deadline, .. } = **ballot_box;
        self.post(Question { to, group, deadline, ballot_box: Rc::downgrade(ballot_box), is_behind: false });
    }

    /// Adds a question to this tick's messages, or defers it if too much is in flight to its acceptor.
    fn post(self: &Rc<Self>, question: Question) {
        let Some(vote) = question.to_vote() else { return };
        let to = question.to;
        let outbox = &self.outboxes[to.as_usize()];
        let len = encoded_len(&vote);
        let messages_max = if self.owners.peers.is_up(to) { MESSAGES_MAX } else { MESSAGES_WHILE_DOWN_MAX };
        if outbox.messages.get() >= messages_max || outbox.bytes.get() + len > BYTES_MAX {
            return self.ask_again(question);
        }
        outbox.bytes.set(outbox.bytes.get() + len);
        self.metrics.vote_bytes.set(outbox.bytes.get());
        let mut open = self.unsent.open.borrow_mut();
        if open.is_empty() {
            self.spawn(self.clone().flush());
        }
        let datagram = self.owners.peers.endpoint.batch_capacity();
        let capacity = Capacity { items: VOTES_MAX, long_bytes: LONG_LEN_MAX, ..datagram };
        let is_accept = !matches!(vote.phase, Phase::Prepare { .. });
        open.add(Lane { to, is_accept }, (vote, question), len, capacity);
    }

    fn ask_again(self: &Rc<Self>, question: Question) {
        let Some(ballot_box) = question.ballot_box.upgrade() else { return };
        if let Err(refusal) = self.check() {
            return ballot_box.cast(question.to, Voted::Refused(refusal));
        }
        let mut failed = self.unsent.failed.borrow_mut();
        if failed.is_empty() {
            self.spawn(self.clone().post_failed());
        }
        failed.push(question);
    }

    async fn post_failed(self: Rc<Self>) {
        sleep(RETRY).await;
        for question in self.unsent.failed.take() {
            self.post(question);
        }
    }

    async fn flush(self: Rc<Self>) {
        // The other tasks of this tick may still add questions.
        others_first().await;
        let mut calls = FuturesUnordered::new();
        for Packed { key: Lane { to, .. }, items, bytes: len, .. } in self.unsent.open.take() {
            self.outboxes[to.as_usize()].messages.update(|messages| messages + 1);
            let (votes, questions) = items.into_iter().unzip();
            // Boxed, because the set moves its futures several times.
            calls.push(Box::pin(self.send(VoteMessage { to, votes, questions, len })));
        }
        while calls.next().await.is_some() {}
    }

    async fn send(self: &Rc<Self>, VoteMessage { to, votes, questions, len }: VoteMessage) {
        let outbox = &self.outboxes[to.as_usize()];
        let awaited_until = questions.iter().map(|question| question.deadline).max();
        let ask = Ask::Register(RegisterAsk::Votes { count: self.vote_count_for(to), votes });
        let asked_at = Instant::now();
        // Extend the deadline for a slow acceptor, so that it is neither marked as down nor sent the states again.
        let extension = Some(Extension { step: CALL_MAX, limit: asked_at + self.config.timeout_max });
        // The path to a distant acceptor may have little bandwidth, and a second copy of a state would only lengthen
        // its queue. So such a call lasts as long as any of its questions is awaited.
        let awaited_until = match awaited_until {
            Some(until) if self.owners.peers.is_distant(to) => until,
            Some(_) | None => asked_at,
        };
        let deadline = CallDeadline { at: awaited_until.max(asked_at + CALL_MAX), extension };
        let answer = self.owners.peers.ask(to, ask, deadline).await;
        outbox.messages.set(outbox.messages.get() - 1);
        outbox.bytes.set(outbox.bytes.get() - len);
        self.metrics.vote_bytes.set(outbox.bytes.get());
        let answers = match answer {
            Ok(ReplicaAnswer::Voted { count, votes }) if votes.len() == questions.len() => {
                self.owners.replica.hear_counter(count);
                votes
            }
            Err(OwnerAnswer::Refused(
                refusal @ (Refusal::NoVote | Refusal::Storage(_) | Refusal::Invalid(_)),
            )) => {
                vec![Voted::Refused(refusal); questions.len()]
            }
            Ok(_) | Err(_) => return questions.into_iter().for_each(|question| self.ask_again(question)),
        };
        for (question, voted) in questions.into_iter().zip(answers) {
            self.hear_vote(question, voted, asked_at);
        }
    }

    fn hear_vote(self: &Rc<Self>, question: Question, voted: Voted, asked_at: Instant) {
        let outbox = &self.outboxes[question.to.as_usize()];
        match &voted {
            Voted::Refused(Refusal::Overloaded | Refusal::WrongRing { .. }) => {
                return self.ask_again(question);
            }
            // One corrupt register is no reason to suspect the acceptor.
            Voted::Refused(Refusal::Damaged) => {}
            Voted::Refused(_) => outbox.is_suspected.set(true),
            Voted::Behind => {
                outbox.is_suspected.set(true);
                return self.ask_again(Question { is_behind: true, ..question });
            }
            Voted::TooLate(later) => {
                outbox.is_suspected.set(false);
                self.rounds.borrow_mut().measured(asked_at.elapsed());
                self.outbid(question.group, *later);
            }
            Voted::Promised { .. } | Voted::Accepted => outbox.is_suspected.set(false),
        }
        if let Some(ballot_box) = question.ballot_box.upgrade() {
            ballot_box.cast(question.to, voted);
        }
    }
}

impl Question {
    /// The question as it is sent. `None` if the phase has ended.
    fn to_vote(&self) -> Option<Vote> {
        let ballot_box = self.ballot_box.upgrade()?;
        let Vote { name, phase } = &ballot_box.asked;
        let mut phase = phase.clone();
        if let Phase::Accept { delta, .. } = &mut phase {
            delta.take_if(|_| self.is_behind);
        }
        Some(Vote { name: name.clone(), phase })
    }
}

/// The bytes that a question or its answer adds to a message.
fn encoded_len(Vote { name, phase }: &Vote) -> usize {
    match phase {
        Phase::Prepare { .. } => name.len() + PREPARE_LEN,
        Phase::Accept { state, delta: None, .. } => name.len() + state.len() + ACCEPT_LEN,
        Phase::Accept { state, delta: Some(delta), .. } => {
            let pages_len = total_len(&delta.pages) + PAGE_LEN * delta.pages.len();
            name.len() + state.len() + ACCEPT_LEN + DELTA_LEN + pages_len
        }
    }
}
