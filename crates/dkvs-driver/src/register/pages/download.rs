//! Reads one version of a collection or a bundle from its first entry to its last, a few pages at a time.
//!
//! For a bundle it yields the entries of the keys, without placeholders and expired keys. The elements of a collection
//! with pages follow their key. One request fetches the pages of many such collections. The pending keys of its log
//! are merged into those of its directory.

use std::collections::VecDeque;
use std::future::ready;

use bytes::Bytes;
use dkvs_commands::EntryOrder;
use dkvs_commands::transaction::{KeyRecord, PendingKey, WorkingCopy};
use dkvs_commands::tree::PageMap;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::state::Reading;
use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::{DIRECTORY_LEVEL, Descriptor, Page, PageId, key_of};

use super::Opened;
use super::pin_keeper::PinKeeper;
use super::reader::PageReader;
use crate::error::Error;
use crate::register::Versioned;

/// One request covers at most this many of the next [`Piece`]s.
const WINDOW_LEN: usize = 256;

/// A download in progress. Each request renews the tree's *pin*, which keeps the owner from deleting this version.
/// After a pause of ten seconds, the next request may fail.
pub struct Download {
    /// The register as it is stored. Its value is the descriptor.
    pub stored: Versioned,
    /// The bytes that the collection would have as one value.
    pub flat_len: usize,
    reader: PageReader,
    read_at: WallMs,
    has_elements: bool,
    pin_keeper: Option<PinKeeper>,
    /// The parts that are not returned yet, in their order.
    pieces: VecDeque<Piece>,
    /// A bundle whose log is not folded yet.
    unfolded: Option<Value>,
    /// The keys of the log that are not returned yet, in their order.
    pending: VecDeque<PendingKey>,
}

/// A stretch of the download: entries that are ready, or a subtree that still has to be fetched.
enum Piece {
    Elements(Vec<Bytes>),
    /// Entries of a bundle's directory.
    Keys(Vec<Bytes>),
    /// The first `count` entries below a page that is not fetched yet.
    Subtree {
        id: PageId,
        count: usize,
    },
}

impl Download {
    /// Begins a download. `None` unless the value has pages.
    #[must_use]
    pub fn of(Opened { slot, version, reader, clock }: Opened) -> Option<Self> {
        let value = slot.value?;
        let pieces = VecDeque::from([Piece::of(&value)?]);
        let flat_len = Descriptor::flat_len_of(&value);
        Some(Self {
            unfolded: Descriptor::of(&value)?.has_head().then(|| value.clone()),
            pending: VecDeque::new(),
            stored: Versioned::new(value, version),
            flat_len,
            reader,
            read_at: clock.earliest,
            has_elements: true,
            pin_keeper: None,
            pieces,
        })
    }

    /// Starts a thread that renews the pins at all owners. The download may then pause for any time, and survives the
    /// failure of an owner.
    #[must_use]
    pub fn with_lasting_pins(mut self) -> Self {
        self.pin_keeper = self.reader.root.map(|root| PinKeeper::start(&self.reader.register, root));
        self
    }

    /// Makes the download of a bundle yield only the entries of its keys.
    pub(super) fn without_elements(self) -> Self {
        Self { has_elements: false, ..self }
    }

    /// How many entries the download of a collection yields. `None` unless the value has pages.
    #[must_use]
    pub fn element_count(value: &Value) -> Option<usize> {
        // A sorted set's tree has each member twice, in two orders. Only the first half is downloaded.
        Some(Descriptor::of(value)?.root.count / if value.kind == Kind::SORTED_SET { 2 } else { 1 })
    }

    /// The next entries, one for each element or key. `None` after the last.
    ///
    /// # Errors
    /// Fails if no owner can supply a page. The next call requests that page again.
    pub async fn next_entries(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        self.fold_log().await?;
        while let Some(Piece::Subtree { .. }) = self.pieces.front() {
            self.fetch_window().await?;
        }
        let mut entries = Vec::new();
        match self.pieces.pop_front() {
            Some(Piece::Elements(elements)) => entries = elements,
            Some(Piece::Keys(keys)) => {
                for entry in keys {
                    let place = place_of(&entry);
                    let count = self.pending.partition_point(|key| (key.order, &key.name[..]) < place);
                    entries.extend(self.take_pending(count));
                    entries.push(entry);
                }
            }
            Some(Piece::Subtree { .. }) | None if self.pending.is_empty() => return Ok(None),
            Some(Piece::Subtree { .. }) | None => {
                entries.extend(self.take_pending(self.pending.len().min(WINDOW_LEN)));
            }
        }
        Ok(Some(entries))
    }

    /// Replaces a bundle's head by its directory and its pending keys.
    async fn fold_log(&mut self) -> Result<(), Error> {
        let Some(bundle) = &self.unfolded else { return Ok(()) };
        let fold = |pages| {
            let copy = WorkingCopy::of_bundle(Some(bundle.clone()), Reading::anonymous(0), &pages);
            let layers = copy.layers();
            ready(copy.discard().map(|()| layers))
        };
        let (directory, pending) = self.reader.run(fold).await?.map_err(Error::Rejected)?;
        self.reader.forget();
        self.pieces =
            directory.iter().map(|root| Piece::Subtree { id: root.id, count: root.count }).collect();
        self.pending = pending.into();
        self.unfolded = None;
        Ok(())
    }

    /// Removes the first pending keys, and returns the entries of those that have a value.
    fn take_pending(&mut self, count: usize) -> impl Iterator<Item = Bytes> {
        let now = self.read_at;
        let entry =
            move |key: PendingKey| Some(key.record.filter(|it| is_live(it, now))?.encode(&key.name).into());
        self.pending.drain(..count).filter_map(entry)
    }

    /// Fetches the top pages of the first subtrees, and replaces these subtrees by the pages' contents.
    async fn fetch_window(&mut self) -> Result<(), Error> {
        let window_len = self.pieces.len().min(WINDOW_LEN);
        let ids: Vec<_> = self.pieces.range(..window_len).filter_map(Piece::id).collect();
        let mut pages = self.first_pages(&ids).await?;
        if pages.is_empty() {
            // This owner lacks the first page. A request for that page alone fails over to the other owners.
            pages = self.first_pages(&ids[..1]).await?;
        }
        let mut opened = Vec::new();
        for piece in self.pieces.drain(..window_len) {
            if let Piece::Subtree { id, count } = piece
                && let Some(page) = pages.get(&id)
            {
                opened.extend(match id.level() {
                    0 => vec![elements_in(page, count)],
                    DIRECTORY_LEVEL => keys_in(page, &self.pending, self.read_at, self.has_elements),
                    _ => subtrees_in(page, count),
                });
            } else {
                opened.push(piece);
            }
        }
        for piece in opened.into_iter().rev() {
            self.pieces.push_front(piece);
        }
        Ok(())
    }

    /// Fetches these pages in one request. Pages after the first missing one are dropped, because they could pile up in
    /// memory.
    async fn first_pages(&mut self, ids: &[PageId]) -> Result<PageMap, Error> {
        let pages = self.reader.ask(ids, Bytes::new()).await?;
        let mut pages: PageMap = pages.into_iter().map(|page| (page.id(), page)).collect();
        Ok(ids.iter().map_while(|id| pages.remove_entry(id)).collect())
    }
}

impl Piece {
    fn of(value: &Value) -> Option<Self> {
        Some(Self::Subtree { id: Descriptor::root_of(Some(value))?, count: Download::element_count(value)? })
    }

    fn id(&self) -> Option<PageId> {
        if let Self::Subtree { id, .. } = self { Some(*id) } else { None }
    }
}

fn elements_in(leaf: &Page, count: usize) -> Piece {
    Piece::Elements(leaf.entries().take(count).map(|entry| leaf.bytes().slice_ref(entry)).collect())
}

/// What a key's entry is sorted by.
fn place_of(entry: &[u8]) -> (u64, &[u8]) {
    (key_of(entry), EntryOrder::Directory.name(entry))
}

fn is_live(record: &KeyRecord, now: WallMs) -> bool {
    !record.is_placeholder() && record.value.expires.is_none_or(|expires| expires >= now)
}

fn keys_in(leaf: &Page, pending: &VecDeque<PendingKey>, now: WallMs, has_elements: bool) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let mut keys = Vec::new();
    for entry in leaf.entries() {
        let Some((_, record)) = KeyRecord::decode(entry) else { continue };
        let is_pending = pending.binary_search_by_key(&place_of(entry), |key| (key.order, &key.name)).is_ok();
        if is_pending || !is_live(&record, now) {
            continue;
        }
        keys.push(leaf.bytes().slice_ref(entry));
        if has_elements && let Some(elements) = Piece::of(&record.value) {
            pieces.extend([Piece::Keys(std::mem::take(&mut keys)), elements]);
        }
    }
    pieces.push(Piece::Keys(keys));
    pieces
}

fn subtrees_in(page: &Page, mut count_left: usize) -> Vec<Piece> {
    let pieces = page.subtrees().map_while(|child| {
        let count = child.count.min(count_left);
        count_left -= count;
        (count > 0).then_some(Piece::Subtree { id: child.id, count })
    });
    pieces.collect()
}
