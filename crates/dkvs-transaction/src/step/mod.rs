//! Makes the attempts at the first transactions of a queue: it takes a snapshot, runs a batch, and commits the result.
//!
//! The [writer](crate::writer) of a bundle takes its own last commit as the snapshot. Any other step reads one, and
//! runs only the transactions that have arrived before that read.
//!
//! The attempts at one step share a [`RegisterTransaction`], with its timeout, its fetched pages, and its reservation,
//! during which the proposer holds back other changes. The step ends when the [table](crate::step::repeat) decides
//! anything but another read. It is either a short step, which runs a batch, or a [long one](crate::long_step), which
//! runs one transaction with higher limits.
//!
//! Two repetitions never reach the table:
//!
//! | after | it repeats | in | until |
//! |---|---|---|---|
//! | a page miss | the transaction that has missed it | [`run`] | it has all its pages |
//! | an unknown outcome | the same commit, which is applied once | [`undecided`] | nobody waits for it |

mod commit;
pub(crate) mod repeat;
mod run;
pub(crate) mod undecided;

use std::future::{pending, ready};

use dkvs_commands::Reply;
use dkvs_commands::transaction::{StepKind, read_header};
use dkvs_core::keyspace::RegisterName;
use dkvs_driver::attempt::RegisterTransaction;
use dkvs_driver::register::RegisterSnapshot;
use tokio::time::{Instant, sleep};

use self::repeat::{Circumstances, Ended, Next, next};
use crate::backpressure::{FETCH_SHORT, LongPermit};
use crate::batch::{Batch, Rules};
use crate::failure::Failure;
use crate::jobs::Job;
use crate::long_step::LongStep;
use crate::long_step::kill_switch::KillSwitch;
use crate::queue::Queue;
use crate::queued::StepSize;
use crate::writer::TICK;
use crate::{Transactions, procedure_limits, reply_budget};

struct Step<'a> {
    transactions: &'a Transactions,
    transaction: RegisterTransaction,
    /// Set if this is a long step.
    long_step: Option<LongStep<'a>>,
    /// Covers the memory of long values in a short step.
    _permit: Option<LongPermit>,
    /// Whether the next attempt may take the writer's last commit as its snapshot.
    may_assume: bool,
    /// How many of the step's attempts were slow.
    slow_attempts: usize,
    /// See [`Circumstances::may_purge`].
    may_purge: bool,
}

impl Transactions {
    /// Runs one step for `queue`. It commits at most once.
    pub(crate) async fn run_step(&self, queue: &mut Queue<'_>) -> Next {
        let first = queue.waiting.front().filter(|first| first.size == StepSize::Long);
        let switch = first.map(|first| self.long_steps.list(queue.name.db, &first.transaction));
        let sessions = first.and(queue.writer.term.as_ref()).map(|term| term.sessions.clone());
        let step = async {
            match Step::begin(self, queue, switch.as_deref()).await {
                Ok(step) => step.make_attempts(queue).await,
                Err(refusal) => refusal,
            }
        };
        // A long step has limits of its own, and the origins wait for it.
        let heartbeats = async {
            let Some(sessions) = sessions else { return pending().await };
            loop {
                sessions.confirm();
                sleep(TICK).await;
            }
        };
        let next = tokio::select! {
            biased;
            next = step => next,
            never = heartbeats => never,
        };
        match switch.map(|switch| switch.refuse_kills()) {
            // A script that is killed while it waits must not run again. One that was relayed may have left the queue.
            Some(Err(killed)) if queue.first_size() == StepSize::Long => Next::failure(1, killed),
            Some(_) | None => next,
        }
    }

    /// Waits while the replies that clients have not read take all their memory, unless the register's are short.
    pub(crate) async fn wait_for_replies(&self, name: &RegisterName) -> Result<(), Failure> {
        if self.backpressure.replies.is_overdrawn() {
            // For a long value, this read returns the length instead.
            let read = self.cluster.register_named(name, None).run(&FETCH_SHORT).await?;
            if matches!(read.result, Reply::Integer(_)) {
                reply_budget::admit(&self.backpressure.replies).await?;
            }
        }
        Ok(())
    }

    /// Waits for the memory that a step with long values needs. Returns `None` if its values are probably short.
    async fn wait_for_memory(&self, queue: &Queue<'_>) -> Result<Option<LongPermit>, Failure> {
        self.wait_for_replies(&queue.name).await?;
        let begun = queue.writer.next.iter().flat_map(|batch| &batch.members).map(|member| &member.queued);
        let jobs = begun.chain(&queue.waiting).flat_map(|queued| &queued.transaction.jobs);
        let len = jobs.map(Job::carried_len).fold(self.transacted_len.get(), usize::max);
        Ok(self.backpressure.admit_write(len).await)
    }

    /// How the next batch of `queue` runs on this snapshot.
    fn rules(&self, queue: &Queue<'_>, snapshot: RegisterSnapshot, size: StepSize) -> Rules {
        let term = queue.writer.term.clone();
        let has_listeners = term.as_ref().is_some_and(|term| term.sessions.has_listeners());
        Rules {
            key: queue.name.key.clone(),
            expiring_count: queue.writer.tip.as_ref().and_then(|tip| tip.expiring_count),
            size,
            cache_len: self.evicts_from(&queue.name).then(|| self.cache_len_max()),
            has_tracked_keys: has_listeners
                || snapshot.is_bundle && self.hooks.has_tracked_keys(queue.name.db),
            procedure_limits: if size == StepSize::Long {
                procedure_limits::long()
            } else {
                procedure_limits::short()
            },
            absences: self.cluster.absences().clone(),
            term,
            snapshot,
        }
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
        let mut permit = permit.map_err(|failure| Next::failure(queue.waiting.len(), failure))?;
        let register =
            transactions.cluster.register_named(&queue.name, permit.as_ref().map(|permit| permit.timeout));
        let (transaction, long_step) = match switch {
            None => {
                let mut transaction = RegisterTransaction::new(register.unless_held());
                if queue.contention.is_contended {
                    transaction.reserve_first();
                }
                (transaction, None)
            }
            Some(switch) => {
                // A long step has memory of its own, and the long values of other keys must not wait for it.
                permit = None;
                let long_step = transactions.long_steps.begin(switch).await;
                let long_step = long_step.map_err(|failure| Next::failure(1, failure))?;
                let mut transaction = RegisterTransaction::new(register);
                transaction.make_long(queue.waiting[0].transaction.may_write());
                (transaction, Some(long_step))
            }
        };
        let may_assume = long_step.is_none() && !queue.contention.is_contended;
        Ok(Self {
            transactions,
            transaction,
            long_step,
            _permit: permit,
            may_assume,
            slow_attempts: 0,
            may_purge: false,
        })
    }

    async fn make_attempts(mut self, queue: &mut Queue<'_>) -> Next {
        loop {
            let (Ok(ended) | Err(ended)) = self.attempt(queue).await;
            if matches!(&ended, Ended::Unavailable { failure, .. } if failure.is_outage())
                && queue.writer.term.is_some()
            {
                // Another front end may be better placed. The relayed transactions go back to their origins.
                self.transactions.resign(queue).await;
            }
            let next = next(&self.circumstances(queue), ended);
            if !matches!(next, Next::Reread) {
                return next;
            }
        }
    }

    /// Makes one attempt. `Err` means that it ended before the commit. Unless it is decided, it leaves its transactions
    /// at the front of the queue.
    async fn attempt(&mut self, queue: &mut Queue<'_>) -> Result<Ended, Ended> {
        let mut batch = self.open(queue).await?;
        self.may_purge = batch.rules.purges();
        let began = Instant::now();
        let sealed = self.run(queue, &mut batch).await;
        self.slow_attempts += usize::from(self.kind().is_slow(began.elapsed()));
        let absences = self.transactions.cluster.absences();
        let ended = match sealed {
            Ok(sealed) if !sealed.slot.is_changed || batch.await_clearance(absences).await => {
                return Ok(self.commit(queue, *batch, sealed).await);
            }
            Ok(_) => Ended::Abandoned,
            Err(ended) => ended,
        };
        queue.undo(*batch);
        if matches!(ended, Ended::Abandoned) {
            queue.fail_refused(absences);
        }
        self.transaction.abandon().await;
        Err(ended)
    }

    fn kind(&self) -> StepKind {
        if self.long_step.is_some() { StepKind::Long } else { StepKind::Short }
    }

    fn circumstances(&self, queue: &Queue<'_>) -> Circumstances {
        let kind = self.kind();
        Circumstances {
            kind,
            may_purge: self.may_purge,
            is_outpaced: self.slow_attempts >= kind.slow_attempts_max(),
            purge_chunks: queue.purge_chunks(),
            is_stopping: self.transactions.long_steps.is_stopping(),
        }
    }

    /// Takes a snapshot, and returns the batch that runs on it. That may have begun during the last commit.
    async fn open(&mut self, queue: &mut Queue<'_>) -> Result<Box<Batch>, Ended> {
        queue.take_arrivals();
        let writer = &mut queue.writer;
        let may_assume = std::mem::take(&mut self.may_assume) && writer.term.is_some();
        let snapshot = match writer.tip.as_ref().filter(|_| may_assume) {
            Some(tip) => self.transaction.assume(tip.value.clone(), tip.version),
            None => {
                queue.undo_next();
                self.read(queue).await?
            }
        };
        if let Some(mut batch) = queue.writer.next.take() {
            batch.rules.snapshot = snapshot;
            return Ok(batch);
        }
        let size = if self.long_step.is_some() { StepSize::Long } else { queue.first_size() };
        let rules = self.transactions.rules(queue, snapshot, size);
        self.transactions.transacted_len.saw(rules.value_len());
        Ok(Box::new(Batch::new(rules)))
    }

    /// Reads a snapshot. In a bundle, it also checks that this front end may run commands.
    async fn read(&mut self, queue: &mut Queue<'_>) -> Result<RegisterSnapshot, Ended> {
        let count = queue.waiting.len();
        let unavailable = |error: dkvs_driver::Error| Ended::Unavailable { count, failure: error.into() };
        let snapshot = self.transaction.read().await.map_err(unavailable)?;
        if !snapshot.is_bundle {
            return Ok(snapshot);
        }
        let bundle = snapshot.slot.value.as_ref();
        let may_run = match &queue.writer.term {
            Some(term) => {
                let header = self.transaction.run(|pages| ready(read_header(bundle, &pages))).await;
                let header = header.map_err(unavailable)?.and_then(Result::ok).flatten();
                header.is_some_and(|header| term.sessions.has_header(&header))
            }
            None => self.transactions.may_run_without_term(queue, bundle.is_some()),
        };
        if !may_run {
            self.transaction.abandon().await;
            self.transactions.resign(queue).await;
            return Err(Ended::Abandoned);
        }
        self.transactions.follow(queue, &snapshot).await;
        Ok(snapshot)
    }
}
