//! A table (SSTable): an immutable file of sorted entries.
//!
//! ```text
//!   section 0               section 1                       the end
//!   blocks | index          blocks | index | key list 0     zeros | last key list | footer
//!
//!   PART       HOLDS                                                                     MODULE
//!   block      about 4 KiB of entries                                                    [block]
//!   index      a Bloom filter of a section's keys, and where its blocks begin            [index, filter]
//!   key list   a section's keys once more. It is read only after corruption              [key_list]
//!   footer     where the sections begin. It stays in memory                              [footer]
//! ```
//! Each part has a checksum ([`mod@file`]). Only indexes are cached, so a get takes one read. Blocks are left to the
//! page cache.
//!
//! A corrupt block reads as [lost](block::EntryKind::Lost) entries: the keys from its key list, without values. So the
//! corruption affects no other key, and no older value of these keys reappears. A merge drops the block once all these
//! keys are written again. A corrupt index is rebuilt from the key list. No 4 KiB sector has both a key list and a part
//! that it is the backup for.

pub(crate) mod block;

pub(crate) mod filter;

mod index;

mod index_cache;

mod key_list;

mod footer;

pub(crate) mod file;

pub(crate) mod writer;

mod part_writer;

pub(crate) mod cursor;

mod varint;

#[cfg(any(test, fuzzing))]
pub(crate) mod parts;

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use self::block::BlockEntry;
use self::file::{Extent, TableFile, Wait};
use self::filter::KeyHash;
use self::footer::Footer;
use self::index::Index;
use self::index_cache::IndexSlot;
use crate::StoreError;

pub(crate) struct Table {
    pub(crate) file: TableFile,
    /// The length of the file.
    pub(crate) len: u64,
    footer: Footer,
    indexes: Arc<[IndexSlot]>,
    /// Whether a read has needed a key list.
    has_corruption: AtomicBool,
}

impl Table {
    /// Opens a table that was written with `len` bytes.
    pub(crate) fn open(file: TableFile, len: u64) -> Result<Arc<Self>, StoreError> {
        file.keep(true);
        let footer = Footer::read(&file, len)?;
        Ok(Self::new(file, len, footer))
    }

    fn new(file: TableFile, len: u64, footer: Footer) -> Arc<Self> {
        let indexes = footer.sections.iter().map(|_| IndexSlot::default()).collect();
        Arc::new(Self { file, len, footer, indexes, has_corruption: AtomicBool::new(false) })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.file.path
    }

    /// The sum of the entries' [weights](block::BlockEntry::weight), which estimate their bytes on disk.
    pub(crate) fn weight(&self) -> u64 {
        self.footer.weight
    }

    pub(crate) fn has_corruption(&self) -> bool {
        self.has_corruption.load(Ordering::Relaxed)
    }

    /// Whether the footer can be read from the disk now, bypassing the page cache.
    pub(crate) fn is_footer_readable(&self) -> bool {
        self.file.uncache(Extent { offset: self.len.saturating_sub(1), len: 1 });
        Footer::read(&self.file, self.len).is_ok()
    }

    /// Passes the entry of a key to `take`, if there is one.
    pub(crate) fn get<A>(
        &self,
        key: &[u8],
        hash: KeyHash,
        wait: Wait,
        take: impl FnOnce(BlockEntry<'_>) -> A,
    ) -> Result<Option<A>, StoreError> {
        let Some((section, index)) = self.candidate(key, hash, wait)? else { return Ok(None) };
        let block = self.block(section, &index, index.block_of(key), wait)?;
        let mut rest = &block[..];
        while !rest.is_empty() {
            let entry = BlockEntry::decode(&mut rest).ok_or_else(|| self.file.malformed())?;
            if entry.key == key {
                return Ok(Some(take(entry)));
            }
        }
        Ok(None)
    }

    /// Whether the Bloom filter allows the key. No block is read.
    pub(crate) fn may_have(&self, key: &[u8], hash: KeyHash) -> Result<bool, StoreError> {
        Ok(self.candidate(key, hash, Wait::ForDisk)?.is_some())
    }

    /// The section that may have a key, and its index.
    fn candidate(&self, key: &[u8], hash: KeyHash, wait: Wait) -> Result<Option<(usize, Index)>, StoreError> {
        let Some(section) = self.footer.section_of(key) else { return Ok(None) };
        let look = |index: &Index| if index.may_have(hash) { Some((section, index.clone())) } else { None };
        match self.indexes[section].get(look) {
            Some(found) => Ok(found),
            None => Ok(look(&self.read_index(section, wait)?)),
        }
    }

    fn index(&self, section: usize) -> Result<Index, StoreError> {
        self.indexes[section].get(Index::clone).map_or_else(|| self.read_index(section, Wait::ForDisk), Ok)
    }

    fn read_index(&self, section: usize, wait: Wait) -> Result<Index, StoreError> {
        let read = self.file.read_part(self.footer.sections[section].index, wait);
        let bytes = read.or_else(|error| self.salvage(error, section, wait, key_list::index))?;
        let index = Index::new(bytes.into()).ok_or_else(|| self.file.malformed())?;
        self.file.caches.indexes.insert(&self.indexes, section, index.clone());
        Ok(index)
    }

    /// The entries of a block. If it is corrupt, they are rebuilt from the key list, without values.
    fn block(&self, section: usize, index: &Index, block: usize, wait: Wait) -> Result<Vec<u8>, StoreError> {
        let read = self.file.read_part(self.extent(section, index, block..block + 1), wait);
        read.or_else(|error| self.lost_block(error, section, block, wait))
    }

    /// Rebuilds a block without its values, after its read has failed with `error`.
    fn lost_block(
        &self,
        error: StoreError,
        section: usize,
        block: usize,
        wait: Wait,
    ) -> Result<Vec<u8>, StoreError> {
        self.salvage(error, section, wait, |list| key_list::lost_block(list, block))
    }

    /// The entries of several blocks, by one read. It fails if any of them is corrupt.
    fn blocks(&self, section: usize, index: &Index, blocks: Range<usize>) -> Result<Vec<u8>, StoreError> {
        let lens = blocks.clone().map(|block| index.bytes_of(block..block + 1).len());
        self.file.read_parts(self.extent(section, index, blocks), lens, Wait::ForDisk)
    }

    fn extent(&self, section: usize, index: &Index, blocks: Range<usize>) -> Extent {
        let bytes = index.bytes_of(blocks);
        // A wrong index must not make a read allocate more than the file has.
        let len = bytes.len().min(usize::try_from(self.len).unwrap_or(usize::MAX));
        Extent { offset: self.footer.sections[section].offset + bytes.start as u64, len }
    }

    /// Rebuilds a part from the section's key list, if the `error` of its read is corruption.
    #[cold]
    fn salvage(
        &self,
        error: StoreError,
        section: usize,
        wait: Wait,
        rebuild: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
    ) -> Result<Vec<u8>, StoreError> {
        // A read that must not wait is repeated on a read thread, which does the salvage.
        if wait == Wait::Never || !matches!(error, StoreError::Corrupt { .. }) {
            return Err(error);
        }
        let list = self.file.read_part(self.footer.sections[section].key_list, wait)?;
        if !self.has_corruption.swap(true, Ordering::Relaxed) {
            tracing::error!(%error, "a part of a table cannot be read");
        }
        rebuild(&list).ok_or(error)
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.file.caches.indexes.remove(&self.indexes);
    }
}

/// The first eight bytes of a key, padded with zeros. They decide most comparisons.
pub(crate) fn sort_prefix(key: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|at| key.get(at).copied().unwrap_or(0));
    u64::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded))
}

fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}
