//! Runs commands on registers, within the front end's memory limits.
//!
//! Reads and short changes go straight to the cluster, where the proposer coalesces them. Other changes are
//! [transactions](dkvs_transaction), and so are pipelined changes of one key, which then share a sync. Long values wait
//! for the same [backpressure](dkvs_transaction::backpressure) as those of quorum keys. A read learns from its first
//! request whether its value is long, so short values never queue behind long ones.
//!
//! A *bundle* is a database whose keys all share one register. There, each command is a transaction.
//!
//! This file has the direct path.

mod large;
mod notifications;
mod wake_up;

use std::sync::Arc;

use dkvs::register::VALUE_LEN_MAX;
use dkvs_commands::{Class, Command, CommandError, Lifetime, Reply, Slot, StringCommand};
use dkvs_core::keyspace::RegisterName;
use dkvs_core::register::SHORT_STRING_LEN_MAX;
use dkvs_driver::Driver;
use dkvs_transaction::Transactions;
use dkvs_transaction::backpressure::FETCH_SHORT;
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::jobs::{Done, Job};
use dkvs_transaction::machine::workers::Workers;
use dkvs_transaction::reply_budget::{self, Charged};
use tokio::sync::Semaphore;

pub(crate) use self::notifications::{Audience, SetFlags};

/// Reads no bytes of the value.
pub(crate) const FETCH_VERSION: Command = Command::FetchShort(0);

pub(crate) struct Registers {
    cluster: Driver,
    /// Limits the concurrent reads whose replies are too long for a server to build. Each may hold many pages in
    /// memory.
    long_reads: Semaphore,
    pub(crate) transactions: Arc<Transactions>,
}

impl Registers {
    pub(crate) fn new(cluster: Driver, transactions: Arc<Transactions>) -> Self {
        Self { cluster, long_reads: Semaphore::new(large::LONG_READS_MAX), transactions }
    }

    /// A handle for another thread, which shares the transaction queues and the page cache.
    pub(crate) fn with_thread(&self, cluster: Driver, workers: Arc<Workers>) -> Arc<Self> {
        let transactions = self.transactions.with_thread(cluster.clone(), workers);
        Arc::new(Self::new(cluster, transactions))
    }

    /// Runs a command of any class.
    pub(crate) async fn run(
        self: &Arc<Self>,
        name: RegisterName,
        command: Command,
    ) -> Result<Charged<Reply>, Failure> {
        let fits_message = command.class() != Class::Long && !command.carries_long_string();
        let is_direct = fits_message || command.is_too_long();
        if name.keyspace().owners_run_commands() && is_direct {
            let ran = self.run_directly(&name, &command).await;
            if !Self::needs_transaction(&ran) {
                return ran;
            }
        }
        let job = Job::Command { key: name.key.clone(), command, count: 1 };
        let (Done::Command(reply), charge) = self.transactions.run_job(name, job).await? else {
            unreachable!("a command has a reply");
        };
        Ok((reply, charge))
    }

    /// Runs a read or a short change.
    async fn run_directly(&self, name: &RegisterName, command: &Command) -> Result<Charged<Reply>, Failure> {
        let backpressure = &self.transactions.backpressure;
        let reply = if command.is_too_long() {
            return Err(Failure::value_too_long());
        } else if returns_value(command) {
            self.read_value(name, command).await?
        } else {
            let permit = backpressure.admit_write(command.carried_len()).await;
            let timeout = permit.as_ref().map(|permit| permit.timeout);
            self.cluster.register_named(name, timeout).unless_held().run(command).await?.result
        };
        let is_too_long = matches!(reply, Reply::Error(CommandError::ReplyTooLong));
        // Boxed, so that this rare path does not enlarge every command's future.
        let reply = if is_too_long { Box::pin(self.read_long(name, command)).await? } else { reply };
        let charge = reply_budget::charge(&backpressure.replies, reply.carried_len());
        Ok((reply, charge))
    }

    /// Whether a command has done nothing at its proposer, but may succeed as a transaction. A transaction can become a
    /// *long step*, which has higher limits and blocks its register, or can wait for another one to end.
    fn needs_transaction(ran: &Result<Charged<Reply>, Failure>) -> bool {
        let kind = match ran {
            Ok((Reply::Error(error), _)) => Failure::from(*error).kind(),
            Ok(_) => return false,
            Err(failure) => failure.kind(),
        };
        matches!(kind, FailureKind::Oversized | FailureKind::Held)
    }

    async fn read_value(&self, name: &RegisterName, command: &Command) -> Result<Reply, Failure> {
        let fetched = self.cluster.register_named(name, None).run(&FETCH_SHORT).await?.result;
        if let Reply::Whole(value) = fetched {
            // Reading a value does not depend on the time.
            return Ok(command.run(&mut Slot::new(value, 0)));
        }
        let Reply::Integer(len) = fetched else { return Ok(fetched) };
        let len = usize::try_from(len).unwrap_or(0).min(read_len_max(command));
        let permit = self.transactions.backpressure.admit_read(len).await?;
        Ok(self.cluster.register_named(name, Some(permit.timeout)).run(command).await?.result)
    }
}

/// The most bytes that a read is charged, however long its value is. A longer reply is a [long read](large).
fn read_len_max(command: &Command) -> usize {
    if let Command::String(StringCommand::GetRange(start @ 0.., end @ 0..)) = command {
        return usize::try_from(end - start).unwrap_or(0).min(SHORT_STRING_LEN_MAX);
    }
    if matches!(command, Command::Collection(_)) { VALUE_LEN_MAX } else { SHORT_STRING_LEN_MAX }
}

/// Whether the reply to a read may be as long as the value.
fn returns_value(command: &Command) -> bool {
    use StringCommand::{Get, GetEx, GetRange};
    matches!(command, Command::Fetch | Command::String(Get | GetRange(..) | GetEx(Ok(Lifetime::Keep))))
        || matches!(command, Command::Collection(command) if command.reads_many())
}
