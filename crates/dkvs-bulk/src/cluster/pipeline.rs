//! Keeps many keys under way: in runs where the cluster may have nothing, and otherwise one by one.
//!
//! ```text
//!   push ──a short value──> a run ──written──────────────────> next
//!     └──any other──> waiting <──────┘ not written               ^
//!                        └──the window has room──> the key alone─┘
//! ```
//! A file may have a key twice. The later job then follows the run that has the earlier one, and goes alone after it.

use std::collections::{BTreeMap, HashMap, VecDeque};

use dkvs::{Bytes, RunChange, RunOutcome};
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::{Cluster, Window};

/// A run ends at this many keys, or bytes of values.
const RUN_KEYS_MAX: usize = 1_024;
const RUN_LEN_MAX: usize = 256 << 10;

/// So many runs keep all owners busy, while others wait for their commits.
const RUNS_MAX: usize = 8;

/// No job is taken while those that follow runs have this many bytes. Each counts some beside its values.
const FOLLOWERS_LEN_MAX: usize = 16 << 20;
const JOB_LEN: usize = 256;

/// After a run that has written nothing, so many times its keys go alone. The cluster probably has those too.
const SKIPPED_PER_KEY: usize = 16;

/// The work on one key.
pub(crate) trait KeyJob {
    type Outcome;

    /// The bytes of its values.
    fn value_len(&self) -> usize;

    /// Its database, which is `None` for a quorum key or an item, and its key.
    fn name(&self) -> (Option<u8>, Bytes);

    /// Its change, if the job only has to write a short value to a key that has none.
    fn change(&self) -> Option<RunChange>;

    /// The outcome once a run has made that change.
    fn written(self) -> Self::Outcome;

    /// Does the job with requests of its own. Also returns the bytes of the values that it has moved.
    async fn run_alone(self, cluster: &Cluster, in_run: RunOutcome) -> (Self::Outcome, usize);
}

pub(crate) struct Pipeline<'a, J: KeyJob> {
    cluster: &'a Cluster,
    /// The run that takes the next key of each database.
    open: BTreeMap<Option<u8>, OpenRun<J>>,
    runs: FuturesUnordered<LocalBoxFuture<'a, (Vec<J>, Vec<RunOutcome>)>>,
    /// The names in open and sent runs, each with the jobs that follow it.
    followers: HashMap<(Option<u8>, Bytes), Vec<J>>,
    followers_len: usize,
    /// How many of the next jobs try no run.
    to_skip: usize,
    written: Vec<J>,
    waiting: VecDeque<(J, RunOutcome)>,
    window: Window,
    alone: FuturesUnordered<LocalBoxFuture<'a, (J::Outcome, usize)>>,
}

struct OpenRun<J> {
    jobs: Vec<J>,
    changes: Vec<RunChange>,
    len: usize,
}

impl<'a, J: KeyJob + 'a> Pipeline<'a, J> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            open: BTreeMap::new(),
            runs: FuturesUnordered::new(),
            followers: HashMap::new(),
            followers_len: 0,
            to_skip: 0,
            written: Vec::new(),
            waiting: VecDeque::new(),
            window: Window::new(),
            alone: FuturesUnordered::new(),
        }
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.waiting.is_empty() && self.runs.len() < RUNS_MAX && self.followers_len < FOLLOWERS_LEN_MAX
    }

    pub(crate) fn push(&mut self, job: J) {
        let name = job.name();
        if let Some(followers) = self.followers.get_mut(&name) {
            self.followers_len += JOB_LEN + job.value_len();
            followers.push(job);
            if self.followers_len >= FOLLOWERS_LEN_MAX {
                self.flush();
            }
            return;
        }
        let change = if self.to_skip == 0 { job.change() } else { None };
        self.to_skip = self.to_skip.saturating_sub(1);
        let Some(change) = change else {
            self.waiting.push_back((job, RunOutcome::Untouched));
            return self.begin_waiting();
        };
        let db = name.0;
        self.followers.insert(name, Vec::new());
        let run = self.open.entry(db).or_insert(OpenRun { jobs: Vec::new(), changes: Vec::new(), len: 0 });
        run.len += change.key.len() + job.value_len();
        run.jobs.push(job);
        run.changes.push(change);
        if run.jobs.len() >= RUN_KEYS_MAX || run.len >= RUN_LEN_MAX {
            self.send(db);
        }
    }

    /// Sends the open runs, although they are not full.
    pub(crate) fn flush(&mut self) {
        while let Some(&db) = self.open.keys().next() {
            self.send(db);
        }
    }

    fn send(&mut self, db: Option<u8>) {
        let Some(OpenRun { jobs, changes, .. }) = self.open.remove(&db) else { return };
        let outcomes = self.cluster.client.write_run(db, changes, self.cluster.durability);
        self.runs.push(outcomes.map(|outcomes| (jobs, outcomes)).boxed_local());
    }

    /// The next job that ends. `None` if only those of open runs are left. Cancel safe.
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
        self.to_skip = if outcomes.contains(&RunOutcome::Written) { 0 } else { SKIPPED_PER_KEY * jobs.len() };
        for (job, outcome) in jobs.into_iter().zip(outcomes) {
            let followers = self.followers.remove(&job.name()).unwrap_or_default();
            match outcome {
                RunOutcome::Written => self.written.push(job),
                RunOutcome::Untouched | RunOutcome::Unknown => self.waiting.push_back((job, outcome)),
            }
            for follower in followers {
                self.followers_len -= JOB_LEN + follower.value_len();
                self.waiting.push_back((follower, RunOutcome::Untouched));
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
