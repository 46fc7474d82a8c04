//! The two forms of a string, behind one interface.
//!
//! A short string is flat: it is the bytes of its value. A long one has the kind [`PAGED_STRING`](Kind::PAGED_STRING),
//! and its value is the descriptor of a [tree](crate::tree) whose entries are *chunks*. All but the last have the same
//! length, so an offset determines its chunk. A command reads and writes only the chunks that it touches, and a command
//! such as `EXPIRE` touches none.
//!
//! | in | a string gets pages beyond | because |
//! |---|---|---|
//! | a bundle | 4 KiB | its neighbors in the directory would pay for its bytes |
//! | a register | 1 MiB | it has no neighbors, most are read and written whole, and every client knows the flat form |
//!
//! No command shortens a string, so it keeps its pages until it is replaced.
//!
//! A server neither accepts nor returns more than 8 MiB of a string in one command. A client reads the pages of a
//! longer string. To write one, it uploads the pages, or runs a long step.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dkvs_core::register::{Kind, SHORT_STRING_LEN_MAX, STRING_LEN_MAX, VALUE_LEN_MAX, Value};
use dkvs_proto::page::Descriptor;

use crate::error::CommandError;
use crate::float::TEXT_LEN_MAX;
use crate::slot::Slot;
use crate::tree::{Pager, Route, Splice, Tree, build};
use crate::work::WorkBudget;

/// The length of new chunks. Each descriptor stores its own chunk length, so the small limits of tests give short
/// chunks.
const CHUNK_LEN_MAX: usize = 8 << 10;
const CHUNK_LEN_MIN: usize = 5;

/// A string, as a command finds it.
pub(crate) enum StoredString<'a> {
    Flat(Bytes),
    Paged(Descriptor, Tree<'a>),
}

/// A string while a command changes parts of it. A flat one is the case with a single chunk.
pub(crate) struct StringDraft<'a> {
    stored: StoredString<'a>,
    pager: Option<&'a Pager<'a>>,
    len: usize,
    /// The chunks that the command has written, by their positions.
    written: BTreeMap<usize, Vec<u8>>,
}

impl Slot {
    /// All bytes of the value, if it is a string.
    pub(crate) fn string(&self, pager: Option<&Pager<'_>>) -> Result<Option<Bytes>, CommandError> {
        StoredString::of(self.value.as_ref(), pager)?.map(|string| string.whole()).transpose()
    }

    /// Like [`string`](Self::string), but reads only one byte more than the longest number.
    pub(crate) fn number_text(&self, pager: Option<&Pager<'_>>) -> Result<Option<Bytes>, CommandError> {
        let string = StoredString::of(self.value.as_ref(), pager)?;
        string.map(|string| string.read(0..string.len().min(TEXT_LEN_MAX + 1))).transpose()
    }
}

impl<'a> StoredString<'a> {
    /// `None` without a value.
    pub(crate) fn of(
        value: Option<&Value>,
        pager: Option<&'a Pager<'a>>,
    ) -> Result<Option<Self>, CommandError> {
        let Some(value) = value else { return Ok(None) };
        match value.kind {
            Kind::STRING => Ok(Some(Self::Flat(value.bytes.clone()))),
            Kind::PAGED_STRING => {
                let descriptor = Descriptor::of(value).filter(describes_string);
                let (descriptor, pager) = descriptor.zip(pager).ok_or(CommandError::Malformed)?;
                Ok(Some(Self::Paged(descriptor, Tree::new(descriptor.root, pager))))
            }
            _ => Err(CommandError::WrongType),
        }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Flat(bytes) => bytes.len(),
            Self::Paged(descriptor, _) => descriptor.flat_len,
        }
    }

    pub(crate) fn whole(&self) -> Result<Bytes, CommandError> {
        self.read(0..self.len())
    }

    /// The range must lie within the string.
    pub(crate) fn read(&self, range: Range<usize>) -> Result<Bytes, CommandError> {
        let bytes = match self {
            _ if range.is_empty() => return Ok(Bytes::new()),
            Self::Flat(bytes) => bytes,
            Self::Paged(_, tree) => return self.join(range, tree.pager),
        };
        // A slice keeps the whole value in memory, so a small part is copied.
        let is_small = range.len() < bytes.len() / 2;
        Ok(if is_small { Bytes::copy_from_slice(&bytes[range]) } else { bytes.slice(range) })
    }

    /// Calls `visit` with the parts of a range and their offsets, until it returns `false`. No pages are kept in
    /// memory.
    pub(crate) fn pass(
        &self,
        range: Range<usize>,
        mut visit: impl FnMut(usize, &[u8]) -> bool,
    ) -> Result<(), CommandError> {
        let tree = match self {
            _ if range.is_empty() => return Ok(()),
            Self::Flat(bytes) => {
                visit(range.start, &bytes[range]);
                return Ok(());
            }
            Self::Paged(_, tree) => tree,
        };
        let chunk_len = self.chunk_len();
        let positions = range.start / chunk_len..range.end.div_ceil(chunk_len);
        let mut is_malformed = false;
        tree.pass(&Route::Forward(positions), &mut |position, chunk| {
            let offset = position * chunk_len;
            let start = range.start.saturating_sub(offset);
            let part = chunk.get(start..chunk_len.min(range.end - offset));
            is_malformed = part.is_none();
            part.is_some_and(|part| visit(offset + start, part))
        })?;
        if is_malformed { Err(CommandError::Malformed) } else { Ok(()) }
    }

    /// A range of a string with pages, in one piece.
    fn join(&self, range: Range<usize>, pager: &Pager<'_>) -> Result<Bytes, CommandError> {
        let len = range.len();
        if len > pager.reply_len_max().max(SHORT_STRING_LEN_MAX) {
            return Err(CommandError::reply_beyond(pager.reply_len_max()));
        }
        WorkBudget(Some(pager)).spend_copy(len)?;
        let mut bytes = Vec::new();
        self.pass(range, |_, part| {
            // Memory is reserved only here, because most attempts that miss a page never get this far.
            bytes.reserve_exact(len.saturating_sub(bytes.len()));
            bytes.extend_from_slice(part);
            true
        })?;
        Ok(bytes.into())
    }

    fn chunk_len(&self) -> usize {
        match self {
            Self::Flat(_) => usize::MAX,
            Self::Paged(descriptor, _) => descriptor.chunk_len(),
        }
    }

    /// The chunk at a position. Empty beyond the end, or if its page is missing.
    fn chunk(&self, position: usize) -> &[u8] {
        match self {
            Self::Flat(bytes) => bytes,
            Self::Paged(_, tree) if position < tree.root.count => tree.entry(position),
            Self::Paged(..) => &[],
        }
    }
}

impl<'a> StringDraft<'a> {
    /// Begins a change of the slot's string. A key without a value has the empty string.
    pub(crate) fn of(slot: &Slot, pager: Option<&'a Pager<'a>>) -> Result<Self, CommandError> {
        let stored = StoredString::of(slot.value.as_ref(), pager)?;
        let stored = stored.unwrap_or(StoredString::Flat(Bytes::new()));
        Ok(Self { len: stored.len(), stored, pager, written: BTreeMap::new() })
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The byte at an offset, or zero beyond the end. A missing page reads as zeros, so that one attempt finds all
    /// missing pages.
    pub(crate) fn byte(&self, offset: usize) -> u8 {
        let chunk_len = self.stored.chunk_len();
        let position = offset / chunk_len;
        let chunk = self.written.get(&position).map_or_else(|| self.stored.chunk(position), Vec::as_slice);
        chunk.get(offset % chunk_len).copied().unwrap_or(0)
    }

    /// Adds zeros, if the string is shorter.
    pub(crate) fn grow(&mut self, len: usize) -> Result<(), CommandError> {
        if len <= self.len {
            return Ok(());
        }
        check_string_write(len, len - self.len, self.pager)?;
        WorkBudget(self.pager).spend_copy(len - self.len)?;
        let chunk_len = self.stored.chunk_len();
        let positions = self.len / chunk_len..len.div_ceil(chunk_len);
        self.len = len;
        for position in positions {
            self.chunk_mut(position);
        }
        Ok(())
    }

    /// Writes `part` at `offset`, after zeros if the string is shorter.
    pub(crate) fn write(&mut self, mut offset: usize, mut part: &[u8]) -> Result<(), CommandError> {
        self.grow(offset.saturating_add(part.len()))?;
        let chunk_len = self.stored.chunk_len();
        while !part.is_empty() {
            let target = &mut self.chunk_mut(offset / chunk_len)[offset % chunk_len..];
            let len = target.len().min(part.len());
            target[..len].copy_from_slice(&part[..len]);
            part = &part[len..];
            offset += len;
        }
        Ok(())
    }

    /// The new value, which keeps the slot's expiry.
    pub(crate) fn finish(mut self, slot: &Slot) -> Result<Value, CommandError> {
        let expires = slot.expires();
        let (descriptor, tree) = match self.stored {
            StoredString::Flat(old) => {
                let bytes = self.written.remove(&0).map_or(old, Bytes::from);
                return Ok(Value { kind: Kind::STRING, bytes, expires });
            }
            StoredString::Paged(descriptor, tree) => (descriptor, tree),
        };
        let count = tree.root.count;
        let removed = self.written.range(..count).map(|(position, _)| *position..position + 1).collect();
        let added = self.written.into_iter().map(|(position, chunk)| (position.min(count), chunk)).collect();
        let root = Splice { removed, added }.apply(&tree, tree.pager.size_limits.change_len_max)?;
        let root = root.ok_or(CommandError::Malformed)?;
        let bytes = Descriptor { root, flat_len: root.len, ..descriptor }.encode();
        Ok(Value { kind: Kind::PAGED_STRING, bytes, expires })
    }

    /// A chunk within the string, at its full length.
    fn chunk_mut(&mut self, position: usize) -> &mut [u8] {
        let chunk_len = self.stored.chunk_len();
        let len = chunk_len.min(self.len - position * chunk_len);
        let chunk = self.written.entry(position).or_insert_with(|| {
            let mut copy = Vec::with_capacity(len);
            copy.extend_from_slice(self.stored.chunk(position));
            copy
        });
        chunk.resize(len, 0);
        chunk
    }
}

/// Fails unless a string may have `len` bytes, and this attempt may write `written_len` of them.
pub(crate) fn check_string_write(
    len: usize,
    written_len: usize,
    pager: Option<&Pager<'_>>,
) -> Result<(), CommandError> {
    let len_max = if pager.is_some() { STRING_LEN_MAX } else { VALUE_LEN_MAX };
    if len > len_max {
        Err(CommandError::TooLong)
    } else if written_len > WorkBudget(pager).size_limits().string_write_len_max {
        Err(CommandError::ChangeTooLarge)
    } else {
        Ok(())
    }
}

/// Converts a non-empty flat string to pages.
pub(crate) fn paginate_string(value: &mut Value, pager: &Pager<'_>) -> Result<(), CommandError> {
    if value.bytes.len() > STRING_LEN_MAX {
        return Err(CommandError::TooLong);
    }
    WorkBudget(Some(pager)).spend_bytes(value.bytes.len())?;
    let chunk_len = pager.limits.flat_len_max.saturating_mul(2).clamp(CHUNK_LEN_MIN, CHUNK_LEN_MAX);
    let root = build(value.bytes.chunks(chunk_len), pager);
    value.bytes = Descriptor::for_string(root.ok_or(CommandError::Malformed)?, chunk_len).encode();
    value.kind = Kind::PAGED_STRING;
    Ok(())
}

/// Whether a descriptor is consistent with a paged string. A client may store any descriptor.
fn describes_string(descriptor: &Descriptor) -> bool {
    let Descriptor { root, flat_len, .. } = *descriptor;
    let chunk_len = descriptor.chunk_len();
    flat_len <= STRING_LEN_MAX && chunk_len >= CHUNK_LEN_MIN && root.count == flat_len.div_ceil(chunk_len)
}
