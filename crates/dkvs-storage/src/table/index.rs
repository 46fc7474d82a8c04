//! The index of a *section*, which is about a megabyte of a table's blocks: a Bloom filter, and where each block
//! begins. It is searched in its on-disk form, without decoding.
//!
//! ```text
//!   PART    FIELDS
//!   index   u32 number of blocks | u32 filter length | filter | rows | separators
//!   rows    one for each block, and one for the end: u32 offset in the section | u32 offset of its separator
//! ```
//! A block's *separator* is the shortest prefix of its first key that sorts after the keys before.

use std::ops::Range;
use std::sync::Arc;

use super::block::EntryKind;
use super::filter::{self, KeyHash};

const HEADER_LEN: usize = 8;
const ROW_LEN: usize = 8;

#[derive(Clone)]
pub(crate) struct Index {
    bytes: Arc<[u8]>,
    blocks: usize,
    rows_start: usize,
}

#[derive(Default)]
pub(super) struct IndexBuilder {
    hashes: Vec<KeyHash>,
    rows: Vec<u8>,
    separators: Vec<u8>,
    /// The bytes of all blocks that have ended.
    len: usize,
    is_in_block: bool,
}

impl Index {
    /// Wraps an encoded index. `None` if the bytes are too short for the lengths in their header.
    pub(super) fn new(bytes: Arc<[u8]>) -> Option<Self> {
        let blocks = number_at(&bytes, 0).filter(|blocks| (1..bytes.len()).contains(blocks))?;
        let rows_start = number_at(&bytes, 4)?.checked_add(HEADER_LEN)?;
        bytes.get(rows_start..)?.get(..(blocks + 1) * ROW_LEN)?;
        Some(Self { bytes, blocks, rows_start })
    }

    pub(super) fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn blocks(&self) -> usize {
        self.blocks
    }

    pub(super) fn may_have(&self, hash: KeyHash) -> bool {
        filter::may_have(&self.bytes[HEADER_LEN..self.rows_start], hash)
    }

    /// The only block that can have this key.
    pub(super) fn block_of(&self, key: &[u8]) -> usize {
        let separators = &self.bytes[self.rows_start + (self.blocks + 1) * ROW_LEN..];
        let mut range = 0..self.blocks;
        while range.len() > 1 {
            let middle = range.start.midpoint(range.end);
            if separators.get(self.column(1, middle..middle + 1)) <= Some(key) {
                range.start = middle;
            } else {
                range.end = middle;
            }
        }
        range.start
    }

    /// Where these blocks lie in the section.
    pub(super) fn bytes_of(&self, blocks: Range<usize>) -> Range<usize> {
        self.column(0, blocks)
    }

    fn column(&self, column: usize, rows: Range<usize>) -> Range<usize> {
        let cell = |row| number_at(&self.bytes, self.rows_start + row * ROW_LEN + column * 4).unwrap_or(0);
        cell(rows.start)..cell(rows.end)
    }
}

impl IndexBuilder {
    /// Adds a key that has `shared` bytes in common with the one before.
    pub(super) fn add(&mut self, key: &[u8], shared: usize, kind: EntryKind) {
        if !std::mem::replace(&mut self.is_in_block, true) {
            self.add_row();
            self.separators.extend_from_slice(separator(key, shared));
        }
        self.hashes.push(KeyHash::of(key));
        if kind == EntryKind::Separated {
            self.hashes.push(KeyHash::of_separated(key));
        }
    }

    /// Ends a block that takes `len` bytes of the file.
    pub(super) fn end_block(&mut self, len: usize) {
        self.len += len;
        self.is_in_block = false;
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        let blocks = self.rows.len() / ROW_LEN;
        self.add_row();
        let mut bits = filter::new(self.hashes.len());
        for hash in self.hashes {
            filter::insert(&mut bits, hash);
        }
        [&encode(blocks)[..], &encode(bits.len()), &bits, &self.rows, &self.separators].concat()
    }

    fn add_row(&mut self) {
        self.rows.extend([self.len, self.separators.len()].map(encode).as_flattened());
    }
}

pub(super) fn separator(key: &[u8], shared: usize) -> &[u8] {
    key.get(..=shared).unwrap_or(key)
}

/// Encodes a number in 32 bits, which suffices because a section is far shorter than 4 GiB.
fn encode(number: usize) -> [u8; 4] {
    u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes()
}

fn number_at(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize)
}
