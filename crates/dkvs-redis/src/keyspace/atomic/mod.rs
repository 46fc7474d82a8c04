//! Runs commands on registers, within the front end's memory limits.
//!
//! Reads and short changes go straight to the cluster, where the proposer coalesces them. Other changes are
//! [transactions], and so are pipelined changes of one key, which then share a sync. Long values wait for the same
//! [`Backpressure`] as those of quorum keys. A read learns from its first request whether its value is long, so short
//! values never queue behind long ones.
//!
//! A *bundle* is a database whose keys all share one register. There, each command that the read cache does not answer
//! is a transaction.
//!
//! This file has the direct path. To follow a script or any other transaction, read [`transactions`], [`step`] and
//! [`next`] in that order.

mod transactions;

mod queue;

mod step;

mod next;

mod runner;

mod batch;

mod jobs;

mod undecided;

mod long_steps;

mod kill_switch;

mod purge;

mod eviction;

mod notifications;

mod large;

mod forecasts;

mod work_queue;

mod wake_up;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs::Client;
use dkvs::register::{Changed, PageMemory, SHORT_STRING_LEN_MAX, VALUE_LEN_MAX};
use dkvs_commands::{Class, Command, CommandError, Lifetime, Reply, Slot, StringCommand};
use dkvs_metrics::{Budget, LenEstimate, Permit};
use tokio::sync::Semaphore;

pub(crate) use self::eviction::{BundleLen, BundleSizes};
use self::forecasts::Forecasts;
pub(crate) use self::jobs::{Done, Job, Procedure, Returned, Revisions, Watched};
pub(crate) use self::long_steps::LongSteps;
pub(crate) use self::notifications::Audience;
use self::queue::Arrivals;
use self::wake_up::Followed;
use self::work_queue::WorkQueue;
use crate::failure::{Failure, FailureKind};
use crate::keyspace::RegisterName;
use crate::keyspace::backpressure::{Backpressure, SHORT_LEN};
use crate::machine::workers::Workers;
use crate::{machine, reply_budget};

/// Reads a value if it is short, and otherwise its length.
#[allow(clippy::cast_possible_truncation, reason = "the constant fits")]
const FETCH_SHORT: Command = Command::FetchShort(SHORT_LEN as u32);

/// Reads no bytes of the value.
pub(crate) const FETCH_VERSION: Command = Command::FetchShort(0);

/// The pause before a commit is retried. Some failures return at once, and would cause a busy loop.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct Registers {
    cluster: Client,
    backpressure: Backpressure,
    /// The budget of replies.
    budget: Budget,
    work_queue: Arc<WorkQueue>,
    /// Limits the concurrent reads whose replies are too long for a server to build. Each may hold many pages in
    /// memory.
    long_reads: Semaphore,
    pub(crate) long_steps: Arc<LongSteps>,
    arrivals: Arc<Arrivals>,
    forecasts: Arc<Mutex<Forecasts>>,
    followed: Arc<Followed>,
    page_memory: PageMemory,
    bundle_sizes: Arc<BundleSizes>,
    audience: Audience,
    /// An estimate of the length of the next transaction's value, from the recent ones.
    transacted_len: LenEstimate,
    /// The expired keys of bundles that commits have deleted.
    pub(crate) expired_keys: Arc<AtomicU64>,
}

/// A result that is charged to the reply budget until it is dropped.
pub(crate) type Charged<A> = (A, Option<Permit>);

impl Registers {
    pub(crate) fn new(
        cluster: Client,
        backpressure: Backpressure,
        workers: Arc<Workers>,
        page_memory: PageMemory,
        bundle_sizes: Arc<BundleSizes>,
        audience: Audience,
    ) -> Self {
        cluster.set_page_memory(page_memory.clone());
        Self {
            cluster,
            budget: backpressure.replies.clone(),
            backpressure,
            work_queue: WorkQueue::new(workers),
            long_reads: Semaphore::new(large::LONG_READS_MAX),
            long_steps: Arc::new(LongSteps::new(machine::step_limits())),
            arrivals: Arc::default(),
            forecasts: Arc::default(),
            followed: Arc::default(),
            page_memory,
            bundle_sizes,
            audience,
            transacted_len: LenEstimate::new(0),
            expired_keys: Arc::default(),
        }
    }

    /// A handle for another thread, which shares the transaction queues and the page cache.
    pub(crate) fn with_thread(&self, cluster: Client, workers: Arc<Workers>) -> Arc<Self> {
        let arrivals = self.arrivals.clone();
        let forecasts = self.forecasts.clone();
        Arc::new(Self {
            long_steps: self.long_steps.clone(),
            arrivals,
            forecasts,
            followed: self.followed.clone(),
            expired_keys: self.expired_keys.clone(),
            ..Self::new(
                cluster,
                self.backpressure.clone(),
                workers,
                self.page_memory.clone(),
                self.bundle_sizes.clone(),
                self.audience.clone(),
            )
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
        let (Done::Command(reply), charge) = self.run_job(name, job).await? else {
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
            name.register(&self.cluster, timeout).unless_held().run(command).await?
        };
        let is_too_long = matches!(ran.result, Reply::Error(CommandError::ReplyTooLong));
        // Boxed, so that this rare path does not enlarge every command's future.
        let ran = if is_too_long { Box::pin(self.read_long(name, command)).await? } else { ran };
        let charge = reply_budget::charge(&self.budget, ran.result.carried_len());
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
        let mut read = name.register(&self.cluster, None).run(&FETCH_SHORT).await?;
        if let Reply::Whole(value) = &mut read.result {
            // Reading a value does not depend on the time.
            read.result = command.run(&mut Slot::new(value.take(), 0));
            return Ok(read);
        }
        let Reply::Integer(len) = read.result else { return Ok(read) };
        let len = usize::try_from(len).unwrap_or(0).min(read_len_max(command));
        let permit = self.backpressure.admit_read(len).await?;
        Ok(name.register(&self.cluster, Some(permit.timeout)).run(command).await?)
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
