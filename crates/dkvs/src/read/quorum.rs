//! The quorum read, for one key or many: the client asks R owners itself.
//!
//! ```text
//!   client ──> A   values and digest ──┐
//!          ──> B   digest ─────────────┴── equal: done
//!                                          not equal: a server coordinates the get, with read repair
//! ```
//! Equal digests mean equal records, so R owners hold the values that the get returns. The client merges and writes
//! nothing. The owners take turns, and one in the client's own process always comes first. An owner that fails is
//! replaced by the next one. During a membership change, R owners of each layout must agree.
//!
//! A message costs about as much as the work for a key. So keys that go to the same owner share messages ([`batch`]),
//! and gets that run at the same time form batches by themselves ([`coalesce`]).

pub(crate) mod batch;
pub(crate) mod coalesce;
pub(crate) mod options;
mod order;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::route::RouteReply;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::{Answered, CallError, CallOptions, Socket};
use dkvs_proto::message::client::{ClientAnswer, Failure, OwnCopy};
use dkvs_proto::message::{Answer, Refusal, Request};
use futures::future::{Either, ready};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use smallvec::SmallVec;
use tokio::time::Instant;

use self::batch::{Message, Packer, Question};
use self::options::{ReadOptions, ReadOutcome};
use self::order::{Order, Owners};
use crate::client::{Client, NONSENSE, SILENCE_SHARE, silent};
use crate::error::{Error, OVERLOADED, OwnerReport, QuorumKind, QuorumReport, long_answer};
use crate::got::Got;
use crate::snapshot::Snapshot;

/// The names of the owners that answered. The keys of a batch share a few such lists.
#[derive(Default)]
struct Names(SmallVec<[(Owners, Arc<[ServerName]>); 2]>);

/// One key's progress towards its quorum.
#[derive(Default)]
struct KeyRead {
    r: usize,
    /// The owners that may replace one that fails, the best one last.
    spare: Owners,
    answered: Owners,
    /// The copy that has the values.
    whole: Option<OwnCopy>,
    digest: Option<EntryHash>,
    differ: bool,
    has_dropped: bool,
    failed: Vec<(ServerIndex, OwnerReport)>,
    has_overloaded: bool,
}

/// An owner's answer to a message.
enum Heard {
    /// The copies of the message's first keys. A batch may lack some.
    Copies(SmallVec<[Option<OwnCopy>; 1]>),
    /// Another owner has to be asked.
    OwnerFailed { report: OwnerReport, is_overloaded: bool },
    /// Another owner would say the same.
    Refused(Error),
}

impl<S: Socket> Client<S> {
    /// Reads keys from their owners. Calls `done` once for each key, with its index, as soon as its outcome is known.
    /// The caller holds a permit of the read window.
    pub(crate) async fn read(
        &self,
        snapshot: &Snapshot,
        keys: &[Bytes],
        options: ReadOptions,
        mut done: impl FnMut(usize, ReadOutcome),
    ) {
        let (is_changing, overdue) = (snapshot.ring.is_changing(), self.overdue(QuorumKind::Read));
        let order = Order {
            local: self.local_servers(snapshot),
            turn: self.reads().fetch_add(1, Ordering::Relaxed),
            puts_locally: self.puts_locally().load(Ordering::Relaxed),
            overdue,
        };
        let mut packer = Packer::new(keys, self.batching(), &order.local);
        let mut reads = SmallVec::<[Option<KeyRead>; 1]>::with_capacity(keys.len());
        for (index, key) in keys.iter().enumerate() {
            let (mut spare, r) = match order.readers(snapshot, key, options.chosen, keys.len() > 1) {
                Ok(Some(readers)) => readers,
                other => {
                    done(index, other.map_or_else(ReadOutcome::Failed, |_| ReadOutcome::Coordinate));
                    reads.push(None);
                    continue;
                }
            };
            // During a change, a coordinator may find other owners.
            let has_failover = is_changing || spare.len() > r;
            for (rank, owner) in spare.drain(..r).enumerate() {
                packer.add(index, Question { owner, with_values: rank == 0, has_failover });
            }
            spare.reverse();
            reads.push(Some(KeyRead { r, spare, ..KeyRead::default() }));
        }
        let mut under_way = FuturesUnordered::new();
        let (mut left, mut names) = (reads.iter().flatten().count(), Names::default());
        while left > 0 {
            under_way.extend(packer.finish().map(|message| self.ask_owner(snapshot, keys, message, options)));
            let Some((Message { question, indices, .. }, answer)) = under_way.next().await else { return };
            self.window(QuorumKind::Read).heard(&answer);
            let mut heard = classify(snapshot, question.owner, answer);
            if let Heard::Copies(copies) = &heard
                && question.with_values
                && keys.len() > 1
                && !order.local.contains(&question.owner)
            {
                self.batching().learn_lengths(indices.len(), copies);
            }
            for (position, index) in indices.into_iter().enumerate() {
                let Some(read) = &mut reads[index] else { continue };
                let outcome = match &mut heard {
                    Heard::Copies(copies) => match copies.get_mut(position).and_then(Option::take) {
                        Some(copy) => read.add(snapshot, &mut names, question, copy),
                        None => Some(ReadOutcome::Alone),
                    },
                    Heard::OwnerFailed { report, is_overloaded } => {
                        read.failed.push((question.owner, report.clone()));
                        read.has_overloaded |= *is_overloaded;
                        read.fail_over(snapshot, question, options, |next| packer.add(index, next))
                    }
                    Heard::Refused(error) => Some(ReadOutcome::Failed(error.clone())),
                };
                if let Some(outcome) = outcome {
                    (reads[index], left) = (None, left - 1);
                    done(index, outcome);
                }
            }
        }
    }

    fn ask_owner(
        &self,
        snapshot: &Snapshot,
        keys: &[Bytes],
        message: Message,
        ReadOptions { deadline, is_short_only, .. }: ReadOptions,
    ) -> impl Future<Output = (Message, Result<Answered, CallError>)> + use<S> {
        let call = match snapshot.address_of(message.question.owner) {
            Ok(to) => {
                let share = deadline.saturating_duration_since(Instant::now()) / SILENCE_SHARE;
                let silence = Some(share.min(self.config().silence_max));
                let options = CallOptions { silence, is_short_only, ..CallOptions::until(deadline) };
                let request = Request::Client(message.request(snapshot.ring.id(), keys));
                let call = self.endpoint().ask_owned(to, request, options);
                Either::Left(call.with_failover(message.question.has_failover))
            }
            Err(error) => Either::Right(ready(Err(CallError::NoAddress(error)))),
        };
        call.map(move |answer| (message, answer))
    }
}

impl Names {
    fn of(&mut self, snapshot: &Snapshot, owners: &Owners) -> Arc<[ServerName]> {
        if let Some((_, names)) = self.0.iter().find(|(known, _)| known == owners) {
            return names.clone();
        }
        let names: Arc<[_]> = owners.iter().map(|&owner| snapshot.name(owner)).collect();
        self.0.push((owners.clone(), names.clone()));
        names
    }
}

impl KeyRead {
    /// Counts an owner's copy. Returns the outcome after the last one.
    fn add(
        &mut self,
        snapshot: &Snapshot,
        names: &mut Names,
        question: Question,
        copy: OwnCopy,
    ) -> Option<ReadOutcome> {
        self.differ |= *self.digest.get_or_insert(copy.fingerprint) != copy.fingerprint;
        self.has_dropped |= copy.has_dropped;
        self.answered.push(question.owner);
        if question.with_values {
            self.whole = Some(copy);
        }
        if self.answered.len() < self.r {
            return None;
        }
        // An owner that has dropped the bytes of an expired value hides it, whatever another owner's clock says.
        let hides_value =
            |copy: &OwnCopy| self.has_dropped && copy.values.iter().any(|found| found.expires.is_some());
        let Some(OwnCopy { values, context, .. }) =
            self.whole.take().filter(|copy| !self.differ && !hides_value(copy))
        else {
            return Some(ReadOutcome::Coordinate);
        };
        Some(ReadOutcome::Agreed(Got::of(values, context, names.of(snapshot, &self.answered), Vec::new())))
    }

    /// Has `ask` put a failed owner's question to the next owner. Returns the outcome if there is none.
    fn fail_over(
        &mut self,
        snapshot: &Snapshot,
        question: Question,
        options: ReadOptions,
        ask: impl FnOnce(Question),
    ) -> Option<ReadOutcome> {
        let is_over = Instant::now() >= options.deadline;
        if let Some(owner) = self.spare.pop().filter(|_| !is_over) {
            ask(Question { owner, has_failover: !self.spare.is_empty(), ..question });
            return None;
        }
        // A coordinator would only add to the load of the same owners. During a change it may find others.
        if is_over || self.has_overloaded && !snapshot.ring.is_changing() {
            let owners =
                self.failed.drain(..).map(|(owner, report)| (snapshot.name(owner), report)).collect();
            let (kind, waited, stand_ins) = (QuorumKind::Read, options.start.elapsed(), Vec::new());
            let report = QuorumReport { kind, needed: self.r, owners, stand_ins, waited };
            return Some(ReadOutcome::Failed(Error::Unavailable(report)));
        }
        Some(ReadOutcome::Coordinate)
    }
}

fn classify(snapshot: &Snapshot, owner: ServerIndex, answered: Result<Answered, CallError>) -> Heard {
    let failed = |report, is_overloaded| Heard::OwnerFailed { report, is_overloaded };
    match answered.map(|answered| answered.answer) {
        Ok(Answer::Client(ClientAnswer::Copy(copy))) => Heard::Copies([Some(copy)].into()),
        Ok(Answer::Client(ClientAnswer::Copies(copies))) => Heard::Copies(copies.into()),
        Ok(Answer::Client(ClientAnswer::Failed(failure))) => {
            let is_overloaded = failure == Failure::Refused(Refusal::Overloaded);
            match snapshot.failed(owner, QuorumKind::Read, failure) {
                (RouteReply::Refused, error) => Heard::Refused(error),
                (_, error) => failed(OwnerReport::Failed(error.reason()), is_overloaded),
            }
        }
        Ok(_) => failed(OwnerReport::Failed(NONSENSE.into()), false),
        Err(CallError::LongAnswer) => Heard::Refused(long_answer(snapshot.name(owner))),
        // The one call to a coordinator may still fit.
        Err(error @ CallError::Full) => failed(OwnerReport::Failed(error.to_string()), false),
        Err(CallError::Overloaded { .. }) => failed(OwnerReport::Failed(OVERLOADED.into()), true),
        Err(error) => {
            snapshot.suspect(owner);
            failed(silent(&error), false)
        }
    }
}
