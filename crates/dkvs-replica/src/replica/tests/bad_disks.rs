//! Random disk faults on one replica. An acknowledged write is read back or reported as corrupt. The metadata is exact
//! whenever no commit is in flight.

use std::collections::BTreeMap;

use dkvs_core::merkle::Leaves;
use dkvs_fake_disk::DiskConditions;

use super::*;
use crate::disk::partition_at;

const SEEDS: u64 = 100;
const OPERATIONS: u64 = 120;
const KEYS: u64 = 4;

/// The values that a key may have.
#[derive(Debug, Default)]
struct Expected {
    /// The last acknowledged one; `None` if the key was deleted or never written.
    acknowledged: Option<Bytes>,
    /// Written since then, with an unknown outcome.
    unknown: Vec<Option<Bytes>>,
    is_damaged: bool,
}

struct BadDiskRun {
    seed: u64,
    disk: Disk,
    random: StdRng,
    life: Life,
    durability: Durability,
    table_bytes_max: usize,
    /// Whether bits of records flip.
    rots: bool,
    sequence: u64,
    expected: BTreeMap<Bytes, Expected>,
}

impl BadDiskRun {
    async fn start(seed: u64) -> Self {
        let disk = Disk::new(seed);
        let mut random = StdRng::seed_from_u64(!seed);
        let durability =
            [Durability::Fsync, Durability::Interval, Durability::Memory][random.random_range(0..3)];
        let table_bytes_max = [0, 500, 1 << 20][random.random_range(0..3)];
        let rots = random.random_bool(0.5);
        let life = Self::open(&disk, durability, table_bytes_max).await;
        let (sequence, expected) = Default::default();
        Self { seed, disk, random, life, durability, table_bytes_max, rots, sequence, expected }
    }

    async fn open(disk: &Disk, durability: Durability, table_bytes_max: usize) -> Life {
        let change = |config: &mut ReplicaConfig| {
            (config.durability, config.table_bytes_max) = (durability, table_bytes_max);
        };
        open_with(disk, change).await
    }

    fn key(&mut self) -> Bytes {
        format!("key-{}", self.random.random_range(0..KEYS)).into()
    }

    /// Writes some values, mostly while other commits are in flight.
    async fn write(&mut self) {
        let mut writes = Vec::new();
        for _ in 0..self.random.random_range(1..5) {
            let key = self.key();
            self.sequence += 1;
            let value = self.random.random_bool(0.8).then(|| Bytes::from(format!("value {}", self.sequence)));
            // Until the event is made, an error means that nothing has happened.
            if self.life.load(&key).await.is_ok() {
                let body = value.clone().map_or(Body::Tombstone, Body::Value);
                let write = client_write(self.sequence, body);
                if let Ok(made) = self.life.put(&key, write, PUT, &Lease::unlimited()) {
                    writes.push((key, value, made.commit));
                }
            }
            sleep(Duration::from_millis(self.random.random_range(0..3))).await;
        }
        for (key, value, commit) in writes {
            let is_done = self.life.done(commit).await.is_ok();
            let expected = self.expected.entry(key).or_default();
            if is_done {
                (expected.acknowledged, expected.unknown) = (value, Vec::new());
            } else {
                expected.unknown.push(value);
            }
        }
    }

    /// Reads every key. A corrupt one stays corrupt, because there is no peer to repair it from.
    async fn check_values(&self) {
        for (key, expected) in &self.expected {
            // The disk may not answer at the moment.
            let Ok(stored) = self.life.fetch(key).await else { continue };
            let (seed, entry) = (self.seed, stored.entry());
            if entry.is_incomplete {
                assert!(expected.is_damaged, "seed {seed}: {key:?} reads as corrupt, but was not");
                continue;
            }
            let found = entry.record.winner(0).and_then(|sibling| sibling.write.body.value().cloned());
            let is_known = found == expected.acknowledged || expected.unknown.contains(&found);
            assert!(is_known, "seed {seed}: {key:?} is {found:?}, not {expected:?}");
        }
    }

    /// Checks the totals, the Merkle tree and the tombstone index against the records on disk.
    async fn check_metadata(&self) {
        while self.life.read_tree_page().await.unwrap() {}
        let all = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        let page = self.life.read(move |contents| scan::page(contents, Keyspace::Records, None, all)).await;
        let (mut totals, mut leaves, mut tombstones) = (Totals::default(), Leaves::empty(), Vec::new());
        for (storage_key, bytes) in page.unwrap().entries {
            let stored = Stored::read(bytes).unwrap();
            totals.replace(Totals::default(), Totals::of(&storage_key, &stored));
            leaves.add(partition_at(&storage_key), stored.fingerprint());
            if stored.is_deleted() {
                tombstones.push(storage_key);
            }
        }
        let all = PartitionSet::of(|_| true);
        let (seed, sum) = (self.seed, leaves.sum(Node::ROOT, &all));
        assert_eq!(
            (self.life.totals(), self.life.tree_sum(RecordKind::QuorumKey, Node::ROOT, &all)),
            (totals, sum),
            "seed {seed}"
        );
        assert_eq!(self.life.tombstones().await, tombstones, "seed {seed}");
    }

    async fn check(&self) {
        self.check_values().await;
        if !self.rots {
            let fault = Cell::new(0.0);
            self.disk.set(|disk| fault.set(std::mem::take(&mut disk.read_fault)));
            self.check_metadata().await;
            self.disk.set(|disk| disk.read_fault = fault.get());
        }
    }

    /// Restarts the server after a clean stop, a crash or a power cut.
    async fn end(&mut self) {
        self.disk.set(|disk| *disk = DiskConditions::healthy());
        let stops_in_order = self.random.random_bool(0.3) && self.life.close().await.is_ok();
        if !stops_in_order && self.durability == Durability::Fsync && self.random.random_bool(0.5) {
            // A power cut may also undo bits that have flipped since the last sync.
            self.disk.cut_power(0, true);
        }
        self.life = Self::open(&self.disk, self.durability, self.table_bytes_max).await;
    }

    async fn random_operation(&mut self) {
        match self.random.random_range(0..20) {
            0 => self.end().await,
            1 => {
                let faults = (self.random.random_range(0.0..0.2), self.random.random_range(0.0..0.1));
                self.disk.set(|disk| (disk.read_fault, disk.write_fault) = faults);
            }
            2 => {
                let free = [0, 1 << 19, u64::MAX][self.random.random_range(0..3)];
                self.disk.set(|disk| disk.free = free);
            }
            3 if self.rots => {
                let key = self.key();
                if flip_record(&self.disk, &key) {
                    self.expected.entry(key).or_default().is_damaged = true;
                }
            }
            4..=7 => self.check().await,
            _ => self.write().await,
        }
    }
}

#[test]
fn acknowledged_writes_are_read_back_or_reported_as_damaged() {
    play(async {
        let mut corrupt = 0;
        for seed in 0..SEEDS {
            let mut run = BadDiskRun::start(seed).await;
            for _ in 0..OPERATIONS {
                run.random_operation().await;
            }
            run.end().await;
            run.check().await;
            for key in run.expected.keys() {
                corrupt += u64::from(run.life.fetch(key).await.is_ok_and(|stored| stored.is_incomplete()));
            }
        }
        assert!(corrupt > 100, "{corrupt}");
    });
}
