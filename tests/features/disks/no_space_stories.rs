//! Full disks (docs/reference/storage.md).

use std::time::Duration;

use dkvs::ErrorKind;
use dkvs::register::Collection;
use dkvs_cluster::ServerConfig;
use dkvs_commands::Command;
use dkvs_storage::Keyspace;
use futures::future::join_all;
use tokio::time::sleep;

use crate::helpers::register_stage::{play, value};
use crate::helpers::stage::{LONG, Stage, key_of, layout, play_with};

/// Free space at which a server refuses puts, repairs too, and even the deletion of a short value.
pub(crate) const NO_PUTS: u64 = 200 << 20;
const NO_REPAIRS: u64 = 40 << 20;
const NO_SHORT_DELETES: u64 = 12 << 20;

/// The least free space that repairs and reads can leave.
const AFTER_ALL_ELSE: u64 = 30 << 20;

fn large_list() -> Collection {
    Collection::List((0..5_000).map(|number| format!("{number:096}").into()).collect())
}

pub(crate) async fn fill(stage: &Stage, servers: &str, free_bytes: u64) {
    servers.chars().for_each(|server| stage.disk(server).set_free_bytes(free_bytes));
    // A measurement of free space is valid for a second.
    sleep(Duration::from_millis(1_100)).await;
}

#[test]
fn a_read_writes_back_to_an_owner_that_has_refused_the_value() {
    for owners in ["ABC", "BCA", "CAB"] {
        play(layout(3, "ABC"), async |stage, client| {
            fill(stage, "A", NO_REPAIRS).await;
            let register = client.register(1, key_of(owners));
            register.set("v").await.unwrap();
            stage.kill('C');
            assert_eq!(value(&register).await, "v", "{owners}");
            assert!(register.set("w").await.is_err(), "a change does not use the reserve");
        });
    }
}

#[test]
fn an_expired_register_is_read_beside_changes_that_are_refused() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, "k");
        register.set("v").ttl(Duration::from_secs(2)).await.unwrap();
        fill(stage, "ABC", 2 << 20).await;
        sleep(Duration::from_secs(2)).await;
        let sets = join_all((0..20).map(|_| register.set("w").into_future()));
        let (sets, read) = tokio::join!(sets, value(&register));
        assert!(sets.iter().all(Result::is_err));
        assert_eq!(read, "-");
    });
}

#[test]
fn removing_elements_goes_on_as_long_as_repairs_do() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, "k");
        let store = async |elements: &[&'static str]| {
            let list = Collection::List(elements.iter().map(|&element| element.into()).collect());
            register.set_collection(&list).await.map(drop)
        };
        store(&["a", "b", "c"]).await.unwrap();
        fill(stage, "ABC", NO_PUTS).await;
        store(&["b", "c"]).await.unwrap();
        assert!(store(&["b", "c", "d"]).await.is_err());
        fill(stage, "ABC", NO_REPAIRS).await;
        assert!(store(&["c"]).await.is_err());
    });
}

#[test]
fn a_large_collection_is_deleted_and_swept_when_nothing_else_is_written() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, "k");
        register.set_collection(&large_list()).await.unwrap();
        fill(stage, "ABC", NO_SHORT_DELETES).await;
        register.delete().await.unwrap();
        sleep(LONG).await;
        assert!("ABC".chars().all(|server| stage.disk(server).entries(Keyspace::Pages).is_empty()));
    });
}

#[test]
fn a_collection_is_deleted_although_its_first_owner_has_no_space_for_the_newest_pages() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, key_of("ABC"));
        register.set_collection(&large_list()).await.unwrap();
        fill(stage, "A", AFTER_ALL_ELSE).await;
        register.driver().run(&Command::parse(b"rpush", &["last".into()]).unwrap()).await.unwrap();
        fill(stage, "BC", AFTER_ALL_ELSE).await;
        register.delete().await.unwrap();
        sleep(LONG).await;
        assert!("ABC".chars().all(|server| stage.disk(server).entries(Keyspace::Pages).is_empty()));
    });
}

#[test]
fn a_full_disk_keeps_none_of_the_pages_that_a_removal_has_replaced() {
    play(layout(1, "A"), async |stage, client| {
        let register = client.register(1, "k");
        register.set_collection(&large_list()).await.unwrap();
        let pages = || stage.disk('A').entries(Keyspace::Pages).len();
        let before = pages();
        fill(stage, "A", NO_PUTS).await;
        for _ in 0..10 {
            register
                .driver()
                .run(&Command::parse(b"ltrim", &["1".into(), "-1".into()]).unwrap())
                .await
                .unwrap();
        }
        sleep(LONG).await;
        assert!(pages() <= before, "{} pages, and {before} before", pages());
    });
}

#[test]
fn a_register_is_deleted_beside_changes_that_are_refused() {
    play(layout(1, "A"), async |stage, client| {
        let register = client.register(1, "k");
        register.set("v").await.unwrap();
        fill(stage, "A", NO_PUTS).await;
        let sets = || join_all((0..10).map(|_| register.set("w").into_future()));
        let (earlier, deleted, later) = tokio::join!(sets(), register.delete().into_future(), sets());
        deleted.unwrap();
        assert!(earlier.iter().chain(&later).any(Result::is_err));
        assert_eq!(value(&register).await, "-");
    });
}

#[test]
fn keys_of_all_kinds_are_deleted_in_space_that_nothing_else_may_take() {
    play(layout(3, "ABC"), async |stage, client| {
        client.put("plain", "v").w(3).await.unwrap();
        client.merging("counter").w(3).add(1).await.unwrap();
        client.register(1, "register").set("v").await.unwrap();
        fill(stage, "ABC", AFTER_ALL_ELSE).await;
        client.delete("plain").w(3).await.unwrap();
        assert!(client.merging("counter").w(3).delete().await.unwrap());
        client.register(1, "register").delete().await.unwrap();
        let error = client.delete("absent").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::DiskFull, "its tombstone would only take space");
    });
}

#[test]
fn tombstones_are_collected_when_they_have_taken_the_space_for_deletes() {
    let settings = |config: &mut ServerConfig| {
        config.reap_interval = Duration::from_secs(5);
        config.timeout_max = Duration::from_secs(5);
    };
    play_with(layout(3, "ABC"), settings, async |stage| {
        let client = stage.register_client();
        client.register(1, "k").set("v").await.unwrap();
        client.register(1, "k").delete().await.unwrap();
        client.delete("k").w(3).await.unwrap();
        fill(stage, "ABC", NO_SHORT_DELETES).await;
        sleep(4 * LONG).await;
        for keyspace in [Keyspace::Records, Keyspace::Registers] {
            assert!(
                "ABC".chars().all(|server| stage.disk(server).entries(keyspace).is_empty()),
                "{keyspace:?}"
            );
        }
    });
}
