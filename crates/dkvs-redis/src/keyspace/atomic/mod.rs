//! Runs commands on registers, within the front end's memory limits.
//!
//! Reads and short changes go straight to the cluster, where the proposer coalesces them. Other changes are
//! [transactions](dkvs_transaction), and so are pipelined changes of one key, which then share a sync. Long values wait
//! for the same [`Backpressure`] as those of quorum keys. A read learns from its first request whether its value is
//! long, so short values never queue behind long ones.
//!
//! A *bundle* is a database whose keys all share one register. There, each command that the read cache does not answer
//! is a transaction.
//!
//! This file has the direct path.

mod large;
mod notifications;
mod wake_up;

use std::sync::Arc;

use dkvs::register::{Changed, VALUE_LEN_MAX};
use dkvs_commands::{Class, Command, CommandError, Lifetime, Reply, Slot, StringCommand};
use dkvs_core::keyspace::RegisterName;
use dkvs_core::register::SHORT_STRING_LEN_MAX;
use dkvs_driver::Driver;
use dkvs_transaction::Transactions;
use dkvs_transaction::backpressure::{Backpressure, FETCH_SHORT};
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::jobs::{Done, Job};
use dkvs_transaction::machine::workers::Workers;
use dkvs_transaction::reply_budget::{self, Charged};
use tokio::sync::Semaphore;

pub(crate) use self::notifications::Audience;
use self::wake_up::Followed;
use crate::tracking::Tracking;

/// Reads no bytes of the value.
pub(crate) const FETCH_VERSION: Command = Command::FetchShort(0);

pub(crate) struct Registers {
    cluster: Driver,
    backpressure: Backpressure,
    /// Limits the concurrent reads whose replies are too long for a server to build. Each may hold many pages in
    /// memory.
    long_reads: Semaphore,
    pub(crate) transactions: Arc<Transactions>,
    followed: Arc<Followed>,
    tracking: Arc<Tracking>,
}

impl Registers {
    pub(crate) fn new(
        cluster: Driver,
        backpressure: Backpressure,
        transactions: Arc<Transactions>,
        tracking: Arc<Tracking>,
    ) -> Self {
        Self {
            cluster,
            backpressure,
            long_reads: Semaphore::new(large::LONG_READS_MAX),
            transactions,
            followed: Arc::default(),
            tracking,
        }
    }

    /// A handle for another thread, which shares the transaction queues and the page cache.
    pub(crate) fn with_thread(&self, cluster: Driver, workers: Arc<Workers>) -> Arc<Self> {
        let transactions = self.transactions.with_thread(cluster.clone(), workers);
        Arc::new(Self {
            followed: self.followed.clone(),
            ..Self::new(cluster, self.backpressure.clone(), transactions, self.tracking.clone())
        })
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
            let ran = self.run_directly(&name, &command).await.map(|(ran, charge)| (ran.result, charge));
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

    /// Runs a read or a short change, and also returns the register's version.
    async fn run_directly(
        &self,
        name: &RegisterName,
        command: &Command,
    ) -> Result<Charged<Changed<Reply>>, Failure> {
        let ran = if command.is_too_long() {
            return Err(Failure::value_too_long());
        } else if returns_value(command) {
            self.read_value(name, command).await?
        } else {
            let permit = self.backpressure.admit_write(command.carried_len()).await;
            let timeout = permit.as_ref().map(|permit| permit.timeout);
            self.cluster.register_named(name, timeout).unless_held().run(command).await?
        };
        let is_too_long = matches!(ran.result, Reply::Error(CommandError::ReplyTooLong));
        // Boxed, so that this rare path does not enlarge every command's future.
        let ran = if is_too_long { Box::pin(self.read_long(name, command)).await? } else { ran };
        let charge = reply_budget::charge(&self.backpressure.replies, ran.result.carried_len());
        Ok((ran, charge))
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

    async fn read_value(&self, name: &RegisterName, command: &Command) -> Result<Changed<Reply>, Failure> {
        let mut read = self.cluster.register_named(name, None).run(&FETCH_SHORT).await?;
        if let Reply::Whole(value) = &mut read.result {
            // Reading a value does not depend on the time.
            read.result = command.run(&mut Slot::new(value.take(), 0));
            return Ok(read);
        }
        let Reply::Integer(len) = read.result else { return Ok(read) };
        let len = usize::try_from(len).unwrap_or(0).min(read_len_max(command));
        let permit = self.backpressure.admit_read(len).await?;
        Ok(self.cluster.register_named(name, Some(permit.timeout)).run(command).await?)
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
