//! Checks the journals of fjall, which treats whatever it cannot parse as a torn end, and drops all batches after it.
//!
//! ```text
//!   PART     FIELDS
//!   N.jnl    batch batch ... zeros
//!   batch    u8 START | u32 items | u64 sequence number | item ... | u8 END | u64 checksum of the items | MAGIC
//!   item     u8 ITEM | u8 kind | u8 compression | u64 keyspace | u16 key length | u32 value length |
//!            u32 stored length | key | stored value
//! ```

use std::fs::{self, File};
use std::path::Path;

use bytes::Buf;
use dkvs_storage::StoreError;
use dkvs_storage::raw::{Dir, unreadable};
use xxhash_rust::xxh3::xxh3_64;

use super::{MAGIC, hole};

pub(super) const ENDING: &str = ".jnl";

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;

/// Checks all journals in `dir`, and truncates a partial batch that a kill has left at the end of the last one.
pub(super) fn check(dir: &Path, is_stopped: bool) -> Result<(), StoreError> {
    let journals = Dir::os(dir).numbered(ENDING)?;
    let Some(&(last, _)) = journals.last() else {
        return Err(StoreError::corrupt("opening", dir, "its journal is gone"));
    };
    let mut before = None;
    for (number, path) in journals {
        let bytes = fs::read(&path).map_err(unreadable(&path))?;
        let mut rest = &bytes[..];
        // No checksum covers the sequence number, and a wrong one would reorder writes.
        while let Some((sequence, behind)) = batch(rest).filter(|(sequence, _)| Some(*sequence) > before) {
            before = Some(sequence);
            rest = behind;
        }
        let end = bytes.len() - rest.len();
        // A server's first start writes a batch, so the first journal cannot be empty.
        if number == 0 && end == 0 {
            return Err(hole(&path, 0));
        }
        if rest.iter().all(|&byte| byte == 0) {
            continue;
        }
        // Only a kill may leave a partial batch, and only as the very last one. A `MAGIC` shows that a batch ends
        // later.
        if is_stopped || number != last || rest.windows(MAGIC.len()).any(|bytes| bytes == MAGIC) {
            return Err(hole(&path, end));
        }
        let cut = File::options().write(true).open(&path).and_then(|file| file.set_len(end as u64));
        cut.map_err(|e| StoreError::io("cut off the torn end of", &path, e))?;
    }
    Ok(())
}

/// The sequence number of the whole batch at the start of `bytes`, and the bytes after it.
fn batch(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut bytes = bytes.strip_prefix(&[START])?;
    let count = bytes.try_get_u32_le().ok()?;
    let sequence = bytes.try_get_u64_le().ok()?;
    let items = bytes;
    for _ in 0..count {
        bytes = bytes.strip_prefix(&[ITEM])?.get(1 + 1 + 8..)?;
        let key_len = usize::from(bytes.try_get_u16_le().ok()?);
        let _value_len = bytes.try_get_u32_le().ok()?;
        let stored_len = bytes.try_get_u32_le().ok()?;
        bytes = bytes.get(key_len..)?.get(usize::try_from(stored_len).ok()?..)?;
    }
    let checksum = xxh3_64(&items[..items.len() - bytes.len()]);
    let behind = bytes.strip_prefix(&[END])?.strip_prefix(&checksum.to_le_bytes())?.strip_prefix(MAGIC)?;
    Some((sequence, behind))
}
