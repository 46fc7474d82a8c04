//! This server's copy of the records that it owns, and the records that it keeps for others.
//!
//! ```text
//!   reads ────────> cells (entries in memory) ──miss──> store, on a thread of its own
//!   changes ──────> cells ──staged──> one commit at a time ──> store
//!                     ledgers (totals, hash tree, hints, damage, identity) change in the same commits
//! ```
//! A change is applied at once, and [`commits`] holds back every answer that rests on it until its commit is
//! done. Readers, comparisons and the hash tree use committed entries. Changes, and all steps of forgetting,
//! build on the newest ones.
//!
//! Everything here runs on the server's one thread. The store may sleep, so it works on threads of its own
//! and answers later.
//!
//! - [`reading`] brings entries into memory, where they can be read and changed.
//! - [`many`] and [`listing`] read many entries at once.
//! - [`changes`] applies puts, merges, repairs and steps of forgetting, and [`hint_changes`] those of hints.
//! - [`committing`] writes changes to the store.
//! - [`cache`] keeps entries in memory.
//! - [`ledgers`] are facts about all entries, which change in the same commits.

pub(crate) mod cache;

pub(crate) mod write;

pub(crate) mod group_commit;

pub(crate) mod hints;

pub(crate) mod merkle;

pub(crate) mod corruption;

pub(crate) mod metadata;

pub(crate) mod batch_read;

mod read;

mod loading;

mod listing;

mod tombstone_gc;

#[cfg(test)]
pub(crate) mod tests;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dkvs_auth::Keys;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::merkle::{EntryHash, Node, PartitionSet};
use dkvs_core::ring::position::Partition;
use dkvs_core::tombstone_gc::Watches;
use dkvs_metrics::{Gauge, Level};
use dkvs_proto::message::Refusal;
use dkvs_storage::{Batch, Contents, Durability, Keyspace, ScanLimit, Start, Store, StoreError, Usage};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::cache::Cache;
use self::corruption::Damage;
use self::group_commit::Commits;
use self::hints::{Counted, Hints, Tally};
use self::loading::Loading;
use self::merkle::{LeafChange, MerkleTree};
use self::metadata::identity::{self, Identity};
use self::metadata::in_use::InUse;
use self::metadata::totals::{self, Totals};
use crate::clock::Clock;
use crate::commit_times::CommitTimes;
use crate::disk::hint::Target;
use crate::disk::pages::{self, or_damaged};
use crate::siblings::{SiblingLimits, SiblingWarnings};
use crate::throttle::Pieces;

/// Entries read in one go for the hash tree.
const TREE_PAGE: ScanLimit = ScanLimit { entries_max: 256, bytes_max: 256 << 10 };

/// How long a measurement of the free space is used, and for how many written bytes.
const SPACE_KNOWN_FOR: Duration = Duration::from_secs(1);
const SPACE_KNOWN_BYTES: usize = 16 << 20;

/// Why a replica did not carry out a request.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReplicaError {
    /// Nothing was done.
    #[error("refused: {0:?}")]
    Refused(Refusal),
    /// The store failed. A change may or may not have happened.
    #[error("storage failed: {0}")]
    Storage(#[from] StoreError),
    /// The stored record was damaged, and is not repaired yet. Nothing was done.
    #[error("the stored record is damaged, and not repaired yet")]
    Damaged,
}

impl ReplicaError {
    /// The same error in a message.
    #[must_use]
    pub fn refusal(self) -> Refusal {
        match self {
            Self::Refused(refusal) => refusal,
            Self::Storage(error) => Refusal::Storage(error.to_string()),
            Self::Damaged => Refusal::Damaged,
        }
    }
}

/// The settings of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// How durable every change is before it is answered.
    pub durability: Durability,
    /// Memory for entries.
    pub table_bytes_max: usize,
    /// Bytes of changes that may wait for their commits.
    pub change_bytes_max: usize,
    /// Where the data is, for messages.
    pub data_dir: String,
    /// Bytes that have to be free for clients' values to be accepted.
    pub disk_free_bytes_min: u64,
    /// Bytes of hints kept for one server.
    pub hint_bytes_max: u64,
    /// All other servers of the ring.
    pub others: Vec<Target>,
    /// The limits for the siblings of a key.
    pub siblings: SiblingLimits,
    /// For contexts.
    pub keys: Keys,
    /// How long a message of this server may live.
    pub message_life: Duration,
    /// Keys that this server is given at its start.
    pub given: BTreeSet<Bytes>,
}

/// Everything that changes with commits.
struct State {
    /// Records by their keys.
    records: Cache,
    hints: Hints,
    commits: Commits,
    identity: Identity,
    damage: Damage,
    tree: MerkleTree,
    totals: Totals,
    loading: Loading,
    /// Facts about the server for the next commit.
    notes: Batch,
    /// Bytes of changes that wait for their commits.
    change_bytes: usize,
    /// Records that were forgotten since the start.
    reaped: u64,
    /// The effect of the commit under way on all of this.
    under_way: UnderWay,
}

impl State {
    /// The entries in memory of a keyspace: hints, or else records.
    fn table(&mut self, keyspace: Keyspace) -> &mut Cache {
        if keyspace == Keyspace::Hints { &mut self.hints.cache } else { &mut self.records }
    }

    /// Whether something waits for the next commit.
    fn has_staged(&self) -> bool {
        let has_notes = !self.notes.is_empty();
        self.records.has_staged() || self.hints.cache.has_staged() || self.damage.has_staged() || has_notes
    }

    /// The commit that has all changes so far.
    fn newest_commit(&self) -> u64 {
        self.commits.next() - u64::from(!self.has_staged())
    }
}

/// Changes that take effect when the commit under way is done.
#[derive(Default)]
struct UnderWay {
    totals: Totals,
    leaves: Vec<LeafChange>,
    expiries: Vec<WallMs>,
    reaped: u64,
    change_bytes: usize,
}

/// The space on the disk, as it was measured last.
#[derive(Clone, Copy)]
struct Space {
    free: Option<u64>,
    measured: Instant,
    written: usize,
}

/// This server's records, and those that it keeps for others.
pub struct Replica<T> {
    store: Arc<T>,
    config: ReplicaConfig,
    clock: Rc<Clock>,
    state: RefCell<State>,
    in_use: InUse,
    siblings: SiblingWarnings,
    /// The turns of large background tasks.
    pub pieces: Pieces,
    table_bytes: Gauge,
    change_bytes: Gauge,
    space: Cell<Option<Space>>,
    /// Whether the disk was too full when it was looked at last.
    was_full: Cell<bool>,
    /// A random number in the fingerprints of incomplete entries: no other server has it.
    odd: EntryHash,
    /// No entry of the expiry index has an earlier time.
    pub(crate) next_expiry: Cell<WallMs>,
    /// Measures commits.
    pub commit_times: Arc<CommitTimes>,
    /// Wakes the task that commits: there is a change, or a commit has ended.
    pub(crate) news: Notify,
    /// A record was found damaged.
    pub damage_news: Notify,
    /// Some leaves of the hash tree are not known.
    pub(crate) tree_news: Notify,
}

/// The facts that an earlier run has left in the store.
struct Left {
    identity: Option<(u64, u32)>,
    totals: Totals,
    leaves: Option<Bytes>,
    damaged: u64,
    hints: Counted,
    has_records: bool,
}

impl Left {
    fn read(contents: &dyn Contents) -> Result<Self, StoreError> {
        let meta = |key| or_damaged(contents.get(Keyspace::Meta, key)).map(|found| found.ok().flatten());
        let one = ScanLimit { entries_max: 1, bytes_max: 1 };
        Ok(Self {
            identity: identity::stored(contents)?,
            totals: meta(totals::KEY)?.as_deref().and_then(Totals::decode).unwrap_or_default(),
            leaves: meta(merkle::KEY)?,
            damaged: Damage::count(contents)?,
            hints: Hints::count(contents)?,
            has_records: or_damaged(contents.scan_heads(Keyspace::Records, None, one))?
                .map_or(true, |page| !page.is_empty()),
        })
    }
}

impl<T: Store> Replica<T> {
    /// Opens the records in `store`. `start` says how the last run ended. Changes are committed only while
    /// [`Replica::commit_changes`] runs.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn open(
        store: Arc<T>,
        start: Start,
        config: ReplicaConfig,
        clock: Rc<Clock>,
        mut random: StdRng,
    ) -> Result<Rc<Self>, StoreError> {
        let left = store.read(Left::read).await?;
        let odd = EntryHash::from_bytes(random.random());
        let tree = MerkleTree::new(left.leaves.as_ref(), start, odd);
        let identity = Identity::new(left.identity, start, random);
        let mut batch = Batch::new();
        // The leaves are true only now. The next run must not take them for those of this run.
        batch.delete(Keyspace::Meta, Bytes::from_static(merkle::KEY));
        identity.stage(&mut batch);
        store.commit(batch, Durability::Fsync).await?;

        let Totals { keys, tombstones, bytes } = left.totals;
        let (incarnation, damaged) = (format!("{:016x}", identity.incarnation()), left.damaged);
        match start {
            Start::New | Start::Clean => {
                tracing::info!(?start, incarnation, keys, tombstones, bytes, damaged, "records opened");
            }
            // Operators look for this line after a crash, so it is a warning.
            Start::Unclean => {
                tracing::warn!(?start, incarnation, keys, tombstones, bytes, damaged, "records recovered");
            }
        }
        let state = State {
            records: Cache::new(config.table_bytes_max, !left.has_records),
            hints: Hints::new(left.hints, config.others.clone(), config.hint_bytes_max),
            commits: Commits::new(config.durability),
            identity,
            damage: Damage::new(damaged),
            tree,
            totals: left.totals,
            loading: Loading::default(),
            notes: Batch::new(),
            change_bytes: 0,
            reaped: 0,
            under_way: UnderWay::default(),
        };
        let watches = Watches::new(config.message_life, config.given.clone());
        Ok(Rc::new(Self {
            table_bytes: Gauge::new(config.table_bytes_max),
            change_bytes: Gauge::new(config.change_bytes_max),
            store,
            config,
            clock,
            state: RefCell::new(state),
            in_use: InUse::new(watches),
            siblings: SiblingWarnings::default(),
            pieces: Pieces::default(),
            space: Cell::new(None),
            was_full: Cell::new(false),
            odd,
            next_expiry: Cell::new(0),
            commit_times: Arc::default(),
            news: Notify::new(),
            damage_news: Notify::new(),
            tree_news: Notify::new(),
        }))
    }

    /// The hash of a node over the partitions that two servers share; `None` when a leaf is not known.
    pub fn tree_sum(&self, node: Node, shared: &PartitionSet) -> Option<EntryHash> {
        self.state.borrow().tree.sum(node, shared)
    }

    /// How many partitions are still to be read for the hash tree.
    pub fn tree_unknown_len(&self) -> usize {
        self.state.borrow().tree.unknown_len()
    }

    /// Reads a page of the records that the hash tree does not know. Returns whether there was something to
    /// read.
    pub(crate) async fn read_tree_page(self: &Rc<Self>) -> Result<bool, ReplicaError> {
        let Some(after) = self.state.borrow_mut().tree.begin_page() else { return Ok(false) };
        let read = self.store.read(move |contents| pages::outlines(contents, &after, TREE_PAGE)).await;
        let damaged = self.state.borrow_mut().tree.end_page(read.as_ref().ok());
        damaged.iter().for_each(|place| self.look_for_damage(place));
        read?;
        Ok(true)
    }

    /// Some records of a partition cannot be read: it is compared with other servers.
    pub(crate) fn doubt(&self, partition: Partition) {
        let mut state = self.state.borrow_mut();
        state.tree.doubt(partition);
        if !state.tree.is_known() {
            self.tree_news.notify_one();
        }
    }

    /// How much is held.
    pub fn totals(&self) -> Totals {
        self.state.borrow().totals
    }

    /// Records found damaged since the start, how often one was found again before it was repaired, and those
    /// not repaired yet.
    pub fn damage(&self) -> [u64; 3] {
        let Damage { found, again, waiting, .. } = &self.state.borrow().damage;
        [*found, *again, *waiting]
    }

    /// A page of the places of records that are not repaired yet.
    pub async fn damaged_places(&self, after: Option<Bytes>) -> Result<Vec<Bytes>, StoreError> {
        self.store.read(move |contents| corruption::page(contents, after.as_ref())).await
    }

    /// The servers for which hints are kept.
    pub fn hint_targets(&self) -> Vec<Target> {
        self.state.borrow().hints.targets()
    }

    /// How much is kept for a server.
    pub fn hints_for(&self, target: Target) -> Tally {
        self.state.borrow().hints.tally(target)
    }

    /// Records that were forgotten since the start.
    pub fn reaped(&self) -> u64 {
        self.state.borrow().reaped
    }

    /// How often a change left a key with many siblings.
    pub fn siblings_warned(&self) -> u64 {
        self.siblings.count()
    }

    /// Keys that are in use.
    pub fn in_use(&self) -> &InUse {
        &self.in_use
    }

    /// Why the store refuses all writes, if it does.
    pub fn poisoned(&self) -> Option<Arc<str>> {
        self.store.poisoned()
    }

    /// How full the table of entries is, and the room for changes that wait for their commits.
    pub fn levels(&self) -> [Level; 2] {
        [self.table_bytes.level("table_bytes"), self.change_bytes.level("change_bytes")]
    }

    /// The expiry index has an entry of this time.
    pub(crate) fn expires_at(&self, time: WallMs) {
        self.next_expiry.set(self.next_expiry.get().min(time));
    }

    fn changed(&self) {
        self.news.notify_one();
    }

    /// Bytes that can be stored before puts are refused.
    pub fn usable_bytes(&self) -> Option<u64> {
        Some(self.free_space()?.saturating_sub(self.free_space_needed()))
    }

    /// The free space that puts need: the configured minimum, and what flushes and compactions may take.
    pub fn free_space_needed(&self) -> u64 {
        let reserved = self.store.usage().map_or(0, |usage| usage.reserved_bytes.load(Ordering::Relaxed));
        match self.config.disk_free_bytes_min {
            0 => 0,
            min => min.saturating_add(reserved),
        }
    }

    /// The store's numbers, if it has a disk.
    pub fn usage(&self) -> Option<Arc<Usage>> {
        self.store.usage().cloned()
    }

    /// The free space on the disk, measured now and then.
    pub fn free_space(&self) -> Option<u64> {
        let space = self.space();
        self.space.set(Some(space));
        space.free
    }

    /// As [`Replica::free_space`], for an observer: the next write does not rely on this measurement.
    pub fn peek_free_space(&self) -> Option<u64> {
        self.space().free
    }

    fn space(&self) -> Space {
        // A file system that holds up a commit may hold up this question too, and with it the server's thread.
        let is_slow = || self.commit_times.age() >= SPACE_KNOWN_FOR;
        let known = self.space.get().filter(|space| {
            space.measured.elapsed() < SPACE_KNOWN_FOR && space.written < SPACE_KNOWN_BYTES || is_slow()
        });
        known.unwrap_or_else(|| Space { free: self.store.free_bytes(), measured: Instant::now(), written: 0 })
    }
}
