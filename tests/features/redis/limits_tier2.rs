//! The limits of the Redis front end that take much data to reach.

use dkvs::ServerIndex;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, PATIENCE, Plan};

/// Sends a command that is too long to be typed.
async fn send(client: &mut RawClient, words: &[&str]) {
    let encoded: Vec<_> = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    client.send(format!("*{}\r\n{}", words.len(), encoded.concat())).await;
}

async fn two_front_ends(cluster: &Cluster) -> [RedisFrontEnd; 2] {
    let of = |server| RedisFrontEnd::of(cluster, ServerIndex::new(server), PATIENCE);
    [of(0).await, of(1).await]
}

#[tokio::test]
async fn keys_lists_a_cache_of_more_than_100_000_keys() {
    const KEYS: usize = 101_000;
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    for first in (0..KEYS).step_by(1_000) {
        let pairs: String = (first..first + 1_000).map(|key| format!(" {key} v")).collect();
        assert_eq!(client.ask(&format!("MSET{pairs}")).await, "OK");
    }
    client.send("KEYS *\r\n").await;
    assert_eq!(client.line().await, Some(format!("*{KEYS}")));
}

#[tokio::test]
async fn a_burst_of_long_messages_waits_for_the_other_server() {
    const MESSAGES: usize = 50;
    let cluster = Cluster::start(Plan::of(2)).await;
    let [here, there] = two_front_ends(&cluster).await;
    let mut subscriber = there.connect().await;
    assert_eq!(subscriber.ask("SUBSCRIBE news").await, "[subscribe, news, 1]");
    tokio::spawn(async move { while !subscriber.reply_bytes().await.is_empty() {} });
    // Together they are three times as long as an outbox.
    let message = "m".repeat(4 << 20);
    let publish = async |_| {
        let mut publisher = here.select(16).await;
        send(&mut publisher, &["PUBLISH", "news", &message]).await;
        publisher.line().await
    };
    let replies = futures::future::join_all((0..MESSAGES).map(publish)).await;
    assert_eq!(replies, vec![Some(":1".to_owned()); MESSAGES]);
}

#[tokio::test]
async fn a_list_of_channels_is_whole_or_an_error() {
    const CHANNELS: usize = 70_000;
    let cluster = Cluster::start(Plan::of(2)).await;
    let [here, there] = two_front_ends(&cluster).await;
    let names: Vec<_> = (0..CHANNELS).map(|number| number.to_string()).collect();
    let words: Vec<_> = ["SUBSCRIBE"].into_iter().chain(names.iter().map(String::as_str)).collect();
    let mut subscriber = here.connect().await;
    send(&mut subscriber, &words).await;
    for _ in 0..CHANNELS {
        subscriber.reply_bytes().await;
    }
    let mut client = here.connect().await;
    client.send("PUBSUB CHANNELS\r\n").await;
    assert_eq!(client.line().await, Some(format!("*{CHANNELS}")));
    let table = [
        ("PUBSUB CHANNELS", "ERR another server has more than the 65,535 channels…"),
        ("PUBSUB CHANNELS 69999", "[69999]"),
    ];
    there.connect().await.check(&table).await;
}

#[tokio::test]
async fn bitfield_takes_as_many_operations_as_its_error_says() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    for (count, expected) in [(43_000, "[0, 0, "), (44_000, "about 43,000 operations")] {
        send(&mut client, &[vec!["BITFIELD", "a"], ["GET", "u1", "0"].repeat(count)].concat()).await;
        let reply = client.reply().await;
        assert!(reply.contains(expected), "{reply:.200}");
    }
}
