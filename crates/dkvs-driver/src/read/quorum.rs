//! The direct read of quorum keys: R owners must hold the same record.
//!
//! ```text
//!   client ──> A   values and digest ──┐
//!          ──> B   digest ─────────────┴── equal: done
//!                                          not equal: a server coordinates the get, with read repair
//! ```
//! Equal digests mean equal records, so R owners hold the values that the get returns. The client merges and writes
//! nothing. Reads go round robin to the nearest owners, and one in the client's own process always comes first. An
//! owner that fails is replaced by the next one. During a membership change, R owners of each layout must agree, and in
//! the scope `each` R owners of each datacenter.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::route::RouteReply;
use dkvs_core::quorum::scope::Quorums;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::CallError;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, OwnCopy, Read, ReadMany};
use dkvs_proto::message::{Answer, Refusal};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::direct::{Copies, DirectRead, KeyAnswer, Question, ReadAction, Rules};
use super::options::{ReadOptions, ReadOutcome};
use super::order::{OwnerOrder, Owners, Readers};
use crate::driver::{Driver, silent};
use crate::error::{Error, OwnerReport, QuorumKind, long_answer, no_read_quorum};
use crate::failure_reason::FailureReason;
use crate::quorum_keys::got::Got;
use crate::read::cache::ReadCache;
use crate::read::cache::entry::{CacheKey, Cached, Fill};
use crate::routing::snapshot::Snapshot;

struct QuorumRules<'a> {
    driver: &'a Driver,
    snapshot: &'a Snapshot,
    options: ReadOptions,
    quorums: Result<Quorums, Error>,
    order: &'a OwnerOrder,
    /// Set if all keys have the same readers.
    common_readers: Option<Readers>,
    is_batch: bool,
    names: Names,
}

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
    has_hedged: bool,
    /// A late owner and the owner that hedges it. Cleared when one of them fails.
    twins: Option<[ServerIndex; 2]>,
    /// The copy that has the values.
    whole: Option<OwnCopy>,
    digest: Option<EntryHash>,
    differ: bool,
    /// Whether some owner has dropped the bytes of an expired value.
    has_dropped: bool,
    failed: Vec<(ServerIndex, OwnerReport)>,
    has_overloaded: bool,
    /// Set if the result is to be stored in the read cache.
    fill: Option<Box<Fill>>,
}

enum OwnerFailure {
    /// This owner cannot answer, so another has to be asked.
    Unable { report: OwnerReport, is_overloaded: bool },
    /// The request is refused, and any other owner would refuse it too.
    Refused(Error),
}

impl Driver {
    /// Reads quorum keys, as [`DirectRead::run`] does.
    pub(crate) fn read(
        &self,
        snapshot: &Snapshot,
        keys: &[Bytes],
        options: ReadOptions,
        done: impl FnMut(usize, ReadOutcome),
    ) -> impl Future<Output = ()> {
        self.read_keys(snapshot, keys, keys.len() > 1, options, done)
    }

    pub(crate) async fn read_keys(
        &self,
        snapshot: &Snapshot,
        keys: &[Bytes],
        is_batch: bool,
        options: ReadOptions,
        done: impl FnMut(usize, ReadOutcome),
    ) {
        let mut order = self.owner_order(snapshot);
        if let Some(offset) = self.steady_offset(snapshot, &order.local) {
            order = OwnerOrder { offset, is_steady: true, ..order };
        }
        let read = DirectRead {
            snapshot,
            keys,
            local: &order.local,
            copy_len: &self.inner.batching.copy_len,
            command_len: 0,
            deadline: options.deadline,
            is_short_only: options.is_short_only,
        };
        let quorums = snapshot.quorums(options.chosen);
        let rules = QuorumRules {
            driver: self,
            snapshot,
            options,
            common_readers: quorums
                .as_ref()
                .ok()
                .and_then(|quorums| order.common_readers(snapshot, keys, quorums)),
            quorums,
            order: &order,
            is_batch,
            names: Names::default(),
        };
        read.run(self, rules, done).await;
    }
}

impl Rules for QuorumRules<'_> {
    type Progress = KeyRead;
    type Copy = OwnCopy;
    type Failure = OwnerFailure;
    type Outcome = ReadOutcome;

    const KEYS_MAX: usize = 40;

    fn copy_len(copy: &OwnCopy) -> usize {
        copy.len_max()
    }

    fn begin(&self, key: &Bytes, mut ask: impl FnMut(Question)) -> Result<KeyRead, ReadOutcome> {
        let quorums = self.quorums.as_ref().map_err(|error| ReadOutcome::Failed(error.clone()))?;
        let own_readers = || self.order.readers(self.snapshot, key, quorums, self.is_batch);
        let readers = self.common_readers.clone().or_else(own_readers);
        let (mut spare, r) = readers.ok_or(ReadOutcome::Coordinate)?;
        // With R = 1, only a local owner's answer is cached. An entry from another owner would keep reads away from the
        // owner that coordinates this client's puts.
        let fill = if r > 1 || self.order.local.contains(&spare[0]) { self.begin_fill(key) } else { None };
        // If the read needs several quorums, a coordinator may still find other owners.
        let has_failover = quorums.counts().len() > 1 || spare.len() > r;
        for (rank, owner) in spare.drain(..r).enumerate() {
            ask(Question { owner, with_values: rank == 0, has_failover });
        }
        spare.reverse();
        Ok(KeyRead { r, spare, fill, ..KeyRead::default() })
    }

    fn hedge(
        &self,
        read: &mut KeyRead,
        late: Question,
        is_allowed: impl FnOnce() -> bool,
    ) -> Option<Question> {
        if read.has_hedged || read.spare.is_empty() || !is_allowed() {
            return None;
        }
        let owner = read.spare.pop()?;
        read.has_hedged = true;
        read.twins = Some([late.owner, owner]);
        Some(Question { owner, has_failover: true, ..late })
    }

    fn request(
        &self,
        Question { owner, with_values, .. }: Question,
        mut keys: impl Iterator<Item = Bytes>,
    ) -> ClientRequest {
        let ring = self.snapshot.ring.id();
        // A single key is sent as a `Read`, because only for that request does an owner wait for a slow disk.
        if !self.is_batch
            && let Some(key) = keys.next()
        {
            return ClientRequest::Read(Read { ring, owner, key, with_values });
        }
        ClientRequest::ReadMany(ReadMany { ring, owner, keys: keys.collect(), with_values })
    }

    fn copies(
        &self,
        owner: ServerIndex,
        answer: Result<Answer, CallError>,
    ) -> Result<Copies<OwnCopy>, OwnerFailure> {
        let unable = |report, is_overloaded| OwnerFailure::Unable { report, is_overloaded };
        Err(match answer {
            Ok(Answer::Client(ClientAnswer::Copy(copy))) => return Ok([Some(copy)].into()),
            Ok(Answer::Client(ClientAnswer::Copies(copies))) => return Ok(copies.into()),
            Ok(Answer::Client(ClientAnswer::Failed(failure))) => {
                let is_overloaded = failure == Failure::Refused(Refusal::Overloaded);
                match self.snapshot.failed(owner, QuorumKind::Read, failure) {
                    (RouteReply::Refused, error) => OwnerFailure::Refused(error),
                    (_, error) => unable(OwnerReport::Failed(error.reason()), is_overloaded),
                }
            }
            Ok(_) => unable(OwnerReport::Failed(FailureReason::UnexpectedAnswer), false),
            Err(CallError::LongAnswer) => OwnerFailure::Refused(long_answer(self.snapshot.name(owner))),
            // The client has no capacity for this call, but the single call to a coordinator may still fit.
            Err(CallError::Full) => unable(OwnerReport::Failed(FailureReason::TooManyRequests), false),
            Err(CallError::Overloaded { .. }) => unable(OwnerReport::Failed(FailureReason::Overloaded), true),
            Err(error) => {
                self.snapshot.suspect(owner);
                unable(silent(&error), false)
            }
        })
    }

    fn count(
        &mut self,
        read: &mut KeyRead,
        question: Question,
        key_answer: KeyAnswer<'_, Self>,
    ) -> ReadAction<ReadOutcome> {
        match key_answer {
            KeyAnswer::Copy(copy) => {
                let action = read.add(self.snapshot, &mut self.names, question, copy);
                if let ReadAction::Done(ReadOutcome::Agreed(got)) = &action {
                    self.end_fill(read, got);
                }
                action
            }
            KeyAnswer::Nothing | KeyAnswer::CutOff => ReadAction::Done(ReadOutcome::Alone),
            KeyAnswer::Failed(OwnerFailure::Unable { report, is_overloaded }) => {
                read.failed.push((question.owner, report.clone()));
                read.has_overloaded |= *is_overloaded;
                read.fail_over(self.snapshot, question, self.options)
            }
            KeyAnswer::Failed(OwnerFailure::Refused(error)) => {
                ReadAction::Done(ReadOutcome::Failed(error.clone()))
            }
        }
    }
}

impl QuorumRules<'_> {
    fn begin_fill(&self, key: &[u8]) -> Option<Box<Fill>> {
        let key = CacheKey::QuorumKey(key, &self.options.chosen);
        let begin = |cache: &mut ReadCache| {
            if cache.count_miss(key) { cache.begin_fill(self.snapshot, key).map(Box::new) } else { None }
        };
        self.driver.with_cache(begin)?
    }

    fn end_fill(&self, read: &mut KeyRead, got: &Got) {
        // After a hedge or a failover, the result is not cached. Each hit would have to be confirmed by owners that
        // reads do not usually ask.
        if let Some(fill) = read.fill.take()
            && !read.has_hedged
            && read.failed.is_empty()
        {
            self.driver.end_fill(self.snapshot, *fill, &read.answered, Cached::of_quorum_key(got));
        }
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
    /// Counts an owner's copy.
    fn add(
        &mut self,
        snapshot: &Snapshot,
        names: &mut Names,
        question: Question,
        copy: OwnCopy,
    ) -> ReadAction<ReadOutcome> {
        self.differ |= *self.digest.get_or_insert(copy.fingerprint) != copy.fingerprint;
        self.has_dropped |= copy.has_dropped;
        self.answered.push(question.owner);
        if question.with_values {
            self.whole = Some(copy);
        }
        if self.answered.len() < self.r || self.whole.is_none() {
            return ReadAction::Wait;
        }
        let Some(OwnCopy { values, context, .. }) =
            self.whole.take().filter(|whole| !self.differ && !hides_value(self.has_dropped, whole))
        else {
            // Only a coordinator merges copies and repairs owners.
            return ReadAction::Done(ReadOutcome::Coordinate);
        };
        let answered = names.of(snapshot, &self.answered);
        ReadAction::Done(ReadOutcome::Agreed(Got::of(values, context, answered, Vec::new())))
    }

    /// Sends a failed owner's question to the next owner, if there is one.
    fn fail_over(
        &mut self,
        snapshot: &Snapshot,
        question: Question,
        options: ReadOptions,
    ) -> ReadAction<ReadOutcome> {
        if self.twins.take_if(|twins| twins.contains(&question.owner)).is_some() {
            // The other owner of the hedged pair is already working on the same question.
            return ReadAction::Wait;
        }
        let is_over = Instant::now() >= options.deadline;
        if let Some(owner) = self.spare.pop()
            && !is_over
        {
            return ReadAction::Ask(Question { owner, has_failover: !self.spare.is_empty(), ..question });
        }
        // A coordinator would only add to the load of the same owners, unless it may find a quorum without those that
        // have failed: during a membership change, or if a hedge has used up the last owner.
        let may_find_quorum = snapshot.ring.is_changing() || self.twins.is_some();
        if is_over || self.has_overloaded && !may_find_quorum {
            let owners =
                self.failed.drain(..).map(|(owner, report)| (snapshot.name(owner), report)).collect();
            return ReadAction::Done(ReadOutcome::Failed(no_read_quorum(self.r, owners, options.start)));
        }
        ReadAction::Done(ReadOutcome::Coordinate)
    }
}

/// Whether some owner may treat a value as expired that `whole`, the copy with the values, still shows. Equal digests
/// do not rule that out: an owner that has dropped the bytes of an expired value hides it, whatever another owner's
/// clock says.
#[inline]
pub fn hides_value(has_dropped: bool, whole: &OwnCopy) -> bool {
    has_dropped && whole.values.iter().any(|found| found.expires.is_some())
}
