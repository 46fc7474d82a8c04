//! An open store without threads. The seed decides which of its workers acts next.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::oneshot;

use super::machine::Machine;
use super::model::{any_key, read_all};
use crate::engine::blob_gc::BlobGc;
use crate::follower::{FollowerAction, FullSegment};
use crate::workers::Workers;
use crate::{Batch, Contents, DiskConfig, Durability, StoreError, disk_store};

pub(super) const STORE: &str = "/store";

/// A segment takes about three commits, and no timer ever fires.
pub(super) const CONFIG: DiskConfig = DiskConfig {
    cache_bytes_max: 1 << 20,
    flush_interval: Duration::from_secs(86_400),
    log_bytes_max: 2_500,
    log_age_max: Duration::from_secs(86_400),
    free_bytes_min: 0,
};

/// Three blob files are worth a collection.
const GC_SLACK: u64 = 160 << 10;

pub(super) struct Process<'a> {
    machine: &'a mut Machine,
    workers: Workers,
    /// Commits that wait for their answer, oldest first.
    unanswered: VecDeque<(Commit, oneshot::Receiver<Result<(), StoreError>>)>,
    /// The full segments that wait for their flush, oldest first.
    unflushed: VecDeque<FullSegment>,
}

struct Commit {
    /// The writer's number for the commit.
    number: u64,
    /// The model's latest batch. It is an earlier one if this commit is empty.
    batch: usize,
    is_empty: bool,
    durability: Durability,
}

impl<'a> Process<'a> {
    /// Recovers the store. It must have all acknowledged batches, and what it shows must stay.
    pub(super) fn start(machine: &'a mut Machine) -> Self {
        let dir = machine.fs.dir(STORE);
        let workers = machine.with_retry(|| Workers::recover(&dir, &*disk_store::claim(&dir)?, &CONFIG));
        let found = machine.with_retry(|| read_all(&workers.follower.contents));
        let batch = machine.model.identify(&found).unwrap_or_else(|fault| machine.fail(fault));
        if batch < machine.acknowledged {
            machine.fail(format!("batch {} was acknowledged, and the last is {batch}", machine.acknowledged));
        }
        machine.model.latest = batch;
        machine.acknowledged = batch;
        machine.promise(batch);
        let mut process = Self { machine, workers, unanswered: VecDeque::new(), unflushed: VecDeque::new() };
        process.follow();
        process
    }

    pub(super) fn run_action(&mut self) {
        match self.machine.random.below(20) {
            0..5 => self.commit(),
            5..9 => self.serve_sync_requests(),
            9 => self.sync_on_timer(),
            10..12 => self.follow(),
            12..15 => self.flush(),
            15 => self.collect_garbage(),
            16 => self.compact(),
            17 => self.workers.shared.compactor().save(),
            18 => self.workers.shared.watchdog().tick(),
            _ => self.get(),
        }
        if let Err(error) = self.workers.shared.condition.check() {
            self.machine.excuse(error);
        }
    }

    /// Kills the process, or closes the store.
    pub(super) fn end(self) {
        let Self { machine, workers, .. } = self;
        if machine.random.one_in(3) {
            workers.shared.writer.lock().take();
            workers.syncer.run(&workers.sync_requests);
            match workers.shared.condition.check() {
                Ok(()) => machine.promise(machine.model.latest),
                Err(error) => machine.excuse(error),
            }
        }
    }

    fn commit(&mut self) {
        let Machine { model, random, .. } = self.machine;
        let durability = random.pick(&[Durability::Memory, Durability::Interval, Durability::Fsync]);
        let is_empty = durability == Durability::Fsync && random.one_in(2);
        let batch = if is_empty { Batch::new() } else { model.next_batch(random) };
        let begun = self.workers.shared.writer.lock().as_mut().unwrap().begin(batch, durability);
        let commit = |number| Commit { number, batch: model.latest, is_empty, durability };
        match begun.map(|(number, answer)| (commit(number), answer)) {
            Ok((commit, Some(answer))) => self.unanswered.push_back((commit, answer)),
            Ok((commit, None)) => self.end_commit(&commit, Ok(())),
            Err(error) => {
                let commit = commit(0);
                self.end_commit(&commit, Err(error));
            }
        }
    }

    fn end_commit(&mut self, commit: &Commit, result: Result<(), StoreError>) {
        if let Err(error) = result {
            if matches!(error, StoreError::Poisoned { .. }) && !commit.is_empty {
                self.machine.model.refuse(commit.batch);
            }
            return self.machine.excuse(error);
        }
        self.workers.shared.writer.lock().as_mut().unwrap().end(commit.number);
        self.machine.acknowledged = commit.batch;
        if commit.durability == Durability::Fsync {
            self.machine.promise(commit.batch);
        }
    }

    fn serve_sync_requests(&mut self) {
        let count = self.machine.random.pick(&[1, 2, usize::MAX]);
        self.workers.syncer.serve(self.workers.sync_requests.try_iter().take(count).collect());
        while let Some(result) = self.unanswered.front_mut().and_then(|(_, answer)| answer.try_recv().ok()) {
            let (commit, _) = self.unanswered.pop_front().unwrap();
            self.end_commit(&commit, result);
        }
    }

    /// The sync thread learns of new segments first.
    fn sync_on_timer(&mut self) {
        self.workers.syncer.serve(self.workers.sync_requests.try_iter().collect());
        if self.workers.syncer.sync().is_ok() {
            self.machine.promise(self.machine.model.latest);
        }
    }

    fn follow(&mut self) {
        for action in self.workers.actions.try_iter().flatten() {
            // A read would start a thread.
            if !matches!(action, FollowerAction::Read(_)) {
                self.workers.follower.take(action);
            }
        }
        for full in self.workers.full_segments.try_iter() {
            // Backpressure would leave answers to the throttle's thread.
            self.workers.shared.condition.backpressure.flush_has_ended();
            self.unflushed.push_back(full);
        }
    }

    fn flush(&mut self) {
        let Some(FullSegment { segment, memtable, .. }) = self.unflushed.front() else { return };
        let mut flusher = self.workers.shared.flusher(BlobGc::default());
        if flusher.is_synced(segment) && flusher.try_flush(segment, memtable).is_some() {
            self.unflushed.pop_front();
            self.workers.follower.take(FollowerAction::Flushed);
            self.count("flush");
        }
    }

    fn collect_garbage(&mut self) {
        if self.workers.shared.flusher(BlobGc::with_slack(GC_SLACK)).collect() {
            self.count("blob GC");
        }
    }

    fn compact(&mut self) {
        if self.workers.shared.compactor().merge_due_trees(u64::MAX) {
            self.count("compaction");
        }
    }

    /// A read sees exactly the acknowledged batches.
    fn get(&mut self) {
        self.workers.shared.writer.lock().as_mut().unwrap().read(Box::new(|_| {})).unwrap();
        self.follow();
        let contents = &self.workers.follower.contents;
        if let Some(error) = &contents.failure {
            return self.machine.excuse(error);
        }
        let key = any_key(&mut self.machine.random);
        let found = self.machine.with_retry(|| contents.get(key.0, &key.1));
        let batch = self.machine.acknowledged;
        if self.machine.model.state(batch).is_none_or(|state| state.get(&key) != found.as_ref()) {
            self.machine.fail(format!("a get of {key:?} differs from batch {batch}"));
        }
    }

    fn count(&mut self, work: &'static str) {
        *self.machine.work.entry(work).or_default() += 1;
    }
}

impl Machine {
    /// Opens the store, checks its contents, runs `actions` random actions, and ends the process.
    pub(super) fn run_process(&mut self, actions: usize) {
        let mut process = Process::start(self);
        for _ in 0..actions {
            process.run_action();
        }
        process.end();
    }
}
