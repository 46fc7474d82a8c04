//! `dkvs-server check` on the data of a stopped server.

use std::path::Path;

use dkvs::Client;
use dkvs_storage::{Batch, DiskConfig, DiskStore, Durability, Store};

use crate::check::helpers::check;
use crate::helpers::server::{refused, up_on_free_port};

/// Moves the server's metadata into an SSTable, and flips a bit in its first block.
async fn damage_meta(directory: &Path) {
    let data = directory.join("data/store");
    // The WAL is full, so the store flushes it to SSTables.
    let store = DiskStore::open(&data, &DiskConfig { log_bytes_max: 1, ..DiskConfig::default() }).unwrap();
    store.commit(Batch::new(), Durability::Memory).await.unwrap();
    store.close().await.unwrap();
    drop(store);
    let tables = std::fs::read_dir(data.join("tables")).unwrap();
    for table in
        tables.map(|table| table.unwrap().path()).filter(|table| table.extension().unwrap() == "meta")
    {
        let mut bytes = std::fs::read(&table).unwrap();
        bytes[100] ^= 1;
        std::fs::write(&table, bytes).unwrap();
    }
}

#[tokio::test]
async fn damage_in_what_a_server_remembers_is_found_and_refused_with_what_to_do() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let arguments =
        |port: u16| ["127.0.0.1", &port.to_string(), "--data-dir", "data"].map(str::to_owned).to_vec();
    let (process, port) = up_on_free_port(directory, arguments);
    let client = Client::connect(&format!("127.0.0.1:{port}")).await.unwrap();
    client.put("color", "green").await.unwrap();
    assert_eq!(process.end_with("TERM").status, Some(0));

    damage_meta(directory).await;
    let found = check(directory);
    assert_eq!(found.status, Some(1), "{found:?}");
    assert!(found.stdout.contains("some of the server's notes about itself cannot be read"), "{found:?}");

    let arguments = arguments(port);
    let (status, error) = refused(directory, &arguments.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(status, Some(1), "{error}");
    assert!(
        error.contains("error: cannot start on ")
            && error.contains("data/store/tables/")
            && error.contains(".meta is corrupt, "),
        "{error}"
    );
    assert!(error.contains("start with an empty one"), "{error}");
}

#[test]
fn what_is_no_data_directory_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let ended = check(directory.path());
    assert_eq!(ended.status, Some(1));
    assert_eq!(ended.stderr, "error: data is not a DKVS data directory: it has no file FORMAT\n");
}
