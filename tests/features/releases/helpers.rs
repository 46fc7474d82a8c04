//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::Command;

use dkvs::{Bytes, Client, ClientConfig};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::{GOLDEN, PATIENCE, SILENCE_MAX};
use tempfile::TempDir;

pub(crate) fn copy(from: &Path, to: &Path, port: u16) {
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

/// The format of golden data, such as 9 for `store-9/killed`.
pub(crate) fn format_in(golden: &str) -> u32 {
    golden.split(['-', '/']).nth(1).unwrap().parse().unwrap()
}

/// A stopped server whose directory is a copy of golden data.
pub(crate) fn server_on(golden: &str) -> (TempDir, Fleet) {
    let directory = tempfile::tempdir().unwrap();
    let fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, "");
    copy(&Path::new(GOLDEN).join(golden), &fleet.data(0), fleet.address(0).port());
    (directory, fleet)
}

/// Starts the server, checks that it has all of the golden data, and stops it. Returns how often that was done, as
/// counted by a register in the directory.
pub(crate) async fn has_all(fleet: &mut Fleet, golden: &str) -> i64 {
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
    let has_more = has_both || format_in(golden) == 2 || format_in(golden) >= 4;
    if has_more {
        assert_eq!(values("long").await, ["0123456789".repeat(7_000)], "{golden}");
        assert_eq!(values("size").await, ["XL"], "{golden}");
    }
    let status = client.status(fleet.ring().servers().indices().next().unwrap()).await.unwrap();
    let items = items(&client).await;
    assert_eq!(items, ["1red", "2grey"][..if format_in(golden) >= 5 { 2 } else { 0 }], "{golden}");
    let keys = if has_more { 5 } else { 3 } + items.len() as u64 + if format_in(golden) >= 7 { 3 } else { 0 };
    assert_eq!((status.keys, status.tombstones), (keys, 1), "{golden}");
    if format_in(golden) >= 3 {
        has_registers(&client).await;
    }
    if format_in(golden) >= 6 {
        has_paged_collections(&client).await;
        let trees = match format_in(golden) {
            ..8 => 4,
            8 => 5,
            9 => 7,
            10 | 11 => 9,
            12.. => 11,
        };
        assert_eq!(client.largest_collections().await.unwrap().collections.len(), trees);
    }
    if format_in(golden) >= 7 {
        has_keys_that_merge(&client).await;
    }
    let starts = client.register(1, "starts").add(1).await.unwrap().result;
    assert!(fleet.terminate(0).success());
    starts
}

pub(crate) async fn items(client: &Client) -> Vec<String> {
    let items = client.items("color").range().page().await.unwrap().items;
    items.iter().map(|item| text(&item.sort_key) + &text(item.got.latest().unwrap())).collect()
}

pub(crate) async fn has_keys_that_merge(client: &Client) {
    assert_eq!(client.merging("visits").count().await.unwrap(), 17);
    assert_eq!(client.merging("tags").members().await.unwrap(), ["a", "c"]);
    assert_eq!(client.merging("stock").fields().await.unwrap(), [("tea".into(), "3".into())].into());
}

/// A lookup by name also pins the hash that orders the pages.
pub(crate) async fn has_paged_collections(client: &Client) {
    use dkvs::register::Collection;
    use dkvs_commands::{Command, Reply};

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
        assert_eq!(register.driver().run(&lookup).await.unwrap().result, Reply::Integer(found));
    }
}

pub(crate) async fn has_registers(client: &Client) {
    let get = async |db, key: &str| client.register(db, key.to_owned()).get().await.unwrap();
    let (counter, lock) = (get(1, "counter").await.unwrap(), get(15, "lock").await.unwrap());
    assert!(counter.value == "42" && counter.expires.is_none(), "{counter:?}");
    assert!(lock.value == "mine" && lock.expires.is_some() && lock.version > counter.version, "{lock:?}");
    assert!(get(1, "gone").await.is_none() && get(2, "counter").await.is_none());
}

/// The output of `dkvs-server check`, which must find no problem.
pub(crate) fn check(fleet: &Fleet) -> String {
    let mut check = Command::new(binary("dkvs-server"));
    let checked = check.args(["check", "--data-dir"]).arg(fleet.data(0)).output().unwrap();
    assert!(checked.status.success(), "{checked:?}");
    String::from_utf8(checked.stdout).unwrap()
}

pub(crate) fn format_of(fleet: &Fleet) -> String {
    fs::read_to_string(fleet.data(0).join("FORMAT")).unwrap()
}

/// Gives each case a thread, because starting and stopping a server blocks.
pub(crate) fn side_by_side<C: Send>(cases: impl Iterator<Item = C>, run: impl AsyncFn(C) + Sync) {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| runtime().block_on(run(case)));
        }
    });
}
