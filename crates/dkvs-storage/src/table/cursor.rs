//! Reads several tables as one, in the order of their keys. Scans and compactions use it.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::block::{BlockEntry, Kind};
use super::file::Wait;
use super::{Table, sort_prefix};
use crate::StoreError;

/// Each read of a table takes twice as many blocks as the one before, up to this many.
const READ_AHEAD_MAX: usize = 64;

pub(crate) struct MergeCursor {
    /// Newest first, without those that have ended.
    cursors: Vec<TableCursor>,
    /// The cursors that stand on the key that was returned last.
    current: Vec<usize>,
    /// The bytes of all entries that were passed, including the replaced ones.
    pub(crate) bytes_read: u64,
}

struct TableCursor {
    table: Arc<Table>,
    /// Where the next read begins, and how many blocks it takes.
    section: usize,
    block: usize,
    read_ahead: usize,
    entries: Bytes,
    /// Whether they come from the key list, because their block could not be read.
    is_salvaged: bool,
    /// The present one among them.
    prefix: u64,
    key: Range<usize>,
    kind: Kind,
    value: Range<usize>,
}

impl MergeCursor {
    /// Begins after a key, in tables of which the newest is first.
    pub(crate) fn new(tables: &[Arc<Table>], after: &[u8]) -> Result<Self, StoreError> {
        let cursors = tables.iter().filter_map(|table| TableCursor::seek(table, after).transpose());
        Ok(Self { cursors: cursors.collect::<Result<_, _>>()?, current: Vec::new(), bytes_read: 0 })
    }

    /// The newest entry of the next key, and the buffer that it lies in. Do not go on after an error.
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
            match cursor.prefix.cmp(&first.prefix).then_with(|| cursor.key().cmp(first.key())) {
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
        cursor.is_salvaged.then_some(&*cursor.table)
    }
}

impl TableCursor {
    /// A cursor on the first entry after a key, if there is one.
    fn seek(table: &Arc<Table>, after: &[u8]) -> Result<Option<Self>, StoreError> {
        let (section, block) = match table.footer.section_of(after) {
            Some(section) => (section, table.index(section)?.block_of(after)),
            None => (0, 0),
        };
        let mut cursor = Self {
            table: Arc::clone(table),
            section,
            block,
            read_ahead: 1,
            entries: Bytes::new(),
            is_salvaged: false,
            prefix: 0,
            key: 0..0,
            kind: Kind::Removal,
            value: 0..0,
        };
        while cursor.advance()? {
            if cursor.key() > after {
                return Ok(Some(cursor));
            }
        }
        Ok(None)
    }

    fn key(&self) -> &[u8] {
        &self.entries[self.key.clone()]
    }

    /// Returns `false` at the end of the table.
    fn advance(&mut self) -> Result<bool, StoreError> {
        if self.value.end == self.entries.len() {
            if self.section == self.table.footer.sections.len() {
                return Ok(false);
            }
            self.entries = self.read()?.into();
            self.value = 0..0;
        }
        let entry = BlockEntry::decode(&mut &self.entries[self.value.end..])
            .ok_or_else(|| self.table.file.malformed())?;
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

    fn read(&mut self) -> Result<Vec<u8>, StoreError> {
        let index = self.table.index(self.section)?;
        let blocks = self.block..index.blocks().min(self.block + self.read_ahead);
        let mut read = self.table.blocks(self.section, &index, blocks);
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
