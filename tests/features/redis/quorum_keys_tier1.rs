//! Redis clients use the quorum keys of a cluster through its Redis front end.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use dkvs::{Bytes, ClientConfig};
use dkvs_redis::Config;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, PATIENCE, Plan, eventually};
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

// --------------------------------------------------------------------------------------- order and siblings

/// Random commands on few keys, sent at once, have the replies of a map that does one after the other.
#[tokio::test]
#[ignore = "second tier"]
async fn a_pipeline_looks_as_if_its_commands_ran_one_after_the_other() {
    const SEED: u64 = 7;
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let pipelines = (0..4).map(|connection| {
        let front_end = &front_end;
        async move {
            let mut random = StdRng::seed_from_u64(SEED + connection);
            let mut client = front_end.connect().await;
            let mut model: HashMap<String, String> = HashMap::new();
            for _ in 0..20 {
                let (mut sent, mut expected) = (String::new(), Vec::new());
                for number in 0..random.random_range(1..80) {
                    let key = |random: &mut StdRng| format!("{connection}-{}", random.random_range(0..3));
                    let (first, second) = (key(&mut random), key(&mut random));
                    let value = number.to_string();
                    let get = |key: &str| model.get(key).cloned().unwrap_or("nil".into());
                    let (command, reply) = match random.random_range(0..9) {
                        0..3 => (format!("SET {first} {value}"), "OK".into()),
                        3..5 => (format!("GET {first}"), get(&first)),
                        5 => {
                            (format!("MGET {first} {second}"), format!("[{}, {}]", get(&first), get(&second)))
                        }
                        6 => (format!("DEL {first}"), u8::from(model.contains_key(&first)).to_string()),
                        7 => {
                            (format!("EXPIRE {first} 100"), u8::from(model.contains_key(&first)).to_string())
                        }
                        _ => (format!("MSET {first} {value} {second} {value}"), "OK".into()),
                    };
                    if command.starts_with("SET") || command.starts_with("MSET") {
                        model.insert(first.clone(), value.clone());
                    }
                    if command.starts_with("MSET") {
                        model.insert(second, value);
                    }
                    if command.starts_with("DEL") {
                        model.remove(&first);
                    }
                    sent += &format!("{command}\r\n");
                    expected.push((command, reply));
                }
                client.send(&sent).await;
                for (command, reply) in expected {
                    assert_eq!(client.reply().await, reply, "seed {SEED}, {command} in:\n{sent}");
                }
            }
        }
    });
    join_all(pipelines).await;
}

#[tokio::test]
async fn siblings_are_hidden_from_redis_clients_and_shown_to_ours() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let (library, mut client) = (cluster.client().await, front_end.connect().await);
    let empty = library.get("cart").await.unwrap().context().clone();
    for item in ["bread", "milk"] {
        library.put("cart", item).context(&empty).await.unwrap();
    }
    assert_eq!(client.ask("GET cart").await, "milk");
    assert_eq!(client.ask("STRLEN cart").await, "4");
    let got = client.ask("DKVS.GET cart").await;
    let (context, siblings) = got.trim_matches(['[', ']']).split_once(", ").unwrap();
    assert_eq!(siblings, "[milk, bread");

    client.ask(&format!("DKVS.PUT cart {context} bread,milk")).await;
    assert_eq!(library.get("cart").await.unwrap().siblings(), [Some(Bytes::from("bread,milk"))]);
    // The old context covers only what has been replaced.
    client.ask(&format!("DKVS.DEL cart {context}")).await;
    assert_eq!(library.get("cart").await.unwrap().siblings().len(), 2);
}

// -------------------------------------------------------------------------------------------------- failures

#[tokio::test]
#[ignore = "second tier"]
async fn the_first_word_of_an_error_says_whether_to_repeat() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let config = ClientConfig { timeout: Duration::from_secs(2), ..ClientConfig::default() };
    let front_end = RedisFrontEnd::open_with(&cluster, config, Config::default()).await;
    let mut client = front_end.connect().await;
    assert_eq!(client.ask("SET a 1").await, "OK");
    let owners = cluster.owners("a", 3);
    cluster.kill(owners[1]);
    cluster.kill(owners[2]);
    let error = client.ask("GET a").await;
    assert!(error.starts_with("CLUSTERDOWN the read needs 2 servers, and 1 answered ("), "{error}");
    let error = client.ask("SET a 2").await;
    assert!(error.starts_with("UNKNOWN the write needs 2 servers, and 1 confirmed it ("), "{error}");
    assert!(error.ends_with("): it may take effect"), "{error}");
    assert!(client.ask("DEL a").await.starts_with("CLUSTERDOWN "), "nothing is deleted before the read");
    cluster.kill(owners[0]);
    let error = client.ask("GET a").await;
    assert!(["CLUSTERDOWN ", "TRYAGAIN "].iter().any(|word| error.starts_with(word)), "{error}");
}

#[tokio::test]
async fn wait_counts_the_owners_that_hold_the_writes() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    let commands: String = (0..100).map(|number| format!("SET {number} {number}\r\n")).collect();
    client.send(commands).await;
    for _ in 0..100 {
        assert_eq!(client.reply().await, "OK");
    }
    assert_eq!(client.ask("WAIT 5 30000").await, "1", "writes that are no longer known count as W copies");
    let mut client = front_end.connect().await;
    assert_eq!(client.ask("SET a 1").await, "OK");
    assert_eq!(client.ask("WAIT 2 30000").await, "2");
    cluster.kill(cluster.servers()[2]);
    assert_eq!(client.ask("SET a 2").await, "OK");
    assert_eq!(client.ask("WAIT 2 300").await, "1");
    assert_eq!(client.ask("WAIT 1 0").await, "1");
}

// ---------------------------------------------------------------------------------------------------- limits

#[tokio::test]
async fn connections_that_speak_http_are_closed() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let attacks = [
        "POST / HTTP/1.1\r\nContent-Length: 20\r\n\r\nSET a 1\r\n",
        "GET / HTTP/1.1\r\nHost: x\r\n\r\nSET a 1\r\n",
    ];
    for attack in attacks {
        let mut browser = front_end.connect().await;
        browser.send(attack).await;
        while let Some(line) = browser.line().await {
            assert!(line.starts_with("-ERR wrong number of arguments for 'get'"), "{line}");
        }
    }
    assert_eq!(front_end.connect().await.ask("EXISTS a").await, "0");
}

#[tokio::test]
async fn a_malformed_request_ends_only_its_own_connection() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut other = front_end.connect().await;
    assert_eq!(other.ask("SET a 1").await, "OK");
    for (bytes, error) in [
        ("PING\r\n*1\r\n$x\r\n", "-ERR Protocol error: invalid bulk length"),
        ("PING\r\n*2\r\n$3\r\nGET\r\nfoo\r\n", "-ERR Protocol error: expected '$', got 'f'"),
    ] {
        let mut client = front_end.connect().await;
        client.send(bytes).await;
        assert_eq!(client.line().await.as_deref(), Some("+PONG"), "earlier requests are answered");
        assert_eq!(client.line().await.as_deref(), Some(error));
        assert_eq!(client.line().await, None);
    }
    assert_eq!(other.ask("GET a").await, "1");
}

#[tokio::test]
async fn there_are_limits_on_connections_silence_and_memory() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let client = ClientConfig { timeout: PATIENCE, ..ClientConfig::default() };
    let config = Config {
        connections_max: 2,
        idle_max: Some(Duration::from_secs(1)),
        request_bytes_max: 1 << 20,
        ..Config::default()
    };
    let front_end = RedisFrontEnd::open_with(&cluster, client, config).await;
    let (mut first, mut second) = (front_end.connect().await, front_end.connect().await);
    assert_eq!((first.ask("PING").await, second.ask("PING").await), ("PONG".into(), "PONG".into()));
    let refusal = front_end.connect_as_user().await.line().await;
    assert_eq!(refusal.as_deref(), Some("-ERR max number of clients reached"));

    second.send("*2\r\n$4\r\nECHO\r\n$2000000\r\nabc").await;
    assert_eq!(
        second.reply().await,
        "ERR Protocol error: too big request or transaction: the limit is redis_request_bytes_max"
    );
    drop(second);
    assert_eq!(first.line().await, None, "a silent connection is closed");
    // Both places are free again.
    let client = eventually("a free place", || async {
        let mut client = RawClient::connect(front_end.address()).await;
        client.send("PING\r\n").await;
        (client.line().await.as_deref() == Some("+PONG")).then_some(client)
    });
    assert_eq!(
        client.await.ask("FLUSHALL").await.split(':').next(),
        Some("ERR deleting all keys is switched off")
    );
}

// --------------------------------------------------------------------------------------------------- listing

#[tokio::test]
async fn a_scan_finds_each_key_once_while_others_come_and_go() {
    let cluster = Cluster::start(Plan::of(5)).await;
    // On a busy machine, the 500 deletions of FLUSHALL can keep servers silent for seconds.
    let patient = ClientConfig { timeout: PATIENCE, silence_max: PATIENCE, ..ClientConfig::default() };
    let front_end =
        RedisFrontEnd::open_with(&cluster, patient, Config { flush: Some(true), ..Config::default() }).await;
    let (mut client, mut other) = (front_end.connect().await, front_end.connect().await);
    let pairs: String = (0..500).map(|number| format!(" stays:{number} 1")).collect();
    assert_eq!(client.ask(&format!("MSET{pairs}")).await, "OK");
    assert_eq!(client.ask("DBSIZE").await, "500");

    let (mut cursor, mut found, mut page) = ("0".to_owned(), Vec::new(), 0);
    loop {
        assert_eq!(other.ask(&format!("SET comes:{page} 1")).await, "OK");
        assert_eq!(
            other.ask(&format!("DEL comes:{}", page / 2)).await,
            if page % 2 == 0 { "1" } else { "0" }
        );
        let reply = client.ask(&format!("SCAN {cursor} MATCH stays:* COUNT 20")).await;
        let (next, keys) = reply.trim_matches(['[', ']']).split_once(", [").unwrap();
        found.extend(keys.split(", ").filter(|key| !key.is_empty()).map(str::to_owned));
        (cursor, page) = (next.to_owned(), page + 1);
        if cursor == "0" {
            break;
        }
    }
    let expected: BTreeSet<String> = (0..500).map(|number| format!("stays:{number}")).collect();
    assert_eq!((found.len(), found.into_iter().collect::<BTreeSet<_>>()), (500, expected));
    assert_eq!(client.ask("FLUSHALL").await, "OK");
    assert_eq!(client.ask("KEYS *").await, "[]");
    assert_eq!(client.ask("SET one 1").await, "OK");
    assert_eq!(client.ask("SCAN 0").await, "[0, [one]]", "deleted keys do not make it longer");
}

#[tokio::test]
async fn a_key_whose_last_write_is_a_deletion_is_not_listed() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let (library, mut client) = (cluster.client().await, front_end.connect().await);
    let empty = library.get("a").await.unwrap().context().clone();
    library.put("a", "1").context(&empty).await.unwrap();
    library.delete("a").context(&empty).await.unwrap();
    assert_eq!(client.ask("SET b 1").await, "OK");
    for (command, expected) in [
        ("GET a", "nil"),
        ("KEYS *", "[b]"),
        ("SCAN 0", "[0, [b]]"),
        ("DBSIZE", "1"),
        ("RANDOMKEY", "b"),
        ("FLUSHALL", "OK"),
    ] {
        assert_eq!(client.ask(command).await, expected, "{command}");
    }
    assert_eq!(library.get("a").await.unwrap().siblings(), [None], "older siblings are deleted too");
}

#[tokio::test]
async fn a_value_ends_at_its_time() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    for command in ["SET a 1 EX 100", "SETEX b 100 1", "SET c 1", "SET d 1 EX 1000"] {
        assert_eq!(client.ask(command).await, "OK");
    }
    assert_eq!(client.ask("EXPIRE c 100").await, "1");
    assert_eq!(client.ask("PERSIST d").await, "1");
    assert_eq!(client.ask("MGET a b c d").await, "[1, 1, 1, 1]");
    cluster.advance_clocks(101_000);
    assert_eq!(client.ask("MGET a b c d").await, "[nil, nil, nil, 1]");
    assert_eq!(client.ask("EXISTS a b c d").await, "1");
    assert_eq!(client.ask("KEYS ?").await, "[d]");
}
