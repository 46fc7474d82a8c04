//! Runs a batch of transactions on one working copy of their register.
//!
//! The value that a command reads, and the time that it uses, must be from between its arrival and its reply. A
//! snapshot has the value and the time of the moment when it was read. Both are valid for a transaction that was
//! already waiting then. For a *latecomer*, which arrived after the read began, both are from the past. It may still
//! run, because a commit proves that the value has not changed since. So:
//!
//! - A latecomer's result is kept only in a batch that changes the value.
//! - The attempt of a latecomer that uses the time is thrown away. It runs again on the next snapshot.
//!
//! A transaction that reaches a [limit](Failure::is_limit) is rolled back as a whole. Some limits apply to the batch's
//! whole commit, so earlier transactions may be the cause. Therefore only the first transaction of a batch fails at a
//! limit. Any other runs again, as the first of the next batch. The same holds if a bundle is full, but has expired
//! keys or may evict some. Those keys are deleted ([purged](crate::purge)) first.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::{AttemptPages, Changes, Miss, Note, ProcedureLimits, WorkingCopy};
use dkvs_commands::{CommandError, Slot};
use dkvs_driver::register::RegisterSnapshot;
use dkvs_proto::message::register::Effect;
use dkvs_proto::page::Descriptor;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::failure::{Failure, FailureKind};
use crate::forwarding::receipts::Receipts;
use crate::jobs::{Job, Outcome, Transaction};

/// No further transaction joins a batch once this many jobs (commands or scripts) have run, their replies have this
/// many bytes, or this much time has passed.
pub(crate) const JOBS_MAX: usize = 4_096;
const REPLIES_LEN_MAX: usize = 16 << 20;
const TIME_MAX: Duration = Duration::from_millis(10);

/// A batch runs on the front end's own thread if its procedures are quick, and it touches at most this many bytes.
const INLINE_LEN_MAX: usize = 1 << 20;

/// The fixed cost of a job in bytes, beside the bytes that it touches.
const JOB_LEN: usize = 4 << 10;

/// No client gets this error, because its transaction becomes a long step.
const TOO_MANY_EVENTS: Failure =
    Failure::of(FailureKind::Oversized, "ERR the step has too many keyspace events");

/// Transactions that may share a commit.
pub(crate) struct Batch {
    /// The register's key.
    pub(crate) key: Bytes,
    pub(crate) snapshot: RegisterSnapshot,
    pub(crate) transactions: Vec<Arc<Transaction>>,
    /// How many of the transactions arrived before the snapshot was read. The others are latecomers.
    pub(crate) older_len: usize,
    /// How many of them arrived before the snapshot's time was read. Only these may depend on it.
    pub(crate) timed_len: usize,
    /// Whether the batch also maintains a bundle: it deletes one *chunk*, a bounded number, of expired keys, and uses
    /// the log. A transaction that runs alone does neither, so that a full disk or a limit refuses only its own writes.
    pub(crate) purges: bool,
    /// The size beyond which the register [evicts](crate::purge::eviction), if it is a bundle that does.
    pub(crate) cache_len: Option<u64>,
    /// Whether clients of this front end cache some of the register's keys.
    pub(crate) has_tracked_keys: bool,
    /// Whether its first transaction, if it exceeds the limits of a batch, runs again as a [long
    /// step](crate::long_step).
    pub(crate) may_become_long: bool,
    pub(crate) procedure_limits: ProcedureLimits,
}

/// The result of a [`Batch`].
pub(crate) struct Ran {
    pub(crate) slot: Slot,
    pub(crate) changes: Changes,
    /// The outcomes of a prefix of the transactions. Empty only if all are latecomers.
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) has_used_time: bool,
    /// Whether its only changes are deletions of a bundle's expired keys, so that the replies hold without a commit.
    pub(crate) has_only_read: bool,
    /// Whether the batch has found a key that expired so recently that another server may still consider it live.
    pub(crate) has_fresh_expiry: bool,
    /// How many more chunks of expired keys to purge, to keep pace with the keys with an expiry that the batch has
    /// written.
    pub(crate) chunks_owed: usize,
    /// How many keys the batch has deleted because they had expired.
    pub(crate) expired_count: u64,
    /// The keyspace events, and the reads and writes of keys that clients cache, to
    /// [announce](crate::hooks::Hooks::announce) once the batch is committed.
    pub(crate) notes: Vec<Note>,
}

/// A batch that has begun before its step.
pub(crate) struct Ahead {
    pub(crate) batch: Arc<Batch>,
    /// `None` after a page miss or a limit, which only a step can handle.
    pub(crate) ran: JoinHandle<Option<Ran>>,
}

/// What the transactions of a batch have done so far.
struct Progress {
    start: Instant,
    /// Whether the bundle has expired keys that are not purged yet.
    has_due_keys: bool,
    has_used_time: bool,
    outcomes: Vec<Outcome>,
    receipts: Receipts,
    effect: Option<Effect>,
    jobs: usize,
    replies_len: usize,
}

impl Progress {
    fn record(&mut self, transaction: &Transaction, outcome: Outcome) {
        if let Ok(applied) = &outcome {
            // A transaction's *effect* is its kind of write, by which a nearly full disk admits or refuses it. A batch
            // has the effect that is refused first. Popped elements that are being put back exist nowhere else, so
            // their write is admitted at least as long as `Job`, the effect of a worker that drains a queue.
            let effect_max = if transaction.must_be_known { Effect::Job } else { Effect::Put };
            self.effect = self.effect.max(applied.effect.min(Some(effect_max)));
            self.replies_len += applied.replies_len;
        }
        self.jobs += transaction.jobs.len();
        self.outcomes.push(outcome);
    }

    fn is_full(&self) -> bool {
        self.jobs >= JOBS_MAX || self.replies_len >= REPLIES_LEN_MAX || self.start.elapsed() >= TIME_MAX
    }
}

/// Why a batch takes no further transaction.
enum Stop {
    /// The transaction at hand has left no trace, and runs in the next batch.
    PutOff,
    /// The batch has reached a limit with this transaction.
    Full,
    /// The first transaction exceeds the limits of any batch, and becomes a long step.
    Oversized(Failure),
}

impl Batch {
    /// Runs the batch. The inner error is a limit that the changes exceed together.
    pub(crate) fn run(&self, pages: &AttemptPages) -> Result<Result<Ran, CommandError>, Miss> {
        let mut copy = self.snapshot.working_copy(pages);
        copy.procedure_limits = self.procedure_limits;
        if self.has_tracked_keys {
            copy.note_writes();
        }
        if !self.purges {
            copy.bypass_log();
        } else if let Some(len) = self.cache_len {
            copy.limit_log_to_cache(usize::try_from(len).unwrap_or(usize::MAX));
        }
        let has_due_keys = self.purges && self.purge(&mut copy);
        let mut progress = Progress {
            start: Instant::now(),
            has_due_keys,
            has_used_time: has_due_keys,
            outcomes: Vec::new(),
            receipts: Receipts::default(),
            effect: None,
            jobs: 0,
            replies_len: 0,
        };
        match (0..self.transactions.len()).try_for_each(|index| self.add(index, &mut copy, &mut progress)) {
            // A long step fetches what it needs, so the pages that this attempt has missed do not matter.
            Break(Stop::Oversized(failure)) => Ok(Ok(self.failed(failure))),
            Break(Stop::PutOff | Stop::Full) | Continue(()) => self.finish(copy, progress),
        }
    }

    /// Runs one more transaction.
    fn add(&self, index: usize, copy: &mut WorkingCopy<'_>, progress: &mut Progress) -> ControlFlow<Stop> {
        let transaction = &self.transactions[index];
        let is_latecomer = index >= self.older_len;
        // If the older transactions only read, they must not wait for a latecomer's write.
        if is_latecomer && self.older_len > 0 && !copy.is_changed() && !copy.has_missed() {
            return Break(Stop::PutOff);
        }
        copy.savepoint();
        copy.track_reads(transaction.tracked.as_ref().filter(|tracked| tracked.is_cached()).map(|_| index));
        copy.track_own_writes(transaction.no_loop().map(|_| index));
        let outcome = progress.receipts.run(transaction, copy, |copy| self.run_one(transaction, copy));
        let uses_time = copy.take_time_use();
        progress.has_used_time |= uses_time;
        if index >= self.timed_len && uses_time {
            copy.roll_back();
            return Break(Stop::PutOff);
        }
        let mut needs_purge = false;
        if let Err(failure) = &outcome {
            if index == 0 && failure.kind() == FailureKind::Oversized && self.may_become_long {
                return Break(Stop::Oversized(failure.clone()));
            }
            copy.roll_back();
            let can_purge = progress.has_due_keys || self.cache_len.is_some();
            needs_purge = can_purge && failure.kind() == FailureKind::BundleFull;
            if index > 0 && (failure.is_limit() || needs_purge) && !copy.has_missed() {
                return Break(Stop::PutOff);
            }
        }
        progress.record(transaction, outcome);
        if needs_purge || copy.is_full() || progress.is_full() { Break(Stop::Full) } else { Continue(()) }
    }

    fn finish(
        &self,
        mut copy: WorkingCopy<'_>,
        progress: Progress,
    ) -> Result<Result<Ran, CommandError>, Miss> {
        let Progress { has_used_time, mut outcomes, receipts, effect, .. } = progress;
        if let Err(error) = receipts.write(&self.transactions, &mut outcomes, &mut copy) {
            return copy.discard().map(|()| Err(error));
        }
        let has_fresh_expiry = copy.has_fresh_expiry();
        let chunks_owed = copy.chunks_owed();
        let expired_count = copy.expired_count();
        let notes = copy.take_notes();
        let is_purge = self.transactions.first().is_some_and(|first| first.is_purge());
        let has_only_read = copy.is_bundle() && self.older_len > 0 && effect.is_none() && !is_purge;
        Ok(copy.finish()?.map(|(slot, mut changes)| {
            // A checkpoint frees the log, although the bundle keeps its size.
            changes.effect = if is_purge { Some(Effect::Removal) } else { effect };
            // The background purge passes over a bundle without keys, so its log must end now.
            let bundle =
                slot.value.as_ref().filter(|_| slot.is_changed && !is_purge).and_then(Descriptor::of);
            let is_emptied = bundle.is_some_and(|bundle| bundle.has_log() && bundle.key_count() == 0);
            let chunks_owed = if is_emptied { usize::MAX } else { chunks_owed };
            // Without a commit, nothing proves that the snapshot was current for the latecomers, so they run again.
            if !slot.is_changed {
                outcomes.truncate(self.older_len);
            }
            Ran {
                slot,
                changes,
                outcomes,
                has_used_time,
                has_only_read,
                has_fresh_expiry,
                chunks_owed,
                expired_count,
                notes,
            }
        }))
    }

    fn run_one(&self, transaction: &Transaction, copy: &mut WorkingCopy<'_>) -> Outcome {
        let outcome = transaction.run(&self.key, copy, self.snapshot.version);
        if self.may_become_long && copy.has_lost_events() { Err(TOO_MANY_EVENTS) } else { outcome }
    }

    /// The result if the batch could not run at all. Its first transaction fails.
    pub(crate) fn failed(&self, failure: Failure) -> Ran {
        Ran {
            slot: self.snapshot.slot.clone(),
            changes: Changes::default(),
            outcomes: vec![Err(failure)],
            has_used_time: false,
            has_only_read: false,
            has_fresh_expiry: false,
            chunks_owed: 0,
            expired_count: 0,
            notes: Vec::new(),
        }
    }

    /// How many bytes of pages the batch may touch on the front end's own thread. `None` if it needs a worker in any
    /// case.
    pub(crate) fn inline_work_left(&self) -> Option<usize> {
        let mut jobs = self.transactions.iter().flat_map(|transaction| &transaction.jobs);
        jobs.try_fold(INLINE_LEN_MAX, |left, job| {
            if matches!(job, Job::Procedure(procedure) if !procedure.is_quick()) {
                return None;
            }
            left.checked_sub(JOB_LEN + self.value_len() + job.carried_len())
        })
    }

    pub(crate) fn value_len(&self) -> usize {
        self.snapshot.slot.value.as_ref().map_or(0, |value| value.bytes.len())
    }

    /// Deletes some expired keys of a bundle. Returns whether any is due, so that the next snapshot should have the
    /// time.
    fn purge(&self, copy: &mut WorkingCopy<'_>) -> bool {
        // A time that was guessed and not read cannot prove an expiry.
        if copy.purge().is_err() || self.timed_len == 0 {
            copy.roll_back();
        }
        copy.take_time_use()
    }
}

#[cfg(test)]
mod tests {
    use dkvs_commands::transaction::FetchedPages;
    use dkvs_commands::tree::PageLimits;
    use dkvs_commands::{Command, Reply, StringCommand};
    use dkvs_core::register::state::Reading;
    use dkvs_core::register::{VALUE_LEN_MAX, Value};
    use dkvs_proto::page::PageIds;

    use super::*;
    use crate::jobs::{Done, Watched};
    use crate::procedure_limits;
    use crate::reply_budget::values_len_max;

    const INCR: Command = Command::Add { by: 1, ttl_ms: None };
    const INCR_FOR_A_WHILE: Command = Command::Add { by: 1, ttl_ms: Some(9) };
    const GET: Command = Command::String(StringCommand::Get);

    fn transaction(commands: Vec<Command>, watched: Option<u64>) -> Arc<Transaction> {
        let jobs = commands
            .into_iter()
            .map(|command| Job::Command { key: Bytes::new(), command, count: 1 })
            .collect();
        Arc::new(Transaction { watched: watched.map(Watched::Version), ..Transaction::of(jobs) })
    }

    fn run(transactions: Vec<Arc<Transaction>>, older_len: usize, value: Option<Value>) -> Ran {
        let snapshot = RegisterSnapshot {
            slot: Slot::new(value, 0),
            version: 7,
            is_guess: false,
            clock: Reading::anonymous(0),
            is_bundle: false,
        };
        let batch = Batch {
            key: Bytes::new(),
            snapshot,
            transactions,
            older_len,
            timed_len: older_len,
            purges: false,
            cache_len: None,
            has_tracked_keys: false,
            may_become_long: false,
            procedure_limits: procedure_limits::short(),
        };
        let pages =
            AttemptPages::new(FetchedPages::default(), None, PageIds::default(), PageLimits::default());
        batch.run(&pages).unwrap().unwrap()
    }

    // With paused time, no batch ends because the machine is slow.
    #[tokio::test(start_paused = true)]
    async fn a_latecomer_counts_only_with_a_write_and_never_with_the_time() {
        // The transactions, how many are older than the copy, how many count, and the value afterwards.
        let table: [(&[&[Command]], _, _, _); 7] = [
            (&[&[GET], &[GET], &[INCR]], 1, 1, None),
            (&[&[GET], &[GET]], 0, 0, None),
            (&[&[GET], &[INCR], &[GET]], 0, 3, Some("1")),
            (&[&[INCR], &[GET], &[INCR]], 1, 3, Some("2")),
            (&[&[INCR], &[INCR, INCR_FOR_A_WHILE], &[INCR]], 1, 1, Some("1")),
            (&[&[INCR_FOR_A_WHILE]], 0, 0, None),
            (&[&[INCR], &[INCR_FOR_A_WHILE]], 2, 2, Some("2")),
        ];
        for (commands, older_len, counted, value) in table {
            let transactions = commands.iter().map(|commands| transaction(commands.to_vec(), None)).collect();
            let Ran { slot, outcomes, .. } = run(transactions, older_len, None);
            let after = slot.value.map(|value| value.bytes);
            assert_eq!(
                (outcomes.len(), after),
                (counted, value.map(Bytes::from)),
                "{commands:?}, {older_len}"
            );
        }
    }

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
        let outcomes = run(transactions.collect(), table.len(), None).outcomes;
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
        let Ran { slot, outcomes, .. } = run(transactions.into(), 3, Some(value));
        assert_eq!(outcomes.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, true]);
        assert!(!slot.is_changed && slot.value.is_some_and(|value| value.expires.is_none()));
    }
}
