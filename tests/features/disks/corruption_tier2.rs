//! Flips a byte in any file of a data directory. Then the server either starts, or names the corrupt file and
//! says what to do. No server ever returns a wrong value.
//!
//! Three real servers hold data, some of it in SSTables and some in the WAL. One server is stopped, cleanly or
//! with `kill -9`, and a copy of its directory is corrupted again and again. After each start, the test reads
//! keys through this server and through another. `DKVS_CORRUPTION_SEED` chooses the same files and bytes
//! again, and `DKVS_CORRUPTION_PLACES` asks for more bytes of each kind of file.
//!
//! Most of those bytes are never read. So two more tests flip a byte in a value that is read, and expect a
//! repair.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dkvs::{Client, ClientConfig, Partition};
use dkvs_storage::{Contents, DataDir, DiskConfig, DiskStore, HEAD_LEN, Keyspace};
use dkvs_tests::fleet::{Fleet, RunDirectory};
use dkvs_tests::processes::binary;
use dkvs_tests::tools::say;
use dkvs_tests::{PATIENCE, eventually_within};
use futures::StreamExt;
use futures::future::join;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const SERVERS: usize = 3;
/// The server with corrupt files.
const DAMAGED: usize = 0;
/// Another server, through which the test reads too.
const BESIDE: usize = 1;
/// The server that misses some writes.
const LAGGING: usize = 2;
/// Corrupted offsets in each kind of file.
const PLACES: usize = 3;
/// With short WAL files, little data makes many SSTables.
const SHORT_LOGS: &str = "log_bytes_max = 65536";
/// With these WAL files there are only a few SSTables.
const LONGER_LOGS: &str = "log_bytes_max = 200000";
/// Number of keys that are in SSTables when the servers stop, and of keys whose latest value only two servers
/// have.
const KEYS: usize = 300;
const RECENT_PER_CASE: usize = 4;
/// Number of keys with values in blob files.
const LONG: usize = 10;
/// Number of keys that are written last.
const LAST: usize = 10;
/// Number of those [`KEYS`] that the test reads after each start.
const SAMPLE: usize = 60;
const KEYS_AT_ONCE: usize = 16;

/// A key and its value; `None` if it was deleted.
type Entry = (String, Option<Bytes>);
type Content = BTreeMap<String, Option<Bytes>>;

/// All kinds of files, with the beginning and the end of their paths in the data directory.
const KINDS: [(&str, &str); 14] = [
    ("LOCK", ""),
    ("OWNER", ""),
    ("FORMAT", ""),
    ("CLEAN", ""),
    ("RING", ""),
    ("RUN", ""),
    ("store/RUN", ""),
    ("store/log/", ".log"),
    ("store/log/SYNCED", ""),
    ("store/MANIFEST", ""),
    BLOBS,
    TABLES,
    ("store/tables/", ".meta"),
    ("store/tables/", ".tombstones"),
];

const BLOBS: (&str, &str) = ("store/blobs/", ".blob");
const TABLES: (&str, &str) = ("store/tables/", ".records");

fn is_of(path: &str, (start, end): (&str, &str)) -> bool {
    let ends = if end.is_empty() { path == start } else { path.ends_with(end) };
    path.starts_with(start) && ends
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_byte_in_any_file_is_refused_or_harmless_and_nothing_wrong_is_served() {
    let seed = from_env("DKVS_CORRUPTION_SEED").unwrap_or_else(rand::random);
    let count = from_env("DKVS_CORRUPTION_PLACES").map_or(PLACES, |count| usize::try_from(count).unwrap());
    let directory = RunDirectory::new("corruption", seed);
    say(format!("corruption: DKVS_CORRUPTION_SEED={seed}, below {}", directory.path().display()));
    let mut random = StdRng::seed_from_u64(seed);
    let mut fleet = Fleet::new(&server_binary(), directory.path(), SERVERS, SHORT_LOGS);
    let recent = RECENT_PER_CASE * count * KINDS.len();
    let mut world = World::prepare(&mut fleet, directory.path(), recent).await;

    let (mut started, mut refused) = (0, 0);
    for kind in KINDS {
        for place in 0..count {
            // Test both kinds of stop with each kind of file. Only a clean stop leaves the file `CLEAN`.
            let clean = place % 2 == 0 || kind.0 == "CLEAN";
            let what = world.damage(&fleet, kind, clean, &mut random);
            if world.examine(&mut fleet, &what, &mut random).await {
                started += 1;
            } else {
                refused += 1;
            }
        }
    }
    say(format!("corruption: {started} starts, {refused} refusals"));
    assert!(
        started > 0 && refused > 0,
        "{started} starts and {refused} refusals: what is damaged is not what is read"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_with_any_file_gone_or_short_has_all_its_data_or_does_not_start() {
    let directory = RunDirectory::new("lost-files", 0);
    let mut random = StdRng::seed_from_u64(0);
    let mut fleet = Fleet::new(&server_binary(), directory.path(), SERVERS, SHORT_LOGS);
    let mut world = World::prepare(&mut fleet, directory.path(), RECENT_PER_CASE * 2 * 3 * KINDS.len()).await;
    // The kill before may have left a file that was about to replace another. Nothing reads it.
    let all: Vec<_> = files(&world.stopped).into_iter().filter(|file| !file.ends_with(".tmp")).collect();
    let unknown: Vec<_> = all.iter().filter(|file| !KINDS.iter().any(|&kind| is_of(file, kind))).collect();
    assert!(unknown.is_empty(), "these kinds of files are not tested: {unknown:?}");

    for (kind, clean) in KINDS.into_iter().flat_map(|kind| [(kind, true), (kind, false)]) {
        for halves in [None, Some(0), Some(1)] {
            let data = world.put_back(&fleet, clean);
            let Some(file) = files(&data).into_iter().rfind(|file| is_of(file, kind)) else { continue };
            let (path, bytes) = (data.join(&file), fs::read(data.join(&file)).unwrap());
            let left = halves.map(|halves| &bytes[..bytes.len() * halves / 2]);
            left.map_or_else(|| fs::remove_file(&path), |left| fs::write(&path, left)).unwrap();
            let what = format!("{:?} bytes of {file}, clean stop: {clean}", left.map(<[u8]>::len));
            world.examine(&mut fleet, &what, &mut random).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_byte_of_a_value_is_found_by_reads_and_repaired_from_the_other_owners() {
    let settings = "scrub_bytes_per_s = 0\nrepair_interval_ms = 0";
    join(damage_a_value(true, true, settings), damage_a_value(false, true, settings)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_byte_of_a_value_is_found_with_nobody_reading_and_repaired() {
    let settings = "scrub_bytes_per_s = 1000000000\nscrub_pause_ms = 100\nrepair_interval_ms = 200";
    join(damage_a_value(true, false, settings), damage_a_value(false, false, settings)).await;
}

/// The flipped byte hides all values in its block. The test reads them first if asked to, and waits until all
/// are repaired.
async fn damage_a_value(clean: bool, read_first: bool, settings: &str) {
    let directory = RunDirectory::new("corruption-value", u64::from(clean) + 2 * u64::from(read_first));
    let settings = format!("{LONGER_LOGS}\n{settings}");
    let mut fleet = Fleet::new(&server_binary(), directory.path(), SERVERS, &settings);
    let world = World::prepare(&mut fleet, directory.path(), 0).await;
    let what = world.damage_value(&fleet, clean);
    let all: Vec<Entry> = world.everywhere.clone().into_iter().chain(world.last.clone()).collect();
    let hidden = hidden(&fleet.data(DAMAGED), &directory.path().join("looked at"), &all);
    assert!(hidden > 0, "{what} hides nothing");
    fleet.start(&[DAMAGED]);
    if read_first {
        read(&world.damaged, &all, SERVERS, &what).await;
    }
    let server = fleet.ring().servers().indices().nth(DAMAGED).unwrap();
    // On a busy machine, starting so many servers takes long.
    eventually_within(4 * PATIENCE, &format!("the repair of {hidden} values hidden by {what}"), async || {
        let status = world.damaged.status(server).await.ok()?;
        (status.damaged_found == hidden && status.damaged_waiting == 0).then_some(())
    })
    .await;
    // This causes compactions, which must not stop at the corruption.
    for round in 0..8 {
        let filler =
            (0..KEYS).map(|number| (format!("filler {number}"), Some(Bytes::from(vec![round; 800]))));
        write(&world.beside, &filler.collect(), SERVERS).await;
    }
    // Now the server must answer alone.
    fleet.kill(&[BESIDE, LAGGING]);
    read(&world.damaged, &all, 1, &what).await;
}

/// Counts the keys that a copy of a data directory cannot return.
fn hidden(data: &Path, looked_at: &Path, all: &[Entry]) -> u64 {
    copy(data, looked_at);
    let store = DiskStore::open(&looked_at.join("store"), &DiskConfig::default()).unwrap();
    let contents = store.contents().unwrap();
    let is_hidden = |(key, _): &&Entry| {
        let partition = Partition::of_key(key.as_bytes()).number().to_be_bytes();
        contents.get(Keyspace::Records, &[&partition, key.as_bytes()].concat()).is_err()
    };
    all.iter().filter(is_hidden).count() as u64
}

/// The expected data of the servers, and copies of the corrupt server's directory.
struct World {
    /// Keys that all servers have.
    everywhere: Content,
    /// Keys for which the lagging server has older values. Each is read once, because a read brings that
    /// server up to date.
    recent: Vec<Entry>,
    /// The keys written last, which all servers have.
    last: Content,
    stopped: PathBuf,
    killed: PathBuf,
    /// A client of the corrupt server alone, and one of the other server alone.
    damaged: Client,
    beside: Client,
}

impl World {
    async fn prepare(fleet: &mut Fleet, directory: &Path, recent_count: usize) -> Self {
        fleet.start(&fleet.all());
        let client = fleet.client(patient()).await;
        let old = |key: String| (key.clone(), Some(Bytes::from(format!("{key}, before ").repeat(30))));
        let new = |key: String| (key.clone(), Some(Bytes::from(format!("{key}, after ").repeat(40))));
        let keys = |name: &'static str, count: usize| (0..count).map(move |i| format!("{name} {i}"));

        let long = |key: String| (key.clone(), Some(Bytes::from(format!("{key}, long ").repeat(400))));
        write(&client, &keys("long", LONG).map(long).collect(), 3).await;
        let mut everywhere: Content = keys("key", KEYS).map(old).collect();
        write(&client, &everywhere, 3).await;
        let mut changed: Content = keys("key", KEYS).skip(1).step_by(2).map(new).collect();
        changed.extend(keys("key", KEYS).step_by(5).map(|key| (key, None)));
        write(&client, &changed, 3).await;
        // The first WAL goes when its records are in SSTables and blob files.
        let first_wal = fleet.data(DAMAGED).join("store/log/1.log");
        eventually_within(4 * PATIENCE, "the first flush", async || (!first_wal.exists()).then_some(()))
            .await;
        everywhere.extend(changed.into_iter().chain(keys("long", LONG).map(long)));

        write(&client, &keys("recent", recent_count).map(old).collect(), 3).await;
        fleet.kill(&[LAGGING]);
        let recent: Content = keys("recent", recent_count).map(new).collect();
        write(&client, &recent, 2).await;
        fleet.start(&[LAGGING]);

        let last: Content = keys("last", LAST).map(old).collect();
        write(&client, &last, 3).await;
        let (stopped, killed) = (directory.join("stopped"), directory.join("killed"));
        fleet.kill(&[DAMAGED]);
        copy(&fleet.data(DAMAGED), &killed);
        fleet.start(&[DAMAGED]);
        let status = fleet.terminate(DAMAGED);
        assert!(status.success(), "a clean stop, not {status}");
        copy(&fleet.data(DAMAGED), &stopped);
        Self {
            everywhere,
            recent: recent.into_iter().collect(),
            last,
            stopped,
            killed,
            damaged: fleet.client_of(DAMAGED, patient()).await,
            beside: fleet.client_of(BESIDE, patient()).await,
        }
    }

    /// Replaces the directory by a copy.
    fn put_back(&self, fleet: &Fleet, clean: bool) -> PathBuf {
        let data = fleet.data(DAMAGED);
        fs::remove_dir_all(&data).unwrap();
        copy(if clean { &self.stopped } else { &self.killed }, &data);
        data
    }

    /// Replaces the directory by a copy with a flipped byte in a file of this kind. Describes the place.
    fn damage(&self, fleet: &Fleet, kind: (&str, &str), clean: bool, random: &mut StdRng) -> String {
        let data = self.put_back(fleet, clean);
        let vouched_for = kind.0.starts_with("store/") || kind.0 == "LOCK";
        if clean && !vouched_for {
            vouch(fleet);
        }
        let files: Vec<String> = files(&data).into_iter().filter(|file| is_of(file, kind)).collect();
        let file =
            files.choose(random).unwrap_or_else(|| panic!("there is no {kind:?} in {}", data.display()));
        let path = data.join(file);
        let mut bytes = fs::read(&path).unwrap();
        let at = match bytes.len() {
            0 => {
                bytes.push(0);
                0
            }
            // The end of a file says where its other parts are, so corrupt it more often.
            len if random.random_bool(0.5) => len - random.random_range(1..=len.min(400)),
            len => random.random_range(0..len),
        };
        bytes[at] ^= random.random_range(1..=u8::MAX);
        overwrite(&path, &bytes);
        if clean && vouched_for {
            vouch(fleet);
        }
        told(at, file, bytes[at], clean)
    }

    /// Replaces the directory by a copy with a flipped byte in a value: in an SSTable after a clean stop, and in a blob
    /// file after a kill. Neither is compressed, so the value can be found there.
    fn damage_value(&self, fleet: &Fleet, clean: bool) -> String {
        let data = self.put_back(fleet, clean);
        let (kind, skipped) = if clean { (TABLES, 0) } else { (BLOBS, HEAD_LEN) };
        for file in files(&data).into_iter().filter(|file| is_of(file, kind)) {
            let mut bytes = fs::read(data.join(&file)).unwrap();
            let place = |value: &[u8]| bytes.windows(value.len()).position(|window| window == value);
            let found = self
                .everywhere
                .values()
                .flatten()
                .filter(|value| value.len() > skipped)
                .find_map(|value| Some(place(&value[skipped..])? + value.len() / 2));
            let Some(at) = found else { continue };
            bytes[at] ^= 1;
            overwrite(&data.join(&file), &bytes);
            if clean {
                vouch(fleet);
            }
            return told(at, &file, bytes[at], clean);
        }
        panic!("no value is in a table below {}", data.display());
    }

    /// Starts the corrupt server and reads keys. Returns whether it has started.
    async fn examine(&mut self, fleet: &mut Fleet, what: &str, random: &mut StdRng) -> bool {
        let log_start = fleet.log_len(DAMAGED);
        fleet.launch(DAMAGED);
        let status = fleet.wait_ready(DAMAGED);
        let recent = self.recent.split_off(self.recent.len() - RECENT_PER_CASE);
        let everywhere = Vec::from_iter(self.everywhere.clone());
        let sample: Vec<Entry> = everywhere.sample(random, SAMPLE).cloned().collect();
        match status {
            Ok(()) => {
                // First read from this server alone, before another request repairs the record.
                let alone: Vec<Entry> = sample.iter().cloned().chain(self.last.clone()).collect();
                read(&self.damaged, &alone, 1, what).await;
                read(&self.damaged, &recent, 2, what).await;
            }
            Err(status) => check_refusal(status.code(), fleet, log_start, what),
        }
        read(&self.beside, &[sample, recent].concat(), 2, what).await;
        let log = fleet.log_since(DAMAGED, log_start);
        assert!(!log.contains("panicked"), "{what}: {log}");
        if let Some(status) = fleet.ended(DAMAGED) {
            panic!("{what}: the server ended by itself with {status}: {log}");
        }
        fleet.kill(&[DAMAGED]);
        status.is_ok()
    }
}

/// A copied or changed directory is never clean. But a failing disk corrupts files without changing their
/// times. So mark the directory clean again, with the corruption in it.
fn vouch(fleet: &Fleet) {
    let (data, _) = DataDir::open(&fleet.data(DAMAGED), &fleet.owner(DAMAGED)).unwrap();
    data.mark_clean().unwrap();
}

/// Overwrites a file in place, as a disk does.
fn overwrite(path: &Path, bytes: &[u8]) {
    fs::OpenOptions::new().write(true).open(path).unwrap().write_all(bytes).unwrap();
}

/// Describes the corruption, for the message of a failed test.
fn told(at: usize, file: &str, now: u8, clean: bool) -> String {
    let stop = if clean { "a clean stop" } else { "a kill" };
    format!("byte {at} of {file} (now {now}), damaged after {stop}")
}

fn server_binary() -> PathBuf {
    let server = std::env::var_os("DKVS_CORRUPTION_SERVER").map(PathBuf::from);
    server.unwrap_or_else(|| binary("dkvs-server"))
}

/// Checks the message of a server that does not start: it says why, where, and what to do.
fn check_refusal(code: Option<i32>, fleet: &Fleet, log_start: u64, what: &str) {
    const REMEDIES: [&str; 5] =
        ["empty directory", "an empty one", "remove the file", "newer dkvs-server", "its own directory"];
    let log = fleet.log_since(DAMAGED, log_start);
    assert_eq!(code, Some(1), "{what}: {log}");
    let error = log.lines().find(|line| line.starts_with("error: "));
    let error = error.unwrap_or_else(|| panic!("{what}: no error is told: {log}"));
    let data = fleet.data(DAMAGED);
    assert!(error.contains(&*data.to_string_lossy()), "{what}: the message does not say where: {error}");
    assert!(REMEDIES.iter().any(|remedy| error.contains(remedy)), "{what}: and what to do now? {error}");
    assert!(!log.contains("backtrace"), "{what}: {log}");
}

/// Reads keys until all are answered. Servers refuse to return corrupt records until they are repaired.
async fn read(client: &Client, expected: &[Entry], r: usize, what: &str) {
    let reads = expected.iter().map(|(key, value)| async move {
        let start = Instant::now();
        loop {
            match client.get(key.clone()).n(SERVERS).r(r).await {
                Ok(got) => {
                    let found: Vec<&Bytes> = got.siblings().iter().flatten().collect();
                    let expected: Vec<&Bytes> = value.iter().collect();
                    assert!(found == expected, "{what}: {key:?} with r = {r} is {found:?}, not {expected:?}");
                    return;
                }
                Err(error) => assert!(start.elapsed() < dkvs_tests::PATIENCE, "{what}: {key:?}: {error}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    let reads: Vec<_> = reads.collect();
    futures::stream::iter(reads).buffer_unordered(KEYS_AT_ONCE).collect::<Vec<()>>().await;
}

async fn write(client: &Client, content: &Content, w: usize) {
    let writes = content.iter().map(|(key, value)| {
        let put = match value {
            Some(value) => client.put(key.clone(), value.clone()),
            None => client.delete(key.clone()),
        };
        async move { put.n(SERVERS).w(w).await.map(drop).unwrap() }
    });
    let writes: Vec<_> = writes.collect();
    futures::stream::iter(writes).buffer_unordered(KEYS_AT_ONCE).collect::<Vec<()>>().await;
}

fn patient() -> ClientConfig {
    ClientConfig {
        timeout: Duration::from_secs(10),
        silence_max: dkvs_tests::SILENCE_MAX,
        ..ClientConfig::default()
    }
}

/// All files below `directory`, sorted, with relative paths.
fn files(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(path) = pending.pop() {
        for entry in fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()) {
            if entry.is_dir() {
                pending.push(entry);
            } else {
                found.push(entry.strip_prefix(directory).unwrap().to_string_lossy().into_owned());
            }
        }
    }
    found.sort();
    found
}

fn copy(from: &Path, to: &Path) {
    for file in files(from) {
        fs::create_dir_all(to.join(&file).parent().unwrap()).unwrap();
        fs::copy(from.join(&file), to.join(&file)).unwrap();
    }
}

fn from_env(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, which is no whole number")))
}
