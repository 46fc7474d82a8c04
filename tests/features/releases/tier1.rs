//! Servers open the data of each release.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;

use dkvs_tests::eventually;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::redis::RawClient;

use crate::releases::helpers::{check, format_in, format_of, has_all, server_on, side_by_side};

/// Starts the server, checks and changes what only Redis clients reach, and stops it.
async fn has_redis_keys(fleet: &mut Fleet, golden: &str) {
    let redis = fleet.configure_redis()[0];
    fleet.start(&[0]);
    has_bundle(redis).await;
    // Only a directory that began with format 12 has bundles under the low numbers.
    let low = if format_in(golden) >= 12 { ["zero", "nil", "fifteen"] } else { ["ERR database…"; 3] };
    let table = [("GET color", low[0]), ("SELECT 1; GET counter", low[1]), ("SELECT 15; GET color", low[2])];
    RawClient::connect(redis).await.check(&table).await;
    if format_in(golden) >= 9 {
        has_streams(redis, 101).await;
        has_streams(redis, 17).await;
    }
    if format_in(golden) >= 10 {
        has_long_strings(redis).await;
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

/// Reads across the ends of chunks also pin their length.
async fn has_long_strings(redis: SocketAddr) {
    let table = [
        ("SELECT 101; STRLEN long-string", "1048580"),
        ("GETRANGE long-string 8190 8195", "border"),
        ("APPEND long-string !; GETRANGE long-string -5 -1", "last!"),
        ("SELECT 18; GETRANGE paged 8190 8195", "border"),
        ("EXPIRETIME paged", "5000000000"),
        ("BITCOUNT paged", "40"),
        ("GETRANGE inline -4 -1", "last"),
        ("APPEND inline !; GETRANGE inline -5 -1", "last!"),
        ("TYPE inline", "string"),
    ];
    RawClient::connect(redis).await.check(&table).await;
}

#[tokio::test]
async fn a_bundle_whose_writer_was_killed_in_mid_lap_opens_whole() {
    let (_directory, mut fleet) = server_on("store-12/mid-lap");
    let redis = fleet.configure_redis()[0];
    fleet.start(&[0]);
    let size = async || RawClient::connect(redis).await.last("DBSIZE").await.parse::<u64>().ok();
    assert_eq!(eventually("the bundle's size", size).await, 103);
    let table = [
        ("MGET 0:1 1:1 2:1 renewed counter last", "[stored, logged, nil, logged, 16, word]"),
        ("EXPIRETIME renewed", "5000000000"),
        ("LLEN list", "2"),
    ];
    // The write ends the log, whose lap is long over.
    for _ in 0..2 {
        RawClient::connect(redis).await.check(&table).await;
        RawClient::connect(redis).await.check(&[("SET last word; DBSIZE", "103")]).await;
    }
    assert!(fleet.terminate(0).success());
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
        "store-10",
        "store-11",
        "store-12",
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
        if format_in(&golden) >= 8 {
            has_redis_keys(&mut fleet, &golden).await;
        }
        check(&fleet);
        assert_eq!(format_of(&fleet), "12\n");
        if before == "1\n" {
            assert_eq!(fs::metadata(fleet.data(0)).unwrap().mode() & 0o777, 0o700);
        }
    };
    side_by_side(goldens.chain(["store-1-both/stopped".into()]), opens);
}
