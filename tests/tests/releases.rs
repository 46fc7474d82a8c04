//! Servers of different releases: old data, and a cluster that is upgraded one server at a time.

use std::ffi::OsStr;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use dkvs::register::{RegisterError, Voting};
use dkvs::{Bytes, Client, ClientConfig};
use dkvs_core::membership::features::MERGING_PROTOCOL;
use dkvs_core::ring::servers::ServerEntry;
use dkvs_net::Port;
use dkvs_proto::PROTOCOL;
use dkvs_storage::{Batch, DiskConfig, DiskStore, Durability, Keyspace, ScanLimit, Store};
use dkvs_testkit::{WALL_MS, name};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX, eventually};
use futures::future::join_all;
use tempfile::TempDir;

use crate::load::Load;

/// Data directories of each format. README.md there says what they hold.
const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data");

fn copy(from: &Path, to: &Path, port: u16) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to, port);
        } else if ["OWNER", "RING"].map(OsStr::new).contains(&&*entry.file_name()) {
            // The server had another port.
            let text = fs::read_to_string(entry.path()).unwrap();
            fs::write(to, text.replace("7300", &port.to_string())).unwrap();
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn text(value: &Bytes) -> String {
    String::from_utf8(value.to_vec()).unwrap()
}

/// A stopped server whose directory is a copy of golden data.
fn server_on(golden: &str) -> (TempDir, Fleet) {
    let directory = tempfile::tempdir().unwrap();
    let fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, "");
    copy(&Path::new(GOLDEN).join(golden), &fleet.data(0), fleet.address(0).port());
    (directory, fleet)
}

/// Starts the server, checks that it has all of the golden data, and stops it. Returns how often that was done, as
/// counted by a register in the directory.
async fn has_all(fleet: &mut Fleet, golden: &str) -> i64 {
    fleet.start(&[0]);
    let config = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let client = fleet.client(config).await;
    let values = async |key: &str| {
        let got = client.get(key.to_owned()).await.unwrap();
        got.siblings().iter().flatten().map(text).collect::<Vec<_>>()
    };
    let has_both = golden.contains("both");
    assert_eq!(values("color").await, ["blue", "green"][usize::from(!has_both)..], "{golden}");
    assert_eq!(values("session").await, ["abc"], "{golden}");
    assert_eq!(values("gone").await, [""; 0], "{golden}");
    assert_eq!(values("siblings").await, ["two", "one"], "{golden}");
    let has_more = has_both || golden.starts_with("store-2") || golden >= "store-4";
    if has_more {
        assert_eq!(values("long").await, ["0123456789".repeat(7_000)], "{golden}");
        assert_eq!(values("size").await, ["XL"], "{golden}");
    }
    let status = client.status(fleet.ring().servers().indices().next().unwrap()).await.unwrap();
    let items = items(&client).await;
    assert_eq!(items, ["1red", "2grey"][..if golden >= "store-5" { 2 } else { 0 }], "{golden}");
    let keys = if has_more { 5 } else { 3 } + items.len() as u64 + if golden >= "store-7" { 3 } else { 0 };
    assert_eq!((status.keys, status.tombstones), (keys, 1), "{golden}");
    if golden >= "store-3" {
        has_registers(&client).await;
    }
    if golden >= "store-6" {
        has_paged_collections(&client).await;
        let trees = 4 + usize::from(golden >= "store-8") + 2 * usize::from(golden >= "store-9");
        assert_eq!(client.largest_collections().await.unwrap().collections.len(), trees);
    }
    if golden >= "store-7" {
        has_keys_that_merge(&client).await;
    }
    let starts = client.register(1, "starts").add(1).await.unwrap().result;
    assert!(fleet.terminate(0).success());
    starts
}

/// Starts the server, checks and changes what only Redis clients reach, and stops it.
async fn has_redis_keys(fleet: &mut Fleet, golden: &str) {
    let redis = fleet.configure_redis()[0];
    fleet.start(&[0]);
    has_bundle(redis).await;
    if golden >= "store-9" {
        has_streams(redis, 1).await;
        has_streams(redis, 17).await;
    }
    assert!(fleet.terminate(0).success());
}

/// A lookup by name also pins the order of the directory.
async fn has_bundle(redis: SocketAddr) {
    let size = async || RawClient::connect(redis).await.last("SELECT 16; DBSIZE").await.parse::<u64>().ok();
    assert_eq!(eventually("the bundle's size", size).await, 111);
    let table = [
        ("SELECT 16; MGET color last job:7:lock job:99:lock watched", "[green, word, 7, 99, nil]"),
        ("EXPIRETIME session", "5000000000"),
        ("LRANGE flat-list 0 -1", "[a, b]"),
        ("HGET flat-hash a", "b"),
        ("SMEMBERS flat-set", "[a, b]"),
        ("ZRANK flat-zset b", "1"),
        ("LPOS list element-0007", "292"),
        ("HSTRLEN hash element-0007", "12"),
        ("SISMEMBER set element-0007", "1"),
        ("ZRANK zset element-0007", "292"),
        ("LMOVE list watched LEFT LEFT", "element-0299"),
        ("PERSIST session; DBSIZE", "112"),
    ];
    RawClient::connect(redis).await.check(&table).await;
}

/// Lookups of groups, consumers and ids also pin their addresses.
async fn has_streams(redis: SocketAddr, db: u8) {
    let mut client = RawClient::connect(redis).await;
    assert_eq!(client.last(&format!("SELECT {db}; XADD empty-stream 7-* n 1")).await, "7-8");
    for (key, length) in [("flat-stream", 8), ("stream", 300)] {
        let info = client.ask(&format!("XINFO STREAM {key} FULL")).await;
        let parts = [
            &format!("[length, {length}, "),
            &format!("max-deleted-entry-id, 2-1, entries-added, {}, ", length + 1),
            "[name, idle, last-delivered-id, 0-0, entries-read, nil, ",
            "[name, workers, last-delivered-id, 5-1, entries-read, 5, ",
            "[4-1, bob, 1700000000000, 7]",
            "active-time, -1, pel-count, 0, ",
        ];
        for part in parts {
            assert!(info.contains(part), "{key} in {db} lacks {part}: {info}");
        }
        let table = [
            ("XRANGE KEY 9000000000000000 +", "[[9000000000000000-5, [far, ahead, far, again]]]"),
            ("XPENDING KEY workers", "[4, 2-1, 5-1, [[ada, 3], [bob, 1]]]"),
            ("XREADGROUP GROUP workers ada COUNT 2 STREAMS KEY 0", "[[KEY, [[2-1, nil], [3-1, [n, 3]]]]]"),
            ("XGROUP CREATECONSUMER KEY workers eve", "0"),
            ("XREADGROUP GROUP workers eve COUNT 1 STREAMS KEY >", "[[KEY, [[6-1, [n, 6]]]]]"),
            ("XACK KEY workers 1-1 4-1", "1"),
            ("XPENDING KEY workers", "[4, 2-1, 6-1, [[ada, 3], [eve, 1]]]"),
            ("XADD KEY * n 0", "9000000000000000-6"),
        ];
        for (command, reply) in table {
            client.check(&[(&command.replace("KEY", key), &reply.replace("KEY", key))]).await;
        }
    }
}

async fn items(client: &Client) -> Vec<String> {
    let items = client.items("color").range().page().await.unwrap().items;
    items.iter().map(|item| text(&item.sort_key) + &text(item.got.latest().unwrap())).collect()
}

async fn has_keys_that_merge(client: &Client) {
    assert_eq!(client.merging("visits").count().await.unwrap(), 17);
    assert_eq!(client.merging("tags").members().await.unwrap(), ["a", "c"]);
    assert_eq!(client.merging("stock").fields().await.unwrap(), [("tea".into(), "3".into())].into());
}

/// A lookup by name also pins the hash that orders the pages.
async fn has_paged_collections(client: &Client) {
    use dkvs::register::{Collection, Command, Reply};

    let names = || (0..300).rev().map(|number| Bytes::from(format!("element-{number:04}")));
    let table = [
        ("list", Collection::List(names().collect()), "LPOS", 292),
        ("hash", Collection::Hash(names().zip(names()).collect()), "HSTRLEN", 12),
        ("set", Collection::Set(names().rev().collect()), "SISMEMBER", 1),
        ("zset", Collection::SortedSet(names().zip((-100..).map(f64::from)).collect()), "ZRANK", 292),
    ];
    for (key, collection, lookup, found) in table {
        let register = client.register(3, key);
        assert_eq!(register.get().await.unwrap().unwrap().collection(), Some(collection));
        let lookup = Command::parse(lookup.as_bytes(), &["element-0007".into()]).unwrap();
        assert_eq!(register.run(&lookup).await.unwrap().result, Reply::Integer(found));
    }
}

async fn has_registers(client: &Client) {
    let get = async |db, key: &str| client.register(db, key.to_owned()).get().await.unwrap();
    let (counter, lock) = (get(1, "counter").await.unwrap(), get(15, "lock").await.unwrap());
    assert!(counter.value == "42" && counter.expires.is_none(), "{counter:?}");
    assert!(lock.value == "mine" && lock.expires.is_some() && lock.version > counter.version, "{lock:?}");
    assert!(get(1, "gone").await.is_none() && get(2, "counter").await.is_none());
}

/// The output of `dkvs-server check`, which must find no problem.
fn check(fleet: &Fleet) -> String {
    let mut check = Command::new(binary("dkvs-server"));
    let checked = check.args(["check", "--data-dir"]).arg(fleet.data(0)).output().unwrap();
    assert!(checked.status.success(), "{checked:?}");
    String::from_utf8(checked.stdout).unwrap()
}

fn format_of(fleet: &Fleet) -> String {
    fs::read_to_string(fleet.data(0).join("FORMAT")).unwrap()
}

/// Gives each case a thread, because starting and stopping a server blocks.
fn side_by_side<C: Send>(cases: impl Iterator<Item = C>, run: impl AsyncFn(C) + Sync) {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| runtime().block_on(run(case)));
        }
    });
}

#[test]
fn data_of_every_format_opens_whole() {
    let layouts = [
        "store-1-first",
        "store-1",
        "store-2",
        "store-3",
        "store-4",
        "store-5",
        "store-6",
        "store-7",
        "store-8",
        "store-9",
    ];
    let goldens =
        layouts.into_iter().flat_map(|layout| ["stopped", "killed"].map(|how| format!("{layout}/{how}")));
    let opens = async |golden: String| {
        let (_directory, mut fleet) = server_on(&golden);
        let before = format_of(&fleet);
        let had_trees = fleet.data(0).join("store/trees").exists();
        check(&fleet);
        assert_eq!(format_of(&fleet), before, "a check migrates nothing");
        assert_eq!(fleet.data(0).join("store/trees").exists(), had_trees);
        for start in 1..=2 {
            assert_eq!(has_all(&mut fleet, &golden).await, start, "{golden}");
        }
        if golden.as_str() >= "store-8" {
            has_redis_keys(&mut fleet, &golden).await;
        }
        check(&fleet);
        assert_eq!(format_of(&fleet), "9\n");
        if before == "1\n" {
            assert_eq!(fs::metadata(fleet.data(0)).unwrap().mode() & 0o777, 0o700);
        }
    };
    side_by_side(goldens.chain(["store-1-both/stopped".into()]), opens);
}

#[tokio::test]
async fn a_key_that_items_would_hide_keeps_the_old_format_and_is_named() {
    for (keyspace, prefix) in [(Keyspace::Records, &b"\x12\x34"[..]), (Keyspace::Registers, b"\xff\xff\x0f")]
    {
        let (_directory, mut fleet) = server_on("store-4/stopped");
        let store = DiskStore::open(&fleet.data(0).join("store"), &DiskConfig::default()).unwrap();
        let mut batch = Batch::new();
        batch.put(
            keyspace,
            Bytes::from([prefix, &dkvs_core::item::MARK, b"mine"].concat()),
            Bytes::from("x"),
        );
        store.commit(batch, Durability::Fsync).await.unwrap();
        store.close().await.unwrap();
        drop(store);

        fleet.launch(0);
        assert_eq!(fleet.wait_ready(0).map_err(|status| status.code()), Err(Some(1)));
        assert!(
            fleet.log_since(0, 0).contains("mine\" begins with the 16 bytes"),
            "{}",
            fleet.log_since(0, 0)
        );
        assert_eq!(format_of(&fleet), "4\n");
    }
}

#[test]
fn hints_of_the_first_layout_are_kept() {
    let (_directory, fleet) = server_on("store-1-first/with-hint");
    let report = check(&fleet);
    assert!(report.contains("hints      1 for other servers"), "{report}");
}

#[tokio::test]
async fn a_migration_that_is_interrupted_at_any_step_loses_nothing() {
    const GOLDEN: &str = "store-1-both/stopped";
    let (_directory, mut migrated) = server_on(GOLDEN);
    has_all(&mut migrated, GOLDEN).await;
    let migrated = migrated.data(0).join("store");
    let opens = async |step: u8| {
        let (_directory, mut fleet) = server_on(GOLDEN);
        let data = fleet.data(0);
        copy(&migrated, &data.join("store.new"), 0);
        match step {
            0 => fs::remove_dir_all(data.join("store.new/log")),
            1 => fs::remove_file(data.join("CLEAN")),
            2 => Ok(()),
            3 => fs::remove_dir_all(data.join("store/engine")),
            _ => fs::remove_dir_all(data.join("store")),
        }
        .unwrap();
        if step >= 2 {
            // The release before may have begun the migration.
            fs::write(data.join("FORMAT"), if step == 3 { "2\n" } else { "3\n" }).unwrap();
        }
        has_all(&mut fleet, GOLDEN).await;
        assert!(!data.join("store.new").exists() && !data.join("store/keyspaces").exists(), "step {step}");
    };
    side_by_side(0..5, opens);
}

#[test]
fn a_migration_of_tables_that_is_interrupted_at_any_step_loses_nothing() {
    const GOLDEN: &str = "store-3/killed";
    let (_directory, migrated) = server_on(GOLDEN);
    drop(dkvs_storage::DataDir::open(&migrated.data(0), &migrated.owner(0)).unwrap());
    let migrated = migrated.data(0).join("store");
    let opens = async |step: u8| {
        let (_directory, mut fleet) = server_on(GOLDEN);
        let store = fleet.data(0).join("store");
        copy(&migrated.join("tables"), &store.join("tables"), 0);
        if step >= 1 {
            fs::copy(migrated.join("MANIFEST"), store.join("MANIFEST")).unwrap();
        }
        if step >= 2 {
            fs::remove_dir_all(store.join("trees/meta")).unwrap();
        }
        has_all(&mut fleet, GOLDEN).await;
        assert!(!store.join("trees").exists() && format_of(&fleet) == "9\n", "step {step}");
    };
    side_by_side(0..3, opens);
}

#[tokio::test]
async fn old_data_with_a_harmed_file_is_migrated_whole_or_not_at_all() {
    let remove: fn(&Path) = |file| fs::remove_file(file).unwrap();
    let empty: fn(&Path) = |file| fs::write(file, "").unwrap();
    let hole: fn(&Path) = |file| {
        let mut bytes = fs::read(file).unwrap();
        bytes[200..300].fill(0);
        fs::write(file, bytes).unwrap();
    };
    for (golden, file, harm, opens) in [
        ("store-1-both/stopped", "engine/0.jnl", remove, true),
        ("store-1-both/stopped", "0.jnl", remove, false),
        ("store-1-both/stopped", "version", remove, false),
        ("store-1-first/killed", "0.jnl", empty, false),
        ("store-1-first/killed", "0.jnl", hole, false),
        ("store-1/killed", "log/1.log", remove, false),
        ("store-1/killed", "log/1.log", empty, false),
        ("store-1/killed", "log/1.log", hole, false),
        ("store-1/killed", "engine/keyspaces/1/current", remove, false),
        ("store-1/killed", "unknown.sst", empty, false),
        ("store-2/killed", "trees/records-5/current", remove, false),
        ("store-3/stopped", "trees/registers-14/tables/0", hole, false),
    ] {
        let (_directory, mut fleet) = server_on(golden);
        let before = format_of(&fleet);
        harm(&fleet.data(0).join("store").join(file));
        if opens {
            has_all(&mut fleet, golden).await;
            continue;
        }
        fleet.launch(0);
        assert_eq!(fleet.wait_ready(0).map_err(|status| status.code()), Err(Some(1)), "{golden}: {file}");
        assert!(fleet.log_since(0, 0).contains(" is corrupt, "), "{}", fleet.log_since(0, 0));
        assert_eq!(format_of(&fleet), before);
    }
}

#[tokio::test]
async fn a_cluster_gets_registers_and_newer_protocols_once_all_its_servers_speak_them() {
    // The kit starts servers with the newest protocol. This shift makes that the first one.
    const SHIFT: u16 = PROTOCOL - 1;
    let mut cluster =
        Cluster::start(Plan { is_real: true, configure: |config| config.protocol -= SHIFT, ..Plan::of(3) })
            .await;
    let client = cluster.client().await;
    client.put("k", "v").await.unwrap();
    let counter = client.register(1, "counter");
    for protocol in 2..=PROTOCOL + 1 {
        for server in cluster.servers() {
            assert_eq!(client.cluster().await.unwrap().view.features().protocol(), protocol - 1);
            if protocol == 2 {
                let refused = counter.clone().timeout(Duration::from_millis(300)).add(1).await;
                let is_refused =
                    matches!(&refused, Err(RegisterError::Failed(error)) if error.nothing_was_written());
                assert!(is_refused && !client.has_registers(), "{refused:?}");
            }
            cluster.upgrade(server, protocol + SHIFT).await.unwrap();
            assert_eq!(client.get("k").await.unwrap().value().unwrap().unwrap(), "v");
        }
        let view = eventually("the cluster to speak the new protocol", || async {
            let view = client.cluster().await.ok()?.view;
            (view.features().protocol() == protocol).then_some(view)
        })
        .await;
        assert!(view.epoch == u64::from(protocol) && view.is_first_layout(), "{view:?}");
        cluster.settle().await;
        client.put("k", "v").w(3).await.unwrap();
        assert_eq!(counter.add(1).await.unwrap().result, i64::from(protocol) - 1);
    }

    let refused = cluster.upgrade(cluster.servers()[0], PROTOCOL + SHIFT).await.unwrap_err().to_string();
    let reason = format!("speak protocol {}, and this release only {PROTOCOL}", PROTOCOL + 1);
    assert!(refused.contains(&reason), "{refused}");
}

/// All entries in the store of a golden directory.
async fn entries_of(golden: &str) -> Vec<(Keyspace, Vec<(Bytes, Bytes)>)> {
    const ALL: ScanLimit = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
    let directory = tempfile::tempdir().unwrap();
    copy(&Path::new(GOLDEN).join(golden).join("store"), directory.path(), 0);
    let store = DiskStore::open(directory.path(), &DiskConfig::default()).unwrap();
    let mut entries = Vec::new();
    for keyspace in Keyspace::ALL {
        entries
            .push((keyspace, store.read(move |contents| contents.scan(keyspace, None, ALL)).await.unwrap()));
    }
    store.close().await.unwrap();
    entries
}

/// The servers run in this process, because only there can the names in their view lead to free ports.
#[tokio::test]
async fn a_cluster_with_every_kind_of_key_is_upgraded_under_load_and_fails_no_request() {
    // The kit starts servers with the newest protocol. This shift makes that the one of the golden data.
    const SHIFT: u16 = PROTOCOL - MERGING_PROTOCOL;
    // Shortly after the data was written.
    const NOW_MS: i64 = 1_798_830_000_000;
    let servers = (7_301..=7_303).map(|port| ServerEntry::new(name("localhost", port), 16));
    let plan = Plan { configure: |config| config.protocol -= SHIFT, ..Plan::with(servers.collect()) };
    let mut cluster = Cluster::start(plan).await;
    let servers = cluster.servers();
    servers.iter().for_each(|&server| cluster.kill(server));
    cluster.advance_clocks(NOW_MS - WALL_MS);
    for (&server, number) in servers.iter().zip(1..) {
        cluster.restart_with(server, entries_of(&format!("cluster-7/{number}")).await).await;
    }
    cluster.settle().await;

    let addresses: Vec<_> = servers.iter().map(|&server| cluster.address(server)).collect();
    let port = Port::for_calls(&addresses).unwrap();
    let config = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let client = Client::with_socket(port, (**cluster.ring()).clone(), addresses, None, config).unwrap();
    client.set_wall_clock(Arc::new(|| NOW_MS.unsigned_abs()));
    let has_golden_keys = async || {
        assert_eq!(client.get("color").await.unwrap().value().unwrap().unwrap(), "green");
        assert_eq!(items(&client).await, ["1red", "2grey"]);
        has_registers(&client).await;
        has_paged_collections(&client).await;
        has_keys_that_merge(&client).await;
    };
    let votes = async |server| {
        let voting =
            async || client.register_status(server).await.ok()?.filter(|it| it.voting == Voting::Yes);
        eventually("the server to vote", voting).await;
    };
    join_all(servers.iter().map(|&server| votes(server))).await;
    assert_eq!(client.cluster().await.unwrap().view.features().protocol(), MERGING_PROTOCOL);

    let mut load = Load::default();
    load.add_library("load", &client);
    load.add("golden".into(), async |_| has_golden_keys().await);
    let upgrade = async {
        // One above the newest, so that the cluster always has a protocol to move to.
        let next = PROTOCOL + 1;
        for &server in &servers {
            cluster.stop_within(server, PATIENCE).await;
            cluster.upgrade(server, next + SHIFT).await.unwrap();
            votes(server).await;
        }
        let has_moved =
            async || client.cluster().await.ok().filter(|it| it.view.features().protocol() == next);
        eventually("the cluster to speak the new protocol", has_moved).await;
    };
    load.during(upgrade).await;

    assert_eq!(client.merging("visits").w(3).add(1).await.unwrap(), 18);
    let pop = dkvs::register::Command::parse(b"LPOP", &[]).unwrap();
    let popped = client.register(3, "list").run(&pop).await.unwrap().result;
    assert_eq!(popped, dkvs::register::Reply::Bulk("element-0299".into()));
}
