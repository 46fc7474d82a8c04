//! Replies of the Redis front end that a comparison with a real Redis cannot check.

use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::{Cluster, Plan, eventually};

#[tokio::test]
async fn wait_without_a_time_limit_lasts_until_the_owners_hold_the_write() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    let absent = cluster.servers()[2];
    cluster.kill(absent);
    assert_eq!(client.ask("SET a 1").await, "OK");
    client.send("MULTI\r\nWAIT 2 0\r\nEXEC\r\n").await;
    for expected in ["OK", "QUEUED", "[1]"] {
        assert_eq!(client.reply().await, expected, "a transaction does not wait");
    }

    client.send("WAIT 2 0\r\n").await;
    eventually("a client that waits", || async {
        front_end.connect().await.ask("CLIENT LIST").await.contains(" cmd=wait ").then_some(())
    })
    .await;
    cluster.restart(absent).await;
    assert_eq!(client.reply().await, "2");
}

#[tokio::test]
async fn a_wait_ends_when_its_client_leaves() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    cluster.kill(cluster.servers()[2]);
    assert_eq!(client.ask("SET a 1").await, "OK");
    client.send("WAIT 2 0\r\n").await;
    let waits = || async { front_end.connect().await.ask("CLIENT LIST").await.contains(" cmd=wait ") };
    eventually("a client that waits", || async { waits().await.then_some(()) }).await;
    drop(client);
    eventually("the end of its connection", || async { (!waits().await).then_some(()) }).await;
}

#[tokio::test]
async fn a_wrong_key_keeps_all_others_as_they_are() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    let error = client.ask("MSET a 1 \"\" 2 b 3").await;
    assert!(error.starts_with("ERR the key is empty"), "{error}");
    assert_eq!(client.ask("EXISTS a b").await, "0");
    client.ask("SET a 1").await;
    let error = client.ask("DEL a \"\"").await;
    assert!(error.starts_with("ERR the key is empty"), "{error}");
    assert_eq!(client.ask("EXISTS a").await, "1");
}

#[tokio::test]
async fn commands_are_listed_with_their_subcommands() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    let all = client.ask("COMMAND LIST").await;
    for name in ["[acl, acl|help, ", " config|get, ", " get, "] {
        assert!(all.contains(name), "{name} is missing in {all}");
    }
    let table = [
        ("COMMAND LIST FILTERBY PATTERN CONFIG|*SET*", "[config|resetstat, config|set]"),
        ("COMMAND LIST FILTERBY MODULE json", "[]"),
        (
            "COMMAND LIST FILTERBY ACLCAT read",
            "ERR commands have no ACL categories in DKVS: filter by PATTERN, or read the flags in COMMAND INFO",
        ),
        ("COMMAND LIST FILTERBY NAME get", "ERR syntax error"),
        ("COMMAND LIST get", "ERR syntax error"),
        ("CONFIG SET save 1 timeout", "ERR syntax error"),
    ];
    for (command, expected) in table {
        assert_eq!(client.ask(command).await, expected, "{command}");
    }
}
