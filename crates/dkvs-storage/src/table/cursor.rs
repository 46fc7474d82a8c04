//! Reads several tables as one, forward or backward in the order of their keys. Scans and compactions use it.
//!
//! An entry shows where the next one begins, but not the previous one. So a backward cursor first lists the offsets of
//! all entries in a block.
//!
//! A table is divided into *sections*: runs of blocks, each with its own index.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::block::{BlockEntry, EntryKind};
use super::file::Wait;
use super::{Table, sort_prefix};
use crate::StoreError;

/// Each read of a table takes twice as many blocks as the one before, up to this many.
const READ_AHEAD_MAX: usize = 64;

/// A range of at most this many blocks is read at once. Of a longer range, the reader may want only the first entries.
const SHORT_RANGE_BLOCKS: usize = 8;

/// Where a cursor begins, and in which direction it goes.
#[derive(Clone, Copy)]
pub(crate) enum Seek<'a> {
    After(&'a [u8]),
    /// Forward from `start`. The cursor continues beyond `end`, which only sizes the first read.
    At {
        start: &'a [u8],
        end: &'a [u8],
    },
    /// Backward, from the last key below this one.
    BackFrom(&'a [u8]),
}

pub(crate) struct MergeCursor {
    is_backward: bool,
    /// One cursor for each table that has entries left, newest first.
    cursors: Vec<TableCursor>,
    /// The cursors that are positioned on the key that was returned last.
    current: Vec<usize>,
    /// The bytes of all entries that were passed, including the replaced ones.
    pub(crate) bytes_read: u64,
}

struct TableCursor {
    table: Arc<Table>,
    /// The next read begins at `section` and `block`, and covers `read_ahead` blocks. A backward cursor reads the block
    /// before that position.
    section: usize,
    block: usize,
    read_ahead: usize,
    entries: Bytes,
    /// Whether `entries` were rebuilt without values from the table's backup list of keys, because their block could
    /// not be read.
    is_salvaged: bool,
    /// For a backward cursor, the offsets of the entries that precede the current one in its block.
    earlier: Option<Vec<usize>>,
    /// The current entry: the sort prefix of its key, and its place in `entries`.
    prefix: u64,
    key: Range<usize>,
    kind: EntryKind,
    value: Range<usize>,
}

impl<'a> Seek<'a> {
    fn key(self) -> &'a [u8] {
        let (Self::After(key) | Self::At { start: key, .. } | Self::BackFrom(key)) = self;
        key
    }
}

impl MergeCursor {
    /// A forward cursor that begins after a key. `tables` are ordered newest first.
    pub(crate) fn new(tables: &[Arc<Table>], after: &[u8]) -> Result<Self, StoreError> {
        Self::seek(tables, Seek::After(after))
    }

    pub(crate) fn seek(tables: &[Arc<Table>], seek: Seek<'_>) -> Result<Self, StoreError> {
        let cursors = tables.iter().filter_map(|table| TableCursor::seek(table, seek).transpose());
        Ok(Self {
            is_backward: matches!(seek, Seek::BackFrom(_)),
            cursors: cursors.collect::<Result<_, _>>()?,
            current: Vec::new(),
            bytes_read: 0,
        })
    }

    /// The newest entry of the next key, and the buffer that it lies in. Do not continue after an error.
    pub(crate) fn next(&mut self) -> Result<Option<(BlockEntry<'_>, &Bytes)>, StoreError> {
        while let Some(at) = self.current.pop() {
            let cursor = &mut self.cursors[at];
            self.bytes_read += BlockEntry::weight(cursor.key.len(), cursor.value.len());
            if !cursor.advance()? {
                self.cursors.remove(at);
            }
        }
        let Some(mut first) = self.cursors.first() else { return Ok(None) };
        self.current.push(0);
        for (at, cursor) in self.cursors.iter().enumerate().skip(1) {
            let order = cursor.prefix.cmp(&first.prefix).then_with(|| cursor.key().cmp(first.key()));
            match if self.is_backward { order.reverse() } else { order } {
                Ordering::Greater => continue,
                Ordering::Equal => {}
                Ordering::Less => {
                    first = cursor;
                    self.current.clear();
                }
            }
            self.current.push(at);
        }
        let value = &first.entries[first.value.clone()];
        Ok(Some((BlockEntry { key: first.key(), kind: first.kind, value }, &first.entries)))
    }

    /// The table of the entry that was returned last, if the entry's block could not be read.
    pub(crate) fn unreadable_table(&self) -> Option<&Table> {
        let cursor = &self.cursors[*self.current.first()?];
        if cursor.is_salvaged { Some(&*cursor.table) } else { None }
    }
}

impl TableCursor {
    /// A cursor on the first entry in its direction, if there is one.
    fn seek(table: &Arc<Table>, seek: Seek<'_>) -> Result<Option<Self>, StoreError> {
        let key = seek.key();
        let is_backward = matches!(seek, Seek::BackFrom(_));
        let (section, blocks) = match table.footer.section_of(key) {
            Some(section) => (section, first_read(table, section, seek)?),
            None => (0, 0..0),
        };
        let mut cursor = Self {
            table: Arc::clone(table),
            section,
            block: if is_backward { blocks.end } else { blocks.start },
            read_ahead: blocks.len().max(1),
            entries: Bytes::new(),
            is_salvaged: false,
            earlier: is_backward.then(Vec::new),
            prefix: 0,
            key: 0..0,
            kind: EntryKind::Removal,
            value: 0..0,
        };
        while cursor.advance()? {
            let is_reached = match seek {
                Seek::After(_) => cursor.key() > key,
                Seek::At { .. } => cursor.key() >= key,
                Seek::BackFrom(_) => cursor.key() < key,
            };
            if is_reached {
                return Ok(Some(cursor));
            }
        }
        Ok(None)
    }

    fn key(&self) -> &[u8] {
        &self.entries[self.key.clone()]
    }

    /// Moves to the next entry in the cursor's direction. Returns `false` at the end of the table.
    fn advance(&mut self) -> Result<bool, StoreError> {
        let offset = if self.earlier.is_some() { self.previous_offset()? } else { self.next_offset()? };
        let Some(offset) = offset else { return Ok(false) };
        let entry =
            BlockEntry::decode(&mut &self.entries[offset..]).ok_or_else(|| self.table.file.malformed())?;
        let range_of = |slice: &[u8]| {
            let start = slice.as_ptr().addr() - self.entries.as_ptr().addr();
            start..start + slice.len()
        };
        self.prefix = sort_prefix(entry.key);
        self.key = range_of(entry.key);
        self.kind = entry.kind;
        self.value = range_of(entry.value);
        Ok(true)
    }

    /// The offset of the next entry. Reads more blocks if the current entry is the last in `entries`.
    fn next_offset(&mut self) -> Result<Option<usize>, StoreError> {
        if self.value.end < self.entries.len() {
            return Ok(Some(self.value.end));
        }
        if self.section == self.table.footer.sections.len() {
            return Ok(None);
        }
        self.entries = self.read()?.into();
        Ok(Some(0))
    }

    /// The offset of the previous entry. Reads the previous block if the current entry is the first of its block.
    fn previous_offset(&mut self) -> Result<Option<usize>, StoreError> {
        if let Some(offset) = self.earlier.as_mut().and_then(Vec::pop) {
            return Ok(Some(offset));
        }
        if self.block == 0 {
            let Some(section) = self.section.checked_sub(1) else { return Ok(None) };
            self.section = section;
            self.block = self.table.index(section)?.blocks();
        }
        self.block -= 1;
        let index = self.table.index(self.section)?;
        self.entries = self.table.block(self.section, &index, self.block, Wait::ForDisk)?.into();
        let offsets = self.earlier.get_or_insert_default();
        let mut rest = &self.entries[..];
        while !rest.is_empty() {
            offsets.push(self.entries.len() - rest.len());
            BlockEntry::decode(&mut rest).ok_or_else(|| self.table.file.malformed())?;
        }
        offsets.pop().map(Some).ok_or_else(|| self.table.file.malformed())
    }

    fn read(&mut self) -> Result<Vec<u8>, StoreError> {
        let index = self.table.index(self.section)?;
        let blocks = self.block..index.blocks().min(self.block + self.read_ahead);
        let mut read = self.table.blocks(self.section, &index, blocks);
        // Any of these blocks may be the corrupt one, so retry with the first alone.
        if let Err(StoreError::Corrupt { .. }) = read {
            self.read_ahead = 1;
            read = self.table.blocks(self.section, &index, self.block..self.block + 1);
        }
        self.is_salvaged = read.is_err();
        let entries =
            read.or_else(|error| self.table.lost_block(error, self.section, self.block, Wait::ForDisk))?;
        self.block += self.read_ahead;
        self.read_ahead = READ_AHEAD_MAX.min(2 * self.read_ahead);
        if self.block >= index.blocks() {
            self.section += 1;
            self.block = 0;
        }
        Ok(entries)
    }
}

/// The blocks of a section that a cursor reads first.
fn first_read(table: &Table, section: usize, seek: Seek<'_>) -> Result<Range<usize>, StoreError> {
    let index = table.index(section)?;
    let first = index.block_of(seek.key());
    if let Seek::At { end, .. } = seek
        && table.footer.section_of(end) == Some(section)
    {
        let blocks = first..index.block_of(end) + 1;
        if blocks.len() <= SHORT_RANGE_BLOCKS {
            return Ok(blocks);
        }
    }
    Ok(first..first + 1)
}
