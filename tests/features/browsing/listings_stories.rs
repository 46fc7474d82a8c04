//! Which keys a listing has, and that a listing of registers costs what its answer costs.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, Context, Partition};
use dkvs_driver::listing::Listing;
use dkvs_storage::Keyspace;
use futures::future::try_join_all;
use tokio::time::sleep;

use crate::helpers::register_stage::play;
use crate::helpers::stage::{A_MOMENT, layout};

/// Some keys begin with the byte at which a seek does.
pub(crate) fn keys(count: u16) -> BTreeSet<Bytes> {
    (0..count).map(|number| Bytes::copy_from_slice(&(!number).to_le_bytes())).chain([Bytes::new()]).collect()
}

pub(crate) async fn set_all(client: &Client, db: u8, keys: &BTreeSet<Bytes>) {
    try_join_all(keys.iter().map(|key| client.register(db, key).set("v").into_future())).await.unwrap();
}

/// All keys of a database, and the number of pages.
pub(crate) async fn list(client: &Client, db: u8, records: usize) -> (BTreeSet<Bytes>, usize) {
    let mut found = BTreeSet::new();
    let mut pages = 0;
    let mut next = Some(Partition::new(0));
    while let Some(from) = next {
        let page = client.register_keys(db, from, records).await.unwrap();
        assert!(page.keys.into_iter().all(|key| found.insert(key)), "a key is listed twice");
        next = page.next;
        pages += 1;
    }
    (found, pages)
}

#[test]
fn a_database_is_listed_without_reading_the_others() {
    play(layout(3, "ABC"), async |stage, client| {
        let databases = [(0, keys(5)), (1, keys(300)), (2, keys(10)), (15, keys(3))];
        for (db, keys) in &databases {
            set_all(&client, *db, keys).await;
        }
        sleep(A_MOMENT).await;
        assert_eq!(list(&client, 2, 20).await, (keys(10), 1));

        for server in "ABC".chars() {
            stage.restart(server).await;
        }
        let client = stage.register_client();
        for records in [1, 7, 1_000] {
            for (db, keys) in &databases {
                assert_eq!(&list(&client, *db, records).await.0, keys, "database {db}");
            }
        }
        "ABC".chars().for_each(|server| stage.disk(server).hold(Some(Keyspace::Registers)));
        assert_eq!(list(&client, 3, 20).await, (BTreeSet::new(), 1));
        "ABC".chars().for_each(|server| stage.disk(server).hold(None));
        set_all(&client, 3, &keys(10)).await;
        assert_eq!(list(&client, 3, 20).await.0, keys(10));
    });
}

#[test]
fn a_listing_does_not_wait_until_expired_registers_are_removed() {
    play(layout(3, "ABC"), async |stage, client| {
        set_all(&client, 1, &keys(3)).await;
        client.register(1, "expiring").set("v").ttl(Duration::from_secs(1)).await.unwrap();
        assert!(list(&client, 1, 20).await.0.contains(&b"expiring"[..]));
        "ABC".chars().for_each(|server| stage.disk(server).hold_commits(true));
        sleep(Duration::from_secs(2)).await;
        assert_eq!(list(&client, 1, 20).await.0, keys(3));
    });
}

#[test]
fn a_listing_by_last_write_omits_a_key_whose_latest_sibling_is_a_deletion() {
    play(layout(3, "ABC"), async |_, client| {
        // An empty context replaces nothing, so a write with it becomes a sibling.
        let nothing = Context::default();
        for key in ["plain", "deleted", "deleted last"] {
            client.put(key, "v").await.unwrap();
        }
        client.delete("written last").await.unwrap();
        sleep(A_MOMENT).await;
        client.delete("deleted").await.unwrap();
        client.delete("deleted last").context(&nothing).await.unwrap();
        client.put("written last", "v").context(&nothing).await.unwrap();
        sleep(A_MOMENT).await;

        let mut all = client.keys(Partition::new(0), 100).await.unwrap();
        all.keys.sort();
        assert_eq!(all.keys, ["deleted last", "plain", "written last"]);

        let mut by_last_write =
            client.driver().one_page(Partition::new(0), 100, Listing::LastWrites).await.unwrap();
        by_last_write.keys.sort();
        assert_eq!(by_last_write.keys, ["plain", "written last"]);
        assert_eq!(by_last_write.next, None);
    });
}
