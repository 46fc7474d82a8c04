//! The write-ahead log (WAL): each commit is appended to it with one system call.
//!
//! ```text
//!   log/1.log  ── full ──>  log/4711.log  ── full ──>  ...     segments, named by the number of their first commit
//!   log/SYNCED                                                 all commits before this number are on the disk
//!
//!   segment   HEADER frame frame frame ...
//! ```
//! A full segment is deleted once it is [flushed](crate::flush) to the engine.
//!
//! - [`frame`] lays out one commit.
//! - [`sync`] is the thread that calls `fdatasync`, once for all commits that wait (group commit).
//! - [`mark`] records how far the WAL is synced.
//! - [`recovery`] reads the segments at a start, and uses the mark to tell a crash from corruption.

pub(crate) mod frame;

pub(crate) mod sync;

pub(crate) mod mark;

pub(crate) mod recovery;

use crate::{Batch, StoreError};
use bytes::Bytes;
use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// The WAL's directory within the store's.
pub(crate) const DIR: &str = "log";

/// The first bytes of a segment. The last one is the version of the format.
const HEADER: &[u8; 8] = b"DKVSLOG\x02";

/// The length of a segment without commits.
pub(crate) const EMPTY_LEN: u64 = HEADER.len() as u64;

/// One file of the WAL. All threads share its descriptor, so none of them has to open it.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) file: File,
    pub(crate) path: PathBuf,
    /// The number of the commit after its last whole one.
    next: AtomicU64,
    len: AtomicU64,
}

impl Segment {
    /// Creates an empty segment. After an error there is none.
    pub(crate) fn create(dir: &Path, first: u64) -> io::Result<Arc<Self>> {
        let path = dir.join(format!("{first}.log"));
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(&path)?;
        file.write_all_at(HEADER, 0).inspect_err(|_| drop(fs::remove_file(&path)))?;
        Ok(Self::new(file, path, first, EMPTY_LEN))
    }

    pub(crate) fn new(file: File, path: PathBuf, next: u64, len: u64) -> Arc<Self> {
        Arc::new(Self { file, path, next: next.into(), len: len.into() })
    }

    pub(crate) fn next(&self) -> u64 {
        self.next.load(Ordering::Acquire)
    }

    pub(crate) fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    /// Hands one frame to the kernel. After an error, part of it may be in the file. Only one thread appends.
    pub(crate) fn append(&self, frame: &[u8]) -> io::Result<()> {
        self.file.write_all_at(frame, self.len())?;
        self.len.fetch_add(frame.len() as u64, Ordering::Release);
        self.next.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Reads back the commits between two frame boundaries.
    pub(crate) fn read(&self, start: u64, end: u64) -> Result<Vec<Batch>, StoreError> {
        let mut bytes = vec![0; usize::try_from(end.saturating_sub(start)).unwrap_or_default()];
        self.file.read_exact_at(&mut bytes, start).map_err(|e| StoreError::io("read", &self.path, e))?;
        let bytes = Bytes::from(bytes);
        let (batches, end) = frame::decode_all(&bytes, 0);
        if end < bytes.len() {
            let detail = "a commit reads differently from what was written";
            return Err(StoreError::corrupt("reading", &self.path, detail));
        }
        Ok(batches)
    }
}

/// The segments in `dir` with the numbers of their first commits, oldest first.
pub(crate) fn segments(dir: &Path) -> Result<Vec<(u64, PathBuf)>, StoreError> {
    crate::files::numbered(dir, ".log")
}
