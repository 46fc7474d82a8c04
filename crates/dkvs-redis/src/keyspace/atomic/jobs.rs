//! What transactions do to the copy of their key's value.
//!
//! The copy was read at some moment, and has that moment's time. For a transaction that was waiting by then, both are
//! current. For a *latecomer* both are from the past. It may still run, because a commit proves that the value has not
//! changed since. So:
//!
//! - A latecomer counts only in a batch that changes the value.
//! - The run of a latecomer that uses the time is thrown away. It runs again on the next copy.
//!
//! A transaction that reaches a [limit](Failure::is_limit) is undone as a whole. Some limits apply to the whole write,
//! so only the first transaction of a batch fails for one. Any other runs again, as the first of the next batch.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::pages::{Changes, Miss, RunPages};
use dkvs_commands::{Command, Reply, Slot};
use dkvs_proto::message::front_end::Published;
use tokio::time::Instant;

use super::working_copy::WorkingCopy;
use crate::failure::Failure;
use crate::reply_budget::VALUES_LEN_MAX;

/// No further transaction joins a write once this many jobs have run, their replies have this many bytes, or this much
/// time has passed.
pub(super) const JOBS_MAX: usize = 4_096;
const REPLIES_LEN_MAX: usize = 16 << 20;
const TIME_MAX: Duration = Duration::from_millis(10);

/// Transactions that may share a write.
pub(super) struct Batch {
    pub(super) key: Bytes,
    /// The version of the copy.
    pub(super) version: u64,
    pub(super) transactions: Vec<Arc<Transaction>>,
    /// How many of them are older than the copy. The others are latecomers.
    pub(super) older_len: usize,
}

/// Jobs that run in one step.
pub(super) struct Transaction {
    pub(super) jobs: Vec<Job>,
    /// The version that `WATCH` has seen.
    pub(super) watched: Option<u64>,
    /// Whether an unknown outcome may lose data, even though the replies have none.
    pub(super) must_be_known: bool,
}

pub(crate) enum Job {
    /// With how often the client's reply will have its result, as in `MGET a a`.
    Command(Command, usize),
    Script(Arc<dyn ScriptRun>),
}

/// A script with its arguments, or a command that needs a worker as a script does.
pub(crate) trait ScriptRun: Send + Sync {
    /// The length of the longest argument, which the script may store.
    fn carried_len(&self) -> usize;

    /// Runs the script on the value of `key`. After an error, the caller must undo its changes. Only for workers.
    fn run(&self, key: &Bytes, copy: &mut WorkingCopy<'_>) -> Result<Returned, Failure>;
}

/// A script's result.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Returned {
    pub(crate) reply: dkvs_resp::Reply,
    /// To publish once its writes are done.
    pub(crate) messages: Vec<Published>,
}

/// The result of a [`Batch`].
pub(super) struct Ran {
    pub(super) slot: Slot,
    pub(super) changes: Changes,
    /// For a prefix of the transactions. It is empty only if all are latecomers.
    pub(super) outcomes: Vec<Outcome>,
    pub(super) has_used_time: bool,
}

/// The results of a transaction, with the bytes that the client will get.
pub(super) type Outcome = Result<(Results, usize), Failure>;

/// The results of a transaction's jobs. `None` if the watched key has changed, so that none ran.
pub(super) type Results = Option<Vec<Done>>;

/// The result of a [`Job`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Done {
    Command(Reply),
    Script(Returned),
}

impl Batch {
    /// `pages` is `None` in a cluster without pages.
    pub(super) fn run(&self, slot: Slot, pages: Option<&RunPages>) -> Result<Ran, Miss> {
        let mut copy = WorkingCopy::new(slot, pages);
        let start = Instant::now();
        let mut outcomes = Vec::new();
        let mut has_used_time = false;
        let mut jobs = 0;
        let mut replies_len = 0;
        for (index, transaction) in self.transactions.iter().enumerate() {
            let is_latecomer = index >= self.older_len;
            // If the older ones only read, they must not wait for a write.
            if is_latecomer && self.older_len > 0 && !copy.slot.is_changed && !copy.has_missed {
                break;
            }
            let savepoint = copy.savepoint();
            copy.uses_time = false;
            let outcome = transaction.run(&self.key, &mut copy, self.version);
            has_used_time |= copy.uses_time;
            if is_latecomer && copy.uses_time {
                copy.roll_back(savepoint);
                break;
            }
            if let Err(failure) = &outcome {
                copy.roll_back(savepoint);
                if index > 0 && failure.is_limit() && !copy.has_missed {
                    break;
                }
            }
            jobs += transaction.jobs.len();
            replies_len += outcome.as_ref().map_or(0, |(_, len)| *len);
            outcomes.push(outcome);
            if jobs >= JOBS_MAX
                || replies_len >= REPLIES_LEN_MAX
                || copy.is_full()
                || start.elapsed() >= TIME_MAX
            {
                break;
            }
        }
        let (slot, changes) = copy.finish()?;
        if !slot.is_changed {
            outcomes.truncate(self.older_len);
        }
        Ok(Ran { slot, changes, outcomes, has_used_time })
    }
}

impl Transaction {
    /// `version` is that of the slot before any transaction changed it. After an error, the caller must undo its
    /// changes.
    fn run(&self, key: &Bytes, copy: &mut WorkingCopy<'_>, version: u64) -> Outcome {
        if self.watched.is_some_and(|watched| watched != version || copy.slot.is_changed) {
            return Ok((None, 0));
        }
        let mut results = Vec::with_capacity(self.jobs.len());
        let mut replies_len = 0;
        for job in &self.jobs {
            let (done, len) = job.run(key, copy)?;
            replies_len += len;
            if replies_len > VALUES_LEN_MAX {
                return Err(Failure::other(format_args!(
                    "the replies have more than {VALUES_LEN_MAX} bytes"
                )));
            }
            results.push(done);
        }
        Ok((Some(results), replies_len))
    }
}

impl Job {
    /// The length of the value that it may store.
    pub(super) fn carried_len(&self) -> usize {
        match self {
            Self::Command(command, _) => command.carried_len(),
            Self::Script(invocation) => invocation.carried_len(),
        }
    }

    fn run(&self, key: &Bytes, copy: &mut WorkingCopy<'_>) -> Result<(Done, usize), Failure> {
        match self {
            Self::Command(command, count) => {
                let reply = copy.run_within_limits(command)?;
                let len = reply.carried_len() * count;
                Ok((Done::Command(reply), len))
            }
            Self::Script(invocation) => {
                let returned = invocation.run(key, copy)?;
                let messages = returned.messages.iter().map(|message| message.payload.len());
                let len = returned.reply.payload_len() + messages.sum::<usize>();
                Ok((Done::Script(returned), len))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dkvs::register::{VALUE_LEN_MAX, Value};
    use dkvs_commands::StringCommand;

    use super::*;

    const INCR: Command = Command::Add { by: 1, ttl_ms: None };
    const INCR_FOR_A_WHILE: Command = Command::Add { by: 1, ttl_ms: Some(9) };
    const GET: Command = Command::String(StringCommand::Get);

    fn transaction(commands: Vec<Command>, watched: Option<u64>) -> Arc<Transaction> {
        let jobs = commands.into_iter().map(|command| Job::Command(command, 1)).collect();
        Arc::new(Transaction { jobs, watched, must_be_known: false })
    }

    fn run(transactions: Vec<Arc<Transaction>>, older_len: usize, value: Option<Value>) -> Ran {
        Batch { key: Bytes::new(), version: 7, transactions, older_len }
            .run(Slot::new(value, 0), None)
            .unwrap()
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
        assert_eq!(outcomes, table.map(|(.., reply)| Ok((reply.map(|reply| vec![Done::Command(reply)]), 0))));
    }

    #[tokio::test(start_paused = true)]
    async fn long_replies_end_a_write_and_too_long_ones_undo_their_transaction() {
        let value = Value::string(Bytes::from(vec![0; VALUE_LEN_MAX]));
        let set = Command::Store { value: Some(value.clone()), ttl_ms: Some(1) };
        let too_long = [vec![set], vec![GET; VALUES_LEN_MAX / VALUE_LEN_MAX + 1]].concat();
        let commands = [too_long, vec![GET; REPLIES_LEN_MAX / VALUE_LEN_MAX], vec![Command::DELETE]];
        let transactions = commands.map(|commands| transaction(commands, None));
        let Ran { slot, outcomes, .. } = run(transactions.into(), 3, Some(value));
        assert_eq!(outcomes.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, true]);
        assert!(!slot.is_changed && slot.value.is_some_and(|value| value.expires.is_none()));
    }
}
