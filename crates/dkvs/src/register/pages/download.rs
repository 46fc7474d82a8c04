//! Reads one version of a collection from its first entry to its last, a few pages at a time.

use bytes::Bytes;
use dkvs_commands::pages::PageMap;
use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::{Descriptor, Page, PageId, Walk, WalkStep};

use super::Opened;
use super::reader::PageReader;
use crate::error::Error;
use crate::register::{Versioned, nonsense};

/// Each step renews the pin of the tree. After a pause of ten seconds, the next step may fail.
#[derive(Debug)]
pub struct Download {
    /// Its value is the descriptor.
    pub stored: Versioned,
    /// The bytes that the collection would have as one value.
    pub flat_len: usize,
    reader: PageReader,
    walk: Walk,
    entries_left: usize,
}

impl Download {
    /// `None` unless the value has pages.
    #[must_use]
    pub fn of(Opened { slot, version, reader }: Opened) -> Option<Self> {
        let value = slot.value?;
        let Descriptor { root, flat_len, .. } = Descriptor::of(&value)?;
        let Value { kind, bytes, expires } = value;
        // The second half of a sorted set repeats the first.
        let entries_left = root.count / if kind == Kind::SORTED_SET { 2 } else { 1 };
        let stored = Versioned { value: bytes, kind, version, expires };
        Some(Self { stored, flat_len, reader, walk: Walk::new(root.id), entries_left })
    }

    /// The next entries, one for each element. `None` after the last.
    ///
    /// # Errors
    /// If no owner gives a page. The download cannot go on then.
    pub async fn next_entries(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        while self.entries_left > 0 {
            match self.walk.step().ok_or_else(nonsense)? {
                WalkStep::Fetch(ids) => {
                    let mut pages = self.first_pages(&ids).await?;
                    if pages.is_empty() {
                        // This owner lacks the first. A request for that alone goes on to the other owners.
                        pages = self.first_pages(&ids[..1]).await?;
                    }
                    self.walk.fetched(ids, pages);
                }
                WalkStep::Store(pages) => {
                    let leaves = pages.iter().filter(|page| page.id().level() == 0);
                    let entries =
                        leaves.flat_map(|leaf| leaf.entries().map(|entry| leaf.bytes().slice_ref(entry)));
                    let entries: Vec<_> = entries.take(self.entries_left).collect();
                    self.entries_left -= entries.len();
                    return Ok(Some(entries));
                }
            }
        }
        Ok(None)
    }

    /// These pages in their order, up to the first that one answer lacks.
    async fn first_pages(&mut self, ids: &[PageId]) -> Result<Vec<Page>, Error> {
        let pages = self.reader.ask(ids, Bytes::new()).await?;
        let mut pages: PageMap = pages.into_iter().map(|page| (page.id(), page)).collect();
        Ok(ids.iter().map_while(|id| pages.remove(id)).collect())
    }
}
