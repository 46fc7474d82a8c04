//! Reads fail or bring wrong bytes for a while, although no byte on the disk has changed.

use std::ops::Range;

use bytes::Bytes;
use rustix::io::Errno;

use super::process::{CONFIG, STORE};
use crate::engine::blob_gc::BlobGc;
use crate::file_system::simulated::{BadReads, Disk, SimulatedFileSystem};
use crate::memtable::Memtable;
use crate::workers::Workers;
use crate::{Batch, Contents, Keyspace, StoreError, disk_store};

/// A read fails, or brings wrong bytes.
const BOTH_KINDS: [Option<Errno>; 2] = [Some(Errno::IO), None];

const SHORT: usize = 100;
const LONG: usize = 10_000;

/// A store without threads, whose writes go straight to its engine.
struct Bench {
    fs: SimulatedFileSystem,
    workers: Workers,
    flushes: u64,
}

fn key(number: u8) -> [u8; 2] {
    [0, number]
}

impl Bench {
    fn new() -> Self {
        let fs = SimulatedFileSystem::new(Disk::empty());
        let dir = fs.dir(STORE);
        let workers = Workers::recover(&dir, &*disk_store::claim(&dir).unwrap(), &CONFIG).unwrap();
        Self { fs, workers, flushes: 1 }
    }

    /// Flushes values of this length, each filled with its key's number.
    fn write(&mut self, numbers: Range<u8>, len: usize) {
        let mut batch = Batch::new();
        numbers.for_each(|number| batch.put(Keyspace::Records, key(number).to_vec(), vec![number; len]));
        let mut memtable = Memtable::default();
        memtable.apply(batch);
        self.flushes += 1;
        self.workers.shared.engine.flush(&memtable, self.flushes).unwrap();
    }

    fn get(&self, number: u8) -> Result<Option<Bytes>, StoreError> {
        self.workers.follower.contents.get(Keyspace::Records, &key(number))
    }

    fn spoil(&self, files: &'static str, offsets: Range<u64>, error: Option<Errno>) {
        self.fs.spoil_reads(Some(BadReads { files, offsets, error, count: usize::MAX }));
    }

    fn collect_garbage(&self) {
        self.workers.shared.flusher(BlobGc::with_slack(0)).collect();
    }

    fn files_in(&self, dir: &str) -> usize {
        self.fs.dir(STORE).subdir(dir).names().unwrap().len()
    }

    /// Ends the fault, and checks that it has left no trace.
    fn has_all(&self, numbers: Range<u8>, len: usize) {
        self.fs.spoil_reads(None);
        for number in numbers {
            assert_eq!(self.get(number).unwrap().unwrap(), vec![number; len]);
        }
        self.workers.shared.condition.check().unwrap();
    }
}

#[test]
fn only_what_stays_unreadable_on_a_working_disk_is_corrupt() {
    for (error, len) in BOTH_KINDS.into_iter().flat_map(|error| [(error, SHORT), (error, LONG)]) {
        let mut bench = Bench::new();
        bench.write(0..1, len);
        let files = if len == LONG { "/blobs/" } else { "/tables/" };

        bench.fs.spoil_reads(Some(BadReads { files, offsets: 0..1, error, count: 1 }));
        assert_eq!(bench.get(0).unwrap().unwrap(), vec![0; len], "one bad read");

        bench.spoil("", 0..u64::MAX, error);
        assert!(matches!(bench.get(0), Err(StoreError::Io { .. })), "all reads are bad");

        bench.spoil(files, 0..1, error);
        assert!(matches!(bench.get(0), Err(StoreError::Corrupt { .. })), "one place is bad");
        bench.has_all(0..1, len);
    }
}

#[test]
fn a_compaction_drops_no_block_that_it_could_not_read() {
    for (error, offsets) in BOTH_KINDS.into_iter().flat_map(|error| [(error, 0..1), (error, 0..u64::MAX)]) {
        let mut bench = Bench::new();
        (0..4).for_each(|table| bench.write(table * 10..table * 10 + 10, SHORT));
        bench.spoil("/tables/", offsets, error);
        bench.workers.shared.compactor().merge_due_trees(u64::MAX);
        bench.has_all(0..40, SHORT);

        let mut compactor = bench.workers.shared.compactor();
        assert!(compactor.merge_due_trees(u64::MAX));
        compactor.save();
        assert_eq!(bench.files_in("tables"), 1);
    }
}

#[test]
fn garbage_collection_copies_no_value_that_it_has_misread() {
    for error in BOTH_KINDS {
        let mut bench = Bench::new();
        bench.write(0..100, LONG);
        bench.write(1..100, SHORT);
        bench.spoil("/blobs/", 0..1, error);
        bench.collect_garbage();
        bench.has_all(0..1, LONG);
    }
}

#[test]
fn a_blob_file_without_a_directory_goes_with_its_last_value() {
    let mut bench = Bench::new();
    bench.write(0..100, LONG);
    let directory = 97 * LONG as u64..u64::MAX;
    bench.spoil("/blobs/", directory, None);
    bench.write(1..100, SHORT);
    bench.collect_garbage();
    assert_eq!(bench.get(0).unwrap().unwrap(), vec![0; LONG]);

    bench.write(0..1, SHORT);
    bench.collect_garbage();
    assert_eq!(bench.files_in("blobs"), 0);
}
