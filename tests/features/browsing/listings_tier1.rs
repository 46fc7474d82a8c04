//! Lists of keys have every key once, whatever single servers have missed.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs::{Client, Partition, WallMs};
use dkvs_tests::{Cluster, Plan};

/// All keys, and the number of pages.
async fn keys(client: &Client, records: usize) -> (Vec<Bytes>, usize) {
    let (mut keys, mut pages, mut next) = (Vec::new(), 0, Some(Partition::new(0)));
    while let Some(from) = next {
        let page = client.keys(from, records).await.unwrap();
        assert!(page.next.is_none_or(|next| next > from), "each page goes on");
        keys.extend(page.keys);
        pages += 1;
        next = page.next;
    }
    (keys, pages)
}

fn name(number: usize) -> String {
    format!("key {number}")
}

fn names(numbers: impl Iterator<Item = usize>) -> BTreeSet<Bytes> {
    numbers.map(|number| name(number).into()).collect()
}

#[tokio::test]
#[ignore = "second tier"]
async fn every_key_is_listed_once_on_pages_of_any_length() {
    for servers in [1, 3, 5] {
        let cluster = Cluster::start(Plan::of(servers)).await;
        let client = cluster.client().await;
        assert_eq!(keys(&client, 100).await.0, [] as [Bytes; 0]);
        for number in 0..300 {
            client.put(name(number), "v").await.unwrap();
        }
        for number in (0..300).step_by(3) {
            client.delete(name(number)).await.unwrap();
        }
        let expected = names((0..300).filter(|number| number % 3 != 0));
        for records in [1, 7, 1_000_000] {
            let (listed, pages) = keys(&client, records).await;
            assert_eq!(listed.len(), expected.len(), "each key once");
            assert_eq!(BTreeSet::from_iter(listed), expected);
            assert!(pages > 10 || records > 100, "{pages} pages of {records} records");
        }
    }
}

#[tokio::test]
async fn a_key_is_listed_though_some_owners_are_down_or_have_missed_it() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let client = cluster.client().await;
    let all = cluster.servers();
    client.put("everywhere", "v").w(3).await.unwrap();
    client.put("deleted while one is down", "v").w(3).await.unwrap();
    for (number, server) in all.iter().enumerate() {
        cluster.kill(*server);
        client.put(format!("missed by {number}"), "v").await.unwrap();
        client.delete("deleted while one is down").await.unwrap();
        assert_eq!(keys(&client, 10).await.0.len(), number + 2);
        cluster.restart(*server).await;
    }
    let listed = BTreeSet::from_iter(keys(&client, 10).await.0);
    let expected = ["everywhere", "missed by 0", "missed by 1", "missed by 2"];
    assert_eq!(listed, expected.map(Bytes::from).into());
}

#[tokio::test]
async fn expired_values_are_no_keys_and_their_times_can_be_read() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let client = cluster.client().await;
    let ttl = std::time::Duration::from_secs(10);
    client.put("k", "v").ttl(ttl).w(3).await.unwrap();
    let got = client.get("k").await.unwrap();
    let [version] = got.versions() else { panic!("{got:?}") };
    let expires: WallMs = version.expires.unwrap();
    assert_eq!((version.value.as_deref(), version.has_expired()), (Some(&b"v"[..]), false));
    assert_eq!(expires, version.written.wall_ms() + 10_000);
    assert_eq!(keys(&client, 10).await.0, ["k"]);

    cluster.advance_clocks(10_000);
    assert_eq!(keys(&client, 10).await.0, [] as [Bytes; 0]);
    let got = client.get("k").await.unwrap();
    let [version] = got.versions() else { panic!("{got:?}") };
    assert_eq!((&version.value, version.has_expired(), version.expires), (&None, true, Some(expires)));
}

/// A session is refreshed while its user logs out.
#[tokio::test]
async fn a_value_that_is_written_again_with_its_time_does_not_hide_a_newer_deletion() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("session", "user").await.unwrap();
    let got = client.get("session").await.unwrap();
    client.delete("session").await.unwrap();
    let session = &got.versions()[0];
    let refresh = client.put("session", "user").context(got.context()).written(session.written);
    refresh.ttl(std::time::Duration::from_secs(60)).await.unwrap();
    let got = client.get("session").await.unwrap();
    assert_eq!((got.versions().len(), got.latest()), (2, None), "{got:?}");
}
