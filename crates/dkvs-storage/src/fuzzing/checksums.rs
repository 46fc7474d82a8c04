//! Repairs the checksums in a file, because they would reject nearly all of a fuzzer's inputs.
//!
//! A checksum of zeros stays wrong, so that the fuzzer also reaches the handling of corruption. Each function goes as
//! far as it can follow the file's layout.

use std::ops::Range;

use bytes::Buf;
use xxhash_rust::xxh3::xxh3_64;

use crate::table::file::checksum;
use crate::table::parts;
use crate::wal::EMPTY_LEN;
use crate::wal::frame::{HEAD_LEN, HEAD_SUM};

const SUM_LEN: usize = 8;

pub(super) fn repair_table(id: u64, bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let footer = trailer(&bytes).unwrap_or_default();
    for part in parts::locate(&bytes, footer) {
        let offset = part.start as u64;
        repair_end(&mut bytes, part, |part| checksum(id, offset, part));
    }
    bytes
}

pub(super) fn repair_blob_file(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let directory = trailer(&bytes).unwrap_or_default();
    repair_end(&mut bytes, directory, plain_checksum);
    bytes
}

pub(super) fn repair_manifest(bytes: &[u8]) -> Vec<u8> {
    let mut repaired = bytes.to_vec();
    repair_end(&mut repaired, 0..bytes.len(), plain_checksum);
    repaired
}

pub(super) fn repair_segment(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let mut at = usize::try_from(EMPTY_LEN).unwrap_or_default();
    while let Some(mut head) = bytes.get(at + 1..at + HEAD_LEN) {
        let body = at + HEAD_LEN..at + HEAD_LEN + head.get_u32_le() as usize;
        if let Some(sum) = bytes.get(body.clone()).map(plain_checksum) {
            overwrite(&mut bytes[at + HEAD_SUM - SUM_LEN..at + HEAD_SUM], sum);
        }
        repair_end(&mut bytes, at..at + HEAD_LEN, plain_checksum);
        at = body.end;
    }
    bytes
}

/// The range of a file's last part, given that the file ends with that part's offset.
fn trailer(bytes: &[u8]) -> Option<Range<usize>> {
    let (before, offset) = bytes.split_last_chunk()?;
    Some(usize::try_from(u64::from_le_bytes(*offset)).ok()?..before.len())
}

/// Repairs a part that ends with its checksum.
fn repair_end(bytes: &mut [u8], part: Range<usize>, checksum: impl FnOnce(&[u8]) -> [u8; SUM_LEN]) {
    if let Some((covered, sum)) = bytes.get_mut(part).and_then(<[u8]>::split_last_chunk_mut::<SUM_LEN>) {
        overwrite(sum, checksum(covered));
    }
}

fn overwrite(stored: &mut [u8], sum: [u8; SUM_LEN]) {
    if stored != [0; SUM_LEN] {
        stored.copy_from_slice(&sum);
    }
}

fn plain_checksum(bytes: &[u8]) -> [u8; SUM_LEN] {
    xxh3_64(bytes).to_le_bytes()
}
