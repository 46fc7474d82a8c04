//! Cuts the power at each file operation of a seeded workload, and fails each operation once.
//!
//! The store runs on a [simulated file system](crate::file_system::simulated), which records each change of the disk.
//! So one run gives the disk at every moment, and each power cut boots a new [machine] on an image of it. Reads change
//! nothing, so a cut after each change is a cut at each operation.
//!
//! A failure names its seed. `DKVS_STORAGE_SEEDS=100` runs the seeds 0 to 99.

mod machine;

mod process;

mod model;

mod bad_reads;

use std::collections::BTreeSet;
use std::ops::Range;

use rustix::io::Errno;

use self::machine::{Machine, Unsynced};
use self::process::{CONFIG, STORE};
use crate::{Batch, DiskStore, Durability, Keyspace, Store, disk_store};

/// The number of processes in a workload, and the number of actions of each.
const PROCESSES: usize = 5;
const ACTIONS: usize = 40;

/// The actions of the process that runs after a fault, to show that the store works again.
const ACTIONS_AFTERWARDS: usize = 10;

const ALL_CUTS: &[Unsynced] = &[Unsynced::Lost, Unsynced::Torn, Unsynced::Torn];

/// What the workloads must reach, so that a change of parameters cannot silently make the tests easy.
const PATHS: [&str; 9] = [
    "WAL rotation",
    "flush",
    "compaction",
    "blob file",
    "blob GC",
    "manifest replacement",
    "removal of a table",
    "removal of a blob file",
    "rewrite of a segment",
];

fn seeds(default: u64) -> Range<u64> {
    0..std::env::var("DKVS_STORAGE_SEEDS").map_or(default, |count| count.parse().unwrap())
}

fn run_workload(seed: u64) -> Machine {
    let mut machine = Machine::new(seed);
    (0..PROCESSES).for_each(|_| machine.run_process(ACTIONS));
    machine
}

fn paths_reached(machine: &Machine) -> BTreeSet<&'static str> {
    let mut reached: BTreeSet<_> = machine.work.keys().copied().collect();
    for event in machine.fs.events() {
        let path = event.path.to_string_lossy();
        reached.insert(match event.verb {
            "open" if path.ends_with(".log") && !path.ends_with("/1.log") => "WAL rotation",
            "open" if path.ends_with(".blob") => "blob file",
            "rename" if path.ends_with("MANIFEST.tmp") && reached.contains("WAL rotation") => {
                "manifest replacement"
            }
            "rename" if path.ends_with(".log.tmp") => "rewrite of a segment",
            "remove" if path.contains("/tables/") => "removal of a table",
            "remove" if path.ends_with(".blob") => "removal of a blob file",
            "remove" if path.ends_with(".log") => "removal of a segment",
            _ => continue,
        });
    }
    reached
}

fn assert_reached(reached: &BTreeSet<&str>, paths: &[&str]) {
    let missed: Vec<_> = paths.iter().filter(|path| !reached.contains(**path)).collect();
    assert!(missed.is_empty(), "not reached: {missed:?}");
}

/// Opens the store, which checks its contents.
fn recover(mut machine: Machine) {
    machine.run_process(0);
}

#[test]
fn a_power_cut_at_any_operation_keeps_all_synced_batches_and_tears_none() {
    let mut reached = BTreeSet::new();
    for seed in seeds(2) {
        let mut machine = run_workload(seed);
        reached.extend(paths_reached(&machine));
        machine.cut_power(|_| ALL_CUTS, recover);
    }
    assert_reached(&reached, &PATHS);
}

#[test]
fn a_second_power_cut_during_recovery_or_soon_after_it_loses_nothing_either() {
    let mut reached = BTreeSet::new();
    for seed in seeds(1) {
        let some_cuts = |events| if events % 7 == 0 { &[Unsynced::Torn][..] } else { &[] };
        run_workload(seed).cut_power(some_cuts, |mut machine| {
            machine.run_process(0);
            reached.extend(paths_reached(&machine));
            machine.run_process(ACTIONS_AFTERWARDS);
            machine.cut_power(|_| &[Unsynced::Torn], recover);
        });
    }
    let removals = ["removal of a segment", "removal of a table", "removal of a blob file"];
    assert_reached(&reached, &removals);
    assert_reached(&reached, &["rewrite of a segment"]);
}

/// A failed write poisons the store, and a failed read is tried again.
#[test]
fn an_io_error_at_any_operation_loses_nothing_that_was_acknowledged() {
    fail_each_operation(Errno::IO, |_| true);
}

/// Background work is retried. A failed `open` also stands in for a lack of descriptors.
#[test]
fn a_lack_of_space_at_any_operation_loses_nothing_that_was_acknowledged() {
    fail_each_operation(Errno::NOSPC, |verb| ["open", "mkdir", "write", "sync", "rename"].contains(&verb));
}

fn fail_each_operation(error: Errno, can_fail: fn(&str) -> bool) {
    let mut reached = BTreeSet::new();
    for seed in seeds(1) {
        let mut faultless = Machine::new(seed);
        for process in 0..PROCESSES {
            let before = faultless.fork();
            let earlier_operations = faultless.fs.operations().len();
            faultless.run_process(ACTIONS);
            let verbs = faultless.fs.operations().split_off(earlier_operations);
            for operation in (0..verbs.len()).filter(|operation| can_fail(verbs[*operation])) {
                let mut machine = before.fork();
                machine.story += &format!(", process {process}");
                machine.fs.fail(operation, error);
                run_through_failure(machine);
            }
        }
        reached.extend(paths_reached(&faultless));
    }
    assert_reached(&reached, &PATHS);
}

/// Runs the process that meets the failure, and one more. What the failure has left unsynced only shows at a power cut,
/// so there is one after each of the two.
fn run_through_failure(mut machine: Machine) {
    machine.run_process(ACTIONS);
    if machine.fs.failure().is_none() {
        machine.fail("the process has not repeated the faultless one");
    }
    let first_end = machine.fs.event_count();
    machine.run_process(ACTIONS_AFTERWARDS);
    let ends = [first_end, machine.fs.event_count()];
    machine.cut_power(|events| if ends.contains(&events) { &[Unsynced::Lost] } else { &[] }, recover);
}

/// The other tests drive the workers themselves. Here the threads do, so the seed does not fix their order.
#[tokio::test]
async fn the_threads_keep_the_order_that_a_power_cut_needs() {
    for seed in seeds(1) {
        let mut machine = Machine::new(seed);
        let dir = machine.fs.dir(STORE);
        let store = DiskStore::start(&dir, disk_store::claim(&dir).unwrap(), &CONFIG).unwrap();
        for _ in 0..40 {
            let batch = machine.model.next_batch(&mut machine.random);
            let durability =
                machine.random.pick(&[Durability::Memory, Durability::Interval, Durability::Fsync]);
            store.commit(batch, durability).await.unwrap();
            if durability == Durability::Fsync {
                machine.promise(machine.model.latest);
            }
            // The read also keeps the follower up to date, so that backpressure makes later commits wait for flushes.
            let found = store.read(model::read_all).await.unwrap();
            assert_eq!(machine.model.identify(&found), Ok(machine.model.latest));
        }
        store.close().await.unwrap();
        machine.promise(machine.model.latest);
        assert_reached(&paths_reached(&machine), &["manifest replacement", "removal of a segment"]);
        machine.cut_power(|_| &ALL_CUTS[..2], recover);
    }
}

#[tokio::test]
async fn without_inodes_the_store_says_why_it_stalls_and_goes_on_once_there_are_some() {
    let fs = Machine::new(0).fs;
    let dir = fs.dir(STORE);
    let store = DiskStore::start(&dir, disk_store::claim(&dir).unwrap(), &CONFIG).unwrap();
    let mebibyte = || {
        let mut batch = Batch::new();
        batch.put(Keyspace::Records, "key", vec![0; 1 << 20]);
        batch
    };
    fs.set_free_inodes(false);
    let mut written = 0;
    while store.stalled_by().is_none() {
        assert!(written < 16, "the WAL grows without a limit");
        store.commit(mebibyte(), Durability::Memory).await.unwrap();
        written += 1;
    }
    assert!(store.stalled_by().is_some_and(|error| error.is_shortage()));

    fs.set_free_inodes(true);
    store.commit(mebibyte(), Durability::Fsync).await.unwrap();
    assert!(store.stalled_by().is_none());
    store.close().await.unwrap();
}
