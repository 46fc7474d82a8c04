//! Stories of one replica on a disk that fails, delays and crashes.

mod bad_disks;

mod change_log;

mod commits;

mod corruption;

mod tombstone_gc;

mod hints;

mod long_values;

mod merkle;

mod page_cache;

mod page_permits;

mod runs;

use std::ops::Deref;

use dkvs_auth::Keys;
use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::{Body, OpId, Record, Write};
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::ring::servers::ServerName;
use dkvs_fake_disk::{Disk, FakeStore};
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::replica::Cause;
use dkvs_proto::message::{self};
use rand::SeedableRng;
use tokio::runtime::Builder;
use tokio::task::{AbortHandle, LocalSet, spawn_local};
use tokio::time::sleep;

use super::durability::WriteOptions;
use super::quorum_keys::merge::Merged;
use super::quorum_keys::write::{ClientWrite, Made};
use super::*;
use crate::disk::entry::Stored;
use crate::disk::hint::{self, Hint};
use crate::disk::scan;

pub(crate) const KEY: Bytes = Bytes::from_static(b"k");

const MESSAGE_LIFE: Duration = Duration::from_secs(1);

/// Longer than any operation on a healthy disk.
const A_WHILE: Duration = Duration::from_millis(20);

/// A client's put that is as durable as the server's own level.
pub(crate) const PUT: WriteOptions = WriteOptions { cause: Cause::Put, ..WriteOptions::BACKGROUND };

/// Plays a story as a server does: on one thread, in simulated time.
pub(crate) fn play(story: impl Future<Output = ()>) {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    LocalSet::new().block_on(&runtime.expect("a runtime"), story);
}

/// One run of a replica with its commit task. Dropping it simulates a process crash.
pub(crate) struct Life {
    pub(crate) replica: Rc<Replica>,
    start: Start,
    commits: AbortHandle,
}

impl Deref for Life {
    type Target = Rc<Replica>;

    fn deref(&self) -> &Self::Target {
        &self.replica
    }
}

impl Drop for Life {
    fn drop(&mut self) {
        self.commits.abort();
    }
}

/// Flips bits of a key's record. Returns whether there is one.
pub(crate) fn flip_record(disk: &Disk, key: &[u8]) -> bool {
    let storage_key = (Keyspace::Records, crate::disk::storage_key_of(key));
    let mut platter = disk.lock();
    let has_record = platter.visible.contains_key(&storage_key);
    if has_record {
        platter.flip(&storage_key);
    }
    has_record
}

pub(crate) async fn open(disk: &Disk) -> Life {
    open_with(disk, |_| {}).await
}

/// Opens the disk as a copy of a data directory, so that the Merkle tree has to be rebuilt.
async fn open_copy(disk: &Disk) -> Life {
    open_with(disk, |config| config.is_original = false).await
}

thread_local! {
    /// Every start needs a seed of its own.
    static SEED: Cell<u64> = const { Cell::new(0) };
}

pub(crate) async fn open_with(disk: &Disk, change: impl FnOnce(&mut ReplicaConfig)) -> Life {
    disk.resolve_failed_commit();
    let was_closed = disk.lock().is_closed;
    disk.lock().is_clean = was_closed;
    let (store, start) = FakeStore::open(disk);
    let mut config = ReplicaConfig {
        change_log_len_max: 4_096,
        durability: Durability::Memory,
        table_bytes_max: 1 << 20,
        change_bytes_max: 1 << 20,
        data_dir: String::new(),
        disk_free_bytes_min: 0,
        hint_bytes_max: 1 << 20,
        others: vec![target(1), target(2)],
        siblings: SiblingLimits::default(),
        keys: Keys::open(),
        message_life: MESSAGE_LIFE,
        is_original: true,
        given: BTreeSet::new(),
    };
    change(&mut config);
    let clock = Rc::new(Clock::new(Arc::new(|| 1_000), 1_000));
    let random = StdRng::seed_from_u64(SEED.replace(SEED.get() + 1));
    let replica =
        Replica::open(DynStore::from(store), start, config, clock, random).await.expect("a disk in order");
    let commits = spawn_local(replica.clone().commit_changes()).abort_handle();
    Life { replica, start, commits }
}

impl Life {
    /// Makes the event of a put. Its commit is not done yet.
    fn begin_put(&self, sequence: u64, body: Body) -> Result<Made, ReplicaError> {
        self.put(&KEY, client_write(sequence, body), PUT, &Lease::unlimited())
    }

    pub(crate) async fn has_put(&self, sequence: u64, body: Body) -> Made {
        self.load(&KEY).await.unwrap();
        let made = self.begin_put(sequence, body).unwrap();
        self.done(made.commit).await.unwrap();
        made
    }

    async fn has_merged(&self, record: &Record) -> Merged {
        self.load(&KEY).await.unwrap();
        let merged = self.merge(&KEY, record, WriteOptions::BACKGROUND, &Lease::unlimited()).unwrap();
        self.done(merged.commit).await.unwrap();
        merged
    }

    /// The committed record of the key.
    async fn record(&self) -> Record {
        self.fetch(&KEY).await.unwrap().entry().record
    }

    /// The values that readers find.
    async fn shown(&self) -> Vec<Body> {
        self.record().await.values(0).into_iter().map(|sibling| sibling.write.body.clone()).collect()
    }

    /// The storage keys in the tombstone index.
    async fn tombstones(&self) -> Vec<Bytes> {
        let all = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        let page = self.read(move |contents| scan::page(contents, Keyspace::Tombstones, None, all)).await;
        page.unwrap().entries.into_iter().map(|(storage_key, _)| storage_key).collect()
    }
}

pub(crate) fn client_write(sequence: u64, body: Body) -> ClientWrite {
    ClientWrite { op: op(sequence), body, context: None, expires: None, written: None }
}

fn op(sequence: u64) -> OpId {
    OpId { client: 1, sequence }
}

pub(crate) fn value(text: &'static str) -> Body {
    Body::Value(text.into())
}

fn target(port: u16) -> Target {
    Target::of(&ServerName::new("127.0.0.1", port).unwrap())
}

/// The record of another server that knows of nothing but this value.
fn from_elsewhere(sequence: u64, body: Body) -> Record {
    let dot = Dot { actor: Actor { incarnation: sequence, epoch: 1 }, counter: 1 };
    let mut record = Record::new();
    let write = Write { op: op(sequence), hlc: Hlc::default(), expires: None, body };
    record.event(&VersionVector::new(), dot, write);
    record
}

pub(crate) fn read_record(bytes: &Bytes) -> Record {
    dkvs_proto::record::decode(bytes).unwrap()
}

fn is_overloaded(error: ReplicaError) -> bool {
    matches!(error, ReplicaError::Refused(Refusal::Overloaded))
}
