//! Measures the store alone, with the phases of RocksDB's `db_bench`: CPU time and written bytes for each operation.
//!
//! ```sh
//! cargo bench -p dkvs-storage --bench engine_bench -- 2000000
//! ```
//! Keys and values have the lengths that `redis-benchmark -d 100` gives them in a server. It needs Linux.

#![expect(clippy::print_stdout, reason = "it prints a table")]

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;
use std::{env, fs};

use dkvs_storage::{Batch, DiskConfig, DiskStore, Durability, Keyspace, ScanLimit, Store};
use xxhash_rust::xxh3::xxh3_64;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const VALUE_LEN: usize = 200;
const BATCH_LEN: u32 = 100;
const READS: u32 = 300_000;

const PAGES: u32 = 400_000;
const PAGE_LEN: usize = 750;
const PAGES_PER_SWEEP: u32 = 40_000;

/// The store is quiet if it takes less CPU time than this in a second.
const QUIET_US: u64 = 20_000;

type Outcome<A> = Result<A, Box<dyn Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    // Cargo adds `--bench`.
    let keys: u32 =
        env::args().skip(1).find(|word| word != "--bench").ok_or("give the number of keys")?.parse()?;
    let dir = tempfile::tempdir()?;
    let store = DiskStore::open(dir.path(), &DiskConfig::default())?;
    let any = |salt: u32| move |index: u32| hash(index ^ salt) % u64::from(keys);
    measure("fillrandom", keys, write(&store, keys, u64::from)).await?;
    measure("overwrite", keys, write(&store, keys, any(1 << 30))).await?;
    measure("readrandom", READS, read(&store, any(1 << 31))).await?;
    measure("pages", PAGES, write_and_sweep(&store)).await
}

fn hash(number: u32) -> u64 {
    xxh3_64(&number.to_be_bytes())
}

/// A storage key: the partition, then the key.
fn key(number: u64) -> Vec<u8> {
    let name = format!("key:{number:012}");
    [&xxh3_64(name.as_bytes()).to_be_bytes()[..2], name.as_bytes()].concat()
}

async fn write(store: &DiskStore, count: u32, number: impl Fn(u32) -> u64) -> Outcome<()> {
    for first in (0..count).step_by(BATCH_LEN as usize) {
        let mut batch = Batch::new();
        for index in first..count.min(first + BATCH_LEN) {
            batch.put(Keyspace::Records, key(number(index)), hash(index).to_be_bytes().repeat(VALUE_LEN / 8));
        }
        store.commit(batch, Durability::Interval).await?;
    }
    Ok(())
}

/// The pattern of a large collection under steady changes: each page is written, scanned and deleted.
async fn write_and_sweep(store: &DiskStore) -> Outcome<()> {
    for first in (0..PAGES).step_by(BATCH_LEN as usize) {
        let mut batch = Batch::new();
        for page in first..first + BATCH_LEN {
            batch.put(Keyspace::Pages, format!("{page:032}"), vec![0; PAGE_LEN]);
        }
        if first % PAGES_PER_SWEEP == 0 {
            let all = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
            for (key, _) in store.read(move |contents| contents.scan(Keyspace::Pages, None, all)).await? {
                batch.delete(Keyspace::Pages, key);
            }
        }
        store.commit(batch, Durability::Fsync).await?;
    }
    Ok(())
}

async fn read(store: &DiskStore, number: impl Fn(u32) -> u64) -> Outcome<()> {
    for first in (0..READS).step_by(BATCH_LEN as usize) {
        let keys: Vec<_> = (first..first + BATCH_LEN).map(|index| key(number(index))).collect();
        let found = store.read(move |contents| {
            keys.iter().map(|key| contents.get(Keyspace::Records, key)).collect::<Result<Option<Vec<_>>, _>>()
        });
        found.await?.ok_or("a key is missing")?;
    }
    Ok(())
}

/// Prints the costs of a phase, with the background work that it leaves.
async fn measure(phase: &str, operations: u32, work: impl Future<Output = Outcome<()>>) -> Outcome<()> {
    let before = cpu_us()?;
    let written_before = written_bytes()?;
    work.await?;
    let mut after = cpu_us()?;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let earlier = std::mem::replace(&mut after, cpu_us()?);
        if total(&after) - total(&earlier) < QUIET_US {
            break;
        }
    }
    let each = |amount: u64| amount as f64 / f64::from(operations);
    let written = each(written_bytes()? - written_before);
    println!("{phase}: {:.1} µs, {written:.0} bytes written", each(total(&after) - total(&before)));
    for (thread, time) in after {
        let time = each(time - before.get(&thread).unwrap_or(&0));
        if time >= 0.05 {
            println!("  {time:5.1} µs  {thread}");
        }
    }
    Ok(())
}

fn total(times: &BTreeMap<String, u64>) -> u64 {
    times.values().sum()
}

/// The CPU time of this process, by the names of its threads.
fn cpu_us() -> Outcome<BTreeMap<String, u64>> {
    let mut times = BTreeMap::new();
    for task in fs::read_dir("/proc/self/task")? {
        let task = task?.path();
        let name = fs::read_to_string(task.join("comm"))?.trim().to_owned();
        let counters = fs::read_to_string(task.join("schedstat"))?;
        let nanoseconds: u64 = counters.split(' ').next().unwrap_or_default().parse()?;
        *times.entry(name).or_default() += nanoseconds / 1_000;
    }
    Ok(times)
}

fn written_bytes() -> Outcome<u64> {
    let counters = fs::read_to_string("/proc/self/io")?;
    Ok(counters.lines().find_map(|line| line.strip_prefix("wchar: ")).ok_or("no count of bytes")?.parse()?)
}
