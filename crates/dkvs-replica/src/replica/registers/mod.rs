//! The acceptor's data: the states of registers, the promises, and the vote counter. The vote counter rises with each
//! commit that has votes, so that other servers can notice a disk that was restored from a backup. One entry, the
//! *note*, stores it with the promises.
//!
//! Votes go through the replica's group commit, and every commit that has one is synced. [`acceptor`] casts them,
//! [`trust`] decides whether this disk may, [`corruption`] tracks unreadable states, and [`background`] removes old
//! ones. [`listing`] serves clients, with the help of the [`census`], which counts the registers of each database, and
//! its [`occupancy`], which knows their partitions. [`pages`] holds the trees of large collections.

pub(crate) mod acceptor;

pub(crate) mod pages;

mod trust;

pub(super) mod corruption;

mod background;

mod listing;

mod census;

mod occupancy;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dkvs_core::membership::view::DiskId;
use dkvs_core::merkle::EntryHash;
use dkvs_core::register::acceptor::Promises;
use dkvs_core::register::partition_of;
use dkvs_proto::message::register::Voting;
use dkvs_proto::register::{Accepted, Head};
use dkvs_storage::{Batch, Contents, Keyspace, ScanLimit, Start, StoreError};

use self::census::{Census, SavedCensus, is_counted};
use self::pages::Pages;
use super::ReplicaConfig;
use super::cache::{Cache, Change};
use super::eviction::cached_rows::CachedRows;
use super::kind_state::KindState;
use super::merkle::saved::SavedLeaves;
use super::merkle::{LeafChange, MerkleTree};
use super::metadata::totals::Totals;
use crate::disk::StorageKeys;
use crate::disk::register::{Trust, VoteNote, digest, indexed};
use crate::disk::scan::{Corrupt, or_corrupt};
use crate::kind::RecordKind;

/// The state of the registers that was found on disk at startup.
pub(super) struct SavedRegisters {
    note: Result<Option<VoteNote>, Corrupt>,
    leaves: Option<SavedLeaves>,
    census: Option<SavedCensus>,
    has_states: bool,
}

impl SavedRegisters {
    pub(super) fn read(contents: &dyn Contents) -> Result<Self, StoreError> {
        let one = ScanLimit { entries_max: 1, bytes_max: 1 };
        let first = or_corrupt(contents.scan_heads(Keyspace::Registers, None, one))?;
        Ok(Self {
            note: or_corrupt(VoteNote::read(contents))?,
            leaves: SavedLeaves::read(contents, RecordKind::Register)?,
            census: SavedCensus::read(contents)?,
            has_states: first.map_or(true, |page| !page.is_empty()),
        })
    }
}

pub(super) struct Registers {
    pub(super) common: KindState,
    pub(super) census: Census,
    pub(super) pages: Pages,
    promises: Promises,
    /// The epoch of the view by whose *groups* (registers with the same owners) `promises` is organized.
    epoch: Option<u64>,
    voting: Voting,
    trust: Trust,
    recoveries: Option<u16>,
    /// The vote counter that is synced.
    counter: u64,
    /// The minimum to which the next commit raises the counter.
    counter_min: u64,
    /// The vote counter that was on disk at startup. `None` on a new disk, which cannot lack votes.
    counter_found: Option<u64>,
    /// Whether keys have changed since a tick last raised the counter, and how long ago that tick was.
    pub(super) has_uncounted_writes: bool,
    uncounted_time: std::time::Duration,
    /// Whether anti-entropy has brought all quorum keys of the other owners since `trust` last changed.
    is_repaired: bool,
    /// Whether a recovery has ended the disk's loss of trust before its quorum keys were repaired.
    owes_repair: bool,
    /// The disks whose servers have confirmed `counter_found`.
    witnesses: BTreeSet<DiskId>,
    /// The highest vote counter received from each other disk.
    heard: BTreeMap<DiskId, u64>,
    /// The start of the expiry index, in memory. `None` until eviction first requests it.
    pub(super) cached_rows: Option<CachedRows>,
    /// Whether the [`VoteNote`], one record with the promises, the counter and the trust, needs a commit.
    is_note_staged: bool,
    /// The commit with the note's last change. No vote is sent before that commit is synced.
    note_commit: u64,
    /// Whether `heard` has unsaved changes, and whether they need a commit of their own.
    has_heard: bool,
    must_store_heard: bool,
    /// Staged names whose old bytes on disk may be corrupt, so that their leaves must be rebuilt.
    rewritten: BTreeSet<Bytes>,
    /// Changes of the index for [corrupt](corruption) registers.
    listed: Batch,
    under_way: Option<VoteEffects>,
}

/// Changes that take effect when the commit in flight is done.
struct VoteEffects {
    totals: Totals,
    leaves: Vec<LeafChange>,
    /// The storage keys that gain (1) or lose (-1) a value.
    counts: Vec<(Bytes, i64)>,
    counter: u64,
}

impl Registers {
    /// Restores the state at startup. Adds to `batch` what must be on disk before the server runs.
    pub(super) fn open(
        saved: SavedRegisters,
        start: Start,
        config: &ReplicaConfig,
        salt: EntryHash,
        batch: &mut Batch,
    ) -> Self {
        let lost = || VoteNote { trust: Trust::Lost, ..VoteNote::default() };
        let mut note = match saved.note {
            Ok(Some(note)) => note,
            Ok(None) if !saved.has_states => VoteNote { recoveries: Some(0), ..VoteNote::default() },
            // The note has the promises, and a disk that has forgotten them must not vote.
            Ok(None) | Err(_) => lost(),
        };
        // This may be the copy of a running server's disk, which lacks the votes that were cast after it.
        if start == Start::Unclean && !config.is_original && note.trust == Trust::Proven {
            note.trust = Trust::Unproven;
        }
        // Persist the doubt, because the next start may no longer see its cause.
        if note.trust != Trust::Proven {
            note.stage(batch);
        }
        let voting = match (note.trust, start) {
            (Trust::Lost, _) => Voting::No,
            (_, Start::New) => Voting::Yes,
            (_, Start::Clean | Start::Unclean) => Voting::Checking,
        };
        // A store without states has an empty Merkle tree, however the last process ended.
        let tree_start = if saved.has_states { start } else { Start::New };
        let [keys, tombstones, bytes] = note.totals;
        let census =
            saved.census.filter(|census| tree_start == Start::Clean && census.counter == note.counter);
        let cache = Cache::new(config.table_bytes_max / 2, !saved.has_states, partition_of);
        let tree =
            MerkleTree::open(RecordKind::Register, saved.leaves, tree_start, config.is_original, salt, batch);
        Self {
            common: KindState::new(cache, tree, Totals { keys, tombstones, bytes }),
            census: Census::open(census, saved.has_states, batch),
            pages: Pages::new(config.table_bytes_max / 2),
            promises: Promises::new(note.highest),
            epoch: None,
            voting,
            trust: note.trust,
            recoveries: note.recoveries,
            counter: note.counter,
            counter_min: note.counter,
            counter_found: if start == Start::New { None } else { Some(note.counter) },
            has_uncounted_writes: false,
            uncounted_time: std::time::Duration::ZERO,
            is_repaired: false,
            owes_repair: false,
            witnesses: BTreeSet::new(),
            heard: note.heard.into_iter().collect(),
            cached_rows: None,
            is_note_staged: false,
            note_commit: 0,
            has_heard: false,
            must_store_heard: false,
            rewritten: BTreeSet::new(),
            listed: Batch::new(),
            under_way: None,
        }
    }

    pub(super) fn has_staged(&self) -> bool {
        self.has_votes() || self.must_store_heard || !self.listed.is_empty() || !self.pages.staged.is_empty()
    }

    fn has_votes(&self) -> bool {
        self.common.cache.has_staged() || self.is_note_staged
    }

    /// Adds the staged states, the note and the changes of the Merkle tree to a commit.
    pub(super) fn stage(&mut self, has_space: bool, batch: &mut Batch) {
        self.stage_votes(batch);
        let changes = self.under_way.as_ref().map_or(&[][..], |under_way| &under_way.leaves);
        self.common.tree.stage(changes, has_space, batch);
    }

    fn stage_votes(&mut self, batch: &mut Batch) {
        if !self.has_staged() && !self.has_heard {
            return;
        }
        // The counter stands still until other servers have confirmed it. Otherwise a restored disk could catch up with
        // the value that they remember, and hide its rollback.
        let has_votes = self.has_votes() && self.voting == Voting::Yes;
        let counter = self.counter.max(self.counter_min) + u64::from(has_votes);
        let changes = self.common.cache.take_staged();
        let leaves = Vec::with_capacity(changes.len());
        let mut under_way = VoteEffects { totals: self.common.totals, leaves, counts: Vec::new(), counter };
        // These changes come first, because a state that replaces a corruption placeholder removes it from the repair
        // list.
        batch.append(std::mem::take(&mut self.listed));
        batch.append(std::mem::take(&mut self.pages.staged));
        let mut storage_keys = StorageKeys::with_capacity(changes.iter().map(|change| change.key.len()));
        for change in changes {
            let is_rewritten = !self.rewritten.is_empty() && self.rewritten.remove(&change.key[..]);
            let storage_key = storage_keys.make(change.partition, &change.key);
            if let Some(live_bytes) = &mut self.common.live_bytes {
                live_bytes.replace(&storage_key, &change.before, &change.after);
            }
            if let Some(cached_rows) = &mut self.cached_rows {
                cached_rows.replace(&storage_key, &change.before, &change.after);
            }
            under_way.add(storage_key, change, is_rewritten, batch);
        }
        self.note(under_way.counter, under_way.totals).stage(batch);
        self.is_note_staged = false;
        self.has_heard = false;
        self.must_store_heard = false;
        self.under_way = Some(under_way);
    }

    pub(super) fn changes_under_way(&self) -> &[LeafChange] {
        self.under_way.as_ref().map_or(&[], |under_way| &under_way.leaves)
    }

    pub(super) fn finish_commit(&mut self) {
        let Some(VoteEffects { totals, leaves, counts, counter }) = self.under_way.take() else { return };
        for leaf in &leaves {
            self.census.occupancy.committed(&leaf.storage_key);
        }
        for (storage_key, change) in &counts {
            self.census.count(storage_key, *change);
        }
        self.common.finish_commit(totals, leaves);
        self.counter = counter;
    }

    pub(super) fn abandon_commit(&mut self) {
        let leaves = self.under_way.take().map(|under_way| under_way.leaves);
        self.common.abandon_commit(leaves.unwrap_or_default());
    }

    /// Adds what a clean stop saves.
    pub(super) fn close(&mut self, batch: &mut Batch) {
        self.stage_votes(batch);
        // Without registers, the next start needs neither saved leaves nor a census.
        if self.common.totals != Totals::default() {
            self.common.tree.close(batch);
            self.census.stage(self.counter, batch);
        }
    }

    fn note(&self, counter: u64, Totals { keys, tombstones, bytes }: Totals) -> VoteNote {
        VoteNote {
            highest: self.promises.highest(),
            counter,
            heard: self.heard.iter().map(|(disk, count)| (*disk, *count)).collect(),
            trust: self.trust,
            recoveries: self.recoveries,
            totals: [keys, tombstones, bytes],
        }
    }
}

impl VoteEffects {
    fn add(&mut self, storage_key: Bytes, change: Change, is_rewritten: bool, batch: &mut Batch) {
        let Change { before, after, .. } = change;
        let was = Head::trusted(&before);
        let is = Head::trusted(&after);
        // A corruption placeholder says nothing about the bytes on the disk, so the state counts as rewritten.
        let is_rewritten = is_rewritten || was.is_some_and(|head| head.is_damaged);
        let share = |head: Option<Head>, bytes: &Bytes| {
            let paged_len = Accepted::descriptor_in(bytes).map_or(0, |descriptor| descriptor.flat_len);
            let of =
                |head: Head| Totals::of_one(is_counted(head), storage_key.len() + bytes.len() + paged_len);
            head.map(of).unwrap_or_default()
        };
        self.totals.replace(share(was, &before), share(is, &after));
        let gain = i64::from(is.is_some_and(is_counted)) - i64::from(was.is_some_and(is_counted));
        if gain != 0 {
            self.counts.push((storage_key.clone(), gain));
        }
        let change = if is_rewritten {
            // The leaf may not have counted `was`, so it is rebuilt.
            None
        } else {
            Some(digest(&storage_key, was) ^ digest(&storage_key, is))
        };
        self.leaves.push(LeafChange { storage_key: storage_key.clone(), change });
        let was_due = indexed(&storage_key, was);
        let is_due = indexed(&storage_key, is);
        if was_due != is_due || is_rewritten {
            if let Some(entry) = was_due {
                batch.delete(Keyspace::RegistersDue, entry);
            }
            if let Some(entry) = is_due {
                batch.put(Keyspace::RegistersDue, entry, Bytes::new());
            }
        }
        match is {
            Some(_) => batch.put(Keyspace::Registers, storage_key, after),
            None => batch.delete(Keyspace::Registers, storage_key),
        }
    }
}
