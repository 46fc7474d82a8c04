//! The WAL of format 1. It encodes commits as today's does, but has no *sync mark*, the file that records how far the
//! WAL is synced.
//!
//! Without a mark, only the very end of the WAL may be torn, as a kill leaves it. Anything else might be corruption,
//! and is refused.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use dkvs_storage::StoreError;
use dkvs_storage::raw::{Dir, Memtable, decode_frame, decode_frames, segments, unreadable};

use super::hole;

/// A segment's header. It was written over zeros once all earlier segments were synced.
const HEADER: &[u8; 8] = b"DKVSLOG\x01";

/// Whether there is more in `dir` than the interrupted creation of a store leaves.
pub(super) fn has_commits(dir: &Path) -> Result<bool, StoreError> {
    let is_new = |(first, path): &(u64, _)| {
        *first == 1 && fs::metadata(path).is_ok_and(|file| file.len() <= HEADER.len() as u64)
    };
    Ok(dir.exists() && !segments(&Dir::os(dir))?.iter().all(is_new))
}

/// The writes of all segments.
pub(super) fn read(dir: &Path, is_stopped: bool) -> Result<Memtable, StoreError> {
    let segments = segments(&Dir::os(dir))?;
    let Some(&(last, _)) = segments.last() else {
        return Err(StoreError::corrupt("opening", dir, "it has no logs"));
    };
    let mut memtable = Memtable::default();
    let mut next = None;
    for (first, path) in segments {
        if next.is_some_and(|next| next != first) {
            return Err(StoreError::corrupt("opening", path, "the commits before it are gone"));
        }
        let bytes = Bytes::from(fs::read(&path).map_err(unreadable(&path))?);
        let may_be_torn = first == last && !is_stopped;
        // After a crash, a segment other than the first may still have zeros in place of its header.
        let is_young = !is_stopped && first > 1 && bytes.iter().take(HEADER.len()).all(|&byte| byte == 0);
        if !bytes.starts_with(HEADER) && !is_young {
            return Err(hole(&path, 0));
        }
        let (batches, end) = decode_frames(&bytes, HEADER.len());
        let has_more = || (end..bytes.len()).any(|at| decode_frame(&bytes, at).is_some());
        if end < bytes.len() && (!may_be_torn || has_more()) {
            return Err(hole(&path, end));
        }
        next = Some(first + batches.len() as u64);
        for batch in batches {
            memtable.apply(batch);
        }
    }
    Ok(memtable)
}
