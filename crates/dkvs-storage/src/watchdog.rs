//! The watchdog thread, which runs checks and maintenance once a second:
//!
//! - It notices that the store's files were removed or replaced. Writes to an open file succeed without its name, so
//!   commits would go on into files that no start will find.
//! - It syncs the [sync mark](crate::wal::mark), the file that records how far the WAL is on the disk.
//! - It ends a WAL segment that fills too slowly. Deletions free space only when they are flushed.
//! - It tries again to end a segment whose successor could not be created.
//! - It drops the filters of [unflushed](crate::unflushed) keys whose segments have been flushed.
//! - It measures the [`Usage`](crate::Usage).

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::StoreError;
use crate::condition::Condition;
use crate::engine::{Engine, manifest};
use crate::file_system::{File, FileSystem};
use crate::wal::mark::SyncMark;
use crate::writer::SharedWriter;

const TICK: Duration = Duration::from_secs(1);

/// A store below this size could not free enough space to justify flushing a segment early.
const SMALL_STORE_BYTES: u64 = 8 << 20;

pub(crate) struct Watchdog<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) writer: &'a SharedWriter,
    pub(crate) mark: &'a SyncMark,
    pub(crate) condition: &'a Condition,
    pub(crate) segment_age_max: Duration,
}

impl Watchdog<'_> {
    pub(crate) fn run(&self) {
        while self.condition.pause(TICK.min(self.segment_age_max)) {
            self.tick();
        }
    }

    pub(crate) fn tick(&self) {
        let Self { engine, writer, mark, condition, segment_age_max } = *self;
        let _ = condition.guarded("a look at the data directory", || self.check_files());
        let _ = condition.guarded("a sync", || mark.sync());
        let is_small = measure(engine, condition) <= SMALL_STORE_BYTES;
        let Some(writer) = &mut *writer.lock() else { return };
        writer.unflushed.flushed(engine.next_commit.load(Ordering::Acquire));
        writer.retry_roll();
        if !is_small {
            writer.roll_if_older(segment_age_max);
        }
    }

    fn check_files(&self) -> Result<(), StoreError> {
        let fs = &*self.engine.dir.fs;
        check_name(fs, &self.engine.dir.join(manifest::NAME), None)?;
        check_name(fs, &self.mark.path, Some(&*self.mark.file))?;
        let active = || self.writer.lock().as_ref().map(|writer| Arc::clone(&writer.segment));
        let Some(segment) = active() else { return Ok(()) };
        let checked = check_name(fs, &segment.path, Some(&*segment.file));
        // A segment that is no longer active may have been flushed and deleted, which is no error.
        if active().is_some_and(|active| Arc::ptr_eq(&active, &segment)) { checked } else { Ok(()) }
    }
}

/// Updates the usage, and returns the bytes on the disk.
pub(crate) fn measure(engine: &Engine, condition: &Condition) -> u64 {
    let wal_bytes = condition.wal_bytes.load(Ordering::Relaxed);
    let disk_bytes = engine.disk_bytes() + wal_bytes;
    condition.usage.disk_bytes.store(disk_bytes, Ordering::Relaxed);
    condition.usage.reserved_bytes.store(engine.reserved_bytes() + wal_bytes, Ordering::Relaxed);
    disk_bytes
}

/// Checks that there is a file at `path`, and that it is the `open` one.
fn check_name(fs: &dyn FileSystem, path: &Path, open: Option<&dyn File>) -> Result<(), StoreError> {
    let is_same = fs
        .metadata(path)
        .and_then(|named| open.map_or(Ok(true), |open| Ok(open.metadata()?.identity == named.identity)));
    let detail = match is_same {
        Ok(true) => return Ok(()),
        Ok(false) => "another file has taken its place while the server was running",
        Err(e) if e.kind() == ErrorKind::NotFound => "it was removed or moved while the server was running",
        Err(e) => return Err(StoreError::io("look at", path, e)),
    };
    Err(StoreError::corrupt("writing", path, detail))
}
