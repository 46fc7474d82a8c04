//! The sync mark: a file that says how far the WAL is on the disk.
//!
//! ```text
//!   log/SYNCED    u64 number of the first commit that may not be synced | u64 checksum
//! ```
//! The WAL alone cannot distinguish a write that a crash has torn from corruption: a page of zeros or a short file may
//! be either. The mark decides: damage before it is corruption. It is overwritten after each sync and before any
//! acknowledgement, so it is exact after a kill or a stop.
//!
//! Commits do not wait for a sync of the mark itself, which would double their latency. It is synced once a
//! second. So after a power cut it may be that much behind, but it is never ahead.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::StoreError;
use crate::file_system::{Access, File};
use crate::files::{self, Dir, unreadable};

pub(crate) const NAME: &str = "SYNCED";

#[derive(Debug)]
pub(crate) struct SyncMark {
    pub(crate) file: Box<dyn File>,
    pub(crate) path: PathBuf,
    next: AtomicU64,
    /// The number that the file had at its last sync.
    durable: AtomicU64,
}

impl SyncMark {
    /// Creates the mark of a WAL that begins with commit `first`.
    pub(crate) fn create(dir: &Dir, first: u64) -> io::Result<()> {
        files::replace(&*dir.fs, &dir.join(NAME), &encode(first))
    }

    pub(crate) fn open(dir: &Dir) -> Result<Self, StoreError> {
        let path = dir.join(NAME);
        let file = dir.fs.open(&path, Access::ReadWrite).map_err(unreadable(&path))?;
        let bytes = dir.fs.read(&path).map_err(unreadable(&path))?;
        let next = files::checked(&bytes).and_then(|number| number.try_into().ok()).map(u64::from_le_bytes);
        let next = next.ok_or_else(|| StoreError::corrupt("opening", &path, "its checksum is wrong"))?;
        Ok(Self { file, path, next: next.into(), durable: 0.into() })
    }

    /// All commits before this one are on the disk.
    pub(crate) fn get(&self) -> u64 {
        self.next.load(Ordering::Acquire)
    }

    /// Advances the mark. Call it only after a sync of all commits before `next` has succeeded.
    pub(crate) fn set(&self, next: u64) -> Result<(), StoreError> {
        if next != self.get() {
            let written = self.file.write_all_at(&encode(next), 0);
            written.map_err(|e| StoreError::io("write to", &self.path, e))?;
            self.next.store(next, Ordering::Release);
        }
        Ok(())
    }

    /// Syncs the mark's file, if the mark has moved.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let next = self.get();
        if self.durable.load(Ordering::Relaxed) != next {
            self.file.sync_data().map_err(|e| StoreError::io("sync", &self.path, e))?;
            self.durable.store(next, Ordering::Relaxed);
        }
        Ok(())
    }
}

fn encode(next: u64) -> Vec<u8> {
    files::with_checksum(next.to_le_bytes().to_vec())
}
