//! The direct read, for one key or many: the client asks a quorum of the owners itself, through `FuturesUnordered`.
//!
//! A message costs about as much as the work for a key, so keys that go to the same owner share messages. An owner
//! leaves out the copies that do not fit its answer. While recent values have been long, each value is requested in a
//! message of its own.
//!
//! Ranges and listings have [a simpler loop](super::scan), with one quorum and one message for each owner. Gets cannot
//! use it: here each key has its own quorum, and is hedged, fails over and finishes independently of the other keys in
//! its message.
//!
//! A read is *hedged* by asking one more owner if an answer is late. `Rules` has what differs between quorum keys and
//! registers.

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::LenEstimate;
use dkvs_net::{CallError, CallOptions, Capacity, Packed, Packer};
use dkvs_proto::message::Answer;
use dkvs_proto::message::client::ClientRequest;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::hedging::{Event, next_event};
use crate::driver::Driver;
use crate::error::QuorumKind;
use crate::routing::snapshot::Snapshot;

/// The most bytes of a key's encoded length.
const LEN_LEN: usize = 3;

/// The rules for one kind of key.
pub(crate) trait Rules {
    /// One key's progress towards its quorum.
    type Progress;
    /// What an owner returns for a key.
    type Copy;
    /// Why an owner has returned nothing.
    type Failure;
    type Outcome;

    /// The most keys in a message, so that their copies without values fit a datagram.
    const KEYS_MAX: usize;

    fn copy_len(copy: &Self::Copy) -> usize;

    /// Starts the read of a key by calling `ask` with its first questions. An error ends the read at once.
    fn begin(&self, key: &Bytes, ask: impl FnMut(Question)) -> Result<Self::Progress, Self::Outcome>;

    /// Returns the `late` question addressed to another owner, unless the key was hedged before. `is_allowed` spends
    /// the hedge budget.
    fn hedge(
        &self,
        progress: &mut Self::Progress,
        late: Question,
        is_allowed: impl FnOnce() -> bool,
    ) -> Option<Question>;

    fn request(&self, question: Question, keys: impl Iterator<Item = Bytes>) -> ClientRequest;

    /// Decodes an answer into the copies of the message's first keys.
    fn copies(
        &self,
        owner: ServerIndex,
        answer: Result<Answer, CallError>,
    ) -> Result<Copies<Self::Copy>, Self::Failure>;

    fn count(
        &mut self,
        progress: &mut Self::Progress,
        question: Question,
        key_answer: KeyAnswer<'_, Self>,
    ) -> ReadAction<Self::Outcome>;
}

pub(crate) type Copies<C> = SmallVec<[Option<C>; 1]>;

/// What one owner is asked about a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Question {
    /// The owner to ask.
    pub owner: ServerIndex,
    /// Whether it sends its values, and not only a digest.
    pub with_values: bool,
    /// Whether the read can do without this owner.
    pub(crate) has_failover: bool,
}

/// An owner's answer about one key.
pub(crate) enum KeyAnswer<'a, R: Rules + ?Sized> {
    Copy(R::Copy),
    /// The owner cannot provide the copy now.
    Nothing,
    /// The owner may provide the copy if asked for this key alone: earlier keys have filled the answer, or this key
    /// would have delayed them.
    CutOff,
    Failed(&'a R::Failure),
}

pub(crate) enum ReadAction<O> {
    Wait,
    Ask(Question),
    /// Ask in a message without other keys.
    AskAlone(Question),
    Done(O),
}

/// A read of some keys.
pub(crate) struct DirectRead<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) keys: &'a [Bytes],
    /// The servers of this process.
    pub(crate) local: &'a [ServerIndex],
    /// The estimated length of a copy with values, from recent batches.
    pub(crate) copy_len: &'a LenEstimate,
    /// The bytes that a request for values needs in addition to its keys.
    pub(crate) command_len: usize,
    pub(crate) deadline: Instant,
    /// Whether an answer that exceeds a datagram fails its call, as in [`CallOptions`].
    pub(crate) is_short_only: bool,
}

impl DirectRead<'_> {
    /// Calls `done` once for each key, with its index, as soon as its outcome is known. The caller must hold a slot of
    /// the read window, which limits the client's reads in flight.
    pub(crate) async fn run<R: Rules>(
        self,
        driver: &Driver,
        mut rules: R,
        mut done: impl FnMut(usize, R::Outcome),
    ) {
        let datagram = Capacity { items: R::KEYS_MAX, ..driver.endpoint().batch_capacity() };
        let mut packer = Packer::default();
        let mut reads = SmallVec::<[Option<R::Progress>; 1]>::with_capacity(self.keys.len());
        for (index, key) in self.keys.iter().enumerate() {
            let begun = rules.begin(key, |question| self.pack(&mut packer, index, question, datagram));
            reads.push(begun.map_err(|outcome| done(index, outcome)).ok());
        }
        let mut left = reads.iter().flatten().count();
        driver.hedges().earn(left);
        let mut under_way = FuturesUnordered::new();
        let mut has_hedged = false;
        let watch = |call, message: Packed<Question, usize>, began, may_be_late| {
            next_event(call, may_be_late).map(move |event| (message, began, event))
        };
        while left > 0 {
            for message in std::mem::take(&mut packer) {
                let request =
                    rules.request(message.key, message.items.iter().map(|&index| self.keys[index].clone()));
                let silence = driver.silence(self.deadline.saturating_duration_since(Instant::now()));
                let options = CallOptions {
                    silence: Some(silence),
                    is_short_only: self.is_short_only,
                    ..CallOptions::until(self.deadline)
                };
                let call =
                    driver.call(self.snapshot, message.key.owner, request, options, message.key.has_failover);
                under_way.push(watch(call, message, Instant::now(), true));
            }
            let Some((message, began, event)) = under_way.next().await else { return };
            let answered = match event {
                Event::Ended(answered) => answered,
                Event::Late(call) => {
                    for &index in &message.items {
                        let hedge =
                            |progress| rules.hedge(progress, message.key, || driver.hedges().try_spend());
                        if let Some(question) = reads[index].as_mut().and_then(hedge) {
                            self.pack(&mut packer, index, question, datagram);
                            has_hedged = true;
                        }
                    }
                    under_way.push(watch(Ok(call), message, began, false));
                    continue;
                }
            };
            let Packed { key: question, items: indices, .. } = message;
            driver.window(QuorumKind::Read).heard(&answered);
            if answered.is_ok() {
                driver.note_answer(self.snapshot, question.owner, began);
            }
            let mut copies = rules.copies(question.owner, answered.map(|answered| answered.answer));
            if let Ok(copies) = &copies {
                self.learn_lengths::<R>(question, indices.len(), copies, datagram);
            }
            let asked = indices.len();
            for (position, index) in indices.into_iter().enumerate() {
                let Some(progress) = &mut reads[index] else { continue };
                match rules.count(progress, question, key_answer(&mut copies, position, asked)) {
                    ReadAction::Wait => {}
                    ReadAction::Ask(next) => self.pack(&mut packer, index, next, datagram),
                    ReadAction::AskAlone(next) => {
                        packer.add(next, index, 1, Capacity { bytes: 0, ..datagram });
                    }
                    ReadAction::Done(outcome) => {
                        reads[index] = None;
                        left -= 1;
                        done(index, outcome);
                    }
                }
            }
        }
        if has_hedged {
            let stragglers = under_way.map(|(message, began, event)| (message.key.owner, began, event));
            driver.follow_stragglers(self.snapshot, stragglers);
        }
    }

    fn pack(
        &self,
        packer: &mut Packer<Question, usize>,
        index: usize,
        question: Question,
        datagram: Capacity,
    ) {
        let capacity = if self.local.contains(&question.owner) {
            Capacity::UNLIMITED
        } else if question.with_values {
            let items = (datagram.bytes / self.copy_len.get().max(1)).clamp(1, datagram.items);
            Capacity { items, bytes: datagram.bytes.saturating_sub(self.command_len), ..datagram }
        } else {
            datagram
        };
        packer.add(question, index, LEN_LEN + self.keys[index].len(), capacity);
    }

    fn learn_lengths<R: Rules>(
        &self,
        question: Question,
        asked: usize,
        copies: &Copies<R::Copy>,
        datagram: Capacity,
    ) {
        if question.with_values && self.keys.len() > 1 && !self.local.contains(&question.owner) {
            let longest = copies.iter().flatten().map(R::copy_len).max().unwrap_or(0);
            let is_cut_off = copies.len() < asked;
            self.copy_len.saw(if is_cut_off { datagram.bytes / copies.len().max(1) } else { longest });
        }
    }
}

fn key_answer<R: Rules>(
    copies: &mut Result<Copies<R::Copy>, R::Failure>,
    position: usize,
    asked: usize,
) -> KeyAnswer<'_, R> {
    match copies {
        Ok(copies) if copies.is_empty() => KeyAnswer::Nothing,
        Ok(copies) => match copies.get_mut(position).map(Option::take) {
            Some(Some(copy)) => KeyAnswer::Copy(copy),
            Some(None) if asked == 1 => KeyAnswer::Nothing,
            Some(None) | None => KeyAnswer::CutOff,
        },
        Err(failure) => KeyAnswer::Failed(failure),
    }
}
