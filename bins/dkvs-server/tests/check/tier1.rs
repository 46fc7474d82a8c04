//! `dkvs-server check` on the data of a stopped server.

use std::path::Path;
use std::process::Command;

use dkvs::Client;
use dkvs_storage::{Batch, Contents, DiskConfig, DiskStore, Durability, Keyspace, ScanLimit, Store};

use crate::check::helpers::check;
use crate::helpers::server::up_on_free_port;

/// Flips a bit in a record. Neither the server nor the engine takes part.
async fn damage(directory: &Path) {
    let store = DiskStore::open(&directory.join("data/store"), &DiskConfig::default()).unwrap();
    let first = ScanLimit { entries_max: 1, bytes_max: 0 };
    let (key, value) = store.contents().unwrap().scan(Keyspace::Records, None, first).unwrap().remove(0);
    let mut value = value.to_vec();
    value[30] ^= 1;
    let mut batch = Batch::new();
    batch.put(Keyspace::Records, key, value);
    store.commit(batch, Durability::Fsync).await.unwrap();
    store.close().await.unwrap();
}

#[tokio::test]
async fn a_check_tells_what_is_there_what_is_damaged_and_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (process, port) = up_on_free_port(directory, |port| {
        ["127.0.0.1", &port.to_string(), "--data-dir", "data"].map(str::to_owned).to_vec()
    });
    let client = Client::connect(&format!("127.0.0.1:{port}")).await.unwrap();
    client.put("color", "green").await.unwrap();
    client.put("size", "XL").await.unwrap();
    client.delete("size").await.unwrap();

    let in_use = check(directory);
    assert_eq!(in_use.status, Some(1));
    assert!(in_use.stderr.contains("is in use"), "{in_use:?}");

    assert_eq!(process.end_with("TERM").status, Some(0));
    for _ in 0..2 {
        let whole = check(directory);
        assert_eq!(whole.status, Some(0), "{whole:?}");
        for part in [
            &format!("data of 127.0.0.1 {port}, stopped cleanly"),
            "2: 1 with a value (0 with several), 1 deleted",
            "problems   none",
        ] {
            assert!(whole.stdout.contains(part), "{part:?} in {whole:?}");
        }
    }
    // A reader may close stdout early.
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let unheard = Command::new(env!("CARGO_BIN_EXE_dkvs-server"))
        .args(["check", "--data-dir", "data"])
        .current_dir(directory)
        .stdout(writer)
        .output()
        .unwrap();
    assert!(unheard.status.success() && unheard.stderr.is_empty(), "{unheard:?}");
    assert!(directory.join("data/CLEAN").exists(), "a check does not make a clean directory an unclean one");

    damage(directory).await;
    let damaged = check(directory);
    assert_eq!(damaged.status, Some(1), "{damaged:?}");
    assert!(damaged.stdout.contains("not stopped cleanly, or copied"), "{damaged:?}");
    assert!(damaged.stdout.contains("corrupt: ") && damaged.stdout.contains("partition "), "{damaged:?}");
    assert!(damaged.stdout.contains("problems   1: start the server"), "{damaged:?}");
}
