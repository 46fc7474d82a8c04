//! The value of a register whose collection or string is a tree of pages.
//!
//! ```text
//!   u32 0 | u8 layout version, 1 | the root, as a child | u32 flat length
//!         | u64 insertions | u32 garbage | u32 generation
//! ```
//! The leading 0 distinguishes a descriptor from a collection without pages, which begins with its nonzero number of
//! elements. With a *wide* root, one of 4 GiB or more, the version is 2, and the flat length and the garbage are u64.

use bytes::Bytes;
use dkvs_core::register::{Kind, Value};

use super::{CHILD_LEN, Child, HEAD_LEVEL, PageId, WIDE_CHILD_LEN, is_wide, number, wide_len};
use crate::read::Reader;

const PREFIX: [u8; 5] = [0, 0, 0, 0, 1];
const WIDE_PREFIX: [u8; 5] = [0, 0, 0, 0, 2];

/// The length of each descriptor in a bundle's directory. No collection is wide.
pub(super) const DESCRIPTOR_LEN: usize = PREFIX.len() + CHILD_LEN + 4 + 8 + 4 + 4;

/// In a bundle's descriptor, this many low bits of `insertions` hold the number of keys. The other bits hold the flags
/// of keyspace notifications, apart from [`SEAL_BIT`].
const KEY_COUNT_BITS: u32 = 48;

/// Set by an import, and cleared by the next write or eviction of a key.
const SEAL_BIT: u64 = 1 << 62;

/// The value that Paxos decides for a large collection: the root of its tree, and some totals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Descriptor {
    /// The root, which summarizes the whole tree.
    pub root: Child,
    /// The bytes that the collection would have as one flat value. Limits and totals use this size. For a
    /// bundle it is the bytes that its directory would have with all keys of its log.
    pub flat_len: usize,
    /// How many fields a hash has ever gained. Each field keeps the count at its insertion as its number, which orders
    /// the replies. A bundle stores its number of keys and its flags for events in these bytes, and a string the length
    /// of its chunks.
    pub insertions: u64,
    /// About how many bytes of pages were replaced in this generation.
    pub garbage: usize,
    /// A counter that changes whenever enough pages were replaced. An owner that sees it change *sweeps* the register:
    /// it deletes the unused pages.
    pub generation: u32,
}

impl Descriptor {
    /// The descriptor of a bundle whose directory has this root and `key_count` keys.
    #[must_use]
    pub fn for_bundle(root: Child, key_count: u64) -> Self {
        Self { root, flat_len: root.len, insertions: key_count, garbage: 0, generation: 0 }
    }

    /// The number of keys, if this describes a bundle. Some may have expired.
    #[must_use]
    pub fn key_count(&self) -> u64 {
        self.insertions % (1 << KEY_COUNT_BITS)
    }

    /// Whether this describes a bundle whose root is a *head*, because it has a log or names a writer.
    #[must_use]
    pub fn has_head(&self) -> bool {
        self.root.id.level() == HEAD_LEVEL
    }

    /// The flags of `notify-keyspace-events`, if this describes a bundle.
    #[must_use]
    pub fn event_bits(&self) -> u16 {
        u16::try_from((self.insertions & !SEAL_BIT) >> KEY_COUNT_BITS).unwrap_or(0)
    }

    /// Sets a bundle's flags of `notify-keyspace-events`.
    #[must_use]
    pub fn with_event_bits(self, bits: u16) -> Self {
        Self { insertions: u64::from(bits) << KEY_COUNT_BITS | self.key_count(), ..self }
    }

    /// Whether this describes a bundle that no client has written since an import has sealed it.
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.insertions & SEAL_BIT != 0
    }

    /// Marks a bundle as [sealed](Self::is_sealed).
    #[must_use]
    pub fn sealed(self) -> Self {
        Self { insertions: self.insertions | SEAL_BIT, ..self }
    }

    /// The descriptor of a long string, whose tree has chunks of this length.
    #[must_use]
    pub fn for_string(root: Child, chunk_len: usize) -> Self {
        Self { root, flat_len: root.len, insertions: chunk_len as u64, garbage: 0, generation: 0 }
    }

    /// The length of all chunks but the last, if this describes a string.
    #[must_use]
    pub fn chunk_len(&self) -> usize {
        usize::try_from(self.insertions).unwrap_or(0)
    }

    /// Decodes a register's value as a descriptor. `None` for a flat string or collection.
    #[must_use]
    #[inline]
    pub fn of(value: &Value) -> Option<Self> {
        if value.kind == Kind::STRING {
            return None;
        }
        Self::decode(&value.bytes)
    }

    #[inline]
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (prefix, rest) = bytes.split_first_chunk()?;
        let (root_len, read_len): (_, fn(&mut Reader<'_>) -> Option<usize>) = match *prefix {
            PREFIX => (CHILD_LEN, |reader| Some(reader.u32()? as usize)),
            WIDE_PREFIX => (WIDE_CHILD_LEN, |reader| wide_len(reader.u64()?)),
            _ => return None,
        };
        let mut reader = Reader(rest);
        let descriptor = Self {
            root: Child::decode(reader.bytes(root_len)?)?,
            flat_len: read_len(&mut reader)?,
            insertions: reader.u64()?,
            garbage: read_len(&mut reader)?,
            generation: reader.u32()?,
        };
        if !reader.0.is_empty() {
            return None;
        }
        Some(descriptor)
    }

    /// The root of a value, if it has pages.
    #[must_use]
    #[inline]
    pub fn root_of(value: Option<&Value>) -> Option<PageId> {
        Some(Self::of(value?)?.root.id)
    }

    /// The length of any value as users see it.
    #[must_use]
    #[inline]
    pub fn flat_len_of(value: &Value) -> usize {
        Self::of(value).map_or(value.bytes.len(), |descriptor| descriptor.flat_len)
    }

    /// The bytes of the value.
    #[must_use]
    #[inline]
    pub fn encode(&self) -> Bytes {
        let is_wide = is_wide(self.root.len);
        let put_len = |bytes: &mut Vec<u8>, len: usize| {
            if is_wide { bytes.extend((len as u64).to_be_bytes()) } else { bytes.extend(number(len)) }
        };
        let mut bytes = Vec::with_capacity(DESCRIPTOR_LEN);
        bytes.extend(if is_wide { WIDE_PREFIX } else { PREFIX });
        bytes.extend(self.root.encode());
        put_len(&mut bytes, self.flat_len);
        bytes.extend(self.insertions.to_be_bytes());
        put_len(&mut bytes, self.garbage);
        bytes.extend(self.generation.to_be_bytes());
        bytes.into()
    }
}
