//! Real servers on full disks, which then have space again.
//!
//! ```text
//!   test process ── unshare: own mounts, own processes ──> test process, inside
//!                                                            │ clients
//!                                       ┌────────────────────┼────────────────────┐
//!                                    server 1             server 2             server 3
//!                                 tmpfs of 200 MiB     tmpfs of 200 MiB     tmpfs of 200 MiB
//! ```
//! A foreign file takes most of the space. Puts take the rest, until servers refuse them. No server loses
//! data or ends. Reads and deletes still work. When the file is removed, puts work again.
//!
//! All mounts and processes live in namespaces that end with the test. It needs Linux, `unshare`
//! (util-linux), `mount`, and root or user namespaces. Without them it prints `SKIPPED` and the reason.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dkvs::{Client, ClientConfig, Error};
use dkvs_tests::fleet::{Fleet, RunDirectory};
use dkvs_tests::processes::binary;
use dkvs_tests::sandbox::Sandbox;
use dkvs_tests::tools::{say, skip};

const SERVERS: usize = 3;
const DISK_MIB: usize = 200;
/// This leaves about 25 MiB above the space that must stay free.
const BALLAST_MIB: usize = 110;
const FREE_BYTES_MIN: u64 = 64 << 20;
const VALUE_LEN: usize = 256 * 1024;
/// More puts than the disks have space for.
const PUTS_MAX: usize = 2 * DISK_MIB * 1024 * 1024 / VALUE_LEN;
/// After this number of refusals in a row, all servers are full.
const REFUSALS: usize = 20;
/// Longest time until requests work again that should work.
const PATIENCE: Duration = Duration::from_secs(60);

/// Longest time of the whole test on a slow machine.
const TIME_MAX: Duration = Duration::from_secs(300);

const SANDBOX: Sandbox = Sandbox {
    test: "disks::no_space_tier2::a_full_disk_refuses_puts_and_nothing_else_until_there_is_capacity_again",
    has_network: false,
    tools: &[("unshare", "util-linux"), ("mount", "mount")],
};

#[test]
fn a_full_disk_refuses_puts_and_nothing_else_until_there_is_capacity_again() {
    if let Some(directory) = Sandbox::inside() {
        return inside(&directory);
    }
    let namespaces = match SANDBOX.namespaces() {
        Ok(namespaces) => namespaces,
        Err(reason) => return skip(reason),
    };
    let directory = RunDirectory::new("disk_full", rand::random());
    let status = SANDBOX.run(&namespaces, directory.path(), &[], TIME_MAX).unwrap();
    assert!(status.success(), "inside: {status}");
}

fn inside(directory: &Path) {
    let settings = format!("disk_free_bytes_min = {FREE_BYTES_MIN}");
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory, SERVERS, &settings);
    for server in fleet.all() {
        let size = format!("size={DISK_MIB}m");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(fleet.disk(server));
        assert!(mount.status().unwrap().success(), "a disk can be mounted");
    }
    fleet.start(&fleet.all());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(fill_and_free(&mut fleet));
    for server in fleet.all() {
        let (status, log) = (fleet.terminate(server), fleet.log_since(server, 0));
        assert!(
            status.success() && !log.contains("panicked"),
            "server {} ended with {status}: {log}",
            1 + server
        );
    }
}

async fn fill_and_free(fleet: &mut Fleet) {
    let mut keys =
        Keys { client: fleet.client(config()).await, expected: BTreeMap::new(), refused: Vec::new() };
    for i in 0..50 {
        keys.put(format!("before {i}"), 100 + i).await.unwrap();
    }
    fleet.all().into_iter().for_each(|server| add_ballast(&fleet.disk(server)));

    let (mut puts, mut refusals) = (0, Vec::new());
    // A server may free some space by compaction. Then it is full again after some more puts.
    while refusals.len() < REFUSALS || !status_says_full(fleet) {
        match keys.put(format!("filling {puts}"), VALUE_LEN).await {
            Ok(()) => refusals.clear(),
            Err(error) => refusals.push(error.to_string()),
        }
        puts += 1;
        assert!(
            puts < PUTS_MAX,
            "{puts} puts were not refused for good; the last refusals were {refusals:?}"
        );
    }
    let last = &refusals[REFUSALS - 1];
    say(format_args!("disk_full: after {puts} puts: {last}"));
    assert!(is_clear(fleet, last), "not clear: {last}");

    keys.check(&keys.client, 2).await;
    for i in 0..10 {
        keys.delete(format!("before {i}")).await;
    }
    keys.check(&keys.client, 2).await;
    // Short puts are refused too. Servers may have freed some space by compaction.
    let mut again = 0;
    let error = loop {
        // Each value differs, so that the refused one is not mistaken for one that was stored.
        match keys.put("before 20".into(), 1000 + 10 * again).await {
            Err(error) => break error,
            Ok(()) => drop(keys.put(format!("again {again}"), VALUE_LEN).await),
        }
        again += 1;
        assert!(again < PUTS_MAX, "{again} puts were not refused");
    };
    assert!(is_clear(fleet, &error.to_string()), "not clear: {error}");
    assert_all_run(fleet);

    let freed = Instant::now();
    fleet.all().into_iter().for_each(|server| fs::remove_file(fleet.disk(server).join("ballast")).unwrap());
    let mut after = 0;
    while let Err(error) = keys.put(format!("after {after}"), VALUE_LEN).await {
        assert!(freed.elapsed() < PATIENCE, "there is room, and puts are refused: {error}");
        after += 1;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    say(format_args!("disk_full: puts go on after {:?}", freed.elapsed()));
    for i in 0..20 {
        keys.put(format!("at last {i}"), VALUE_LEN).await.unwrap();
    }
    assert_all_run(fleet);
    keys.check(&keys.client, SERVERS).await;
    for server in fleet.all() {
        keys.check(&fleet.client_of(server, config()).await, 1).await;
    }
}

fn config() -> ClientConfig {
    ClientConfig {
        timeout: Duration::from_secs(10),
        silence_max: dkvs_tests::SILENCE_MAX,
        ..ClientConfig::default()
    }
}

/// Whether `status` reports a full disk. If not, it must report that all is well.
fn status_says_full(fleet: &Fleet) -> bool {
    let servers: Vec<_> =
        fleet.all().into_iter().map(|server| fleet.owner(server).replace(' ', ":")).collect();
    let mut client = Command::new(binary("dkvs-client"));
    client.args(["--timeout", "10s", "--connect", &servers.join(","), "status"]);
    let status = client.output().unwrap();
    let said = String::from_utf8(status.stderr).unwrap();
    let last = said.lines().last().unwrap_or_default();
    if status.status.code() == Some(0) {
        return false;
    }
    assert_eq!(status.status.code(), Some(3), "{said}");
    assert!(last.starts_with("unhealthy: ") && last.contains("has a full disk"), "{said}");
    true
}

fn add_ballast(disk: &Path) {
    let mut ballast = File::create(disk.join("ballast")).unwrap();
    let block = vec![0xAA; 1 << 20];
    (0..BALLAST_MIB).for_each(|_| ballast.write_all(&block).unwrap());
}

fn assert_all_run(fleet: &mut Fleet) {
    for server in fleet.all() {
        assert!(fleet.ended(server).is_none(), "server {} ended: {}", 1 + server, fleet.log_since(server, 0));
    }
}

/// Whether a message names the problem, the place, and the space that is needed.
fn is_clear(fleet: &Fleet, message: &str) -> bool {
    let names = |server: usize| {
        let name = fleet.owner(server).replace(' ', ":");
        message.contains(&name) && message.contains(&*fleet.data(server).to_string_lossy())
    };
    let mut numbers = message.split("needs ").filter_map(|rest| rest.split([',', ')']).next()?.parse().ok());
    message.contains("disk full")
        && message.contains("bytes free")
        && numbers.any(|needed: u64| (FREE_BYTES_MIN..2 * FREE_BYTES_MIN).contains(&needed))
        && fleet.all().into_iter().any(names)
}

/// The written keys, and the outcomes of their writes.
struct Keys {
    client: Client,
    /// The value of each key; `None` if it was deleted.
    expected: BTreeMap<String, Option<Bytes>>,
    /// Writes that were refused, according to the client.
    refused: Vec<(String, Bytes)>,
}

impl Keys {
    async fn put(&mut self, key: String, len: usize) -> Result<(), Error> {
        let value = Bytes::from(format!("{key} ").repeat(1 + len / (1 + key.len())));
        match self.client.put(key.clone(), value.clone()).await {
            Ok(_) => drop(self.expected.insert(key, Some(value))),
            Err(error) => {
                if error.nothing_was_written() {
                    self.refused.push((key, value));
                } else {
                    // The key may now have the old or the new value.
                    self.expected.remove(&key);
                }
                return Err(error);
            }
        }
        Ok(())
    }

    async fn delete(&mut self, key: String) {
        self.client
            .delete(key.clone())
            .await
            .unwrap_or_else(|error| panic!("{key:?} cannot be deleted: {error}"));
        self.expected.insert(key, None);
    }

    /// Checks that all acknowledged writes are there, and no refused ones.
    async fn check(&self, client: &Client, r: usize) {
        for (key, value) in &self.expected {
            let found = read(client, key, r).await;
            let expected = Vec::from_iter(value.clone());
            assert!(
                found == expected,
                "{key:?} with r = {r} has {} values, not the expected {}",
                found.len(),
                expected.len()
            );
        }
        for (key, value) in &self.refused {
            assert!(!read(client, key, r).await.contains(value), "{key:?} was refused, and is there");
        }
    }
}

async fn read(client: &Client, key: &str, r: usize) -> Vec<Bytes> {
    let start = Instant::now();
    loop {
        match client.get(key.to_owned()).n(SERVERS).r(r).await {
            Ok(got) => return got.siblings().iter().flatten().cloned().collect(),
            Err(error) => assert!(start.elapsed() < PATIENCE, "{key:?} with r = {r} cannot be read: {error}"),
        }
    }
}
