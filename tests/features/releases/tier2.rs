//! Migrations of old data that meet a fault, clusters of older releases, and changes of the protocol.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use dkvs::register::Voting;
use dkvs::{Bytes, Client, ClientConfig, ServerIndex};
use dkvs_core::membership::features::OLDEST_PROTOCOL;
use dkvs_core::ring::servers::ServerEntry;
use dkvs_net::Port;
use dkvs_proto::PROTOCOL;
use dkvs_storage::{Batch, DataDir, DiskConfig, DiskStore, Durability, Keyspace, ScanLimit, Store};
use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::{Cluster, GOLDEN, PATIENCE, Plan, SILENCE_MAX, WALL_MS, eventually, name};
use futures::future::join_all;

use crate::helpers::commands::run_command;
use crate::helpers::load::Load;
use crate::releases::helpers::{
    check, copy, format_of, has_all, has_keys_that_merge, has_paged_collections, has_registers, items,
    server_on, side_by_side,
};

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
    let (dir, _) = DataDir::lock_existing(&migrated.data(0)).unwrap();
    let migrated = dkvs_migrate::readable_store(&dir).unwrap();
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
        assert!(!store.join("trees").exists() && format_of(&fleet) == "12\n", "step {step}");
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
async fn a_cluster_gets_newer_protocols_once_all_its_servers_speak_them() {
    // The kit starts servers with the newest protocol. This shift makes that the oldest one.
    const SHIFT: u16 = PROTOCOL - OLDEST_PROTOCOL;
    let mut cluster =
        Cluster::start(Plan { is_real: true, configure: |config| config.protocol -= SHIFT, ..Plan::of(3) })
            .await;
    let client = cluster.client().await;
    client.put("k", "v").await.unwrap();
    let counter = client.register(1, "counter");
    for (protocol, upgrades) in (OLDEST_PROTOCOL + 1..=PROTOCOL + 1).zip(1..) {
        for server in cluster.servers() {
            assert_eq!(client.cluster().await.unwrap().view.features().protocol(), protocol - 1);
            cluster.upgrade(server, protocol + SHIFT).await.unwrap();
            assert_eq!(client.get("k").await.unwrap().value().unwrap().unwrap(), "v");
        }
        let view = eventually("the cluster to speak the new protocol", || async {
            let view = client.cluster().await.ok()?.view;
            (view.features().protocol() == protocol).then_some(view)
        })
        .await;
        assert!(view.epoch == upgrades + 1 && view.is_first_layout(), "{view:?}");
        cluster.settle().await;
        client.put("k", "v").w(3).await.unwrap();
        assert_eq!(counter.add(1).await.unwrap().result.unsigned_abs(), upgrades);
    }

    let refused = cluster.upgrade(cluster.servers()[0], PROTOCOL + SHIFT).await.unwrap_err().to_string();
    let reason = format!("speak protocol {}, and this release only {PROTOCOL}", PROTOCOL + 1);
    assert!(refused.contains(&reason), "{refused}");
}

/// All entries in the store of a golden directory.
async fn entries_of(golden: &Path) -> Vec<(Keyspace, Vec<(Bytes, Bytes)>)> {
    const ALL: ScanLimit = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
    let directory = tempfile::tempdir().unwrap();
    copy(&golden.join("store"), directory.path(), 0);
    let store = DiskStore::open(directory.path(), &DiskConfig::default()).unwrap();
    let mut entries = Vec::new();
    for keyspace in Keyspace::ALL {
        entries
            .push((keyspace, store.read(move |contents| contents.scan(keyspace, None, ALL)).await.unwrap()));
    }
    store.close().await.unwrap();
    entries
}

/// A cluster on golden directories. Its servers run in this process, because only there can
/// the names in their view lead to free ports.
pub(super) async fn golden_cluster(golden: impl AsRef<Path>, now_ms: i64) -> Cluster {
    let servers = (7_301..=7_303).map(|port| ServerEntry::new(name("localhost", port), 16));
    let mut cluster = Cluster::start(Plan::with(servers.collect())).await;
    let servers = cluster.servers();
    servers.iter().for_each(|&server| cluster.kill(server));
    for (&server, number) in servers.iter().zip(["1", "2", "3"]) {
        cluster.skew_clock(server, now_ms - WALL_MS);
        cluster.restart_with(server, entries_of(&Path::new(GOLDEN).join(&golden).join(number)).await).await;
    }
    cluster.settle().await;
    cluster
}

/// A client of a golden cluster, once it has the newest protocol and all its servers vote.
pub(super) async fn golden_client(cluster: &Cluster) -> Client {
    let addresses: Vec<_> = cluster.servers().iter().map(|&server| cluster.address(server)).collect();
    let port = Port::for_calls(&addresses).unwrap();
    let config = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let client = Client::with_socket(port, (**cluster.ring()).clone(), addresses, None, config).unwrap();
    let has_moved =
        async || client.cluster().await.ok().filter(|it| it.view.features().protocol() == PROTOCOL);
    eventually("the cluster to speak the newest protocol", has_moved).await;
    join_all(cluster.servers().into_iter().map(|server| await_vote(&client, server))).await;
    client
}

async fn await_vote(client: &Client, server: ServerIndex) {
    let voting = async || client.register_status(server).await.ok()?.filter(|it| it.voting == Voting::Yes);
    eventually("the server to vote", voting).await;
}

async fn upgrade_one_at_a_time(cluster: &mut Cluster, client: &Client) {
    // One above the newest, so that the cluster always has a protocol to move to.
    let next = PROTOCOL + 1;
    for server in cluster.servers() {
        cluster.stop_within(server, PATIENCE).await;
        cluster.upgrade(server, next).await.unwrap();
        await_vote(client, server).await;
    }
    let has_moved = async || client.cluster().await.ok().filter(|it| it.view.features().protocol() == next);
    eventually("the cluster to speak the new protocol", has_moved).await;
}

#[tokio::test]
async fn a_cluster_with_every_kind_of_key_is_upgraded_under_load_and_fails_no_request() {
    // Shortly after the data was written.
    const NOW_MS: i64 = 1_798_830_000_000;
    let mut cluster = golden_cluster("cluster-7", NOW_MS).await;
    let client = golden_client(&cluster).await;
    client.driver().set_wall_clock(Arc::new(|| NOW_MS.unsigned_abs()));

    let mut load = Load::default();
    load.add_library("load", &client);
    load.add("golden".into(), async |_| {
        assert_eq!(client.get("color").await.unwrap().value().unwrap().unwrap(), "green");
        assert_eq!(items(&client).await, ["1red", "2grey"]);
        has_registers(&client).await;
        has_paged_collections(&client).await;
        has_keys_that_merge(&client).await;
    });
    load.during(upgrade_one_at_a_time(&mut cluster, &client)).await;

    assert_eq!(client.merging("visits").w(3).add(1).await.unwrap(), 18);
    let pop = dkvs_commands::Command::parse(b"LPOP", &[]).unwrap();
    let popped = run_command(client.register(3, "list").driver(), &pop).await.unwrap().result;
    assert_eq!(popped, dkvs_commands::Reply::Bulk("element-0299".into()));
}

#[tokio::test]
async fn a_cluster_with_bundles_and_streams_is_upgraded_under_load_and_has_long_strings_and_steps() {
    // The front end then sets the clocks to the present.
    const NOW_MS: i64 = 1_799_055_000_000;
    const LONG_STRING: &str = "SETRANGE result 2000000 !";
    let mut cluster = golden_cluster("cluster-9", NOW_MS).await;
    let client = golden_client(&cluster).await;
    let redis = RedisFrontEnd::open(&cluster).await;
    let mut bundle = redis.select(16).await;

    let mut load = Load::default();
    load.add_bundle(redis.select(16).await);
    for db in [101, 16] {
        load.add_stream(redis.select(db).await);
        let mut reader = redis.select(db).await;
        load.add("golden".into(), async move |_| {
            let table = [
                ("XLEN events", "300"),
                ("XPENDING events workers", "[5, 1-1, 5-1, [[ada, 5]]]"),
                ("GETRANGE result -4 -1", "last"),
                ("ZRANK delayed job:7", "7"),
            ];
            reader.check(&table).await;
        });
    }
    load.during(upgrade_one_at_a_time(&mut cluster, &client)).await;

    // This has too many instructions for a short step.
    let drain = "for _, job in ipairs(redis.call('ZRANGE', 'delayed', 0, -1)) do \
                 for i = 1, 20000 do end redis.call('DEL', job) end return redis.call('DEL', 'delayed')";
    let table = [
        ("HGET job:299 name", "mail"),
        (&format!("EVAL \"{drain}\" 0"), "1"),
        ("EXISTS job:0 job:299 delayed", "0"),
        (LONG_STRING, "2000001"),
        ("GETRANGE result 10000 10003", "last"),
    ];
    bundle.check(&table).await;
}

#[tokio::test]
async fn a_cluster_with_a_bundle_is_upgraded_under_load_and_has_the_larger_sizes() {
    // The front end then sets the clocks to the present.
    const NOW_MS: i64 = 1_799_136_220_000;
    const LONG_STRING: &str = "SETRANGE result 9000000 !";
    const LONG_ELEMENT: &str = "EVAL \"return redis.call('RPUSH', 'results', string.rep('x', 2e6))\" 0";
    let mut cluster = golden_cluster("cluster-10", NOW_MS).await;
    let client = golden_client(&cluster).await;
    let redis = RedisFrontEnd::open(&cluster).await;
    let mut bundle = redis.select(16).await;

    let mut load = Load::default();
    load.add_bundle(redis.select(16).await);
    let mut reader = redis.select(16).await;
    load.add("golden".into(), async move |_| {
        let table = [
            ("XPENDING events workers", "[5, 1-1, 5-1, [[ada, 5]]]"),
            ("GETRANGE result -4 -1", "last"),
            ("ZRANK delayed job:299", "299"),
            ("GET session", "ada"),
        ];
        reader.check(&table).await;
    });
    load.during(upgrade_one_at_a_time(&mut cluster, &client)).await;

    let table = [
        ("HGET job:299 name", "mail"),
        (LONG_STRING, "9000001"),
        ("GETRANGE result 10000 10003", "last"),
        (LONG_ELEMENT, "1"),
        ("CONFIG GET maxmemory", "[maxmemory, 34359738368]"),
    ];
    bundle.check(&table).await;
}
