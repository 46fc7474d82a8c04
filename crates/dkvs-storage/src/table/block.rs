//! The entries of a table's blocks. A block is a sequence of entries, sorted by key.
//!
//! ```text
//!   PART    FIELDS
//!   entry   varint key length | key | varint (4 × value length + kind) | value
//! ```

use super::varint;

/// About what a table needs for an entry beside its key and value.
const ENTRY_OVERHEAD: usize = 12;

/// What an entry says about its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// The entry has the whole value.
    Inline = 0,
    /// The entry has the value's first bytes, and a pointer to the rest in a blob file.
    Separated = 1,
    /// The key is removed.
    Removal = 2,
    /// The value was in a corrupt block. Reads fail until the key is written again.
    Lost = 3,
}

/// An entry of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockEntry<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The meaning of `value`.
    pub kind: EntryKind,
    /// The bytes that the table has of the value.
    pub value: &'a [u8],
}

impl EntryKind {
    /// Appends a varint with the length of `slice` and this kind, and then `slice`.
    pub(super) fn put_with(self, bytes: &mut Vec<u8>, slice: &[u8]) {
        varint::put(bytes, slice.len() * 4 + self as usize);
        bytes.extend_from_slice(slice);
    }

    pub(super) fn take_with<'a>(bytes: &mut &'a [u8]) -> Option<(Self, &'a [u8])> {
        let tag = varint::take(bytes)?;
        let kind = [Self::Inline, Self::Separated, Self::Removal, Self::Lost][tag % 4];
        Some((kind, bytes.split_off(..tag / 4)?))
    }
}

impl<'a> BlockEntry<'a> {
    /// An entry's *weight*: an estimate of its bytes on disk, and the unit in which trees count their garbage.
    pub(crate) fn weight(key_len: usize, value_len: usize) -> u64 {
        (key_len + value_len + ENTRY_OVERHEAD) as u64
    }

    pub(super) fn encode(self, bytes: &mut Vec<u8>) {
        varint::put_slice(bytes, self.key);
        self.kind.put_with(bytes, self.value);
    }

    /// Takes the first entry of `bytes`.
    pub(super) fn decode(bytes: &mut &'a [u8]) -> Option<Self> {
        let key = varint::take_slice(bytes)?;
        let (kind, value) = EntryKind::take_with(bytes)?;
        Some(Self { key, kind, value })
    }
}
