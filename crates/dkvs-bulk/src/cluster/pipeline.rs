//! Writes many keys concurrently. Short values are first tried in a run, whose writes apply only to keys without a
//! value. All other keys, and those that a run did not write, are handled *alone*, with requests of their own.
//!
//! ```text
//!   push ──a short value──> a run ──written──────────────────> next
//!     └──any other──> waiting <──────┘ not written               ^
//!                        └──the window has room──> the key alone─┘
//! ```
//! A file may have a key twice. The later job is then a *follower*: it waits for the run that has the earlier job, and
//! then runs alone.
//!
//! The pipeline knows only the bytes that its jobs bring. So a job must drop the values that it reads from the cluster
//! before it waits again.

use std::collections::{BTreeMap, HashMap, VecDeque};

use dkvs::Bytes;
use dkvs_driver::front_end::write_run::RunChange;
use dkvs_proto::message::run::RunOutcome;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::window::BYTES_MAX;
use super::{Cluster, Window};
use crate::has_expired;

/// A run ends at this many keys, or bytes of values.
const RUN_KEYS_MAX: usize = 1_024;
const RUN_LEN_MAX: usize = 256 << 10;

/// The most runs in flight. This many keep all owners busy, even while some runs wait for their commits.
const RUNS_MAX: usize = 8;

/// The pipeline accepts no job while the followers hold this many bytes. Each is charged [`JOB_LEN`] on top of its
/// values.
const FOLLOWERS_LEN_MAX: usize = 16 << 20;
const JOB_LEN: usize = 256;

/// After a run that has written nothing, the cluster probably has the next keys too. So for each key of that run, this
/// many later jobs are handled alone, without trying a run.
const SKIPPED_PER_KEY: usize = 16;

/// The work on one key.
pub(crate) trait KeyJob {
    type Outcome;

    /// The bytes of the key's values.
    fn value_len(&self) -> usize;

    /// The job's database and key. The database is `None` for a quorum key or an item.
    fn name(&self) -> (Option<u8>, Bytes);

    /// The job as a change in a run, if it only has to write a short value to a key that has none.
    fn change(&self) -> Option<RunChange>;

    /// The outcome once a run has made that change.
    fn written(self) -> Self::Outcome;

    /// Does the job with requests of its own. `in_run` says whether an earlier run may have written the key. Also
    /// returns the bytes of the values that the job has transferred.
    async fn run_alone(self, cluster: &Cluster, in_run: RunOutcome) -> (Self::Outcome, usize);
}

pub(crate) struct Pipeline<'a, J: KeyJob> {
    cluster: &'a Cluster,
    /// For each database, the run that is being filled.
    open: BTreeMap<Option<u8>, OpenRun<J>>,
    runs: FuturesUnordered<LocalBoxFuture<'a, (Vec<J>, Vec<RunOutcome>)>>,
    /// The keys in open and sent runs, each with its followers.
    followers: HashMap<(Option<u8>, Bytes), Vec<J>>,
    followers_len: usize,
    /// How many of the next jobs are handled alone, without trying a run.
    to_skip: usize,
    written: Vec<J>,
    waiting: VecDeque<(J, RunOutcome)>,
    window: Window,
    alone: FuturesUnordered<LocalBoxFuture<'a, Ended<J>>>,
    /// The bytes of the values that the jobs in `alone` hold.
    alone_len: usize,
}

/// A job that has run alone.
struct Ended<J: KeyJob> {
    outcome: J::Outcome,
    value_len: usize,
    transferred_len: usize,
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
            alone_len: 0,
        }
    }

    /// Whether the caller may read another job, which may have the longest value.
    pub(crate) fn has_capacity(&self) -> bool {
        self.waiting.is_empty()
            && self.alone_len < BYTES_MAX
            && self.runs.len() < RUNS_MAX
            && self.followers_len < FOLLOWERS_LEN_MAX
    }

    pub(crate) fn push(&mut self, job: J) {
        let name = job.name();
        if let Some(followers) = self.followers.get_mut(&name) {
            self.followers_len += JOB_LEN + job.value_len();
            followers.push(job);
            if self.followers_len >= FOLLOWERS_LEN_MAX {
                // No further job will come to fill the open runs for which the followers wait, so these are sent now.
                self.flush();
            }
            return;
        }
        let change = if self.to_skip == 0 { job.change() } else { None };
        self.to_skip = self.to_skip.saturating_sub(1);
        let is_live = |change: &RunChange| {
            !has_expired(change.value.as_ref().and_then(|value| value.expires), self.cluster.now())
        };
        let Some(change) = change.filter(is_live) else {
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
        let outcomes = self.cluster.client.driver().write_run(db, changes, self.cluster.durability);
        self.runs.push(outcomes.map(|outcomes| (jobs, outcomes)).boxed_local());
    }

    /// Waits for the next job to finish. `None` if only jobs in open runs are left. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<J::Outcome> {
        loop {
            if let Some(job) = self.written.pop() {
                return Some(job.written());
            }
            tokio::select! {
                biased;
                Some(Ended { outcome, value_len, transferred_len }) = self.alone.next() => {
                    self.alone_len -= value_len;
                    self.window.saw(transferred_len);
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
            let value_len = job.value_len();
            self.alone_len += value_len;
            self.window.saw_unanswered(value_len);
            let ended = move |(outcome, transferred_len)| Ended { outcome, value_len, transferred_len };
            self.alone.push(job.run_alone(self.cluster, in_run).map(ended).boxed_local());
        }
    }
}
