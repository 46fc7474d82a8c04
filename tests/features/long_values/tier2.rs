//! Real servers and front ends move many long values.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use dkvs::register::STRING_LEN_MAX;
use dkvs::{ClientConfig, Operation, ServerName};
use dkvs_core::numbering::QUORUM_KEYS;
use dkvs_core::register::ELEMENT_LEN_MAX;
use dkvs_tests::fleet::{Fleet, RunDirectory};
use dkvs_tests::processes::binary;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::tools::say;
use dkvs_tests::{Cluster, PATIENCE, Plan, eventually, free_ports};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::long_values::helpers::{config, first_owner, servers};

/// Many clients read and write values of the greatest length at the same time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_readers_and_writers_of_the_longest_values_are_served_some_at_a_time() {
    const CLIENTS: usize = 24;
    const RESIDENT_MIB_MAX: u64 = 1_000;
    // Clients must not give up on servers on a busy machine.
    let config = || ClientConfig { timeout: 2 * PATIENCE, silence_max: PATIENCE, ..config() };

    let directory = RunDirectory::new("longest_values", rand::random());
    let fleet = servers(&directory, "durability = \"memory\"");
    let client = fleet.client(config()).await;
    let value = Bytes::from(vec![7; 8 << 20]);
    client.put("long", value.clone()).w(3).await.unwrap();
    let start = Instant::now();
    let tasks: FuturesUnordered<_> = (0..2 * CLIENTS)
        .map(|i| {
            let (client, value) = (client.clone(), value.clone());
            tokio::spawn(async move {
                // Which requests get the memory first is a race. The others try again.
                loop {
                    let done = match i % 2 {
                        0 => client
                            .get("long")
                            .await
                            .map(|got| assert!(got.siblings()[0] == Some(value.clone()))),
                        _ => client.put(format!("long {i}"), value.clone()).await.map(drop),
                    };
                    let Err(error) = done else { break };
                    assert!(error.to_string().contains("overloaded"), "{error}");
                    assert!(start.elapsed() < 4 * PATIENCE, "request {i} is never served: {error}");
                }
            })
        })
        .collect();
    tasks.map(Result::unwrap).collect::<()>().await;
    say(format_args!("long values: {CLIENTS} gets and {CLIENTS} puts succeeded in {:?}", start.elapsed()));
    for server in fleet.all() {
        let resident = fleet.resident_peak_mib(server);
        assert!(resident < RESIDENT_MIB_MAX, "server {} had {resident} MiB resident", 1 + server);
    }
}

/// The servers have memory for five of these values at a time, and refuse more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_commands_over_many_long_values_are_paced_by_their_bytes() {
    const KEYS: usize = 30;
    const LEN: usize = 8_000_000;

    let directory = RunDirectory::new("many_long_values", rand::random());
    let fleet = servers(&directory, "durability = \"memory\"\nstream_bytes_max = 335544320");
    let client = fleet.client(ClientConfig { silence_max: PATIENCE, ..config() }).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, stop) = (listener.local_addr().unwrap(), tokio_util::sync::CancellationToken::new());
    tokio::spawn(dkvs_redis::serve(listener, client.clone(), dkvs_redis::Config::default(), stop.clone()));
    let _stop = stop.drop_guard();
    let mut redis = RawClient::select(address, QUORUM_KEYS).await;

    // One server gets all requests.
    let keys = (0..).map(|number| format!("k{number}")).filter(|key| first_owner(&fleet, key) == 0);
    let keys: Vec<String> = keys.take(KEYS).collect();
    let value = "v".repeat(LEN);
    redis.send(format!("*{}\r\n$4\r\nMSET\r\n", 1 + 2 * KEYS)).await;
    for key in &keys {
        redis.send(format!("${}\r\n{key}\r\n${LEN}\r\n{value}\r\n", key.len())).await;
    }
    assert_eq!(redis.reply().await, "OK");
    assert_eq!(client.get(keys[0].clone()).if_short().await.unwrap(), None);
    assert_eq!(client.get(keys[0].clone()).sloppy(true).if_short().await.unwrap(), None);

    let all = keys.join(" ");
    assert_eq!(redis.ask(&format!("EXISTS {all}")).await, KEYS.to_string());
    redis.send(format!("MGET {all}\r\n")).await;
    assert!(redis.reply_bytes().await.len() > KEYS * LEN);
    redis.send(keys.iter().map(|key| format!("STRLEN {key}\r\n")).collect::<String>()).await;
    for _ in &keys {
        assert_eq!(redis.reply().await, LEN.to_string());
    }
    assert_eq!(redis.ask(&format!("DEL {all}")).await, KEYS.to_string());
    assert!(client.get(keys[0].clone()).if_short().await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_front_end_takes_values_from_its_own_server_and_digests_from_another() {
    const KEYS: u64 = 30;

    let directory = RunDirectory::new("own_server", rand::random());
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "durability = \"memory\"");
    let address = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
    fleet.configure(0, &format!("redis = \"{address}\""));
    fleet.start(&fleet.all());
    let (client, mut redis) = (fleet.client(config()).await, RawClient::select(address, QUORUM_KEYS).await);
    let value = |key| format!("{key:05}").repeat(10_000);
    let counts = async |server| {
        let name: ServerName = fleet.address(server).to_string().parse().unwrap();
        let requests = client.status(&name).await.unwrap().requests;
        [Operation::Put, Operation::Read, Operation::Check].map(|operation| {
            requests.iter().filter(|it| it.operation == operation).map(|it| it.ok).sum::<u64>()
        })
    };
    let all_counts = async || [counts(0).await, counts(1).await, counts(2).await];

    // On a busy machine, the front end may fail over from its server in some round.
    eventually("a round in which the others only replicate and send digests", || async {
        let before = all_counts().await;
        let mut redis = RawClient::select(address, QUORUM_KEYS).await;
        for key in 0..KEYS {
            redis.send(format!("SET {key} {}\r\n", value(key))).await;
            assert_eq!(redis.reply().await, "OK");
        }
        redis.send((0..KEYS).map(|key| format!("STRLEN {key}\r\n")).collect::<String>()).await;
        for _ in 0..KEYS {
            assert_eq!(redis.reply().await, "50000");
        }
        let after = all_counts().await;
        let added = |server: usize| [0, 1, 2].map(|kind| after[server][kind] - before[server][kind]);
        let others = [0, 1, 2].map(|kind| added(1)[kind] + added(2)[kind]);
        (added(0) == [KEYS, KEYS, 0] && others == [0, 0, KEYS]).then_some(())
    })
    .await;

    // Its own copy alone is no quorum.
    assert!(redis.ask("GET 7").await.contains(&value(7)));
    fleet.kill(&[1, 2]);
    assert!(redis.ask("GET 7").await.contains("CLUSTERDOWN"));
}

/// Like [`RawClient::check`], where `@` stands for `long` as a word, and in a reply. A tab stands for a space in a
/// word.
async fn check_long(redis: &mut RawClient, long: &str, table: &[(&str, &str)]) {
    for (commands, expected) in table {
        let mut reply = String::new();
        for command in commands.split("; ") {
            let encode = |word: &str| {
                let word = if word == "@" { long } else { &word.replace('\t', " ") };
                format!("${}\r\n{word}\r\n", word.len())
            };
            let words = Vec::from_iter(command.split(' ').map(encode));
            redis.send(format!("*{}\r\n{}", words.len(), words.concat())).await;
            reply = redis.reply().await;
        }
        assert!(reply == expected.replace('@', long), "{commands} gave {reply:.300}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_longest_elements_take_every_way() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    // A stream's entry also counts its field, and five bytes for each word.
    let long = "e".repeat(ELEMENT_LEN_MAX - 11);
    let everywhere = [
        ("RPUSH l a @; LSET l 0 @; LINSERT l BEFORE @ @", "3"),
        ("LINDEX l 1", "@"),
        ("LMOVE l l LEFT RIGHT", "@"),
        ("MULTI; RPOP l; RPUSH l @; EXEC", "[@, 3]"),
        ("HSETNX h f @; HSET h g 1; HGET h f", "@"),
        ("HDEL h g; HSCAN h 0 COUNT 1", "[0, [f, @]]"),
        ("EVAL redis.call('HSET',KEYS[1],'g',ARGV[1])return\tredis.call('HGET',KEYS[1],'g') 1 h @", "@"),
        ("SADD s @; SISMEMBER s @", "1"),
        ("SPOP s", "@"),
        ("ZADD z 1 @; ZINCRBY z 1 @; BZPOPMIN z 0", "[z, @, 2]"),
        (
            "XADD x 1-1 f @; XADD x 1-2 f @; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >",
            "[[x, [[1-1, [f, @]]]]]",
        ),
        ("XAUTOCLAIM x g d 0 0", "[0-0, [[1-1, [f, @]]], []]"),
        ("XRANGE x 1-2 +", "[[1-2, [f, @]]]"),
    ];
    check_long(&mut front_end.select(101).await, &long, &everywhere).await;
    let bundle = &mut front_end.select(16).await;
    check_long(bundle, &long, &everywhere).await;
    let across = [
        ("COPY l m; RENAME m n; LREM n 2 @; BLPOP n 0", "[n, @]"),
        ("BLMOVE l o LEFT LEFT 0; LPOP o", "@"),
        ("SADD s @; SMOVE s t @; SUNIONSTORE u s t; SMEMBERS u", "[@]"),
    ];
    check_long(bundle, &long, &across).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_longest_strings_take_every_way() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let long = "01234567".repeat(STRING_LEN_MAX / 8);
    let table = [
        ("SET c @; GET c", "@"),
        ("MULTI; DEL c; APPEND c @; GETDEL c; EXEC", "[1, 67108864, @]"),
        ("EVAL redis.call('SET',KEYS[1],ARGV[1])return#redis.call('GET',KEYS[1]) 1 a @", "67108864"),
        ("DEL a; SETBIT a 536870911 1; BITPOS a 1 -9000000", "536870911"),
    ];
    for db in [101, 16] {
        check_long(&mut front_end.select(db).await, &long, &table).await;
    }
    check_long(&mut front_end.select(16).await, &long, &[("SET a @; COPY a b; RENAME b c; GET c", "@")])
        .await;
}
