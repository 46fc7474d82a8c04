//! Recovers a store, and connects the workers that its [threads](crate::disk_store) run.
//!
//! Recovery starts no thread. So a test can drive the workers itself, in an order that a seed decides.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::condition::Condition;
use crate::contents::DiskContents;
use crate::engine::Engine;
use crate::engine::blob_gc::BlobGc;
use crate::engine::budget::Planner;
use crate::engine::compaction::Compactor;
use crate::engine::manifest::Manifest;
use crate::file_system::{Access, File};
use crate::files::Dir;
use crate::flush::Flusher;
use crate::follower::{Follower, FollowerAction, FullSegment};
use crate::memtable::LayeredMemtable;
use crate::threads::{lower_priority, spawn};
use crate::throttle::Throttle;
use crate::unflushed::UnflushedKeys;
use crate::wal::mark::SyncMark;
use crate::wal::recovery::{Recovered, Wal};
use crate::wal::sync::{Sync, Syncer};
use crate::watchdog::{Watchdog, measure};
use crate::writer::{SharedWriter, Writer};
use crate::{DiskConfig, StoreError, wal};

/// The workers of an open store, each with its queue.
pub(crate) struct Workers {
    pub(crate) shared: Arc<Shared>,
    pub(crate) syncer: Syncer,
    pub(crate) sync_requests: mpsc::Receiver<Sync>,
    pub(crate) follower: Follower,
    pub(crate) actions: mpsc::Receiver<Vec<FollowerAction>>,
    pub(crate) full_segments: mpsc::Receiver<FullSegment>,
    run_throttle: Box<dyn FnOnce() + Send>,
}

/// What the workers share.
pub(crate) struct Shared {
    pub(crate) engine: Arc<Engine>,
    pub(crate) writer: Arc<SharedWriter>,
    pub(crate) condition: Arc<Condition>,
    planner: Planner,
    mark: Arc<SyncMark>,
    segment_age_max: Duration,
}

impl Workers {
    /// Recovers the store in `dir`. `lock` is that directory, open and locked.
    pub(crate) fn recover(dir: &Dir, lock: &dyn File, config: &DiskConfig) -> Result<Self, StoreError> {
        let manifest = Manifest::read(dir)?;
        // Recovery deletes files based on this manifest, so a power cut must not bring back an older one.
        lock.sync_all().map_err(|e| StoreError::io("sync", &dir.path, e))?;
        let wal_dir = dir.subdir(wal::DIR);
        let mark = SyncMark::open(&wal_dir)?;
        let wal = wal::recovery::recover(&wal_dir, manifest.next_commit, &mark)?;
        let shared = Shared {
            engine: Arc::new(Engine::open(dir, manifest, config.cache_bytes_max)?),
            writer: Arc::default(),
            condition: Arc::default(),
            // A *quiet* store, one without a recent flush, keeps less garbage. A store that flushes only because its
            // segments get old should count as quiet, so the threshold is below that age.
            planner: Planner::new(dir.clone(), config.free_bytes_min, config.log_age_max * 2 / 3),
            mark: Arc::new(mark),
            segment_age_max: config.log_age_max,
        };
        Self::connect(Arc::new(shared), wal_dir, wal, config)
    }

    /// Queues the full segments for their flush, and opens the store for commits.
    fn connect(shared: Arc<Shared>, wal_dir: Dir, wal: Wal, config: &DiskConfig) -> Result<Self, StoreError> {
        let Shared { engine, mark, condition, .. } = &*shared;
        let (readings, actions) = mpsc::channel();
        let (flushes, full_segments) = mpsc::channel();
        let (syncs, sync_requests) = mpsc::channel();
        let Wal { full, active: Recovered { segment: active, memtable } } = wal;
        let mut unflushed = UnflushedKeys::new(config.log_bytes_max);
        unflushed.add_all(&memtable);
        let mut contents = DiskContents {
            active: LayeredMemtable::new(memtable),
            full: [].into(),
            engine: Arc::clone(engine),
            failure: None,
        };
        condition.wal_bytes.fetch_add(active.len(), Ordering::Relaxed);
        for Recovered { segment, memtable } in full {
            unflushed.add_all(&memtable);
            let memtable = Arc::new(memtable);
            contents.full.push_back(Arc::clone(&memtable));
            condition.wal_bytes.fetch_add(segment.len(), Ordering::Relaxed);
            condition.backpressure.segment_is_full();
            // No read has begun yet, so the sender is dropped at once, and the flush waits for none.
            let (_, early_reads) = mpsc::channel();
            let _ = flushes.send(FullSegment { segment, memtable, early_reads, flushed: readings.clone() });
        }
        measure(engine, condition);

        let (throttle, run_throttle) = Throttle::new(Arc::clone(condition));
        let opened = wal_dir.fs.open(&wal_dir.path, Access::Read);
        let syncer = Syncer::new(
            Arc::clone(&active),
            opened.map_err(|e| StoreError::io("open", &wal_dir.path, e))?,
            Arc::clone(mark),
            Arc::clone(condition),
            throttle.clone(),
            config.flush_interval,
        );
        let follower = Follower::new(Arc::clone(&active), contents, flushes, Arc::clone(condition));
        *shared.writer.lock() = Some(Writer::new(
            wal_dir,
            active,
            config.log_bytes_max,
            unflushed,
            Arc::clone(condition),
            readings,
            syncs,
            throttle,
        ));
        let run_throttle = Box::new(run_throttle);
        Ok(Self { shared, syncer, sync_requests, follower, actions, full_segments, run_throttle })
    }

    /// Gives each worker a thread. They end once the writer is dropped and `Condition::close` is called.
    pub(crate) fn spawn(self) -> io::Result<Vec<JoinHandle<()>>> {
        let Self { shared, syncer, sync_requests, follower, actions, full_segments, run_throttle } = self;
        Ok(vec![
            spawn("dkvs-sync", move || syncer.run(&sync_requests))?,
            spawn("dkvs-throttle", run_throttle)?,
            spawn("dkvs-follow", move || follower.run(actions))?,
            shared.spawn("dkvs-flush", move |shared| {
                lower_priority();
                shared.flusher(BlobGc::default()).run(&full_segments);
            })?,
            shared.spawn("dkvs-compact", |shared| {
                lower_priority();
                shared.compactor().run();
            })?,
            shared.spawn("dkvs-watchdog", |shared| shared.watchdog().run())?,
        ])
    }
}

impl Shared {
    pub(crate) fn flusher(&self, gc: BlobGc) -> Flusher<'_> {
        let Self { engine, planner, mark, condition, .. } = self;
        Flusher { engine, planner, mark, condition, gc, is_logged: false }
    }

    pub(crate) fn compactor(&self) -> Compactor<'_> {
        Compactor::new(&self.engine, &self.planner, &self.condition)
    }

    pub(crate) fn watchdog(&self) -> Watchdog<'_> {
        let Self { engine, writer, mark, condition, .. } = self;
        Watchdog { engine, writer, mark, condition, segment_age_max: self.segment_age_max }
    }

    fn spawn(
        self: &Arc<Self>,
        name: &str,
        work: impl FnOnce(&Self) + Send + 'static,
    ) -> io::Result<JoinHandle<()>> {
        let this = Arc::clone(self);
        spawn(name, move || work(&this))
    }
}
