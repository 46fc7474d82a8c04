//! Transactions: scripts, `MULTI` on one key, and changes whose reply may be long.
//!
//! The front end has one transaction under way for each key. Those that arrive meanwhile run in order on one copy of
//! the value, and share the next write. So many connections on a hot key neither conflict nor each wait for a sync.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dkvs_commands::{Reply, Slot};
use futures::FutureExt;
use tokio::sync::oneshot;

use super::jobs::{JOBS_MAX, Job, Results, Transaction, run_prefix};
use super::{Charged, FETCH_SHORT, Name, Registers};
use crate::failure::Failure;
use crate::reply_memory;

/// Transactions run on the front end's own thread if they have no script, and touch at most this many bytes.
const INLINE_LEN_MAX: usize = 1 << 20;

/// What a job counts as, beside the bytes that it touches.
const JOB_LEN: usize = 4 << 10;

/// For each key with a transaction under way, those that have arrived since.
#[derive(Default)]
pub(super) struct Waiting(Mutex<HashMap<Name, Vec<Queued>>>);

/// A transaction and its caller.
type Queued = (Arc<Transaction>, oneshot::Sender<Result<Charged<Results>, Failure>>);

/// The outcomes of a prefix of the transactions, each with the length of its replies.
type Outcomes = Vec<Result<(Results, usize), Failure>>;

impl Registers {
    /// Runs `jobs` in one step, if the register still has the `watched` version. They are queued at once, so the
    /// transactions of a key run in the order of these calls.
    pub(crate) fn transact(
        self: &Arc<Self>,
        name: Name,
        jobs: Vec<Job>,
        watched: Option<u64>,
    ) -> impl Future<Output = Result<Charged<Results>, Failure>> + use<> {
        let (caller, outcome) = oneshot::channel();
        let transaction = (Arc::new(Transaction { jobs, watched }), caller);
        match lock(&self.waiting.0).entry(name) {
            Entry::Occupied(mut waiting) => waiting.get_mut().push(transaction),
            Entry::Vacant(vacant) => {
                tokio::spawn(self.clone().run_all(vacant.key().clone()));
                vacant.insert(vec![transaction]);
            }
        }
        async { outcome.await.map_err(|_| Failure::STOPPING)? }
    }

    async fn run_all(self: Arc<Self>, name: Name) {
        let mut queue = VecDeque::new();
        loop {
            self.take(&name, &mut queue);
            if queue.is_empty() {
                lock(&self.waiting.0).remove(&name);
                return;
            }
            self.run_some(&name, &mut queue).await;
        }
    }

    /// Moves the transactions that have arrived to the end of `queue`.
    fn take(&self, name: &Name, queue: &mut VecDeque<Queued>) {
        queue.extend(lock(&self.waiting.0).get_mut(name).map(std::mem::take).unwrap_or_default());
    }

    /// Answers a non-empty prefix of `queue` with one write.
    async fn run_some(&self, name: &Name, queue: &mut VecDeque<Queued>) {
        let (waited, last) = (queue.len(), Mutex::new(Outcomes::new()));
        let written = self.write(name, &Mutex::new(&mut *queue), &last).await;
        let mut outcomes = std::mem::take(&mut *lock(&last));
        if let Err(failure) = written {
            // Without the value, none could run.
            outcomes = vec![Err(failure); if outcomes.is_empty() { waited } else { outcomes.len() }];
        }
        for ((_, caller), outcome) in queue.drain(..outcomes.len()).zip(outcomes) {
            // A connection may have ended meanwhile.
            drop(
                caller.send(outcome.map(|(results, len)| (results, reply_memory::charge(&self.budget, len)))),
            );
        }
    }

    /// Leaves the outcomes of the last attempt in `last`, also if its write has failed.
    async fn write(
        &self,
        name: &Name,
        queue: &Mutex<&mut VecDeque<Queued>>,
        last: &Mutex<Outcomes>,
    ) -> Result<(), Failure> {
        if self.budget.is_overdrawn()
            && matches!(self.store.run(name, &FETCH_SHORT, None).await?.result, Reply::Integer(_))
        {
            reply_memory::admit(&self.budget).await?;
        }
        let carried =
            lock(queue).iter().flat_map(|(transaction, _)| &transaction.jobs).map(Job::carried_len).max();
        let turn = self.backpressure.write_turn(carried.unwrap_or(0).max(self.transacted_len.get())).await;
        let body = |slot, version| {
            // Those that have arrived during the wait for the reservation join in.
            let mut queue = lock(queue);
            self.take(name, &mut queue);
            let transactions =
                queue.iter().take(JOBS_MAX).map(|(transaction, _)| transaction.clone()).collect();
            let attempt = self.attempt(name, transactions, slot, version);
            attempt
                .map(|(slot, outcomes)| {
                    *lock(last) = outcomes;
                    slot
                })
                .boxed()
        };
        Ok(self.store.transact(name, &body, turn.as_ref().map(|turn| turn.timeout)).await?)
    }

    async fn attempt(
        &self,
        name: &Name,
        transactions: Vec<Arc<Transaction>>,
        slot: Slot,
        version: u64,
    ) -> (Slot, Outcomes) {
        let value_len = slot.value.as_ref().map_or(0, |value| value.bytes.len());
        self.transacted_len.saw(value_len);
        let cost = |job: &Job| {
            if matches!(job, Job::Script(_)) { usize::MAX } else { JOB_LEN + value_len + job.carried_len() }
        };
        let jobs = transactions.iter().flat_map(|transaction| &transaction.jobs);
        let is_quick = jobs.map(cost).fold(0, usize::saturating_add) <= INLINE_LEN_MAX;
        let (key, mut copy) = (name.key.clone(), slot.clone());
        let run = move || {
            let outcomes = run_prefix(&transactions, &key, &mut copy, version);
            (copy, outcomes)
        };
        if is_quick {
            run()
        } else {
            self.workers.run(run).await.unwrap_or_else(|failure| (slot, vec![Err(failure)]))
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
