//! The write-ahead log (WAL): each commit is appended to it as one frame.
//!
//! ```text
//!   log/1.log  ── full ──>  log/4711.log  ── full ──>  ...     segments, named by the number of their first commit
//!   log/SYNCED                                                 all commits before this number are on the disk
//!
//!   segment   HEADER frame frame frame ... zeros
//! ```
//! A full segment is deleted once it is [flushed](crate::flush) to the engine.
//!
//! - [`frame`] lays out one commit.
//! - [`sync`] is the thread that calls `fdatasync`, once for all commits that wait (group commit).
//! - [`mark`] records how far the WAL is synced.
//! - [`recovery`] reads the segments at a start, and uses the mark to distinguish a crash from corruption.

pub(crate) mod frame;

pub(crate) mod sync;

pub(crate) mod mark;

pub(crate) mod recovery;

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use crate::file_system::{Access, File};
use crate::files::Dir;
use crate::{Batch, StoreError};

/// The WAL's directory within the store's.
pub const DIR: &str = "log";

/// The first bytes of a segment. The last one is the version of the format.
const HEADER: &[u8; 8] = b"DKVSLOG\x02";

/// The length of a segment without commits.
pub(crate) const EMPTY_LEN: u64 = HEADER.len() as u64;

/// Bytes of zeros that are written ahead of short commits.
pub(crate) const PREALLOCATED_LEN: u64 = 256 << 10;

/// One file of the WAL. All threads share its descriptor, so none of them has to open it.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) file: Box<dyn File>,
    pub(crate) path: PathBuf,
    /// The number of the commit after the segment's last whole one.
    next: AtomicU64,
    len: AtomicU64,
}

impl Segment {
    /// Creates an empty segment. If its header cannot be written, the file is removed again.
    pub(crate) fn create(dir: &Dir, first: u64) -> io::Result<Arc<Self>> {
        let path = dir.join(&format!("{first}.log"));
        let file = dir.fs.open(&path, Access::CreateNew)?;
        file.write_all_at(HEADER, 0).inspect_err(|_| drop(dir.fs.remove_file(&path)))?;
        Ok(Self::new(file, path, first, EMPTY_LEN))
    }

    pub(crate) fn new(file: Box<dyn File>, path: PathBuf, next: u64, len: u64) -> Arc<Self> {
        Arc::new(Self { file, path, next: next.into(), len: len.into() })
    }

    pub(crate) fn next(&self) -> u64 {
        self.next.load(Ordering::Acquire)
    }

    pub(crate) fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    /// Hands the pieces of one frame to the kernel. After an error, part of it may be in the file. Only one thread
    /// appends.
    pub(crate) fn append(&self, pieces: &mut [IoSlice<'_>]) -> io::Result<()> {
        let len = pieces.iter().map(|piece| piece.len() as u64).sum();
        if let [whole] = pieces {
            self.file.write_all_at(whole, self.len())?;
        } else {
            self.file.write_pieces_at(pieces, self.len())?;
        }
        self.len.fetch_add(len, Ordering::Release);
        self.next.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Writes zeros after the last commit, and returns where they end. A sync of commits that overwrite them changes
    /// neither the file's length nor its blocks, and takes half the time. Without space for the zeros, commits simply
    /// append.
    pub(crate) fn preallocate(&self) -> u64 {
        // The zeros are written in short pieces. That keeps the page cache's folios small, and each sync has to scan
        // those that it writes.
        static ZEROS: [u8; 32 << 10] = [0; 32 << 10];
        let end = self.len() + PREALLOCATED_LEN;
        let _ = (self.len()..end).step_by(ZEROS.len()).try_for_each(|at| self.file.write_all_at(&ZEROS, at));
        end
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
pub fn segments(dir: &Dir) -> Result<Vec<(u64, PathBuf)>, StoreError> {
    dir.numbered(".log")
}
