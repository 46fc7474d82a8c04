//! The client library, as a program meets it.

use std::collections::BTreeSet;

use dkvs::{Bytes, Client, Context, ErrorKind};
use dkvs_tests::Cluster;
use futures::TryStreamExt;

/// Programs have such wrappers, so `Into<Bytes>` must stay enough.
async fn read(client: &Client, key: impl Into<Bytes>) -> Option<Bytes> {
    client.get(key).await.unwrap().latest().cloned()
}

#[tokio::test]
async fn keys_values_and_contexts_may_be_borrowed() {
    let cluster = Cluster::start(3).await;
    let client = cluster.connect().await;
    let owned = String::from("key");
    let borrowed: &str = &owned;
    let written = client.put(&borrowed, &owned).await.unwrap();
    assert_eq!(read(&client, "key").await.unwrap(), "key");

    let stored: Vec<u8> = written.context().as_bytes().to_vec();
    client.put(b"key", "").context(&Context::from_bytes(&stored)).await.unwrap();
    assert_eq!(client.get(&owned).await.unwrap().value().unwrap().unwrap(), "");
    let foreign = client.delete("other").context(&Context::from_bytes(stored)).await;
    assert_eq!(foreign.unwrap_err().kind(), ErrorKind::Invalid);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn get_many_and_the_key_stream_have_every_key_though_an_owner_is_down() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.connect().await;
    // Some keys and some values are too long for a batch.
    let pair =
        |number: usize| (format!("{number:0len$}", len = number % 250), "v".repeat(number * 7 % 1_500));
    let pairs: Vec<_> = (0..300).map(pair).collect();
    for (key, value) in &pairs {
        client.put(key, value).w(3).await.unwrap();
    }
    cluster.kill(cluster.servers()[0]);

    let asked = pairs.iter().map(|(key, _)| key.clone()).chain(["missing", "", "0"].map(String::from));
    let found = client.get_many(asked).await;
    for ((key, value), got) in pairs.iter().zip(&found) {
        assert_eq!(got.as_ref().unwrap().latest().unwrap(), value, "{key}");
    }
    let [missing, empty, again] = &found[pairs.len()..] else { panic!("{} results", found.len()) };
    assert_eq!(missing.as_ref().unwrap().latest(), None);
    assert_eq!(empty.as_ref().unwrap_err().kind(), ErrorKind::Invalid);
    assert_eq!(again.as_ref().unwrap().latest().unwrap(), "");

    let listed: Vec<Bytes> = client.key_stream().try_collect().await.unwrap();
    assert_eq!(listed.len(), pairs.len());
    assert_eq!(BTreeSet::from_iter(listed), pairs.into_iter().map(|(key, _)| key.into()).collect());
}

#[tokio::test]
async fn gets_at_the_same_time_share_their_calls() {
    let cluster = Cluster::start(3).await;
    let peak =
        |client: &Client, name| client.levels().into_iter().find(|level| level.name == name).unwrap().peak;
    let keys = || (0..100).map(|number| number.to_string());
    let client = cluster.connect().await;
    assert!(client.get_many(keys().map(|_| "same")).await.iter().all(Result::is_ok));
    assert!(peak(&client, "reads") > 30 && peak(&client, "calls") < 10, "{:?}", client.levels());

    // A batch takes its place in the window, too.
    let client = cluster.connect().await;
    client.driver().try_get_each(keys().map(Bytes::from).collect(), None, None, |_, _| ()).await;
    assert_eq!(peak(&client, "reads"), 1);
}
