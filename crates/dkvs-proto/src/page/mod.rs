//! The pages of a large collection. They are the same on disk, in caches and on the wire.
//!
//! A large collection is a copy-on-write counted B-tree. Its register holds only a [`Descriptor`], which names the
//! root. Pages never change, so an id names the same bytes everywhere.
//!
//! ```text
//!   page    u128 id | u16 entries | for each entry: u32 offset of its end | the entries | u32 CRC-32
//!   child   u64 key | u128 id | u32 leaf entries below it | u32 their bytes          an entry of an inner page
//! ```
//! Integers are big-endian. The *key* of an entry is its first eight bytes, and a child has the key of its first entry.
//! A child with 4 GiB or more is *wide*: it has a u64 for its bytes. Only bundles grow so large.
//!
//! The leaves of a bundle's directory have level 64, above any collection. An entry there whose ninth byte has
//! [`LINK_FLAG`] ends in a descriptor, and that descriptor's tree is a child of the leaf. So the code that copies,
//! protects or deletes pages sees a bundle as one tree. Otherwise this module does not know what the entries of leaves
//! mean.
//!
//! The root of a bundle with a log is a *head*. It has level 200, and children of any lower level.

mod descriptor;
mod walk;

use std::fmt;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::descriptor::DESCRIPTOR_LEN;
pub use self::descriptor::Descriptor;
pub use self::walk::{Walk, WalkStep, reachable};
use crate::read::Reader;
use crate::record::{CRC_LEN, checked, seal};
use crate::wire;

const ID_LEN: usize = 16;
const HEADER_LEN: usize = ID_LEN + 2;
const CHILD_LEN: usize = 8 + ID_LEN + 4 + 4;
const WIDE_CHILD_LEN: usize = 8 + ID_LEN + 4 + 8;

/// Bytes that a page adds to each entry.
pub const ENTRY_OVERHEAD: usize = 4;

/// The level of the leaves in a bundle's directory.
pub const DIRECTORY_LEVEL: u8 = 64;

/// The level of the page that joins a bundle's directory, its log and the pages of its writer.
pub const HEAD_LEVEL: u8 = 200;

/// Marks an entry of a directory's leaf that links to a collection's tree.
pub const LINK_FLAG: u8 = 0x80;

const LEVEL_SHIFT: u32 = 120;
const TIME_SHIFT: u32 = 54 + 24;

/// Identifies a page. The first byte is 255 minus the page's level, so parents sort before their children.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PageId(u128);

/// Makes the ids of one proposal: 42 bits of time, 54 random bits, and a counter.
#[derive(Clone, Copy, Debug, Default)]
pub struct PageIds(u128);

/// An encoded page, verified. It has at least one entry, and its children have a lower level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page(Bytes);

/// What a parent knows of a subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Child {
    /// The key of the subtree's first entry.
    pub key: u64,
    /// The subtree's top page.
    pub id: PageId,
    /// The number of entries in the subtree's leaves.
    pub count: usize,
    /// The bytes of those entries, including the trees that they link to.
    pub len: usize,
}

impl PageId {
    /// The page's level in its tree: 0 for a collection's leaf.
    #[must_use]
    #[inline]
    pub fn level(self) -> u8 {
        !self.to_bytes()[0]
    }

    /// Whether the page is a leaf of a collection or of a directory.
    #[must_use]
    #[inline]
    pub fn is_leaf(self) -> bool {
        is_leaf_level(self.level())
    }

    /// When the page was made, by its maker's clock.
    #[must_use]
    pub fn made_at(self) -> WallMs {
        ((self.0 % (1 << LEVEL_SHIFT)) >> TIME_SHIFT) as WallMs
    }

    /// The id's big-endian bytes, which sort like the ids.
    #[must_use]
    #[inline]
    pub fn to_bytes(self) -> [u8; ID_LEN] {
        self.0.to_be_bytes()
    }

    /// Undoes [`to_bytes`](Self::to_bytes).
    #[must_use]
    #[inline]
    pub fn from_bytes(bytes: [u8; ID_LEN]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }
}

impl fmt::Debug for PageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl PageIds {
    /// A generator of ids that no other proposal uses. The time also keeps pages of the same age together on disk.
    #[must_use]
    pub fn new(now: WallMs, random: u64) -> Self {
        Self((u128::from(now) << 54 | u128::from(random % (1 << 54))) << 24)
    }

    /// The id of a new page.
    pub fn next(&mut self, level: u8) -> PageId {
        self.0 = (self.0 + 1) % (1 << LEVEL_SHIFT);
        PageId(u128::from(!level) << LEVEL_SHIFT | self.0)
    }
}

impl Page {
    /// Encodes entries. In an inner page they must be [encoded children](Child::encode).
    ///
    /// # Panics
    /// Unless there are 1 to 65,535 entries.
    #[must_use]
    pub fn new(id: PageId, entries: &[impl AsRef<[u8]>]) -> Self {
        let count = u16::try_from(entries.len()).ok().filter(|count| *count > 0);
        let data_len: usize = entries.iter().map(|entry| entry.as_ref().len()).sum();
        let mut end = HEADER_LEN + entries.len() * ENTRY_OVERHEAD;
        let mut bytes = Vec::with_capacity(end + data_len + CRC_LEN);
        bytes.extend_from_slice(&id.to_bytes());
        bytes.extend_from_slice(&count.expect("a page has 1 to 65,535 entries").to_be_bytes());
        for entry in entries {
            end += entry.as_ref().len();
            bytes.extend_from_slice(&number(end));
        }
        for entry in entries {
            bytes.extend_from_slice(entry.as_ref());
        }
        seal(&mut bytes, 0);
        Self(bytes.into())
    }

    /// Verifies bytes from a disk or a network. `None` if they are corrupt.
    #[must_use]
    pub fn read(bytes: Bytes) -> Option<Self> {
        let body = checked(&bytes).ok()?;
        let mut reader = Reader(body);
        let level = PageId::from_bytes(reader.array()?).level();
        let count = usize::from(reader.u16()?);
        let mut start = HEADER_LEN + count * ENTRY_OVERHEAD;
        for _ in 0..count {
            let end = reader.u32()? as usize;
            let entry = body.get(start..end)?;
            let leads_down = match level {
                0 => true,
                DIRECTORY_LEVEL => !has_link(entry) || link(entry)?.id.level() < level,
                HEAD_LEVEL => Child::decode(entry)?.id.level() < level,
                _ => Child::decode(entry)?.id.level() == level - 1,
            };
            if !leads_down {
                return None;
            }
            start = end;
        }
        if count == 0 || start != body.len() {
            return None;
        }
        Some(Self(bytes))
    }

    /// The encoding.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// The page's id.
    #[must_use]
    #[inline]
    pub fn id(&self) -> PageId {
        PageId::from_bytes(*self.0.first_chunk().expect("verified bytes"))
    }

    /// The number of entries in the page.
    #[must_use]
    #[inline]
    pub fn count(&self) -> usize {
        u16::from_be_bytes([self.0[ID_LEN], self.0[ID_LEN + 1]]).into()
    }

    /// The page's entries, in order.
    #[inline]
    pub fn entries(&self) -> impl Iterator<Item = &[u8]> {
        let bytes = &self.0[..];
        let mut start = self.data_start();
        bytes[HEADER_LEN..start].as_chunks().0.iter().map(move |end| {
            let entry = &bytes[start..u32::from_be_bytes(*end) as usize];
            start += entry.len();
            entry
        })
    }

    /// The entry at an index.
    #[must_use]
    #[inline]
    pub fn entry(&self, index: usize) -> Option<&[u8]> {
        let ends = self.0[HEADER_LEN..self.data_start()].as_chunks().0;
        let end = |index: usize| Some(u32::from_be_bytes(*ends.get(index)?) as usize);
        let start = if index == 0 { self.data_start() } else { end(index - 1)? };
        Some(&self.0[start..end(index)?])
    }

    /// Bisects the entries. Returns the first index for which `is_before`, given that index and its key, is false.
    #[inline]
    pub fn partition_point(&self, is_before: impl Fn(usize, u64) -> bool) -> usize {
        let mut open = 0..self.count();
        while !open.is_empty() {
            let middle = open.start.midpoint(open.end);
            let is_later = is_before(middle, self.entry(middle).map_or(0, key_of));
            open = if is_later { middle + 1..open.end } else { open.start..middle };
        }
        open.start
    }

    /// The pages that this page points to, in order, including the roots of linked trees. A collection's leaf has none.
    #[inline]
    pub fn children(&self) -> impl Iterator<Item = Child> {
        let linking = if self.id().level() == DIRECTORY_LEVEL { self.count() } else { 0 };
        self.subtrees().chain(self.entries().take(linking).filter(|entry| has_link(entry)).filter_map(link))
    }

    /// The children that belong to this page's own tree, without linked trees. A leaf has none.
    #[inline]
    pub fn subtrees(&self) -> impl Iterator<Item = Child> {
        let count = if self.id().is_leaf() { 0 } else { self.count() };
        self.entries().take(count).filter_map(Child::decode)
    }

    /// The entry that a parent would have for this page.
    #[must_use]
    #[inline]
    pub fn as_child(&self) -> Child {
        let id = self.id();
        let key = self.entry(0).map_or(0, key_of);
        let below_len: usize = self.children().map(|child| child.len).sum();
        if id.is_leaf() {
            return Child { key, id, count: self.count(), len: self.data().len() + below_len };
        }
        Child { key, id, count: self.subtrees().map(|child| child.count).sum(), len: below_len }
    }

    #[inline]
    fn data_start(&self) -> usize {
        HEADER_LEN + self.count() * ENTRY_OVERHEAD
    }

    #[inline]
    fn data(&self) -> &[u8] {
        &self.0[self.data_start()..self.0.len() - CRC_LEN]
    }
}

impl Serialize for Page {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        wire::bytes::serialize(&self.0, to)
    }
}

impl<'de> Deserialize<'de> for Page {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::read(wire::bytes::deserialize(from)?).ok_or_else(|| serde::de::Error::custom("a corrupt page"))
    }
}

impl Child {
    /// Encodes the child as an entry of an inner page.
    #[must_use]
    #[inline]
    pub fn encode(self) -> Vec<u8> {
        let len = (self.len as u64).to_be_bytes();
        let len = if is_wide(self.len) { &len[..] } else { &len[4..] };
        [&self.key.to_be_bytes()[..], &self.id.to_bytes(), &number(self.count), len].concat()
    }

    /// Undoes [`encode`](Self::encode).
    #[must_use]
    #[inline]
    pub fn decode(entry: &[u8]) -> Option<Self> {
        let (key, rest) = entry.split_first_chunk()?;
        let (id, rest) = rest.split_first_chunk()?;
        let (count, len) = rest.split_first_chunk()?;
        Some(Self {
            key: u64::from_be_bytes(*key),
            id: PageId::from_bytes(*id),
            count: u32::from_be_bytes(*count) as usize,
            len: match len.try_into() {
                Ok(narrow) => u32::from_be_bytes(narrow) as usize,
                Err(_) => wide_len(u64::from_be_bytes(len.try_into().ok()?)).filter(|len| is_wide(*len))?,
            },
        })
    }
}

/// The key of an entry; 0 if it is too short to have one.
#[must_use]
#[inline]
pub fn key_of(entry: &[u8]) -> u64 {
    entry.first_chunk().map_or(0, |key| u64::from_be_bytes(*key))
}

/// The bytes of all these pages.
pub fn total_len<'a>(pages: impl IntoIterator<Item = &'a Page>) -> usize {
    pages.into_iter().map(|page| page.0.len()).sum()
}

/// Whether the pages of this level are leaves.
#[must_use]
#[inline]
pub fn is_leaf_level(level: u8) -> bool {
    matches!(level, 0 | DIRECTORY_LEVEL)
}

#[inline]
fn has_link(entry: &[u8]) -> bool {
    entry.get(size_of::<u64>()).is_some_and(|flags| flags & LINK_FLAG != 0)
}

fn link(entry: &[u8]) -> Option<Child> {
    Some(Descriptor::decode(entry.last_chunk::<DESCRIPTOR_LEN>()?)?.root)
}

#[inline]
fn is_wide(len: usize) -> bool {
    u32::try_from(len).is_err()
}

/// Checks a wide length. `None` if no tree can be that large, so that sums of lengths cannot overflow.
#[inline]
fn wide_len(len: u64) -> Option<usize> {
    usize::try_from(len).ok().filter(|_| len < 1 << 44)
}

#[inline]
fn number(number: usize) -> [u8; 4] {
    u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes()
}
