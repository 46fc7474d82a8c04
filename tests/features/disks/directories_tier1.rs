//! Real servers and their data directories: space, permissions, long values, and a directory that goes away.

use std::fs;
use std::os::unix::fs::MetadataExt;

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use dkvs_tests::eventually;

use crate::disks::directories_helpers::{MIB, server, tree};

#[tokio::test]
async fn keys_are_listed_without_their_long_values() {
    let (_directory, fleet, client) = server("listing", "scrub_bytes_per_s = 0").await;
    let value = Bytes::from(vec![b'v'; 500_000]);
    for number in 0..100 {
        client.put(format!("key {number}"), value.clone()).await.unwrap();
    }
    let before = fleet.bytes_read(0);
    let page = client.keys(Partition::new(0), 1_000).await.unwrap();
    assert_eq!((page.keys.len(), page.next), (100, None));
    let read = fleet.bytes_read(0) - before;
    assert!(read < 4 * MIB, "{read} bytes were read");
}

#[tokio::test]
async fn a_server_whose_directory_is_removed_stops_taking_writes_and_says_why() {
    let (_directory, mut fleet, client) = server("removed-directory", "").await;
    client.put("k", "v").await.unwrap();
    fs::remove_dir_all(fleet.data(0)).unwrap();
    let error = eventually("a put to fail", async || client.put("k", "w").await.err()).await;
    assert!(error.to_string().contains("removed or moved while the server was running"), "{error}");
    let later = client.put("k", "x").await.unwrap_err().to_string();
    assert_eq!(later.matches("takes no more writes").count(), 1, "{later}");
    assert!(!fleet.terminate(0).success());
}

#[tokio::test]
async fn other_users_cannot_read_a_data_directory() {
    let (_directory, mut fleet, client) = server("permissions", "log_bytes_max = 65536").await;
    for key in ["flushed", "in the log"] {
        client.put(key, vec![b'v'; 100_000]).await.unwrap();
    }
    assert!(fleet.terminate(0).success());
    let all = tree(&fleet.data(0));
    assert!(all.len() > 20, "there are tables and blob files");
    for found in all {
        assert_eq!(found.mode() & 0o777, if found.is_dir() { 0o700 } else { 0o600 });
    }
}
