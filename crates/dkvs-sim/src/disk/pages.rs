//! The pages of large collections on a disk.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dkvs_commands::transaction::WriterHeader;
use dkvs_core::register::bundle::{BUNDLES, bundle_key};
use dkvs_fake_disk::{LOST, Tree};
use dkvs_proto::page::{Page, PageId};
use dkvs_proto::register::Accepted;
use dkvs_replica::registers::PageKeys;
use dkvs_storage::{Batch, Keyspace};

use super::Disk;
use crate::faults::Spoil;
use crate::seed::pick;

/// The bytes of a page's storage key that stand for its register.
const PREFIX_LEN: usize = 16;

/// The first bytes of a writer's header.
const HEADER_KEY: [u8; 8] = u64::MAX.to_be_bytes();

impl Disk {
    /// The storage keys of the intact pages that the states on this disk reach.
    pub(crate) fn live_pages(&self) -> BTreeSet<Bytes> {
        walk(&self.lock().visible).intact
    }

    /// Corrupts one of these pages, if there is one.
    pub(crate) fn spoil_page(&self, among: &[Bytes], how: Spoil) -> Option<PageId> {
        let mut platter = self.lock();
        let key = (!among.is_empty()).then(|| pick(among, &mut platter.random))?;
        let place = (Keyspace::Pages, key.clone());
        match how {
            Spoil::Flipped => platter.flip(&place),
            Spoil::Lost | Spoil::Unreadable => platter.spoil(&place, Bytes::from_static(LOST)),
        }
        Some(id_in(key))
    }

    /// A page that the disk should not hold, or holds corrupt. Without a scrub, corruption may stay unnoticed, and then
    /// nothing tells what is garbage.
    pub(crate) fn wrong_page(&self, is_scrubbed: bool) -> Option<String> {
        let tree = &self.lock().visible;
        let Reached { intact, corrupt } = walk(tree);
        if let Some(key) = corrupt.first() {
            return is_scrubbed.then(|| format!("page {:?} is corrupt", id_in(key)));
        }
        if entries(tree, Keyspace::Registers).any(|(_, state)| Accepted::read(state.clone()).is_err()) {
            return None;
        }
        let (garbage, _) = entries(tree, Keyspace::Pages).find(|(key, _)| !intact.contains(*key))?;
        Some(format!("no state reaches page {:?}", id_in(garbage)))
    }

    pub(crate) fn page_count(&self) -> u32 {
        entries(&self.lock().visible, Keyspace::Pages).count().try_into().unwrap_or(u32::MAX)
    }
}

#[derive(Default)]
struct Reached {
    intact: BTreeSet<Bytes>,
    corrupt: Vec<Bytes>,
}

pub(super) fn written(batch: &Batch) -> impl Iterator<Item = Page> {
    let values = batch
        .writes()
        .filter(|(keyspace, ..)| *keyspace == Keyspace::Pages)
        .filter_map(|(_, _, value)| value);
    values.map(|value| Page::read(value.clone()).expect("a server writes only intact pages"))
}

/// The headers of writers among the pages of this commit, each with its bundle.
pub(super) fn headers(batch: &Batch) -> impl Iterator<Item = (u8, WriterHeader)> {
    let writes = batch.writes().filter(|(keyspace, ..)| *keyspace == Keyspace::Pages);
    writes.filter_map(|(_, key, value)| {
        let page = Page::read(value?.clone()).filter(|page| page.id().level() == 0)?;
        let header = WriterHeader::decode(page.entry(0).filter(|entry| entry.starts_with(&HEADER_KEY))?)?;
        let is_its_bundle = |db: &u8| {
            PageKeys::of(&[&[*db][..], &bundle_key(*db)[..]].concat()).key(page.id())[..] == key[..]
        };
        Some((BUNDLES.clone().find(is_its_bundle)?, header))
    })
}

/// The pages that a state or a page names after this commit, and that are absent then.
pub(super) fn dangling(before: &Tree, batch: &Batch) -> Vec<PageId> {
    let keyspaces = [Keyspace::Pages, Keyspace::Registers];
    let writes = batch.writes().filter(|(keyspace, ..)| keyspaces.contains(keyspace));
    let mut after: BTreeMap<_, _> = writes.map(|(keyspace, key, value)| ((keyspace, key), value)).collect();
    // Only a deletion can harm what was there.
    if after.iter().any(|((keyspace, _), value)| *keyspace == Keyspace::Pages && value.is_none()) {
        for keyspace in keyspaces {
            for (key, value) in entries(before, keyspace) {
                after.entry((keyspace, key)).or_insert(Some(value));
            }
        }
    }
    let is_stored = |key: &Bytes| match after.get(&(Keyspace::Pages, key)) {
        Some(value) => value.is_some(),
        None => before.contains_key(&(Keyspace::Pages, key.clone())),
    };
    let named = after.iter().filter_map(|((keyspace, key), value)| named_by(*keyspace, key, (*value)?));
    named.flatten().filter(|key| !is_stored(key)).map(|key| id_in(&key)).collect()
}

fn walk(tree: &Tree) -> Reached {
    let roots = entries(tree, Keyspace::Registers)
        .filter_map(|(key, state)| named_by(Keyspace::Registers, key, state));
    let mut open: Vec<_> = roots.flatten().collect();
    let mut reached = Reached::default();
    while let Some(key) = open.pop() {
        match tree.get(&(Keyspace::Pages, key.clone())).and_then(|page| named_by(Keyspace::Pages, &key, page))
        {
            Some(children) => {
                open.extend(children);
                reached.intact.insert(key);
            }
            None => reached.corrupt.push(key),
        }
    }
    reached
}

/// The storage keys of a state's root, or of a page's children. `None` if it is corrupt, or a state without pages.
fn named_by(keyspace: Keyspace, key: &Bytes, value: &Bytes) -> Option<Vec<Bytes>> {
    if keyspace == Keyspace::Registers {
        let root = Accepted::read(value.clone()).ok()?.descriptor()?.root.id;
        return Some(vec![PageKeys::of(&dkvs_replica::key_at(key)?).key(root)]);
    }
    let page = Page::read(value.clone())?;
    Some(page.children().map(|child| [&key[..PREFIX_LEN], &child.id.to_bytes()].concat().into()).collect())
}

fn entries(tree: &Tree, keyspace: Keyspace) -> impl Iterator<Item = (&Bytes, &Bytes)> {
    let from = tree.range((keyspace, Bytes::new())..);
    from.map_while(move |((other, key), value)| (*other == keyspace).then_some((key, value)))
}

fn id_in(key: &[u8]) -> PageId {
    PageId::from_bytes(*key.last_chunk().expect("a page's key ends with its id"))
}
