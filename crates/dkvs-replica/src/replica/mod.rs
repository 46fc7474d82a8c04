//! The replica: this server's records and hints.
//!
//! ```text
//!   reads ───> cache ──miss──> store
//!   writes ──> cache ──staged──> group commit ──> store
//!              totals, Merkle tree, hints and repair list change with the same commits
//! ```
//! A write is applied to the cache at once, where it is *staged* for the next commit, and [`group_commit`] holds its
//! reply until the commit is done. Readers and anti-entropy see committed entries. Writes and tombstone GC build on the
//! newest ones.
//!
//! Everything here runs on the event loop. Syncs, and reads that need the disk, run on the store's threads. The *repair
//! list* has the records that were found corrupt. A *note* is a named item of server metadata.
//!
//! - [`quorum_keys`] and [`registers`] change the two kinds of records. Each has its own [`kind_state`], and they
//!   share the commits.
//! - [`kinds`] dispatches from code that serves both kinds to the right one.
//! - [`mod@read`], [`read_now`] and [`loading`] fill the [`cache`]; [`batch_read`] scans the store.
//! - [`runs`] reads and changes whole ranges, for all work on many keys.
//! - [`admission`] may refuse a write, and [`durability`] names the commit that its reply waits for.
//! - [`hints`], [`merkle`], [`corruption`], [`change_log`] and [`metadata`] hold the remaining state.

pub(crate) mod quorum_keys;

pub(crate) mod registers;

mod kind_state;

mod kinds;

pub(crate) mod cache;

pub(crate) mod eviction;

mod admission;

pub(crate) mod durability;

pub(crate) mod group_commit;

pub(crate) mod hints;

pub(crate) mod merkle;

pub(crate) mod corruption;

mod change_log;

pub(crate) mod metadata;

pub(crate) mod batch_read;

mod read;

mod read_now;

mod loading;

pub(crate) mod listing_page;

mod listed_names;

pub(crate) mod runs;

mod free_space;

mod keep_up;

mod error;

#[cfg(test)]
pub(crate) mod tests;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkvs_auth::Keys;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::merkle::{EntryHash, Node, PartitionSet};
use dkvs_core::ring::position::Partition;
use dkvs_metrics::{Budget, Gauge, Level};
use dkvs_storage::{Batch, Contents, Durability, DynStore, Keyspace, ScanLimit, Start, StoreError};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::{Notify, Semaphore};

use self::change_log::ChangeLog;
use self::corruption::RepairList;
pub use self::error::ReplicaError;
use self::free_space::Space;
use self::group_commit::{CommitObserver, Commits};
use self::hints::{Counted, Hints, Tally};
use self::keep_up::Credit;
use self::loading::Loading;
use self::merkle::saved::SavedLeaves;
use self::metadata::identity::Identity;
use self::metadata::in_use::InUse;
use self::metadata::totals::{self, Totals};
use self::quorum_keys::{QuorumKeys, SavedQuorumKeys};
use self::registers::{Registers, SavedRegisters};
use crate::clock::Clock;
use crate::commit_times::CommitTimes;
use crate::disk::hint::Target;
use crate::disk::scan::or_corrupt;
use crate::kind::RecordKind;
use crate::siblings::{SiblingLimits, SiblingWarnings};
use crate::throttle::Pieces;

/// The page size of a Merkle rebuild.
const TREE_PAGE: ScanLimit = ScanLimit { entries_max: 256, bytes_max: 256 << 10 };

/// The most concurrent reads of all *sweeps*, the garbage collections of large collections, together. Each read
/// occupies a thread, which has its own heap and competes with the event loop.
const SWEEP_READS_MAX: usize = 2;

/// The settings of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// How many changes the log for read barriers holds.
    pub change_log_len_max: usize,
    /// The durability of every write before its acknowledgement.
    pub durability: Durability,
    /// The capacity of the record cache.
    pub table_bytes_max: usize,
    /// The budget for uncommitted writes.
    pub change_bytes_max: usize,
    /// The data directory, for error messages.
    pub data_dir: String,
    /// The free space below which puts are refused.
    pub disk_free_bytes_min: u64,
    /// The hint budget per target.
    pub hint_bytes_max: u64,
    /// All other servers of the ring.
    pub others: Vec<Target>,
    /// The limits for the siblings of a key.
    pub siblings: SiblingLimits,
    /// The keys that encode contexts.
    pub keys: Keys,
    /// The maximum lifetime of this server's messages.
    pub message_life: Duration,
    /// The keys given on the server's command line. GC never collects their tombstones.
    pub given: BTreeSet<Bytes>,
    /// Whether the store is provably the same one that the last process used, and not a copy.
    pub is_original: bool,
}

/// Everything that changes with commits.
struct ReplicaState {
    quorum_keys: QuorumKeys,
    registers: Registers,
    hints: Hints,
    commits: Commits,
    identity: Identity,
    corruption: RepairList,
    change_log: ChangeLog,
    loading: Loading,
    /// Metadata writes for the next commit.
    notes: Batch,
    /// Encoded notes that a clean stop saves, by their names.
    closing_notes: BTreeMap<&'static [u8], Vec<u8>>,
    /// Bytes of staged writes.
    change_bytes: usize,
    /// Bytes of the writes in the commit in flight.
    change_bytes_under_way: usize,
}

impl ReplicaState {
    fn has_staged(&self) -> bool {
        self.quorum_keys.has_staged()
            || self.registers.has_staged()
            || self.hints.cache.has_staged()
            || self.corruption.has_staged()
            || !self.notes.is_empty()
            || RecordKind::ALL.into_iter().any(|kind| self.of(kind).tree.has_staged())
    }

    /// Bytes of all writes that are staged or in flight.
    fn uncommitted_bytes(&self) -> usize {
        self.change_bytes + self.change_bytes_under_way
    }

    /// Bytes that the uncommitted writes will free. They stay in memory until then, because readers still see them.
    fn replaced_bytes(&self) -> usize {
        RecordKind::ALL.into_iter().map(|kind| self.of(kind).cache.replaced_len()).sum()
    }

    /// Bytes that count against the budget for commits.
    fn held_bytes(&self) -> usize {
        self.uncommitted_bytes() + self.replaced_bytes()
    }

    /// Chooses the next page of the scan that serves the Merkle rebuild and the *census*, which counts the registers of
    /// each database. Registers come first, because their listings are slow without the census.
    fn begin_tree_page(&mut self) -> Option<(RecordKind, Bytes)> {
        let begin = |kind| Some((kind, self.of_mut(kind).tree.begin_page()?));
        let rebuild = RecordKind::ALL.into_iter().rev().find_map(begin);
        let census = &mut self.registers.census;
        let (kind, after) = rebuild.or_else(|| Some((RecordKind::Register, census.position()?)))?;
        census.begin_page(kind, &after);
        Some((kind, after))
    }

    /// The commit that has all changes so far.
    fn newest_commit(&self) -> u64 {
        self.commits.next() - u64::from(!self.has_staged())
    }
}

/// This server's records and hints.
pub struct Replica {
    store: DynStore,
    config: ReplicaConfig,
    pub(crate) clock: Rc<Clock>,
    state: RefCell<ReplicaState>,
    observer: RefCell<Option<Weak<dyn CommitObserver>>>,
    in_use: InUse,
    siblings: SiblingWarnings,
    /// The throttle for large background tasks, which runs them in small pieces.
    pub pieces: Pieces,
    sweep_reads: Semaphore,
    /// The budget of [`Replica::fetch_in_turn`].
    fetched_bytes: Budget,
    credit: Credit,
    table_bytes: Gauge,
    change_bytes: Gauge,
    space: Cell<Option<Space>>,
    /// Whether the last check found the disk full.
    was_full: Cell<bool>,
    /// The random salt in the digests of incomplete entries.
    salt: EntryHash,
    /// No entry of the expiry index has an earlier time.
    pub(crate) next_expiry: Cell<WallMs>,
    /// Commit metrics.
    pub commit_times: Arc<CommitTimes>,
    /// The quorum keys and registers that this server has removed or replaced after they had expired.
    pub expired_keys: Arc<AtomicU64>,
    /// Wakes the commit task.
    pub(crate) news: Notify,
    /// Signals that a corrupt record was found.
    pub damage_news: Notify,
    /// Signals that a corrupt register was found.
    pub register_damage_news: Notify,
    /// Signals that some Merkle leaves are unknown.
    pub(crate) tree_news: Notify,
}

/// The metadata that was stored before this start.
struct SavedMetadata {
    quorum_keys: SavedQuorumKeys,
    registers: SavedRegisters,
    corrupt: u64,
    hints: Counted,
}

impl SavedMetadata {
    fn read(contents: &dyn Contents) -> Result<Self, StoreError> {
        let meta =
            |key: &[u8]| or_corrupt(contents.get(Keyspace::Meta, key)).map(|found| found.ok().flatten());
        let one = ScanLimit { entries_max: 1, bytes_max: 1 };
        let totals = meta(totals::KEY)?.as_deref().and_then(Totals::decode).unwrap_or_default();
        let leaves = SavedLeaves::read(contents, RecordKind::QuorumKey)?;
        let registers = SavedRegisters::read(contents)?;
        let corrupt = RepairList::count(contents)?;
        let hints = Hints::count(contents)?;
        let first = or_corrupt(contents.scan_heads(Keyspace::Records, None, one))?;
        // An unreadable record still means that the store is not empty.
        let has_records = first.map_or(true, |page| !page.is_empty());
        let quorum_keys = SavedQuorumKeys { totals, leaves, has_records };
        Ok(Self { quorum_keys, registers, corrupt, hints })
    }
}

impl Replica {
    /// Opens the records in `store`. `start` says how the last process ended. Changes are committed only while
    /// [`Replica::commit_changes`] runs.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn open(
        store: DynStore,
        start: Start,
        config: ReplicaConfig,
        clock: Rc<Clock>,
        mut random: StdRng,
    ) -> Result<Rc<Self>, StoreError> {
        let saved = store.read(SavedMetadata::read).await?;
        let salt = EntryHash::from_bytes(random.random());
        let mut batch = Batch::new();
        let registers = Registers::open(saved.registers, start, &config, salt, &mut batch);
        let quorum_keys = QuorumKeys::open(saved.quorum_keys, start, &config, salt, &mut batch);
        let identity = Identity::new(random);
        store.commit(batch, Durability::Fsync).await?;

        let Totals { keys, tombstones, bytes } = quorum_keys.common.totals;
        let incarnation = format!("{:016x}", identity.incarnation());
        // The log field must keep this name, because programs parse it.
        let damaged = saved.corrupt;
        match start {
            Start::New | Start::Clean => {
                tracing::info!(?start, incarnation, keys, tombstones, bytes, damaged, "records opened");
            }
            // Operators look for this line after a crash, so it is a warning.
            Start::Unclean => {
                tracing::warn!(?start, incarnation, keys, tombstones, bytes, damaged, "records recovered");
            }
        }
        let state = ReplicaState {
            quorum_keys,
            hints: Hints::new(saved.hints, config.others.clone(), config.hint_bytes_max),
            registers,
            commits: Commits::new(config.durability),
            identity,
            corruption: RepairList::new(damaged),
            change_log: ChangeLog::new(salt, config.keys.contexts(), config.change_log_len_max),
            loading: Loading::new(),
            notes: Batch::new(),
            closing_notes: BTreeMap::new(),
            change_bytes: 0,
            change_bytes_under_way: 0,
        };
        Ok(Rc::new(Self {
            table_bytes: Gauge::new(config.table_bytes_max),
            change_bytes: Gauge::new(config.change_bytes_max),
            credit: Credit::new(config.others.len() + 1),
            store,
            fetched_bytes: Budget::new(config.change_bytes_max),
            in_use: InUse::new(config.message_life, config.given.clone()),
            config,
            clock,
            state: RefCell::new(state),
            observer: RefCell::default(),
            siblings: SiblingWarnings::default(),
            pieces: Pieces::default(),
            sweep_reads: Semaphore::new(SWEEP_READS_MAX),
            space: Cell::new(None),
            was_full: Cell::new(false),
            salt,
            next_expiry: Cell::new(0),
            commit_times: Arc::default(),
            expired_keys: Arc::default(),
            news: Notify::new(),
            damage_news: Notify::new(),
            register_damage_news: Notify::new(),
            tree_news: Notify::new(),
        }))
    }

    /// The hash of a node over the partitions that two servers share; `None` when a leaf is not known.
    pub fn tree_sum(&self, kind: RecordKind, node: Node, shared: &PartitionSet) -> Option<EntryHash> {
        self.state.borrow().of(kind).tree.sum(node, shared)
    }

    /// How many Merkle leaves of the quorum keys await a rebuild.
    pub fn tree_unknown_len(&self) -> usize {
        self.state.borrow().quorum_keys.common.tree.unknown_len()
    }

    /// Runs one page of the Merkle rebuild and of the registers' census. Returns `false` if both were complete.
    pub(crate) async fn read_tree_page(self: &Rc<Self>) -> Result<bool, ReplicaError> {
        let Some((kind, after)) = self.state.borrow_mut().begin_tree_page() else { return Ok(false) };
        let read = self.store.read(move |contents| {
            let page = kind.outlines(contents, &after, TREE_PAGE)?;
            let gap = page.gap(contents, kind.keyspace(), &after)?;
            Ok((page, gap))
        });
        let read = read.await;
        let corrupt = {
            let state = &mut *self.state.borrow_mut();
            // The census and the tree ignore a page that they have not begun.
            state.registers.census.end_page(read.as_ref().ok().map(|(page, _)| page));
            match &read {
                Ok((page, Some(gap))) => {
                    state.registers.census.skip(kind, gap);
                    state.of_mut(kind).tree.end_page_at(page, gap.clone())
                }
                Ok((page, None)) => state.of_mut(kind).tree.end_page(Some(page)),
                Err(_) => state.of_mut(kind).tree.end_page(None),
            }
        };
        for storage_key in &corrupt {
            self.handle_corrupt(kind, storage_key);
        }
        if self.state.borrow().of(kind).tree.has_staged() {
            self.wake_commit_task();
        }
        read?;
        Ok(true)
    }

    /// Rebuilds the leaf of a partition with unreadable records, so that anti-entropy repairs it.
    pub(crate) fn invalidate(&self, kind: RecordKind, partition: Partition) {
        let mut state = self.state.borrow_mut();
        state.of_mut(kind).tree.invalidate(partition);
        if !state.of(kind).tree.is_known() {
            self.tree_news.notify_one();
        }
    }

    /// The partition of a quorum key. If the key is cached, this avoids hashing it.
    pub fn partition_of(&self, key: &[u8]) -> Partition {
        self.state.borrow_mut().quorum_keys.common.cache.partition_of(key)
    }

    /// Like [`Replica::partition_of`], but for the register with this name.
    pub fn partition_of_register(&self, name: &[u8]) -> Partition {
        self.state.borrow_mut().registers.common.cache.partition_of(name)
    }

    /// The committed key and byte counts of the quorum keys.
    pub fn totals(&self) -> Totals {
        self.totals_of(RecordKind::QuorumKey)
    }

    /// Corruption counters: records found since startup, repeat findings before a repair, and pending repairs.
    pub fn damage(&self) -> [u64; 3] {
        let RepairList { found, again, waiting, .. } = &self.state.borrow().corruption;
        [*found, *again, *waiting]
    }

    /// The corrupt registers that wait for repair.
    pub fn damaged_registers(&self) -> u64 {
        self.state.borrow().corruption.registers_waiting
    }

    /// A page of the repair list, as storage keys.
    pub async fn repair_list(&self, after: Option<Bytes>) -> Result<Vec<Bytes>, StoreError> {
        self.store.read(move |contents| corruption::page(contents, after.as_ref())).await
    }

    /// The servers for which hints are kept.
    pub fn hint_targets(&self) -> Vec<Target> {
        self.state.borrow().hints.targets()
    }

    /// The hints stored for a target.
    pub fn hints_for(&self, target: Target) -> Tally {
        self.state.borrow().hints.tally(target)
    }

    /// Adds to [`Self::expired_keys`]. Only one owner of the key may do so.
    pub fn count_expired_key(&self) {
        self.expired_keys.fetch_add(1, Ordering::Relaxed);
    }

    /// Records removed since startup, by tombstone GC or cleanup.
    pub fn reaped(&self) -> u64 {
        self.state.borrow().quorum_keys.reaped
    }

    /// How often a write has left a key with enough siblings for a warning.
    pub fn siblings_warned(&self) -> u64 {
        self.siblings.count()
    }

    /// The keys that operations are using, or that tombstone GC watches.
    pub fn in_use(&self) -> &InUse {
        &self.in_use
    }

    /// Why the store refuses all writes, if it does.
    pub fn poisoned(&self) -> Option<Arc<str>> {
        self.store.poisoned()
    }

    /// Why writes are refused for now, if flushes keep failing.
    pub fn stalled_by(&self) -> Option<StoreError> {
        self.store.stalled_by()
    }

    /// The gauges of the record cache and of uncommitted writes.
    pub fn levels(&self) -> [Level; 2] {
        [self.table_bytes.level("table_bytes"), self.change_bytes.level("change_bytes")]
    }

    /// Notes that the expiry index has an entry at `time`.
    pub(crate) fn note_expiry(&self, time: WallMs) {
        self.next_expiry.set(self.next_expiry.get().min(time));
    }

    /// Divides the cache's capacity between quorum keys and registers, after subtracting what cached pages use, which
    /// is up to half.
    fn balance(&self, ReplicaState { quorum_keys, registers, .. }: &mut ReplicaState) {
        let capacity = self.config.table_bytes_max.saturating_sub(registers.pages.cache.used_len());
        quorum_keys.common.cache.share(&mut registers.common.cache, capacity);
    }

    fn wake_commit_task(&self) {
        self.news.notify_one();
    }
}
