//! Runs a batch on a snapshot, in the way that the [`StepKind`] asks for. A short step runs on the front end's own
//! thread if it is quick, and else on a worker. A [long](crate::long_step) one has a thread of its own.

use std::sync::Arc;

use dkvs_commands::CommandError;
use dkvs_commands::transaction::{AttemptPages, Miss, ProcedureLimits, StepKind};
use dkvs_driver::attempt::RegisterTransaction;

use crate::backpressure::LongPermit;
use crate::batch::{Batch, Ran};
use crate::failure::Failure;
use crate::long_step::LongStep;
use crate::queue::Queue;
use crate::{Transactions, procedure_limits};

/// A transaction that needs more bytes of pages becomes a long step, which need not keep them all.
const SHORT_FETCHED_LEN_MAX: usize = 64 << 20;

/// Runs a batch on a snapshot.
pub(crate) enum StepRunner<'a> {
    /// A short step repeats the attempt after each page miss. The permit covers the memory of long values.
    Short { _permit: Option<LongPermit> },
    /// A long step has a thread of its own, which waits for its pages.
    Long(LongStep<'a>),
}

impl StepRunner<'_> {
    pub(crate) fn kind(&self) -> StepKind {
        match self {
            Self::Short { .. } => StepKind::Short,
            Self::Long(_) => StepKind::Long,
        }
    }

    pub(crate) fn procedure_limits(&self) -> ProcedureLimits {
        match self {
            Self::Short { .. } => procedure_limits::short(),
            Self::Long(_) => procedure_limits::long(),
        }
    }

    /// Runs a batch on the current snapshot of `transaction`. `None` if it needs a newer snapshot, or is withdrawn.
    pub(crate) async fn run(
        &self,
        transactions: &Transactions,
        transaction: &mut RegisterTransaction,
        batch: &Arc<Batch>,
        queue: &mut Queue<'_>,
    ) -> Result<Option<Ran>, Failure> {
        match self {
            Self::Short { .. } => transactions.run_short(transaction, batch).await,
            Self::Long(long_step) => tokio::select! {
                biased;
                // Boxed, so that this rare path does not enlarge every register's task.
                ran = Box::pin(long_step.run(transaction, batch.clone())) => ran,
                () = queue.until_first_withdrawn() => Ok(None),
            },
        }
    }
}

impl Transactions {
    async fn run_short(
        &self,
        transaction: &mut RegisterTransaction,
        batch: &Arc<Batch>,
    ) -> Result<Option<Ran>, Failure> {
        let may_become_long = batch.may_become_long;
        let is_single = batch.transactions.len() == 1;
        transaction.set_fetched_len_max(Some(SHORT_FETCHED_LEN_MAX).filter(|_| may_become_long && is_single));
        let ran = transaction.run(|pages| self.run_batch(batch.clone(), self.limited(batch, pages))).await?;
        Ok(ran.transpose()?)
    }

    /// Limits the commands of a batch that may continue as a long step.
    pub(super) fn limited(&self, batch: &Batch, pages: AttemptPages) -> AttemptPages {
        let commands_max = self.long_steps.limits.short_commands_max;
        if batch.may_become_long { pages.with_commands_max(commands_max) } else { pages }
    }

    /// Runs a batch once, on a worker if that may take long.
    async fn run_batch(
        &self,
        batch: Arc<Batch>,
        mut pages: AttemptPages,
    ) -> Result<Result<Ran, CommandError>, Miss> {
        if let Some(work_left) = batch.inline_work_left() {
            // The number of pages that an attempt touches is known only by running it, so the attempt gets a budget.
            pages = pages.with_work_max(work_left);
            let ran = batch.run(&pages);
            if !pages.is_over_budget() {
                return ran;
            }
            pages = pages.with_work_max(usize::MAX);
        }
        let shared = batch.clone();
        let ran = self.work_queue.run(move || shared.run(&pages)).await;
        ran.unwrap_or_else(|failure| Ok(Ok(batch.failed(failure))))
    }
}
