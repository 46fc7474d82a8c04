//! The footer of a table: the list of its sections. The file's last eight bytes are the footer's offset.
//!
//! A *section* is about a megabyte of the table's blocks, with its own index and *key list*, a backup of its keys. Its
//! *separator* is a short key that sorts after all earlier sections, and not after its own first key. An entry's
//! *weight* estimates its bytes on disk.
//!
//! ```text
//!   PART      FIELDS
//!   footer    u64 weight of all entries | section | section | ...
//!   section   varint length of the separator | separator | u64 offset of the first block |
//!             extent of the index | extent of the key list
//!   extent    u64 offset | varint length
//! ```

use bytes::{Buf, BufMut};

use super::block::BlockEntry;
use super::file::{Extent, TableFile, Wait};
use super::{sort_prefix, varint};
use crate::{StoreError, files};

/// Bounds the memory that a corrupt offset can make a read allocate.
const LEN_MAX: usize = 1 << 30;

#[derive(Default)]
pub(super) struct Footer {
    /// The sum of the entries' [weights](BlockEntry::weight).
    pub(super) weight: u64,
    pub(super) sections: Vec<Section>,
    /// The [`sort_prefix`] of each separator. They are contiguous, so that a search touches little memory.
    prefixes: Vec<u64>,
}

pub(super) struct Section {
    /// Sorts after all keys of earlier sections, and not after this section's first key.
    separator: Box<[u8]>,
    /// Where the section's first block begins in the file.
    pub(super) offset: u64,
    pub(super) index: Extent,
    pub(super) key_list: Extent,
}

impl Section {
    pub(super) fn new(separator: &[u8], offset: u64) -> Self {
        Self { separator: separator.into(), offset, index: Extent::default(), key_list: Extent::default() }
    }
}

impl Footer {
    /// Reads the footer of a file that was written with `len` bytes.
    pub(super) fn read(file: &TableFile, len: u64) -> Result<Self, StoreError> {
        files::check_len(file.fs(), &file.path, len)?;
        let end = len.saturating_sub(8);
        let mut offset = [0; 8];
        file.read_at(end, &mut offset, Wait::ForDisk)?;
        let offset = u64::from_le_bytes(offset);
        let part_len = end.checked_sub(offset).and_then(|len| usize::try_from(len).ok());
        let part_len = part_len.filter(|len| *len <= LEN_MAX).ok_or_else(|| file.malformed())?;
        let part = file.read_part(Extent { offset, len: part_len }, Wait::ForDisk)?;
        Self::decode(&part).filter(|footer| footer.fits(len)).ok_or_else(|| file.malformed())
    }

    /// Whether a file of `len` bytes can hold what the footer claims. Reads allocate by these numbers, and add them up.
    fn fits(&self, len: u64) -> bool {
        let is_inside = |part: Extent| part.offset.saturating_add(part.len as u64) <= len;
        let fits = |section: &Section| {
            section.offset <= len && is_inside(section.index) && is_inside(section.key_list)
        };
        // A total weight that the file cannot hold is corrupt. Each entry takes at least a byte of the file, and none
        // weighs more per byte than one with a one-byte key and no value.
        self.weight / BlockEntry::weight(1, 0) <= len && self.sections.iter().all(fits)
    }

    /// The only section that can have this key; `None` if it sorts before all.
    pub(super) fn section_of(&self, key: &[u8]) -> Option<usize> {
        let prefix = sort_prefix(key);
        let below = self.prefixes.partition_point(|other| *other < prefix);
        // Whole separators are compared only if one has the same first eight bytes as the key.
        if self.prefixes.get(below) != Some(&prefix) {
            return below.checked_sub(1);
        }
        (below + self.sections[below..].partition_point(|section| *section.separator <= *key)).checked_sub(1)
    }

    /// Prepares the footer for searches, once its last section was added.
    pub(super) fn finish(mut self) -> Self {
        self.sections.shrink_to_fit();
        self.prefixes = self.sections.iter().map(|section| sort_prefix(&section.separator)).collect();
        self
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.weight.to_le_bytes().to_vec();
        for section in &self.sections {
            varint::put_slice(&mut bytes, &section.separator);
            bytes.put_u64_le(section.offset);
            for Extent { offset, len } in [section.index, section.key_list] {
                bytes.put_u64_le(offset);
                varint::put(&mut bytes, len);
            }
        }
        bytes
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut footer = Self { weight: bytes.try_get_u64_le().ok()?, ..Self::default() };
        while !bytes.is_empty() {
            let mut section = Section::new(varint::take_slice(&mut bytes)?, bytes.try_get_u64_le().ok()?);
            for extent in [&mut section.index, &mut section.key_list] {
                *extent = Extent { offset: bytes.try_get_u64_le().ok()?, len: varint::take(&mut bytes)? };
            }
            footer.sections.push(section);
        }
        Some(footer.finish())
    }
}
