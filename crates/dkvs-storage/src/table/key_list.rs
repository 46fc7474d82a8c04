//! The key list of a *section*, a run of a table's blocks with one index. It is a second copy of the section's keys,
//! from which a corrupt index is rebuilt, or a corrupt block without its values.
//!
//! ```text
//!   PART       FIELDS
//!   key list   block | block | ...
//!   block      varint length of the block in the file | varint length of its keys | key | key | ...
//!   key        varint bytes shared with the key before | varint (4 × length of the rest + kind) | the rest
//! ```

use super::block::{BlockEntry, EntryKind};
use super::index::IndexBuilder;
use super::varint;

#[derive(Default)]
pub(super) struct KeyListBuilder {
    ended: Vec<u8>,
    block: Vec<u8>,
}

impl KeyListBuilder {
    /// Adds a key that has `shared` bytes in common with the one before it in this list.
    pub(super) fn add(&mut self, key: &[u8], shared: usize, kind: EntryKind) {
        varint::put(&mut self.block, shared);
        kind.put_with(&mut self.block, &key[shared..]);
    }

    pub(super) fn end_block(&mut self, len: usize) {
        varint::put(&mut self.ended, len);
        varint::put_slice(&mut self.ended, &self.block);
        self.block.clear();
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.ended
    }
}

/// Rebuilds the section's index.
pub(super) fn index(mut list: &[u8]) -> Option<Vec<u8>> {
    let mut index = IndexBuilder::default();
    let mut key = Vec::new();
    while !list.is_empty() {
        let len = take_block(&mut list, &mut key, |key, shared, kind| index.add(key, shared, kind))?;
        index.end_block(len);
    }
    Some(index.finish())
}

/// Rebuilds a block without its values.
pub(super) fn lost_block(mut list: &[u8], number: usize) -> Option<Vec<u8>> {
    let mut key = Vec::new();
    for _ in 0..number {
        take_block(&mut list, &mut key, |_, _, _| {})?;
    }
    let mut block = Vec::new();
    take_block(&mut list, &mut key, |key, _, kind| {
        let kind = if kind == EntryKind::Removal { kind } else { EntryKind::Lost };
        BlockEntry { key, kind, value: &[] }.encode(&mut block);
    })?;
    Some(block)
}

/// Visits the keys of the next block, which follow `key`. Returns the block's length.
fn take_block(
    list: &mut &[u8],
    key: &mut Vec<u8>,
    mut visit: impl FnMut(&[u8], usize, EntryKind),
) -> Option<usize> {
    let len = varint::take(list)?;
    let mut keys = varint::take_slice(list)?;
    while !keys.is_empty() {
        let shared = varint::take(&mut keys)?;
        let (kind, rest) = EntryKind::take_with(&mut keys)?;
        key.truncate(shared);
        key.extend_from_slice(rest);
        visit(key, shared, kind);
    }
    Some(len)
}
