//! The lone servers, clusters and backups that the real programs of 0.5.0 and 0.6.0 have left open whole.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dkvs_proto::page::Descriptor;
use dkvs_storage::{DiskConfig, DiskStore, Store};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::sandbox::Sandbox;
use dkvs_tests::tools::skip;
use dkvs_tests::{GOLDEN, eventually};
use tempfile::TempDir;

use super::helpers::{check, copy, side_by_side};
use super::tier2::{golden_client, golden_cluster};

/// Shortly after the data was written.
const NOW_MS: i64 = 1_799_540_400_000;

/// An archive of `tests/data/releases`.
#[derive(Clone, Copy)]
pub(super) struct Recorded {
    pub(super) name: &'static str,
    /// The present numbers of the keys that were written to the databases 0, 1 and 15.
    pub(super) numbers: [u8; 3],
    is_open: bool,
}

const fn closed(name: &'static str, db0: u8) -> Recorded {
    Recorded { name, numbers: [db0, 101, 115], is_open: false }
}

/// With old numbers, in each mode of database 0.
pub(super) const OF_0_5: [Recorded; 3] =
    [closed("0.5.0-quorum", 100), closed("0.5.0-atomic", 116), closed("0.5.0-bundle", 16)];

const OF_0_6: [Recorded; 5] = [
    closed("0.6.0-quorum", 100),
    closed("0.6.0-atomic", 116),
    closed("0.6.0-bundle", 16),
    Recorded { is_open: true, ..closed("0.6.0-renumbered", 16) },
    Recorded { name: "0.6.0-new", numbers: [0, 1, 15], is_open: true },
];

const CHANGING: [Recorded; 2] =
    [closed("0.5.0-changing", 100), Recorded { name: "0.6.0-changing", ..OF_0_6[4] }];

impl Recorded {
    pub(super) fn unpack(self) -> TempDir {
        let directory = tempfile::tempdir().unwrap();
        let archive = Path::new(GOLDEN).join(format!("releases/{}.tar.gz", self.name));
        let unpacked = Command::new("tar").arg("-xzf").arg(archive).current_dir(&directory).status();
        assert!(unpacked.unwrap().success());
        directory
    }

    /// Checks all keys that the backup has.
    async fn assert_whole(self, front_end: SocketAddr) {
        let mut redis = RawClient::connect(front_end).await;
        let size =
            async || RawClient::connect(front_end).await.last("SELECT 16; DBSIZE").await.parse::<u64>().ok();
        eventually("the bundle's size", size).await;
        let [zero, one, fifteen] = self.numbers;
        let short_keys = String::from_iter((1..=200).map(|number| format!(" short:{number}")));
        let table = [
            ("SELECT 100; GET color", "green"),
            ("SELECT 102; GET started", "yes"),
            (&format!("SELECT {zero}; GET in-0"), "0"),
            (&format!("SELECT {one}; GET in-1"), "1"),
            ("ZRANK scores element-300", "299"),
            (&format!("SELECT {fifteen}; GET in-15"), "15"),
            ("SELECT 16; MGET in-16 short:1 short:200", "[16, 1, 200]"),
            ("ZRANK scores element-300", "299"),
            (&format!("EXISTS{short_keys}"), "200"),
        ];
        redis.check(&table).await;
        let in_database_1 = match (self.name, self.is_open) {
            ("0.6.0-renumbered", _) => "yes",
            (_, true) => "nil",
            (_, false) => "ERR database 1 is closed…",
        };
        redis.check(&[("SELECT 1; GET renumbered", in_database_1)]).await;
    }
}

/// The write that was acknowledged just before the servers were killed.
async fn assert_has_last_write(front_end: SocketAddr) {
    RawClient::connect(front_end).await.check(&[("SELECT 16; GET last", "word")]).await;
}

/// A lone server's stored view names its port, so the test takes a network of its own.
#[tokio::test]
async fn a_lone_server_of_each_release_opens_whole() {
    if Sandbox::inside().is_some() {
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        for recorded in OF_0_5.into_iter().chain(OF_0_6) {
            assert_lone_server_opens_whole(recorded).await;
        }
        return;
    }
    let sandbox = Sandbox {
        test: "releases::recorded_tier2::a_lone_server_of_each_release_opens_whole",
        has_network: true,
        tools: &[("unshare", "util-linux"), ("ip", "iproute2")],
    };
    let namespaces = match sandbox.namespaces() {
        Ok(namespaces) => namespaces,
        Err(reason) => return skip(reason),
    };
    // The program may have to be built, and that may need the network.
    binary("dkvs-server");
    let directory = tempfile::tempdir().unwrap();
    assert!(sandbox.run(&namespaces, directory.path(), &[], Duration::from_secs(600)).unwrap().success());
}

async fn assert_lone_server_opens_whole(recorded: Recorded) {
    let directory = recorded.unpack();
    let address = SocketAddr::from(([127, 0, 0, 1], 7_300));
    let mut fleet = Fleet::at(&binary("dkvs-server"), directory.path(), vec![address], "");
    copy(&directory.path().join("lone"), &fleet.data(0), address.port());
    let front_end = fleet.configure_redis()[0];
    check(&fleet);
    for _ in 0..2 {
        fleet.start(&[0]);
        recorded.assert_whole(front_end).await;
        assert_has_last_write(front_end).await;
        assert!(fleet.terminate(0).success());
    }
}

#[test]
fn a_backup_of_each_release_restores_whole() {
    side_by_side(OF_0_5.into_iter().chain(OF_0_6), async |recorded: Recorded| {
        let directory = recorded.unpack();
        let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, "");
        let front_end = fleet.configure_redis()[0];
        fleet.start(&[0]);
        let mut restore = Command::new(binary("dkvs-client"));
        restore.args([
            "--connect",
            &fleet.address(0).to_string(),
            "--timeout",
            "30s",
            "restore",
            "backup.gz",
        ]);
        let restored = restore.current_dir(&directory).output().unwrap();
        assert!(restored.status.success(), "{}: {restored:?}", recorded.name);
        recorded.assert_whole(front_end).await;
    });
}

async fn assert_cluster_opens_whole(recorded: Recorded, directory: &Path) {
    let mut cluster = golden_cluster(directory.join("cluster"), NOW_MS).await;
    let client = golden_client(&cluster).await;
    cluster.settle().await;
    // No front end has run yet that could have ended the log.
    let bundle = client.driver().bundle(16).open().await.unwrap();
    let has_log = bundle.slot.value.as_ref().and_then(Descriptor::of).is_some_and(|it| it.has_head());
    assert_eq!(has_log, recorded.name.starts_with("0.6.0"), "{}", recorded.name);
    let front_end = RedisFrontEnd::open(&cluster).await;
    recorded.assert_whole(front_end.address()).await;
    assert_has_last_write(front_end.address()).await;
}

#[test]
fn a_cluster_of_each_release_opens_whole_also_with_a_log_in_mid_lap() {
    side_by_side(OF_0_5.into_iter().chain(OF_0_6), async |recorded: Recorded| {
        assert_cluster_opens_whole(recorded, recorded.unpack().path()).await;
    });
}

#[test]
fn a_cluster_that_was_killed_in_a_membership_change_ends_it() {
    side_by_side(CHANGING.into_iter(), async |recorded: Recorded| {
        let directory = recorded.unpack();
        let store =
            DiskStore::open(&directory.path().join("cluster/1/store"), &DiskConfig::default()).unwrap();
        assert!(dkvs_cluster::view_in(&store).await.unwrap().unwrap().new.is_some(), "{}", recorded.name);
        store.close().await.unwrap();
        drop(store);
        assert_cluster_opens_whole(recorded, directory.path()).await;
    });
}
