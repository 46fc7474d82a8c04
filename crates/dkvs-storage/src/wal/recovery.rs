//! Reads the WAL at a start.
//!
//! Recovery keeps all commits up to the first one that is not whole, whatever is wrong with it. Then it consults the
//! [sync mark](super::mark), which records how far the WAL was synced:
//!
//! - If that commit was synced, it may have been acknowledged as durable. This is corruption: the store does not open,
//!   and nothing is changed.
//! - Otherwise a crash has torn the end of the WAL. The rest is dropped.
//!
//! Whole commits beyond the mark are not trusted to be on the disk. After a failed sync, Linux marks the pages clean:
//! they stay readable until they leave the page cache, and another sync succeeds without writing them. So a segment
//! with such commits is written again, to a new file.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::mark::SyncMark;
use super::{HEADER, Segment, frame, segments};
use crate::StoreError;
use crate::file_system::{Access, FileSystem};
use crate::files::{self, Dir, unreadable};
use crate::memtable::Memtable;

/// A segment that an earlier run has left.
pub(crate) struct Recovered {
    pub(crate) segment: Arc<Segment>,
    pub(crate) memtable: Memtable,
}

/// The WAL after recovery: synced, and with nothing after its last commit.
pub(crate) struct Wal {
    /// Segments that wait for their flush, oldest first.
    pub(crate) full: Vec<Recovered>,
    pub(crate) active: Recovered,
}

/// The whole commits at the start of a segment.
struct SegmentPrefix {
    path: PathBuf,
    bytes: Bytes,
    memtable: Memtable,
    /// The number of the first commit after the prefix.
    next: u64,
    /// The number of bytes after the prefix, without the zeros at the end.
    torn_len: usize,
}

/// Recovers the commits from number `first` on. The engine has the earlier ones.
pub(crate) fn recover(dir: &Dir, first: u64, mark: &SyncMark) -> Result<Wal, StoreError> {
    let mut kept = Vec::<SegmentPrefix>::new();
    let mut dropped = Vec::new();
    let mut next = first;
    for (number, path) in segments(dir)? {
        // Keep the segments that continue the commits without a gap.
        if number == next {
            let prefix = SegmentPrefix::read(&*dir.fs, path, number)?;
            next = prefix.next;
            kept.push(prefix);
        } else {
            dropped.push((number, path));
        }
    }
    if next < mark.get() {
        return Err(lost(dir, kept.last(), next, mark.get()));
    }
    let rewrite = || -> io::Result<Wal> {
        for (number, path) in dropped {
            // A segment before `first` has been flushed, so only a later one is a loss.
            if number > first {
                tracing::warn!(log = %path.display(), "writes that were not synced before a power cut are lost");
            }
            dir.fs.remove_file(&path)?;
        }
        let reopened = kept.into_iter().map(|prefix| prefix.reopen(&*dir.fs, mark.get()));
        let mut full = reopened.collect::<io::Result<Vec<_>>>()?;
        let active = full.pop().map_or_else(|| begin(dir, next), Ok)?;
        dir.sync()?;
        Ok(Wal { full, active })
    };
    let wal = rewrite().map_err(|e| StoreError::io("recover the log in", &dir.path, e))?;
    mark.set(next)?;
    Ok(wal)
}

fn begin(dir: &Dir, first: u64) -> io::Result<Recovered> {
    Ok(Recovered { segment: Segment::create(dir, first)?, memtable: Memtable::default() })
}

/// The error for synced commits from `next` on that cannot be read.
fn lost(dir: &Dir, last: Option<&SegmentPrefix>, next: u64, synced: u64) -> StoreError {
    let lost = format!("commits {next} to {} were synced and cannot be read", synced - 1);
    match last {
        Some(SegmentPrefix { path, bytes, torn_len: 0, .. }) => {
            let detail =
                format!("it ends at byte {} and there is no {next}.log behind it; {lost}", bytes.len());
            StoreError::corrupt("opening", path, detail)
        }
        Some(SegmentPrefix { path, bytes, .. }) => {
            let detail = format!("there is no whole commit at byte {}; {lost}", bytes.len());
            StoreError::corrupt("opening", path, detail)
        }
        None => {
            StoreError::corrupt("opening", dir.join(&format!("{next}.log")), format!("it is gone; {lost}"))
        }
    }
}

/// The length up to the last byte that is not zero. Most segments end with many preallocated zeros.
fn len_without_zeros(mut bytes: &[u8]) -> usize {
    while let Some(rest) = bytes.strip_suffix(&[0; 512]) {
        bytes = rest;
    }
    bytes.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1)
}

impl SegmentPrefix {
    fn read(fs: &dyn FileSystem, path: PathBuf, first: u64) -> Result<Self, StoreError> {
        let bytes = Bytes::from(fs.read(&path).map_err(unreadable(&path))?);
        let has_header = bytes.starts_with(HEADER);
        let (batches, end) =
            if has_header { frame::decode_all(&bytes, HEADER.len()) } else { (Vec::new(), 0) };
        let next = first + batches.len() as u64;
        let memtable = batches.into_iter().collect();
        let torn_len = len_without_zeros(&bytes[end..]);
        Ok(Self { path, bytes: bytes.slice(..end), memtable, next, torn_len })
    }

    fn reopen(self, fs: &dyn FileSystem, synced: u64) -> io::Result<Recovered> {
        let Self { path, bytes, memtable, next, torn_len } = self;
        if torn_len > 0 {
            let message = "a crash interrupted writes that were not synced; their remains are removed";
            tracing::warn!(log = %path.display(), at = bytes.len(), lost = torn_len, "{message}");
        }
        let bytes = if bytes.is_empty() { HEADER } else { &bytes[..] };
        // Without a commit, the mark does not tell whether the header is on the disk.
        if torn_len > 0 || next > synced || bytes == HEADER {
            files::replace(fs, &path, bytes)?;
        }
        let file = fs.open(&path, Access::ReadWrite)?;
        Ok(Recovered { segment: Segment::new(file, path, next, bytes.len() as u64), memtable })
    }
}
