//! A Merkle tree over this server's records or registers, for anti-entropy (DeCandia et al. 2007, §4.7).
//!
//! Each leaf is the XOR of the digests in one partition, updated after each commit. The leaves live in memory, and are
//! [`saved`] with the commits, so they outlast a crash.
//!
//! A leaf is unknown after corruption, and all leaves are unknown in a copy of a data directory. A background scan then
//! rebuilds them. Each *page*, or batch, of the scan is read from its own snapshot. Commits that finish while a page is
//! read are applied after that page.
//!
//! Invariant: a leaf is the sum over the committed entries of its partition, or it is unknown.
//!
//! The exception is a partition with unreadable entries, which gets a random hash. Every pass of anti-entropy
//! then compares it key by key, and the peer sends the records that are missing here. Merging them detects and repairs
//! the corruption.

pub(crate) mod saved;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use dkvs_core::merkle::{EntryHash, Leaves, Node, PartitionSet};
use dkvs_core::ring::position::Partition;
use dkvs_storage::{Batch, Start};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use self::saved::{Journal, SavedLeaves};
use crate::disk::scan::EntryPage;
use crate::disk::{partition_at, start_of};
use crate::kind::RecordKind;

const FIRST: Partition = Partition::new(0);

/// A commit's effect on one leaf.
#[derive(Clone, Debug)]
pub(crate) struct LeafChange {
    pub(crate) storage_key: Bytes,
    /// The XOR of the old and new digests; `None` if the old entry is unknown.
    pub(crate) change: Option<EntryHash>,
}

#[derive(Debug)]
pub(crate) struct MerkleTree {
    kind: RecordKind,
    leaves: Leaves,
    journal: Journal,
    /// Whether a rebuild has ended whose result has to be saved.
    is_checkpoint_wanted: bool,
    rebuild: Option<LeafRebuild>,
    /// Changes committed during the page read in flight; `None` if there is no such read.
    meanwhile: Option<Vec<LeafChange>>,
    /// Whether the unreadable records have been logged.
    is_logged: bool,
    /// Salts the hashes of unreadable partitions, so that they match no peer.
    salt: EntryHash,
    /// The partitions with unreadable entries. They are read again after the next repair.
    unreadable: BTreeSet<Partition>,
}

/// The partition being rebuilt.
#[derive(Debug)]
struct LeafRebuild {
    partition: Partition,
    /// The last entry that is in the sum.
    after: Bytes,
    sum: EntryHash,
}

impl LeafRebuild {
    fn begin(partition: Partition) -> Self {
        Self { partition, after: start_of(partition), sum: EntryHash::ZERO }
    }
}

impl MerkleTree {
    /// Restores the tree from the `saved` leaves, if they are valid. Adds to `batch` what must be on disk before the
    /// server runs. `salt` is a random number.
    pub(crate) fn open(
        kind: RecordKind,
        saved: Option<SavedLeaves>,
        start: Start,
        is_original: bool,
        salt: EntryHash,
        batch: &mut Batch,
    ) -> Self {
        let is_valid = |saved: &SavedLeaves| match start {
            Start::New => false,
            Start::Clean => true,
            // A copy of a running server's files may lack records that its leaves count.
            Start::Unclean => saved.has_deltas && is_original,
        };
        let (leaves, journal) = match saved.filter(is_valid) {
            Some(SavedLeaves { leaves, journal, .. }) => {
                journal.stage_head(batch);
                (leaves, journal)
            }
            None => {
                let leaves = if start == Start::New { Leaves::empty() } else { Leaves::unknown() };
                let journal = Journal::begin(kind, &leaves, leaves.next_unknown(FIRST), batch);
                (leaves, journal)
            }
        };
        Self {
            kind,
            leaves,
            journal,
            is_checkpoint_wanted: false,
            rebuild: None,
            meanwhile: None,
            is_logged: false,
            salt,
            unreadable: BTreeSet::new(),
        }
    }

    /// The hash of a node over the partitions that two servers share; `None` when a leaf is not known.
    pub(crate) fn sum(&self, node: Node, shared: &PartitionSet) -> Option<EntryHash> {
        self.leaves.sum(node, shared)
    }

    pub(crate) fn unknown_len(&self) -> usize {
        self.leaves.unknown_len()
    }

    pub(crate) fn is_known(&self) -> bool {
        self.leaves.unknown_len() == 0
    }

    pub(crate) fn committed(&mut self, changes: impl IntoIterator<Item = LeafChange>) {
        for change in changes {
            let is_known = self.leaves.get(partition_at(&change.storage_key)).is_some();
            match &mut self.meanwhile {
                // The snapshot of the page in flight lacks this change, so the rebuild must get it after that page.
                Some(meanwhile) if !is_known || change.change.is_none() => meanwhile.push(change),
                Some(_) | None => self.apply(&change),
            }
        }
    }

    fn apply(&mut self, LeafChange { storage_key, change }: &LeafChange) {
        let partition = partition_at(storage_key);
        let in_rebuild = self.rebuild.as_mut().filter(|rebuild| rebuild.partition == partition);
        match change {
            Some(change) => {
                self.leaves.add(partition, *change);
                if let Some(rebuild) = in_rebuild.filter(|rebuild| *storage_key <= rebuild.after) {
                    rebuild.sum ^= *change;
                }
            }
            None => {
                self.leaves.set(partition, None);
                if let Some(rebuild) = in_rebuild {
                    *rebuild = LeafRebuild::begin(partition);
                }
                // An unknown old entry may mean a repair, so the unreadable partitions are tried again.
                for other in std::mem::take(&mut self.unreadable) {
                    self.invalidate(other);
                }
            }
        }
    }

    /// Begins the next page of the rebuild. Returns its scan position; `None` if all leaves are known.
    pub(crate) fn begin_page(&mut self) -> Option<Bytes> {
        if self.rebuild.is_none() {
            self.rebuild = self.leaves.next_unknown(FIRST).map(LeafRebuild::begin);
        }
        let rebuild = self.rebuild.as_ref()?;
        self.meanwhile = Some(Vec::new());
        Some(rebuild.after.clone())
    }

    /// Applies a page; `None` if the read failed. Returns the storage keys of corrupt entries, whose hashes match no
    /// peer's until they are replaced.
    pub(crate) fn end_page(&mut self, page: Option<&EntryPage>) -> Vec<Bytes> {
        let corrupt = page.map(|page| self.add_page(page)).unwrap_or_default();
        for change in self.meanwhile.take().unwrap_or_default() {
            self.apply(&change);
        }
        // Once all leaves are known, replace a checkpoint that lacks some.
        self.is_checkpoint_wanted = self.journal.is_partial && self.first_in_doubt().is_none();
        corrupt
    }

    fn add_page(&mut self, page: &EntryPage) -> Vec<Bytes> {
        let mut corrupt = Vec::new();
        let mut now = self.rebuild.take();
        for (storage_key, bytes) in &page.entries {
            let Some(rebuild) = reach(&mut self.leaves, now.take(), Some(partition_at(storage_key))) else {
                break;
            };
            let hash = match self.kind.schema().digest(storage_key, bytes) {
                Some(digest) => digest.hash,
                None => {
                    corrupt.push(storage_key.clone());
                    self.salted_hash(partition_at(storage_key), storage_key)
                }
            };
            now = Some(LeafRebuild { after: storage_key.clone(), sum: rebuild.sum ^ hash, ..rebuild });
        }
        self.rebuild = match (&page.corruption, now) {
            (Some(corruption), Some(rebuild)) => {
                let partition = rebuild.partition.number();
                if !std::mem::replace(&mut self.is_logged, true) {
                    let reason = &corruption.0;
                    tracing::error!(
                        partition,
                        reason,
                        "some records cannot be read; anti-entropy will restore them from other servers"
                    );
                }
                self.give_up(rebuild.partition);
                None
            }
            (_, now) => {
                self.is_logged = false;
                if page.entries.is_empty() { reach(&mut self.leaves, now, None) } else { now }
            }
        };
        corrupt
    }

    /// Ends a page that has run into unreadable entries, and skips the partitions of that `gap`.
    pub(crate) fn end_page_at(&mut self, page: &EntryPage, gap: RangeInclusive<u16>) -> Vec<Bytes> {
        // The page was read only for the census of the registers, and not for this tree.
        if self.meanwhile.is_none() {
            return Vec::new();
        }
        let corrupt = self.add_page(page);
        for partition in gap.map(Partition::new) {
            if self.leaves.get(partition).is_none() {
                self.give_up(partition);
            }
        }
        self.end_page(None);
        corrupt
    }

    /// Gives an unreadable partition a leaf that matches no peer's.
    fn give_up(&mut self, partition: Partition) {
        self.leaves.set(partition, Some(self.salted_hash(partition, &[])));
        self.unreadable.insert(partition);
    }

    /// A hash that no peer has. Each partition and storage key gets its own, because two equal ones would cancel out.
    fn salted_hash(&self, partition: Partition, storage_key: &[u8]) -> EntryHash {
        let hash =
            xxh3_128_with_seed(&[self.salt.as_bytes(), storage_key].concat(), partition.number().into());
        EntryHash::from_bytes(hash.to_be_bytes())
    }

    /// Marks a partition with unreadable entries for a rebuild, unless it is empty.
    pub(crate) fn invalidate(&mut self, partition: Partition) {
        let is_read = self.rebuild.as_ref().is_some_and(|rebuild| rebuild.partition == partition);
        if !is_read && self.leaves.get(partition).is_some_and(|sum| sum != EntryHash::ZERO) {
            self.leaves.set(partition, None);
        }
    }

    pub(crate) fn has_staged(&self) -> bool {
        self.is_checkpoint_wanted
    }

    /// Saves the changes of a commit in its batch. No other commit may be in flight.
    pub(crate) fn stage(&mut self, changes: &[LeafChange], has_space: bool, batch: &mut Batch) {
        if std::mem::take(&mut self.is_checkpoint_wanted) || self.journal.is_checkpoint_due() {
            // On a full disk, write a checkpoint without leaves. Like any checkpoint, it makes the saved changes since
            // the last one obsolete, and needs almost no space.
            let end = if has_space { self.first_in_doubt() } else { Some(FIRST) };
            self.journal = Journal::begin(self.kind, &self.leaves, end, batch);
        }
        self.journal.stage(changes, batch);
    }

    /// Adds what a clean stop saves. It includes the progress of a rebuild.
    pub(crate) fn close(&self, batch: &mut Batch) {
        Journal::begin(self.kind, &self.leaves, self.first_in_doubt(), batch);
    }

    /// The first partition whose leaf is unknown, is about to be, or could not be read.
    fn first_in_doubt(&self) -> Option<Partition> {
        let unknown = self.leaves.next_unknown(FIRST);
        let deferred = self.meanwhile.iter().flatten().map(|change| partition_at(&change.storage_key));
        unknown.into_iter().chain(deferred).chain(self.unreadable.first().copied()).min()
    }
}

/// Advances to partition `next` (`None`: the end), and completes the leaves before it. Returns `None` on reaching a
/// known leaf.
fn reach(leaves: &mut Leaves, rebuild: Option<LeafRebuild>, next: Option<Partition>) -> Option<LeafRebuild> {
    let rebuild = rebuild?;
    if next == Some(rebuild.partition) {
        return Some(rebuild);
    }
    leaves.set(rebuild.partition, Some(rebuild.sum));
    if leaves.set_empty_between(rebuild.partition, next) { next.map(LeafRebuild::begin) } else { None }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use dkvs_core::causal::entry::Entry;
    use dkvs_core::causal::record::Record;

    use super::*;
    use crate::disk::entry::Stored;
    use crate::disk::scan::Corrupt;
    use crate::disk::storage_key_of;

    const SALT: EntryHash = EntryHash::from_bytes([7; 16]);

    /// Entries by storage key.
    type Store = BTreeMap<Bytes, Bytes>;

    fn stored(key: &str, value: &'static str) -> Stored {
        let entry = Entry { record: Record::initial(key.as_bytes(), value.into()), ..Entry::default() };
        Stored::new(key.as_bytes(), &entry, SALT)
    }

    fn unknown_tree() -> MerkleTree {
        MerkleTree::open(RecordKind::QuorumKey, None, Start::Unclean, true, SALT, &mut Batch::new())
    }

    fn keys() -> Vec<String> {
        (0..1_000).map(|number| format!("key {number}")).collect()
    }

    fn store() -> Store {
        keys()
            .iter()
            .map(|key| (storage_key_of(key.as_bytes()), stored(key, "before").bytes().clone()))
            .collect()
    }

    fn page(store: &Store, after: &Bytes) -> EntryPage {
        let range = (std::ops::Bound::Excluded(after.clone()), std::ops::Bound::Unbounded);
        let entries =
            store.range(range).take(100).map(|(storage_key, value)| (storage_key.clone(), value.clone()));
        EntryPage { entries: entries.collect(), corruption: None }
    }

    /// The sums over the store's entries.
    fn truth(store: &Store) -> Vec<(Partition, EntryHash)> {
        let mut leaves = Leaves::empty();
        for (storage_key, bytes) in store {
            leaves.add(partition_at(storage_key), Stored::read(bytes.clone()).unwrap().fingerprint());
        }
        known(&leaves).unwrap()
    }

    /// The non-zero leaves, if all leaves are known.
    fn known(leaves: &Leaves) -> Option<Vec<(Partition, EntryHash)>> {
        (leaves.unknown_len() == 0).then(|| leaves.non_zero().collect())
    }

    #[test]
    fn pages_add_up_whatever_is_committed_before_and_while_they_are_read() {
        let mut store = store();
        let mut tree = unknown_tree();
        assert_eq!(tree.sum(Node::ROOT, &PartitionSet::of(|_| true)), None);
        let mut changing = keys().into_iter().step_by(7);
        let mut commit = |store: &mut Store, tree: &mut MerkleTree| {
            for key in changing.by_ref().take(10) {
                let (before, after) = (stored(&key, "before"), stored(&key, "after"));
                store.insert(storage_key_of(key.as_bytes()), after.bytes().clone());
                let change = Some(before.fingerprint() ^ after.fingerprint());
                tree.committed([LeafChange { storage_key: storage_key_of(key.as_bytes()), change }]);
            }
        };
        let mut pages = 0;
        while let Some(after) = tree.begin_page() {
            let page = page(&store, &after);
            commit(&mut store, &mut tree);
            assert!(tree.end_page(Some(&page)).is_empty());
            commit(&mut store, &mut tree);
            pages += 1;
        }
        assert!(pages > 5, "{pages}");
        assert_eq!(known(&tree.leaves), Some(truth(&store)));

        // Replacing an unknown entry invalidates its leaf, even during a page read.
        let storage_key = storage_key_of(b"key 77");
        tree.invalidate(partition_at(&storage_key_of(b"key 78")));
        let after = tree.begin_page().unwrap();
        let read = page(&store, &after);
        let lost = Stored::new(b"key 77", &Entry { is_incomplete: true, ..Entry::default() }, SALT);
        store.insert(storage_key.clone(), lost.bytes().clone());
        tree.committed([LeafChange { storage_key, change: None }]);
        tree.end_page(Some(&read));
        assert!(!tree.is_known());
        while let Some(after) = tree.begin_page() {
            tree.end_page(Some(&page(&store, &after)));
        }
        assert_eq!(known(&tree.leaves), Some(truth(&store)));
    }

    #[test]
    fn corruption_costs_the_partitions_around_it_and_no_others() {
        let store = store();
        let truth = truth(&store);
        let held: Vec<Partition> = truth.iter().map(|(partition, _)| *partition).collect();
        let rotten = start_of(held[100])..start_of(held[120]);
        let mut tree = unknown_tree();
        while let Some(after) = tree.begin_page() {
            let mut page = page(&store, &after);
            if let Some(end) = page.entries.iter().position(|(storage_key, _)| rotten.contains(storage_key)) {
                page.entries.truncate(end);
                page.corruption = Some(Corrupt("a wrong checksum".into()));
            }
            tree.end_page(Some(&page));
        }
        let read = known(&tree.leaves).unwrap();
        let wrong: Vec<Partition> =
            read.into_iter().filter(|leaf| !truth.contains(leaf)).map(|(at, _)| at).collect();
        // The partition before the corruption is affected too: its end was not seen.
        assert_eq!((wrong.first(), wrong.last()), (Some(&held[99]), Some(&held[119])));

        // An invalidated partition is read again, unless it is empty.
        tree.invalidate(held[7]);
        assert!(!tree.is_known());
        let after = tree.begin_page().unwrap();
        tree.end_page(Some(&page(&store, &after)));
        assert_eq!(tree.leaves.get(held[7]), Some(truth[7].1));
    }
}
