//! Fills a batch with the transactions that wait, and seals it. Each slice runs on the front end's own thread if it is
//! quick, and else on a worker. Between two slices, the step fetches the pages that the last one has missed.

use std::mem::{replace, swap};
use std::sync::{Arc, LazyLock};

use dkvs_commands::transaction::{AttemptPages, Miss};
use dkvs_driver::register::PageReader;
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio_util::sync::CancellationToken;

use super::Step;
use super::repeat::Ended;
use crate::Transactions;
use crate::batch::{Batch, INLINE_LEN_MAX, JOBS_MAX, Sealed, Stop, Thread};
use crate::failure::{Failure, FailureKind};
use crate::queue::Queue;
use crate::queued::StepSize;

/// A transaction that needs more bytes of pages becomes a long step, which need not keep them all.
const SHORT_FETCHED_LEN_MAX: usize = 64 << 20;

/// A slice or a seal.
type Work<A> = fn(&mut Batch, &AttemptPages, Thread) -> A;

impl Step<'_> {
    /// Runs and seals a batch. After an error, the caller puts its members back.
    pub(super) async fn run(&mut self, queue: &mut Queue<'_>, batch: &mut Batch) -> Result<Sealed, Ended> {
        if self.long_step.is_some() {
            // Boxed, so that this rare path does not enlarge every register's task.
            return Box::pin(self.run_long(queue, batch)).await;
        }
        self.transaction.set_fetched_len_max(Some(SHORT_FETCHED_LEN_MAX));
        self.fill(queue, batch).await?;
        if batch.members.is_empty() {
            return Err(Ended::Abandoned);
        } else if let Some(failure) = batch.oversized() {
            return Err(Ended::Refused { count: 1, failure: failure.clone() });
        }
        refuse_if_full(batch)?;
        self.seal(batch).await
    }

    async fn fill(&mut self, queue: &mut Queue<'_>, batch: &mut Batch) -> Result<(), Ended> {
        let mut thread = Thread::Own;
        while !batch.is_full() {
            let pages = self.transaction.pages().map_err(|error| refusal(queue, batch, error.into()))?;
            let ran = self.transactions.run_slice(queue, batch, pages, thread).await;
            match ran.map_err(|failure| refusal(queue, batch, failure))? {
                Ok(Stop::Done) => break,
                Ok(Stop::Yields) => yield_now().await,
                Ok(Stop::NeedsWorker) => thread = Thread::Worker,
                Err(miss) => match self.transaction.fetch(miss).await {
                    Ok(true) => {}
                    Ok(false) => return Err(Ended::Outdated { count: batch.members.len().max(1) }),
                    // The members need not suffer for the transactions behind them.
                    Err(_) if !batch.members.is_empty() => batch.close(),
                    Err(error) => return Err(refusal(queue, batch, error.into())),
                },
            }
        }
        Ok(())
    }

    async fn seal(&mut self, batch: &mut Batch) -> Result<Sealed, Ended> {
        let count = batch.members.len();
        let refused = |failure: Failure| Ended::Refused { count, failure };
        let mut thread = Thread::Own;
        loop {
            let pages = self.transaction.pages().map_err(|error| refused(error.into()))?;
            match self.transactions.work(batch, pages, thread, Batch::seal).await.map_err(refused)? {
                Ok(Some(sealed)) => return sealed.map_err(|error| refused(error.into())),
                Ok(None) => thread = Thread::Worker,
                Err(miss) => {
                    if !self.transaction.fetch(miss).await.map_err(|error| refused(error.into()))? {
                        return Err(Ended::Outdated { count });
                    }
                }
            }
        }
    }

    /// The thread of a long step gets a stand-in for the first transaction, because it may be given up.
    async fn run_long(&mut self, queue: &mut Queue<'_>, batch: &mut Batch) -> Result<Sealed, Ended> {
        let long_step = self.long_step.as_ref().expect("the caller has checked it");
        let mut lent = Batch::new(batch.rules.clone());
        self.transactions.set_clock(&mut lent);
        lent.waiting.push_back(queue.waiting[0].stand_in());
        let ran = tokio::select! {
            biased;
            ran = long_step.run(&mut self.transaction, lent) => ran,
            () = queue.until_first_withdrawn() => return Err(Ended::Abandoned),
        };
        let refused = |failure: Failure| Ended::Refused { count: 1, failure };
        let (ran, sealed) = ran.map_err(refused)?.ok_or(Ended::Outdated { count: 1 })?;
        let sealed = sealed.map_err(|error| refused(error.into()))?;
        *batch = ran;
        queue.writer.waiters.wake_all();
        let first = queue.waiting.pop_front().expect("only its step removes the first transaction");
        match batch.members.first_mut() {
            Some(member) => member.queued = first,
            None => queue.writer.waiters.add(first, false),
        }
        refuse_if_full(batch).map(|()| sealed)
    }
}

impl Transactions {
    /// Runs the transactions that arrive on `batch`, until the commit before it has `landed`. It fetches nothing,
    /// because the owners may not have that commit's pages.
    pub(super) async fn fill_early(
        &self,
        queue: &mut Queue<'_>,
        batch: &mut Batch,
        reader: impl FnOnce() -> PageReader,
        landed: &CancellationToken,
    ) {
        let mailbox = self.mailbox(queue.name.db);
        let reader = LazyLock::new(reader);
        let mut thread = Thread::Own;
        while !landed.is_cancelled() && !batch.is_full() && !self.backpressure.replies.is_overdrawn() {
            queue.take_arrivals();
            if queue.waiting.is_empty() {
                landed.run_until_cancelled(mailbox.until_woken()).await;
                thread = Thread::Own;
                continue;
            }
            match self.run_slice(queue, batch, reader.attempt_pages(), thread).await {
                Ok(Ok(Stop::Done)) if queue.waiting.is_empty() => {}
                Ok(Ok(Stop::Yields)) => yield_now().await,
                Ok(Ok(Stop::NeedsWorker)) => thread = Thread::Worker,
                Ok(Ok(Stop::Done) | Err(_)) | Err(_) => return,
            }
        }
    }

    async fn run_slice(
        &self,
        queue: &mut Queue<'_>,
        batch: &mut Batch,
        pages: AttemptPages,
        thread: Thread,
    ) -> Result<Result<Stop, Miss>, Failure> {
        let pages = pages.with_commands_max(self.long_steps.limits.short_commands_max);
        self.set_clock(batch);
        let exchange = |queue: &mut Queue<'_>, batch: &mut Batch| {
            swap(&mut batch.waiting, &mut queue.waiting);
            swap(&mut batch.waiters, &mut queue.writer.waiters);
        };
        exchange(queue, batch);
        let ran = self.work(batch, pages, thread, Batch::run).await;
        exchange(queue, batch);
        ran
    }

    /// At a writer, its own server keeps the time. The transactions that wait have all arrived before this reading.
    fn set_clock(&self, batch: &mut Batch) {
        if batch.rules.term.is_some() {
            batch.rules.snapshot.clock = self.cluster.read_clock();
        }
    }

    async fn work<A: Send + 'static>(
        &self,
        batch: &mut Batch,
        pages: AttemptPages,
        thread: Thread,
        work: Work<A>,
    ) -> Result<A, Failure> {
        if thread == Thread::Own {
            // The number of pages that a transaction touches is known only by running it, so it gets a budget.
            return Ok(work(batch, &pages.with_work_max(2 * INLINE_LEN_MAX), thread));
        }
        // The batch comes back even if no worker takes it.
        let lent = Arc::new(Mutex::new(replace(batch, Batch::new(batch.rules.clone()))));
        let shared = lent.clone();
        let done = self.work_queue.run(move || work(&mut shared.lock(), &pages, thread)).await;
        swap(batch, &mut lent.lock());
        done
    }
}

/// A full bundle may take the batch's only transaction after a purge, so nothing is committed yet.
fn refuse_if_full(batch: &Batch) -> Result<(), Ended> {
    match batch.only_failure().filter(|failure| failure.kind() == FailureKind::BundleFull) {
        Some(failure) => Err(Ended::Unavailable { count: 1, failure: failure.clone() }),
        None => Ok(()),
    }
}

/// How a step ends whose batch cannot run its next transactions. Any of them may be the cause.
fn refusal(queue: &mut Queue<'_>, batch: &Batch, failure: Failure) -> Ended {
    let is_shared = batch.rules.size == StepSize::Shared;
    let woken = is_shared.then(|| queue.writer.waiters.take_woken(&batch.rules.absences)).flatten();
    queue.put_back(woken.into_iter());
    let shared = queue.waiting.iter().take(JOBS_MAX).take_while(|queued| queued.size == StepSize::Shared);
    let count = if is_shared { batch.members.len() + shared.count() } else { 1 };
    Ended::Refused { count, failure }
}
