//! Writes a table.

use std::io::{self, Write};
use std::mem::take;
use std::sync::Arc;

use super::block::BlockEntry;
use super::file::{Extent, TableFile, checksum};
use super::footer::{Footer, Section};
use super::index::{IndexBuilder, separator};
use super::key_list::KeyListBuilder;
use super::{Table, common_prefix_len};
use crate::StoreError;
use crate::file_system::{Access, File};

/// A block ends at this many bytes or entries. A get reads and searches all of it.
const BLOCK_LEN: usize = 3_840;
const BLOCK_ENTRIES: usize = 64;

/// A section ends with the block that reaches this many bytes or entries. Its index then has about 10 KiB.
const SECTION_LEN: u64 = 1 << 20;
const SECTION_ENTRIES: usize = 4_096;

/// A disk loses this much at a time.
pub(super) const SECTOR_LEN: u64 = 4 << 10;

const WRITE_LEN: usize = 256 << 10;

/// A long table is synced in steps, so that no sync of the WAL queues behind all of it.
const SYNC_LEN: u64 = 1 << 20;

/// If it is dropped, the file is removed.
pub(crate) struct TableWriter {
    output: Output,
    footer: Footer,
    index: IndexBuilder,
    key_list: KeyListBuilder,
    /// That of the last section that has ended. It waits for the next one, which puts it far from its blocks.
    earlier_key_list: Vec<u8>,
    last_key: Vec<u8>,
    block_entries: usize,
    section_entries: usize,
}

/// Appends parts to the file.
struct Output {
    descriptor: Box<dyn File>,
    file: TableFile,
    buffer: Vec<u8>,
    /// Where the unfinished part begins in the buffer.
    part_start: usize,
    written: u64,
    synced: u64,
}

impl TableWriter {
    pub(crate) fn create(file: TableFile) -> Result<Self, StoreError> {
        let created = file.fs().open(&file.path, Access::CreateNew);
        let descriptor = created.map_err(|e| StoreError::io("create", &file.path, e))?;
        Ok(Self {
            output: Output { descriptor, file, buffer: Vec::new(), part_start: 0, written: 0, synced: 0 },
            footer: Footer::default(),
            index: IndexBuilder::default(),
            key_list: KeyListBuilder::default(),
            earlier_key_list: Vec::new(),
            last_key: Vec::new(),
            block_entries: 0,
            section_entries: 0,
        })
    }

    /// Adds an entry whose key sorts after all earlier ones.
    pub(crate) fn add(&mut self, entry: BlockEntry<'_>) -> Result<(), StoreError> {
        let BlockEntry { key, kind, value } = entry;
        let mut shared = common_prefix_len(&self.last_key, key);
        if self.last_key.get(shared) >= key.get(shared) {
            return Err(StoreError::corrupt("writing", &self.output.file.path, "its keys are not in order"));
        }
        key.clone_into(&mut self.last_key);
        if self.section_entries == 0 {
            self.footer.sections.push(Section::new(separator(key, shared), self.len()));
            shared = 0;
        }
        self.index.add(key, shared, kind);
        self.key_list.add(key, shared, kind);
        entry.encode(&mut self.output.buffer);
        self.footer.weight += BlockEntry::weight(key.len(), value.len());
        self.block_entries += 1;
        self.section_entries += 1;
        if self.output.part().len() < BLOCK_LEN && self.block_entries < BLOCK_ENTRIES {
            return Ok(());
        }
        self.end_block();
        // Even at a low priority, a thread keeps its core for milliseconds while a request's thread waits.
        std::thread::yield_now();
        let section_start = self.footer.sections.last().map_or(0, |section| section.offset);
        if self.section_entries >= SECTION_ENTRIES || self.len() - section_start >= SECTION_LEN {
            self.end_section();
        }
        if self.output.buffer.len() >= WRITE_LEN { self.output.write(SYNC_LEN) } else { Ok(()) }
    }

    /// The bytes so far.
    pub(crate) fn len(&self) -> u64 {
        self.output.written + self.output.buffer.len() as u64
    }

    /// Makes the table durable, but not its name. `None` if it has no entry.
    pub(crate) fn finish(mut self) -> Result<Option<Arc<Table>>, StoreError> {
        if self.block_entries > 0 {
            self.end_block();
        }
        if self.section_entries > 0 {
            self.end_section();
        }
        let padding = self.len()..self.len().next_multiple_of(SECTOR_LEN);
        let Self { mut output, mut footer, earlier_key_list, .. } = self;
        let Some(last) = footer.sections.last_mut() else { return Ok(None) };
        output.buffer.extend(padding.map(|_| 0));
        last.key_list = output.add_part(&earlier_key_list);
        let footer_offset = output.add_part(&footer.encode()).offset;
        output.buffer.extend(footer_offset.to_le_bytes());
        output.write(0)?;
        Ok(Some(Table::new(output.file, output.written, footer.finish())))
    }

    fn end_block(&mut self) {
        let len = self.output.end_part().len;
        self.index.end_block(len);
        self.key_list.end_block(len);
        self.block_entries = 0;
    }

    fn end_section(&mut self) {
        let (section, earlier) = self.footer.sections.split_last_mut().expect("a section has begun");
        section.index = self.output.add_part(&take(&mut self.index).finish());
        if let Some(before) = earlier.last_mut() {
            // A short last section is no distance.
            let padding = section.index.offset..section.offset + SECTOR_LEN;
            self.output.buffer.extend(padding.map(|_| 0));
            before.key_list = self.output.add_part(&self.earlier_key_list);
        }
        self.earlier_key_list = take(&mut self.key_list).finish();
        self.section_entries = 0;
    }
}

impl Output {
    fn part(&self) -> &[u8] {
        &self.buffer[self.part_start..]
    }

    fn add_part(&mut self, part: &[u8]) -> Extent {
        self.part_start = self.buffer.len();
        self.buffer.extend_from_slice(part);
        self.end_part()
    }

    fn end_part(&mut self) -> Extent {
        let offset = self.written + self.part_start as u64;
        self.buffer.extend(checksum(self.file.id, offset, self.part()));
        let len = self.part().len();
        self.part_start = self.buffer.len();
        Extent { offset, len }
    }

    /// Empties the buffer, between two parts. Syncs if more than `unsynced_max` bytes wait for that.
    fn write(&mut self, unsynced_max: u64) -> Result<(), StoreError> {
        let failed = |error: io::Error| StoreError::io("write", &self.file.path, error);
        self.descriptor.write_all(&self.buffer).map_err(failed)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        self.part_start = 0;
        if self.written - self.synced > unsynced_max {
            self.descriptor.sync_data().map_err(failed)?;
            self.synced = self.written;
        }
        Ok(())
    }
}
