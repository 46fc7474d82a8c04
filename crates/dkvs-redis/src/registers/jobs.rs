//! What a transaction does to the copy of its key's value.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dkvs_commands::{Command, Reply, Slot};

use crate::failure::Failure;
use crate::reply_memory::VALUES_LEN_MAX;
use crate::scripts::{Invocation, Returned};

/// No further transaction joins a write once this many jobs have run, their replies have this many bytes, or this much
/// time has passed.
pub(super) const JOBS_MAX: usize = 4_096;
const REPLIES_LEN_MAX: usize = 16 << 20;
const TIME_MAX: Duration = Duration::from_millis(10);

/// Jobs that run in one step.
pub(super) struct Transaction {
    pub(super) jobs: Vec<Job>,
    /// The version that `WATCH` has seen.
    pub(super) watched: Option<u64>,
}

pub(crate) enum Job {
    /// With how often the client's reply will have its result, as in `MGET a a`.
    Command(Command, usize),
    Script(Arc<Invocation>),
}

/// The result of a [`Job`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Done {
    Command(Reply),
    Script(Returned),
    /// The script had no effect.
    Refused(Failure),
}

/// The results of a transaction's jobs. `None` if the watched key has changed, so that none ran.
pub(super) type Results = Option<Vec<Done>>;

/// Runs a non-empty prefix of `transactions`. Each outcome comes with the bytes that the client will get.
pub(super) fn run_prefix(
    transactions: &[Arc<Transaction>],
    key: &Bytes,
    slot: &mut Slot,
    version: u64,
) -> Vec<Result<(Results, usize), Failure>> {
    let (mut outcomes, mut jobs, mut replies_len, start) = (Vec::new(), 0, 0, Instant::now());
    for transaction in transactions {
        let outcome = transaction.run(key, slot, version);
        jobs += transaction.jobs.len();
        replies_len += outcome.as_ref().map_or(0, |(_, len)| *len);
        outcomes.push(outcome);
        if jobs >= JOBS_MAX || replies_len >= REPLIES_LEN_MAX || start.elapsed() >= TIME_MAX {
            break;
        }
    }
    outcomes
}

impl Transaction {
    /// `version` is that of the slot before any transaction changed it.
    fn run(&self, key: &Bytes, slot: &mut Slot, version: u64) -> Result<(Results, usize), Failure> {
        if self.watched.is_some_and(|watched| watched != version || slot.is_changed) {
            return Ok((None, 0));
        }
        let (before, mut results, mut replies_len) = (slot.clone(), Vec::with_capacity(self.jobs.len()), 0);
        for job in &self.jobs {
            let (done, len) = job.run(key, slot);
            replies_len += len;
            if replies_len > VALUES_LEN_MAX {
                *slot = before;
                return Err(Failure::aborted(format_args!(
                    "its replies have more than {VALUES_LEN_MAX} bytes"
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

    fn run(&self, key: &Bytes, slot: &mut Slot) -> (Done, usize) {
        match self {
            Self::Command(command, count) => {
                let reply = command.run(slot);
                let len = reply.carried_len() * count;
                (Done::Command(reply), len)
            }
            Self::Script(invocation) => {
                let mut copy = slot.clone();
                match invocation.run(key, &mut copy) {
                    Ok(returned) => {
                        *slot = copy;
                        let messages = returned.messages.iter().map(|message| message.payload.len());
                        let len = returned.reply.len() + messages.sum::<usize>();
                        (Done::Script(returned), len)
                    }
                    Err(failure) => (Done::Refused(failure), 0),
                }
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
    const GET: Command = Command::String(StringCommand::Get);

    fn transaction(commands: Vec<Command>, watched: Option<u64>) -> Arc<Transaction> {
        let jobs = commands.into_iter().map(|command| Job::Command(command, 1)).collect();
        Arc::new(Transaction { jobs, watched })
    }

    #[test]
    fn a_watch_sees_the_changes_of_transactions_that_share_its_write() {
        let table = [
            (INCR, Some(6), None),
            (GET, Some(7), Some(Reply::Nil)),
            (INCR, Some(7), Some(Reply::Integer(1))),
            (INCR, Some(7), None),
            (INCR, None, Some(Reply::Integer(2))),
        ];
        let mut slot = Slot::new(None, 0);
        for (command, watched, reply) in table {
            let outcome = transaction(vec![command], watched).run(&Bytes::new(), &mut slot, 7);
            assert_eq!(outcome, Ok((reply.map(|reply| vec![Done::Command(reply)]), 0)));
        }
    }

    #[test]
    fn long_replies_end_a_write_and_too_long_ones_undo_their_transaction() {
        let value = Value::string(Bytes::from(vec![0; VALUE_LEN_MAX]));
        let set = Command::Store { value: Some(value.clone()), ttl_ms: Some(1) };
        let too_long = [vec![set], vec![GET; VALUES_LEN_MAX / VALUE_LEN_MAX + 1]].concat();
        let long = [vec![GET; REPLIES_LEN_MAX / VALUE_LEN_MAX], vec![Command::DELETE]];
        let mut slot = Slot::new(Some(value), 0);
        assert!(transaction(too_long, None).run(&Bytes::new(), &mut slot, 1).is_err());
        let outcomes =
            run_prefix(&long.map(|commands| transaction(commands, None)), &Bytes::new(), &mut slot, 1);
        assert_eq!(outcomes.iter().map(Result::is_ok).collect::<Vec<_>>(), [true]);
        assert!(!slot.is_changed && slot.value.is_some_and(|value| value.expires.is_none()));
    }
}
