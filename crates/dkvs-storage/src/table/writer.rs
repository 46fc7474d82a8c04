//! Writes a [table](super) in one pass over its sorted entries.
//!
//! Entries fill a block, and blocks fill a section, which ends with its index. A section's *key list*, a second copy of
//! its keys, is the backup for its blocks and its index if these are corrupt, so it must not share a disk sector with
//! them. It is therefore held back, and written after the next section:
//!
//! ```text
//!   blocks 0 | index 0 | blocks 1 | index 1 | key list 0 | zeros | key list 1 | footer | the footer's offset
//! ```

use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::block::BlockEntry;
use super::file::TableFile;
use super::footer::{Footer, Section};
use super::index::{IndexBuilder, separator};
use super::key_list::KeyListBuilder;
use super::part_writer::PartWriter;
use super::{Table, common_prefix_len};
use crate::StoreError;

/// A block ends at this many bytes or entries. A get reads and searches all of it.
const BLOCK_LEN: usize = 3_840;
const BLOCK_ENTRIES: usize = 64;

/// A section ends with the block that reaches this many bytes or entries. Its index then has about 10 KiB.
const SECTION_LEN: u64 = 1 << 20;
const SECTION_ENTRIES: usize = 4_096;

/// The unit in which a disk loses data.
pub(super) const SECTOR_LEN: u64 = 4 << 10;

/// The writer yields its core after this long. Even at a low priority, it would otherwise keep the core for
/// milliseconds while a request's thread waits. But each yield may cost a whole time slice, so a shorter interval would
/// starve the writer on a busy machine.
const YIELD_AFTER: Duration = Duration::from_micros(250);

/// Writes one table. If it is dropped unfinished, the file is removed.
pub struct TableWriter {
    /// The file. Its open part is the current block.
    output: PartWriter,
    /// Lists all sections so far. The open one is the last.
    footer: Footer,
    section: OpenSection,
    /// The key list of the last section that has ended.
    held_key_list: Vec<u8>,
    last_key: Vec<u8>,
    /// The entries in the open block.
    block_entries: usize,
    yielded_at: Instant,
}

/// The section that receives the next entry.
#[derive(Default)]
struct OpenSection {
    /// Where its first block begins in the file.
    offset: u64,
    entries: usize,
    index: IndexBuilder,
    key_list: KeyListBuilder,
}

impl TableWriter {
    pub(crate) fn create(file: TableFile) -> Result<Self, StoreError> {
        Ok(Self {
            output: PartWriter::create(file)?,
            footer: Footer::default(),
            section: OpenSection::default(),
            held_key_list: Vec::new(),
            last_key: Vec::new(),
            block_entries: 0,
            yielded_at: Instant::now(),
        })
    }

    /// Adds an entry whose key sorts after all earlier ones.
    pub fn add(&mut self, entry: BlockEntry<'_>) -> Result<(), StoreError> {
        let mut shared_len = common_prefix_len(&self.last_key, entry.key);
        // The first byte that differs decides the order. A key that ends there sorts first, as `None` does.
        if self.last_key.get(shared_len) >= entry.key.get(shared_len) {
            return Err(StoreError::corrupt("writing", &self.output.file.path, "its keys are not in order"));
        }
        if self.section.entries == 0 {
            self.begin_section(separator(entry.key, shared_len));
            // A section is read without the one before, so its first key cannot borrow a prefix from there.
            shared_len = 0;
        }
        self.add_to_block(entry, shared_len);
        if !self.is_block_full() {
            return Ok(());
        }

        self.end_block();
        if self.yielded_at.elapsed() >= YIELD_AFTER {
            std::thread::yield_now();
            self.yielded_at = Instant::now();
        }
        if self.is_section_full() {
            self.end_section();
        }
        self.output.write_if_full()
    }

    /// The bytes so far.
    pub(crate) fn len(&self) -> u64 {
        self.output.len()
    }

    /// Syncs the table's file, but not its directory. `None` if it has no entry.
    pub(crate) fn finish(mut self) -> Result<Option<Arc<Table>>, StoreError> {
        if self.block_entries > 0 {
            self.end_block();
        }
        if self.section.entries > 0 {
            self.end_section();
        }
        let Self { mut output, mut footer, held_key_list, .. } = self;
        let Some(last_section) = footer.sections.last_mut() else { return Ok(None) };

        // No further section keeps the last key list apart from its blocks, so it begins in a new sector.
        let next_sector = output.len().next_multiple_of(SECTOR_LEN);
        output.pad(next_sector - output.len());
        last_section.key_list = output.add_part(&held_key_list);

        let footer_offset = output.add_part(&footer.encode()).offset;
        output.finish(&footer_offset.to_le_bytes())?;
        let len = output.len();
        Ok(Some(Table::new(output.file, len, footer.finish())))
    }

    fn begin_section(&mut self, separator: &[u8]) {
        self.section.offset = self.len();
        self.footer.sections.push(Section::new(separator, self.section.offset));
    }

    /// Adds an entry to the current block. Its key shares `shared_len` bytes with the previous key in the section.
    fn add_to_block(&mut self, entry: BlockEntry<'_>, shared_len: usize) {
        let BlockEntry { key, kind, value } = entry;
        self.output.extend_part(|block| entry.encode(block));
        self.block_entries += 1;
        self.section.index.add(key, shared_len, kind);
        self.section.key_list.add(key, shared_len, kind);
        self.section.entries += 1;
        self.footer.weight += BlockEntry::weight(key.len(), value.len());
        key.clone_into(&mut self.last_key);
    }

    fn is_block_full(&self) -> bool {
        self.output.open_part().len() >= BLOCK_LEN || self.block_entries >= BLOCK_ENTRIES
    }

    fn end_block(&mut self) {
        let len = self.output.end_part().len;
        self.section.index.end_block(len);
        self.section.key_list.end_block(len);
        self.block_entries = 0;
    }

    fn is_section_full(&self) -> bool {
        self.section.entries >= SECTION_ENTRIES || self.len() - self.section.offset >= SECTION_LEN
    }

    /// Writes this section's index and the previous section's key list, and holds this section's key list back.
    fn end_section(&mut self) {
        let OpenSection { offset, index, key_list, .. } = take(&mut self.section);
        let blocks_len = self.len() - offset;
        let (section, earlier_sections) = self.footer.sections.split_last_mut().expect("a section has begun");
        section.index = self.output.add_part(&index.finish());
        if let Some(previous) = earlier_sections.last_mut() {
            // Pad a short section, so that one lost sector cannot destroy both the previous section and its key list.
            self.output.pad(SECTOR_LEN.saturating_sub(blocks_len));
            previous.key_list = self.output.add_part(&self.held_key_list);
        }
        self.held_key_list = key_list.finish();
    }
}
