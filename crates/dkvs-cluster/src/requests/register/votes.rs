//! Sends the proposer's questions to the other acceptors. Those of one tick share messages.
//!
//! A message stays under way after its quorum is reached. So a slow acceptor gets the state too, and its refusal ends
//! the round, which would otherwise go on without it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Capacity, Extension, Packed, Packer, others_first};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::pages::Delta;
use dkvs_proto::message::register::{Phase, Purpose, RegisterAsk, Vote, Voted};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::page::total_len;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::{CALL_MAX, Registers};
use crate::shared::deadline::CallDeadline;

/// Bytes of a message with long questions, so that it fits a link.
const LONG_LEN_MAX: usize = 256 << 10;

/// Most questions in a message.
pub(super) const VOTES_MAX: usize = 128;

/// Bytes of a question or its answer beside the name and the state.
const PREPARE_LEN: usize = 42;
const ACCEPT_LEN: usize = 7;
const DELTA_LEN: usize = 24;
const PAGE_LEN: usize = 5;

/// Limits for the messages under way to one acceptor. One that is down gets a few, to notice its return.
pub(super) const BYTES_MAX: usize = 64 << 20;
const MESSAGES_MAX: usize = 256;
const MESSAGES_WHILE_DOWN_MAX: usize = 2;

/// The pause before a question is asked again.
const RETRY: Duration = Duration::from_millis(10);

/// The questions for one other acceptor.
#[derive(Default)]
pub(super) struct VoteOutbox {
    /// The messages of this tick. Promises seldom wait for a sync, so the key keeps them apart from proposals.
    open: RefCell<Packer<bool, Question>>,
    messages: Cell<usize>,
    bytes: Cell<usize>,
    /// Whether it has failed a client or this server since its last vote. No client is redirected to it then.
    pub(super) is_suspected: Cell<bool>,
}

struct Question {
    vote: Vote,
    /// Its attempt waits until then.
    deadline: Instant,
    answer: oneshot::Sender<Voted>,
}

impl Registers {
    /// Asks an acceptor, and again after a failure that may pass. Only the caller's timeout ends that.
    pub(super) async fn ask(self: &Rc<Self>, to: ServerIndex, mut vote: Vote, deadline: Instant) -> Voted {
        loop {
            if let Some(answer) = self.post(to, vote.clone(), deadline)
                && let Ok(voted) = answer.await
            {
                if voted != Voted::Behind {
                    return voted;
                }
                // The acceptor keeps the pages, or pulls them.
                if let Phase::AcceptPages(purpose, state, _) = vote.phase {
                    vote.phase = accept_phase(purpose, state, None);
                }
            }
            if let Err(refusal) = self.check() {
                return Voted::Refused(refusal);
            }
            sleep(RETRY).await;
        }
    }

    /// Adds a question to this tick's messages. `None` if too much is under way.
    fn post(
        self: &Rc<Self>,
        to: ServerIndex,
        vote: Vote,
        deadline: Instant,
    ) -> Option<oneshot::Receiver<Voted>> {
        let outbox = &self.outboxes[to.as_usize()];
        let (is_accept, len) = match &vote.phase {
            Phase::Prepare { .. } => (false, vote.name.len() + PREPARE_LEN),
            Phase::Accept(state) | Phase::AcceptFor(_, state) => {
                (true, vote.name.len() + state.len() + ACCEPT_LEN)
            }
            Phase::AcceptPages(_, state, delta) => {
                let pages_len = total_len(&delta.pages) + PAGE_LEN * delta.pages.len();
                (true, vote.name.len() + state.len() + ACCEPT_LEN + DELTA_LEN + pages_len)
            }
        };
        let messages_max = if self.owners.peers.is_up(to) { MESSAGES_MAX } else { MESSAGES_WHILE_DOWN_MAX };
        if outbox.messages.get() >= messages_max || outbox.bytes.get() + len > BYTES_MAX {
            return None;
        }
        outbox.bytes.set(outbox.bytes.get() + len);
        self.metrics.vote_bytes.set(outbox.bytes.get());
        let mut open = outbox.open.borrow_mut();
        if open.is_empty() {
            self.spawn(self.clone().flush(to));
        }
        let datagram = self.owners.peers.endpoint.batch_capacity();
        let capacity = Capacity { items: VOTES_MAX, long_bytes: LONG_LEN_MAX, ..datagram };
        let (answer, answered) = oneshot::channel();
        open.add(is_accept, Question { vote, deadline, answer }, len, capacity);
        Some(answered)
    }

    async fn flush(self: Rc<Self>, to: ServerIndex) {
        others_first().await;
        let outbox = &self.outboxes[to.as_usize()];
        let messages = outbox.open.take().into_iter();
        outbox.messages.set(outbox.messages.get() + messages.len());
        messages.map(|message| self.send(to, message)).collect::<FuturesUnordered<_>>().count().await;
    }

    /// A question that gets no answer here is asked again.
    async fn send(&self, to: ServerIndex, Packed { items, bytes: len, .. }: Packed<bool, Question>) {
        let outbox = &self.outboxes[to.as_usize()];
        let awaited_until = items.iter().map(|question| question.deadline).max();
        let (votes, waiting): (Vec<_>, Vec<_>) =
            items.into_iter().map(|question| (question.vote, question.answer)).unzip();
        let names: Vec<Bytes> = votes.iter().map(|vote| vote.name.clone()).collect();
        let ask = Ask::Register(RegisterAsk::Votes { count: self.told_to(to, self.vote_count()), votes });
        let asked_at = Instant::now();
        // A slow acceptor must neither count as down, nor get the states again.
        let extension = Some(Extension { step: CALL_MAX, limit: asked_at + self.config.timeout_max });
        // The path to a distant one may be narrow, and a second copy of a state would only lengthen its queue.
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
            Ok(ReplicaAnswer::Voted { count, votes }) if votes.len() == names.len() => {
                self.owners.replica.hear_counter(count);
                votes
            }
            Err(OwnerAnswer::Refused(
                refusal @ (Refusal::NoVote | Refusal::Storage(_) | Refusal::Invalid(_)),
            )) => {
                vec![Voted::Refused(refusal); names.len()]
            }
            Ok(_) | Err(_) => return,
        };
        for ((voted, name), waiting) in answers.into_iter().zip(names).zip(waiting) {
            match &voted {
                Voted::Refused(Refusal::Overloaded | Refusal::WrongRing { .. }) => continue,
                Voted::Refused(Refusal::Damaged) => {}
                Voted::Refused(_) | Voted::Behind => outbox.is_suspected.set(true),
                Voted::TooLate(later) => {
                    outbox.is_suspected.set(false);
                    self.rounds.borrow_mut().measured(asked_at.elapsed());
                    self.outbid(self.group(&name), *later);
                }
                Voted::Promised { .. } | Voted::Accepted => outbox.is_suspected.set(false),
            }
            // The quorum may have been reached.
            let _ = waiting.send(voted);
        }
    }
}

/// The second phase, in the oldest form that can carry it.
pub(super) fn accept_phase(purpose: Option<Purpose>, state: Bytes, delta: Option<Delta>) -> Phase {
    match (purpose, delta) {
        (_, Some(delta)) => Phase::AcceptPages(purpose, state, Box::new(delta)),
        (Some(purpose), None) => Phase::AcceptFor(purpose, state),
        (None, None) => Phase::Accept(state),
    }
}
