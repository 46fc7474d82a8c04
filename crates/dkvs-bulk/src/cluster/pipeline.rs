//! Keeps many keys under way: in runs where the cluster may have nothing, and otherwise one by one.
//!
//! ```text
//!   push ──a short value──> a run ──written──────────────────> next
//!     └──any other──> waiting <──────┘ not written               ^
//!                        └──the window has room──> the key alone─┘
//! ```

use std::collections::VecDeque;

use dkvs::{RunChange, RunOutcome};
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::{Cluster, Window};

/// A run ends at this many keys, or bytes of values.
const RUN_KEYS_MAX: usize = 1_024;
const RUN_LEN_MAX: usize = 256 << 10;

/// So many runs keep all owners busy, while others wait for their commits.
const RUNS_MAX: usize = 8;

/// The work on one key.
pub(crate) trait KeyJob {
    type Outcome;

    /// The bytes of its values.
    fn value_len(&self) -> usize;

    /// Its database and its change, if the job only has to write a key that has no value.
    fn change(&self) -> Option<(Option<u8>, RunChange)>;

    /// The outcome once a run has made that change.
    fn written(self) -> Self::Outcome;

    /// Does the job with requests of its own. Also returns the bytes of the values that it has moved.
    async fn run_alone(self, cluster: &Cluster, in_run: RunOutcome) -> (Self::Outcome, usize);
}

pub(crate) struct Pipeline<'a, J: KeyJob> {
    cluster: &'a Cluster,
    open: OpenRun<J>,
    runs: FuturesUnordered<LocalBoxFuture<'a, (Vec<J>, Vec<RunOutcome>)>>,
    written: Vec<J>,
    waiting: VecDeque<(J, RunOutcome)>,
    window: Window,
    alone: FuturesUnordered<LocalBoxFuture<'a, (J::Outcome, usize)>>,
}

/// The run that takes the next key.
struct OpenRun<J> {
    db: Option<u8>,
    jobs: Vec<J>,
    changes: Vec<RunChange>,
    len: usize,
}

impl<'a, J: KeyJob + 'a> Pipeline<'a, J> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            open: OpenRun::of(None),
            runs: FuturesUnordered::new(),
            written: Vec::new(),
            waiting: VecDeque::new(),
            window: Window::new(),
            alone: FuturesUnordered::new(),
        }
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.waiting.is_empty() && self.runs.len() < RUNS_MAX
    }

    pub(crate) fn push(&mut self, job: J) {
        let Some((db, change)) = job.change() else {
            self.waiting.push_back((job, RunOutcome::Untouched));
            return self.begin_waiting();
        };
        if db != self.open.db {
            self.flush();
            self.open.db = db;
        }
        self.open.len += change.key.len() + job.value_len();
        self.open.changes.push(change);
        self.open.jobs.push(job);
        if self.open.jobs.len() >= RUN_KEYS_MAX || self.open.len >= RUN_LEN_MAX {
            self.flush();
        }
    }

    /// Sends the open run, although it is not full.
    pub(crate) fn flush(&mut self) {
        let next = OpenRun::of(self.open.db);
        let OpenRun { db, jobs, changes, .. } = std::mem::replace(&mut self.open, next);
        if !jobs.is_empty() {
            let outcomes = self.cluster.client.write_run(db, changes, self.cluster.durability);
            self.runs.push(outcomes.map(|outcomes| (jobs, outcomes)).boxed_local());
        }
    }

    /// The next job that ends. `None` if only those of the open run are left. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<J::Outcome> {
        loop {
            if let Some(job) = self.written.pop() {
                return Some(job.written());
            }
            tokio::select! {
                biased;
                Some((outcome, len)) = self.alone.next() => {
                    self.window.saw(len);
                    self.begin_waiting();
                    return Some(outcome);
                }
                Some((jobs, outcomes)) = self.runs.next() => self.end_run(jobs, outcomes),
                else => return None,
            }
        }
    }

    fn end_run(&mut self, jobs: Vec<J>, outcomes: Vec<RunOutcome>) {
        for (job, outcome) in jobs.into_iter().zip(outcomes) {
            match outcome {
                RunOutcome::Written => self.written.push(job),
                RunOutcome::Untouched | RunOutcome::Unknown => self.waiting.push_back((job, outcome)),
            }
        }
        self.begin_waiting();
    }

    fn begin_waiting(&mut self) {
        while self.window.has_capacity(self.alone.len())
            && let Some((job, in_run)) = self.waiting.pop_front()
        {
            self.window.saw_unanswered(job.value_len());
            self.alone.push(job.run_alone(self.cluster, in_run).boxed_local());
        }
    }
}

impl<J> OpenRun<J> {
    fn of(db: Option<u8>) -> Self {
        Self { db, jobs: Vec::new(), changes: Vec::new(), len: 0 }
    }
}
