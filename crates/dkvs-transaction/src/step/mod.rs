//! Makes the attempts at the first transactions of a queue: it reads a snapshot, runs a batch, and commits the result.
//!
//! The attempts at one step share a [`RegisterTransaction`], with its timeout, its fetched pages, and its reservation,
//! during which the proposer holds back other changes. The step ends when the [table](crate::step::repeat) decides
//! anything but another read. Its [`StepRunner`] makes it either a short step, which runs in a batch, or a long one,
//! which runs alone with higher limits.
//!
//! Two repetitions never reach the table:
//!
//! | after | it repeats | in | until |
//! |---|---|---|---|
//! | a page miss | the attempt, on the same snapshot | [`dkvs_driver::register::PageReader::run`] | it has all its pages |
//! | an unknown outcome | the same commit, which is applied once | [`undecided`] | nobody waits for it |

mod ahead;
mod commit;
pub(crate) mod forecasts;
pub(crate) mod repeat;
mod run;
pub(crate) mod undecided;

use std::sync::Arc;

use dkvs_commands::Reply;
use dkvs_commands::transaction::Changes;
use dkvs_driver::attempt::RegisterTransaction;
use dkvs_driver::register::RegisterSnapshot;
use tokio::time::Instant;

use self::ahead::take_ahead;
use self::repeat::{Circumstances, Ended, Next, is_oversized, next};
use self::run::StepRunner;
use crate::backpressure::{FETCH_SHORT, LongPermit};
use crate::batch::{Batch, JOBS_MAX, Ran};
use crate::failure::Failure;
use crate::jobs::{Job, StepSize};
use crate::long_step::kill_switch::KillSwitch;
use crate::queue::Queue;
use crate::{Transactions, reply_budget};

struct Step<'a> {
    transactions: &'a Transactions,
    transaction: RegisterTransaction,
    runner: StepRunner<'a>,
    /// How many of the step's attempts were slow.
    slow_attempts: usize,
    /// See [`Circumstances::may_purge`].
    may_purge: bool,
}

impl Transactions {
    /// Runs one step for the first transactions of `queue`, which must not be empty. It commits at most once.
    pub(crate) async fn run_step(&self, queue: &mut Queue<'_>) -> Next {
        let first = &queue.waiting[0];
        let is_long = first.size == StepSize::Long;
        let switch = is_long.then(|| self.long_steps.list(queue.name.db, &first.transaction));
        let next = match Step::begin(self, queue, switch.as_deref()).await {
            Ok(step) => step.make_attempts(queue).await,
            Err(refusal) => refusal,
        };
        match switch.map(|switch| switch.refuse_kills()) {
            // A script that is killed while it waits must not run again.
            Some(Err(killed)) => Next::failure(1, killed),
            Some(Ok(())) | None => next,
        }
    }

    /// Waits for the memory that a step with long values needs. Returns `None` if its values are probably short.
    async fn wait_for_memory(&self, queue: &Queue<'_>) -> Result<Option<LongPermit>, Failure> {
        // Only long values wait for the reply budget. For those, this read returns the length instead of the value.
        if self.backpressure.replies.is_overdrawn() {
            let read = self.cluster.register_named(&queue.name, None).run(&FETCH_SHORT).await?;
            if matches!(read.result, Reply::Integer(_)) {
                reply_budget::admit(&self.backpressure.replies).await?;
            }
        }
        let jobs = queue.waiting.iter().flat_map(|queued| &queued.transaction.jobs);
        let len = jobs.map(Job::carried_len).fold(self.transacted_len.get(), usize::max);
        Ok(self.backpressure.admit_write(len).await)
    }
}

impl<'a> Step<'a> {
    /// Waits for the step's memory. With a `switch` it is a long step. The error is the reply if it cannot begin.
    async fn begin(
        transactions: &'a Transactions,
        queue: &Queue<'_>,
        switch: Option<&'a KillSwitch>,
    ) -> Result<Self, Next> {
        let permit = transactions.wait_for_memory(queue).await;
        let permit = permit.map_err(|failure| Next::failure(queue.waiting.len(), failure))?;
        let register =
            transactions.cluster.register_named(&queue.name, permit.as_ref().map(|permit| permit.timeout));
        let forecast = transactions.forecasts.lock().take(&queue.name);
        let (transaction, runner) = match switch {
            None => (
                RegisterTransaction::new(register.unless_held(), forecast),
                StepRunner::Short { _permit: permit },
            ),
            Some(switch) => {
                // A long step has memory of its own, and the long values of other keys must not wait for it.
                drop(permit);
                let long_step = transactions.long_steps.begin(switch).await;
                let long_step = long_step.map_err(|failure| Next::failure(1, failure))?;
                let mut transaction = RegisterTransaction::new(register, forecast);
                transaction.make_long(queue.waiting[0].transaction.may_write());
                (transaction, StepRunner::Long(long_step))
            }
        };
        Ok(Self { transactions, transaction, runner, slow_attempts: 0, may_purge: false })
    }

    async fn make_attempts(mut self, queue: &mut Queue<'_>) -> Next {
        loop {
            let (Ok(ended) | Err(ended)) = self.attempt(queue).await;
            let next = next(&self.circumstances(queue), ended);
            if !matches!(next, Next::Reread) {
                return next;
            }
        }
    }

    /// Makes one attempt. `Err` means that it ended before the commit.
    async fn attempt(&mut self, queue: &mut Queue<'_>) -> Result<Ended, Ended> {
        let batch = Arc::new(self.read(queue).await?);
        let (batch, ran) = match take_ahead(queue, &batch).await {
            Some(ahead) => ahead,
            None => (batch.clone(), self.run(queue, &batch).await?),
        };
        let absences = self.transactions.cluster.absences();
        if ran.slot.is_changed && !queue.await_clearance(ran.outcomes.len(), absences).await {
            return Err(self.abandon(&batch).await);
        }
        Ok(self.commit(queue, &batch, ran).await)
    }

    /// Ends the transaction without changes, which releases the register.
    async fn abandon(&mut self, batch: &Batch) -> Ended {
        drop(self.transaction.end(batch.snapshot.slot.clone(), Changes::default()).await);
        Ended::Abandoned
    }

    fn circumstances(&self, queue: &Queue<'_>) -> Circumstances {
        let kind = self.runner.kind();
        Circumstances {
            kind,
            may_purge: self.may_purge,
            is_outpaced: self.slow_attempts >= kind.slow_attempts_max(),
            purge_chunks: queue.purge_chunks(),
            is_stopping: self.transactions.long_steps.is_stopping(),
        }
    }

    /// Reads a snapshot, and chooses the transactions that run on it.
    async fn read(&mut self, queue: &mut Queue<'_>) -> Result<Batch, Ended> {
        queue.take_arrivals();
        // A read is current only for the transactions that arrived before it began, so only they fail with it.
        let before_read = queue.waiting.len();
        let snapshot = self.transaction.read().await;
        let snapshot =
            snapshot.map_err(|error| Ended::Unavailable { count: before_read, failure: error.into() })?;
        // The *latecomers*, which arrived during the read, may still share the commit, which saves them a sync.
        queue.take_arrivals();
        // A snapshot that was guessed from the previous commit, and not read, predates all the transactions.
        let older_len = if snapshot.is_guess { 0 } else { before_read };
        let batch = Batch { older_len, timed_len: older_len, ..self.batch_from(queue, 0, snapshot) };
        self.transactions.transacted_len.saw(batch.value_len());
        self.may_purge = batch.purges;
        Ok(batch)
    }

    /// The batch that begins with the queue's transaction at `start`. All its transactions are latecomers.
    fn batch_from(&self, queue: &Queue<'_>, start: usize, snapshot: RegisterSnapshot) -> Batch {
        let first = &queue.waiting[start];
        let is_shared = first.size == StepSize::Shared;
        let others = queue.waiting.range(start..).take(if is_shared { JOBS_MAX } else { 1 }).skip(1);
        let others = others.take_while(|queued| queued.size == StepSize::Shared && !queued.is_withdrawn());
        Batch {
            key: queue.name.key.clone(),
            transactions: [first].into_iter().chain(others).map(|it| it.transaction.clone()).collect(),
            older_len: 0,
            timed_len: 0,
            snapshot,
            // Only a bundle needs its expired keys deleted here. Servers themselves remove expired registers.
            purges: is_shared && queue.name.keyspace().shared_register().is_some(),
            cache_len: self.transactions.evicts_from(&queue.name).then(|| self.transactions.cache_len_max()),
            has_tracked_keys: self.transactions.hooks.has_tracked_keys(queue.name.db),
            may_become_long: self.runner.kind().can_become_long(),
            procedure_limits: self.runner.procedure_limits(),
        }
    }

    /// Runs the batch on a working copy of its snapshot.
    async fn run(&mut self, queue: &mut Queue<'_>, batch: &Arc<Batch>) -> Result<Ran, Ended> {
        let began = Instant::now();
        let ran = self.runner.run(self.transactions, &mut self.transaction, batch, queue).await;
        if queue.waiting[0].is_withdrawn() {
            return Err(self.abandon(batch).await);
        }
        let count = batch.transactions.len();
        let ran = ran.map_err(|failure| Ended::Refused { count, failure })?;

        let kind = self.runner.kind();
        self.slow_attempts += usize::from(kind.is_slow(began.elapsed()));

        let ran = ran.ok_or(Ended::Outdated { count })?;
        match &ran.outcomes[..] {
            // The transaction may still succeed as a long step, so there is nothing to commit yet.
            [Err(failure)] if kind.can_become_long() && is_oversized(failure) => {
                Err(Ended::Refused { count: 1, failure: failure.clone() })
            }
            _ => Ok(ran),
        }
    }
}
