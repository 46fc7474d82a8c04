//! Large collections on disk.
//!
//! ```text
//!   KEYSPACE        KEY                                             VALUE
//!   pages/          16 bytes of the name's SHA-256, page id     ->  the page, as in `dkvs_proto::page`
//!   registers-due/  u8 3, name                                  ->  empty: its pages need a sweep
//!                   u8 4, u8 size class, name                   ->  empty: lists collections, the largest first
//! ```
//! `registers-due/` is the *index*. A *sweep* deletes the pages that are no longer in use. The rows of the index change
//! in the same commits as the pages and the states.

use bytes::Bytes;
use dkvs_proto::page::{Descriptor, Page, PageId};
use dkvs_storage::{Contents, KeyRange, Keyspace, ScanLimit, StoreError};
use sha2::{Digest, Sha256};

use super::scan::{Corrupt, or_corrupt};

/// Row prefixes in `registers-due/`, numbered after the variants of [`Due`](super::register::Due).
pub(crate) const UNSWEPT: u8 = 3;
pub(crate) const SIZED: u8 = 4;

/// The storage keys of one register's pages. They begin with a hash of the name, because a name may be up to 32 KiB
/// long.
#[derive(Clone, Copy, Debug)]
pub struct PageKeys([u8; 16]);

impl PageKeys {
    /// The page keys of the register with this name.
    #[must_use]
    pub fn of(name: &[u8]) -> Self {
        Self(*Sha256::digest(name).first_chunk().expect("a digest has 32 bytes"))
    }

    /// The storage key of a page.
    #[must_use]
    pub fn key(self, id: PageId) -> Bytes {
        [self.0, id.to_bytes()].concat().into()
    }

    /// The range of the pages after `id`, or of all pages if that is `None`.
    pub(crate) fn after(self, id: Option<PageId>) -> KeyRange {
        let start = id.map_or(self.0.to_vec(), |id| [&self.key(id)[..], &[0]].concat());
        KeyRange {
            start: start.into(),
            end: [&self.0[..], &[u8::MAX; 17]].concat().into(),
            is_reverse: false,
        }
    }

    /// The range of the pages at one level of the B-tree, after `after`, or of the whole level if that is `None`.
    pub(crate) fn in_level(self, level: u8, after: Option<PageId>) -> KeyRange {
        // A page id begins with 255 minus its level.
        let first = [&self.0[..], &[!level]].concat();
        KeyRange {
            end: [&first[..], &[u8::MAX; 16]].concat().into(),
            start: if after.is_some() { self.after(after).start } else { first.into() },
            is_reverse: false,
        }
    }

    /// Reads and verifies a page.
    pub(crate) fn read(
        self,
        contents: &dyn Contents,
        id: PageId,
    ) -> Result<Result<Option<Page>, Corrupt>, StoreError> {
        let found = or_corrupt(contents.get(Keyspace::Pages, &self.key(id)))?;
        let verify = |bytes| verified(id, bytes).ok_or_else(|| Corrupt("wrong checksum".into()));
        Ok(found.and_then(|bytes| bytes.map(verify).transpose()))
    }

    /// Whether one scan shows that no page is stored from the lowest of these ids to the highest.
    pub(crate) fn has_none_around(self, contents: &dyn Contents, ids: &[PageId]) -> bool {
        let Some((first, last)) = ids.iter().min().zip(ids.iter().max()) else { return true };
        let range =
            KeyRange { start: self.key(*first), end: self.after(Some(*last)).start, is_reverse: false };
        let one = ScanLimit { entries_max: 1, bytes_max: 1 };
        contents.scan_range(Keyspace::Pages, &range, one).is_ok_and(|found| found.is_empty())
    }

    /// Whether all pages of a tree can be read.
    pub(crate) fn has_tree(self, contents: &dyn Contents, root: PageId) -> bool {
        let page = self.read(contents, root);
        matches!(page, Ok(Ok(Some(page))) if page.children().all(|child| self.has_tree(contents, child.id)))
    }
}

pub(crate) fn verified(id: PageId, bytes: Bytes) -> Option<Page> {
    Page::read(bytes).filter(|page| page.id() == id)
}

pub(crate) fn unswept_row(name: &[u8]) -> Bytes {
    [&[UNSWEPT], name].concat().into()
}

/// The size class of a collection. There are eight classes for each power of two, so a row moves only when its
/// collection has changed by about a tenth.
pub(crate) fn size_class(descriptor: Descriptor) -> usize {
    let len = descriptor.flat_len.max(8);
    let eighths = len >> (len.ilog2() - 3) & 7;
    8 * len.ilog2() as usize + eighths
}

/// The row that lists a collection by size. All classes from 3.75 GiB up share one byte value. Only bundles are that
/// large, and there are few of them.
pub(crate) fn sized_row(name: &[u8], class: usize) -> Bytes {
    [&[SIZED, !u8::try_from(class).unwrap_or(u8::MAX)], name].concat().into()
}
