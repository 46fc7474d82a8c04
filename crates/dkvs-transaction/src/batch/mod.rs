//! Runs transactions in order on one working copy of their register. They are the *members* of a batch, and share its
//! commit.
//!
//! A batch stays open until it is [sealed](seal), and takes transactions as they arrive. It works in *slices*, on the
//! front end's own thread or on a worker, and keeps its working copy in between. So a member runs once. A transaction
//! that misses a page is rolled back, and becomes a member only after the fetch.
//!
//! A transaction that reaches a [limit](Failure::is_limit) is rolled back as a whole. Some limits apply to the batch's
//! whole commit, so earlier members may be the cause. Therefore only the first transaction of a batch fails at a
//! limit. Any other runs again, as the first of the next batch. The same holds if a bundle is full, but has expired
//! keys or may evict some. Those keys are deleted ([purged](crate::purge)) first.

mod seal;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::{AttemptPages, Draft, Miss, ProcedureLimits, WorkingCopy};
use dkvs_commands::tree::PageSource;
use dkvs_driver::absence::Absences;
use dkvs_driver::register::RegisterSnapshot;
use dkvs_proto::message::register::Effect;
use tokio::time::Instant;

pub(crate) use self::seal::Sealed;
use crate::failure::{Failure, FailureKind};
use crate::jobs::{Outcome, Procedure, Risk, Surroundings, Transaction};
use crate::patience::Level;
use crate::queued::{Caller, NOT_RUN, QueuedTransaction, StepSize};
use crate::relay::encode_answer;
use crate::step::repeat::is_oversized;
use crate::writer::term::Term;
use crate::writer::waiters::Waiters;

/// No further transaction joins a batch once this many jobs (commands or scripts) have run, their replies or receipts
/// have this many bytes, or workers have spent this much time on it.
pub(crate) const JOBS_MAX: usize = 4_096;
const REPLIES_LEN_MAX: usize = 16 << 20;
const RECEIPTS_LEN_MAX: usize = 1 << 20;
const TIME_MAX: Duration = Duration::from_millis(10);

/// A transaction runs on the front end's own thread if its procedures are quick, and it touches at most this many
/// bytes. A slice there ends after as many.
pub(crate) const INLINE_LEN_MAX: usize = 1 << 20;

/// The fixed cost of a job in bytes, beside the bytes that it touches.
const JOB_LEN: usize = 2 << 10;

/// No client gets this error, because its transaction becomes a long step.
const TOO_MANY_EVENTS: Failure =
    Failure::of(FailureKind::Oversized, "ERR the step has too many keyspace events");

/// Transactions that share a commit.
pub(crate) struct Batch {
    pub(crate) rules: Rules,
    /// The transactions that have run, in their order.
    pub(crate) members: Vec<Member>,
    /// The queue and the blocked commands. The register's task lends them for each slice.
    pub(crate) waiting: VecDeque<QueuedTransaction>,
    pub(crate) waiters: Waiters,
    draft: Option<Draft>,
    progress: Progress,
}

/// What a batch runs on, and how.
#[derive(Clone)]
pub(crate) struct Rules {
    /// The register's key.
    pub(crate) key: Bytes,
    pub(crate) snapshot: RegisterSnapshot,
    /// The number of the snapshot's keys that have an expiry, if the writer knows it.
    pub(crate) expiring_count: Option<u64>,
    pub(crate) size: StepSize,
    /// Set if this front end is the writer of the bundle.
    pub(crate) term: Option<Term>,
    /// The size beyond which the register [evicts](crate::purge::eviction), if it is a bundle that does.
    pub(crate) cache_len: Option<u64>,
    /// Whether clients of any front end may cache keys of the register.
    pub(crate) has_tracked_keys: bool,
    pub(crate) procedure_limits: ProcedureLimits,
    pub(crate) absences: Arc<Absences>,
}

/// A transaction that has run.
pub(crate) struct Member {
    pub(crate) queued: QueuedTransaction,
    pub(crate) outcome: Outcome,
    /// The encoded outcome, if the transaction was relayed to this front end.
    pub(crate) answer: Bytes,
}

/// Where a slice runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Thread {
    /// On the front end's own, with a budget of work.
    Own,
    Worker,
}

/// Why a slice has ended, although it had its pages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The batch is full, or nothing waits that may join it.
    Done,
    /// Other tasks should run before the next slice.
    Yields,
    /// The next piece of work is too much for the front end's own thread.
    NeedsWorker,
}

/// What the members have done so far.
#[derive(Default)]
struct Progress {
    is_full: bool,
    /// Whether the bundle has expired keys that are not purged yet. `None` before the purge of the first write.
    has_due_keys: Option<bool>,
    effect: Option<Effect>,
    jobs: usize,
    replies_len: usize,
    receipts_len: usize,
    time: Duration,
}

/// A transaction on its way into a batch.
struct Candidate {
    queued: QueuedTransaction,
    /// Whether it is a blocked command whose key was written.
    is_woken: bool,
}

impl Member {
    pub(crate) fn has_written(&self) -> bool {
        self.queued.transaction.risk(&self.outcome) != Risk::Nothing
    }
}

impl Rules {
    /// Whether the batch also maintains a bundle: it deletes one *chunk*, a bounded number, of expired keys, and uses
    /// the log. A transaction that runs alone does neither, so that a full disk or a limit refuses only its own writes.
    pub(crate) fn purges(&self) -> bool {
        self.snapshot.is_bundle && self.size == StepSize::Shared
    }

    /// Whether its first transaction, if it exceeds the limits of a batch, runs again as a [long
    /// step](crate::long_step).
    pub(crate) fn may_become_long(&self) -> bool {
        self.size != StepSize::Long
    }

    pub(crate) fn value_len(&self) -> usize {
        self.snapshot.slot.value.as_ref().map_or(0, |value| value.bytes.len())
    }

    /// The bytes that a transaction costs before it touches any page. `None` if it needs a worker in any case.
    fn inline_len(&self, transaction: &Transaction) -> Option<usize> {
        let len = transaction.jobs.iter().map(|job| JOB_LEN + self.value_len() + job.carried_len()).sum();
        (len <= INLINE_LEN_MAX && transaction.procedures().all(Procedure::is_quick)).then_some(len)
    }
}

impl Batch {
    pub(crate) fn new(rules: Rules) -> Self {
        Self {
            rules,
            members: Vec::new(),
            waiting: VecDeque::new(),
            waiters: Waiters::default(),
            draft: None,
            progress: Progress::default(),
        }
    }

    /// Whether it takes no further transaction.
    pub(crate) fn is_full(&self) -> bool {
        self.progress.is_full
    }

    /// Whether it needs a commit.
    pub(crate) fn is_changed(&self) -> bool {
        self.draft.as_ref().is_some_and(Draft::is_changed)
    }

    /// The failure of its only member, if that has failed.
    pub(crate) fn only_failure(&self) -> Option<&Failure> {
        if let [Member { outcome: Err(failure), .. }] = &self.members[..] { Some(failure) } else { None }
    }

    /// That failure, if the member may succeed as a long step.
    pub(crate) fn oversized(&self) -> Option<&Failure> {
        self.only_failure().filter(|failure| is_oversized(failure) && self.rules.may_become_long())
    }

    /// Takes no further transaction.
    pub(crate) fn close(&mut self) {
        self.progress.is_full = true;
    }

    /// Runs one slice: the blocked commands whose keys were written, and the transactions that wait.
    pub(crate) fn run(&mut self, pages: &AttemptPages, thread: Thread) -> Result<Stop, Miss> {
        let mut copy = self.resume(pages);
        let stop = self.add_all(&mut copy, pages, thread);
        // A long step fetches what it needs, so the pages that its transaction has missed here do not matter.
        let is_oversized = self.oversized().is_some();
        if copy.has_missed() && pages.work_left().is_some() && !is_oversized {
            self.look_ahead(&mut copy, pages, thread);
        }
        let (draft, miss) = copy.suspend();
        self.draft = draft;
        match miss {
            _ if is_oversized => Ok(Stop::Done),
            _ if pages.work_left().is_none() => Ok(Stop::NeedsWorker),
            Some(miss) => Err(miss),
            None => Ok(stop),
        }
    }

    fn resume<'p>(&mut self, pages: &'p AttemptPages) -> WorkingCopy<'p> {
        let rules = &self.rules;
        let mut copy = match self.draft.take() {
            Some(draft) => draft.resume(pages),
            None => {
                let mut copy = rules.snapshot.working_copy(pages);
                copy.procedure_limits = rules.procedure_limits;
                copy.inherit_expiring_count(rules.expiring_count);
                if !rules.purges() {
                    copy.bypass_log();
                } else if let Some(len) = rules.cache_len {
                    copy.limit_log_to_cache(usize::try_from(len).unwrap_or(usize::MAX));
                }
                copy
            }
        };
        copy.set_clock(rules.snapshot.clock);
        copy
    }

    /// Adds transactions until one of them misses a page.
    fn add_all(&mut self, copy: &mut WorkingCopy<'_>, pages: &AttemptPages, thread: Thread) -> Stop {
        while !self.progress.is_full && !copy.has_missed() {
            if pages.work_left().is_some_and(|left| left < INLINE_LEN_MAX) {
                return Stop::Yields;
            }
            let Some(candidate) = self.next_candidate() else { break };
            if thread == Thread::Worker {
                let began = Instant::now();
                self.add(candidate, copy);
                self.progress.time += began.elapsed();
                self.progress.is_full |=
                    self.progress.time >= TIME_MAX && !self.members.is_empty() && !copy.has_missed();
            } else if let Some(len) = self.rules.inline_len(&candidate.queued.transaction) {
                self.add(candidate, copy);
                pages.try_spend(len.min(pages.work_left().unwrap_or(0)));
            } else {
                self.put_off(candidate);
                return Stop::NeedsWorker;
            }
        }
        Stop::Done
    }

    /// Blocked commands come first, so that nobody takes an element from under them.
    fn next_candidate(&mut self) -> Option<Candidate> {
        if self.rules.size == StepSize::Shared
            && let Some(queued) = self.waiters.take_woken(&self.rules.absences)
        {
            return Some(Candidate { queued, is_woken: true });
        }
        self.waiting.front().filter(|first| first.size == self.rules.size)?;
        Some(Candidate { queued: self.waiting.pop_front()?, is_woken: false })
    }

    /// Returns a transaction that has left no trace to where it came from.
    fn put_off(&mut self, Candidate { queued, is_woken }: Candidate) {
        if is_woken { self.waiters.add(queued, true) } else { self.waiting.push_front(queued) }
    }

    /// Runs one more transaction.
    fn add(&mut self, candidate: Candidate, copy: &mut WorkingCopy<'_>) {
        let queued = &candidate.queued;
        let transaction = &queued.transaction;
        let level = queued.level();
        // The queue drops the withdrawn transactions of a local pipeline together.
        let is_dropped_later =
            queued.pipeline.is_some() && (matches!(queued.caller, Caller::Local(_)) || !queued.is_unheard());
        if queued.is_withdrawn() && !is_dropped_later {
            return candidate.queued.fail(NOT_RUN);
        }
        // A procedure may list the keys, and a listing does not delete the expired ones that it meets.
        if transaction.may_write() || transaction.procedures().next().is_some() {
            self.purge_once(copy);
        }
        self.rules.has_tracked_keys |= transaction.tracked.is_some();
        let outcome = self.try_run(queued, copy);
        let becomes_long = self.members.is_empty()
            && self.rules.may_become_long()
            && outcome.as_ref().is_err_and(is_oversized);
        if copy.has_missed() && !becomes_long {
            copy.roll_back();
            return self.put_off(candidate);
        }
        if level == Level::Blocks && transaction.has_found_nothing(&outcome) {
            copy.roll_back();
            self.progress.is_full |= self.rules.size != StepSize::Shared;
            return self.waiters.add(candidate.queued, false);
        }
        if let Err(failure) = &outcome {
            copy.roll_back();
            let can_purge = self.progress.has_due_keys == Some(true) || self.rules.cache_len.is_some();
            let needs_purge = can_purge && failure.kind() == FailureKind::BundleFull;
            if (failure.is_limit() || needs_purge) && !self.members.is_empty() {
                self.close();
                return self.put_off(candidate);
            }
            self.progress.is_full |= becomes_long || needs_purge;
        }
        self.note_writes(copy);
        self.record(candidate.queued, outcome);
        self.progress.is_full |= copy.is_full() || self.rules.size != StepSize::Shared;
    }

    /// Runs a transaction from a savepoint. Its notes name it by the index that it would get among the members.
    fn try_run(&self, queued: &QueuedTransaction, copy: &mut WorkingCopy<'_>) -> Outcome {
        let index = self.members.len() as u64;
        let tracked = queued.transaction.tracked.as_deref();
        copy.savepoint();
        if self.rules.has_tracked_keys {
            copy.note_writes();
        }
        copy.track_reads(tracked.filter(|tracked| tracked.is_cached()).map(|_| index));
        copy.track_own_writes(tracked.filter(|tracked| tracked.has_no_loop()).map(|_| index));
        let surroundings = Surroundings {
            key: &self.rules.key,
            version: self.rules.snapshot.version,
            absent_keys: self.rules.term.as_ref().map(|term| &term.absent_keys),
            has_blocked: queued.has_blocked(),
        };
        let outcome = queued.transaction.run(copy, &surroundings);
        if self.rules.may_become_long() && copy.has_lost_events() { Err(TOO_MANY_EVENTS) } else { outcome }
    }

    /// Runs the transactions behind one that has missed a page, and rolls them back. One fetch then brings the pages of
    /// them all.
    fn look_ahead(&self, copy: &mut WorkingCopy<'_>, pages: &AttemptPages, thread: Thread) {
        let began = Instant::now();
        let count = if self.rules.size == StepSize::Shared { JOBS_MAX } else { 1 };
        let has_first_run = !copy.lacks_log();
        for queued in self.waiting.iter().take(count).skip(has_first_run.into()) {
            let fits = thread == Thread::Worker
                || self.rules.inline_len(&queued.transaction).is_some()
                    && pages.work_left() >= Some(INLINE_LEN_MAX / 2);
            if !fits || queued.size != self.rules.size || began.elapsed() >= TIME_MAX {
                return;
            }
            drop(self.try_run(queued, copy));
            copy.roll_back();
        }
    }

    /// Deletes some expired keys of a bundle, before the batch's first write or procedure.
    fn purge_once(&mut self, copy: &mut WorkingCopy<'_>) {
        if self.progress.has_due_keys.is_some() || !self.rules.purges() || copy.expiring_count() == Some(0) {
            return;
        }
        copy.savepoint();
        if self.rules.has_tracked_keys {
            copy.note_writes();
        }
        let purged = copy.purge();
        if purged.is_err() || copy.has_missed() {
            copy.roll_back();
        }
        self.note_writes(copy);
        self.progress.has_due_keys = (!copy.has_missed()).then_some(purged.unwrap_or(false));
    }

    /// Tells the blocked commands and the watches what the present transaction has written.
    fn note_writes(&mut self, copy: &WorkingCopy<'_>) {
        self.waiters.note_writes(copy);
        if let Some(term) = &mut self.rules.term {
            term.absent_keys.note_writes(copy);
        }
    }

    fn record(&mut self, queued: QueuedTransaction, outcome: Outcome) {
        let transaction = &queued.transaction;
        let progress = &mut self.progress;
        if let Ok(applied) = &outcome {
            // A transaction's *effect* is its kind of write, by which a nearly full disk admits or refuses it. A batch
            // has the effect that is refused first. Popped elements that are being put back exist nowhere else, so
            // their write is admitted at least as long as `Job`, the effect of a worker that drains a queue.
            let effect_max = if transaction.must_be_known { Effect::Job } else { Effect::Put };
            progress.effect = progress.effect.max(applied.effect.min(Some(effect_max)));
            progress.replies_len += applied.replies_len;
        }
        progress.jobs += transaction.jobs.len();
        let answer = match queued.caller {
            Caller::Origin(..) => {
                encode_answer(transaction, outcome.as_ref().map(|applied| &applied.results))
            }
            Caller::Local(_) | Caller::Nobody | Caller::GivenUp => Bytes::new(),
        };
        let member = Member { queued, outcome, answer };
        if !member.answer.is_empty() && member.has_written() {
            progress.receipts_len += member.answer.len();
        }
        progress.is_full |= progress.jobs >= JOBS_MAX
            || progress.replies_len >= REPLIES_LEN_MAX
            || progress.receipts_len >= RECEIPTS_LEN_MAX;
        self.members.push(member);
    }
}

#[cfg(test)]
mod tests {
    use dkvs_commands::transaction::FetchedPages;
    use dkvs_commands::tree::PageLimits;
    use dkvs_commands::{Command, Reply, Slot, StringCommand};
    use dkvs_core::register::state::Reading;
    use dkvs_core::register::{VALUE_LEN_MAX, Value};
    use dkvs_proto::page::PageIds;

    use super::*;
    use crate::jobs::watched::Watched;
    use crate::jobs::{Done, Job};
    use crate::procedure_limits;
    use crate::reply_budget::values_len_max;

    const INCR: Command = Command::Add { by: 1, ttl_ms: None };
    const GET: Command = Command::String(StringCommand::Get);

    fn transaction(commands: Vec<Command>, watched: Option<u64>) -> QueuedTransaction {
        let jobs = commands
            .into_iter()
            .map(|command| Job::Command { key: Bytes::new(), command, count: 1 })
            .collect();
        QueuedTransaction::new(
            Transaction { watched: watched.map(Watched::Version), ..Transaction::of(jobs) },
            Caller::Nobody,
        )
    }

    /// Gives each transaction a slice of its own.
    fn run(transactions: Vec<QueuedTransaction>, value: Option<Value>) -> (Slot, Vec<Outcome>) {
        let snapshot = RegisterSnapshot {
            slot: Slot::new(value, 0),
            version: 7,
            clock: Reading::anonymous(0),
            is_bundle: false,
        };
        let mut batch = Batch::new(Rules {
            key: Bytes::new(),
            snapshot,
            expiring_count: None,
            size: StepSize::Shared,
            term: None,
            cache_len: None,
            has_tracked_keys: false,
            procedure_limits: procedure_limits::short(),
            absences: Arc::default(),
        });
        let pages =
            || AttemptPages::new(FetchedPages::default(), None, PageIds::default(), PageLimits::default());
        for queued in transactions {
            batch.waiting.push_back(queued);
            assert!(batch.run(&pages(), Thread::Worker).unwrap() == Stop::Done);
        }
        let sealed = batch.seal(&pages(), Thread::Worker).unwrap().unwrap().unwrap();
        (sealed.slot, batch.members.into_iter().map(|member| member.outcome).collect())
    }

    // With paused time, no batch ends because the machine is slow.
    #[tokio::test(start_paused = true)]
    async fn a_watch_sees_the_changes_of_transactions_that_share_its_write() {
        let table = [
            (INCR, Some(6), None),
            (GET, Some(7), Some(Reply::Nil)),
            (INCR, Some(7), Some(Reply::Integer(1))),
            (INCR, Some(7), None),
            (INCR, None, Some(Reply::Integer(2))),
        ];
        let transactions =
            table.iter().map(|(command, watched, _)| transaction(vec![command.clone()], *watched));
        let (_, outcomes) = run(transactions.collect(), None);
        let results = Vec::from_iter(outcomes.into_iter().map(|outcome| outcome.unwrap().results));
        assert_eq!(results, table.map(|(.., reply)| reply.map(|reply| vec![Done::Command(reply)])));
    }

    #[tokio::test(start_paused = true)]
    async fn long_replies_end_a_write_and_too_long_ones_undo_their_transaction() {
        let value = Value::string(Bytes::from(vec![0; VALUE_LEN_MAX]));
        let set = Command::Store { value: Some(value.clone()), ttl_ms: Some(1) };
        let too_long = [vec![set], vec![GET; values_len_max() / VALUE_LEN_MAX + 1]].concat();
        let commands = [too_long, vec![GET; REPLIES_LEN_MAX / VALUE_LEN_MAX], vec![Command::DELETE]];
        let transactions = commands.map(|commands| transaction(commands, None));
        let (slot, outcomes) = run(transactions.into(), Some(value));
        assert_eq!(outcomes.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, true]);
        assert!(!slot.is_changed && slot.value.is_some_and(|value| value.expires.is_none()));
    }
}
