//! Keyspace notifications and HyperLogLogs beside a real Redis, and notifications from several front ends.

use std::collections::BTreeSet;

use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, PATIENCE, Plan};
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::redis::replies_tier2::real_redis;

/// Patterns of random commands. `K` stands for a key, `N` for a small number, and `I` for a rising one.
const PATTERNS: &str = "SET K N|SET K N EX 900|SET K N NX|SET K N XX KEEPTTL|SETEX K 900 N|SETNX K N|GETSET K N|\
    GETDEL K|GETEX K EX 900|GETEX K PERSIST|APPEND K N|SETRANGE K N N|INCR K|DECRBY K N|INCRBYFLOAT K N|MSET K N|\
    MSETNX K N|SETBIT K N 1|BITFIELD K SET u8 0 N|BITOP OR K K K|PFADD K N|PFMERGE K K|DEL K K|UNLINK K|DEL K|DEL K|\
    EXPIRE K 900|EXPIRE K -1|PERSIST K|RENAME K K|RENAMENX K K|COPY K K|COPY K K REPLACE|\
    HSET K N N|HSETNX K N N|HDEL K N N|HINCRBY K N N|HINCRBYFLOAT K N N|\
    LPUSH K N N|RPUSH K N|RPUSHX K N|LPOP K|RPOP K N|LSET K N N|LREM K N N|LTRIM K N N|LINSERT K AFTER N N|\
    LMOVE K K LEFT RIGHT|RPOPLPUSH K K|LMPOP 2 K K LEFT|BLPOP K 0.001|SORT K STORE K|\
    SADD K N N|SREM K N|SPOP K 9|SMOVE K K N|SINTERSTORE K K K|SUNIONSTORE K K K|SDIFFSTORE K K K|\
    ZADD K N N|ZADD K INCR N N|ZINCRBY K N N|ZREM K N|ZPOPMIN K|ZPOPMAX K N|ZREMRANGEBYRANK K N N|\
    ZREMRANGEBYSCORE K -inf N|ZREMRANGEBYLEX K - +|ZUNIONSTORE K 2 K K|ZINTERSTORE K 2 K K|ZDIFFSTORE K 2 K K|\
    ZRANGESTORE K K N N|ZMPOP 1 K MAX|\
    XADD K I f N|XADD K MAXLEN N I f N|XTRIM K MAXLEN N|XSETID K I|XGROUP CREATE K g 0 MKSTREAM|XGROUP DESTROY K g|\
    XGROUP SETID K g 0|XGROUP CREATECONSUMER K g N|XGROUP DELCONSUMER K g N|XREADGROUP GROUP g N STREAMS K 0|\
    EVAL \"redis.call('DEL',KEYS[1]) redis.call('SADD',KEYS[1],1)\" 1 K";

const END: &str = "[pmessage, __key*, __key, end]";

/// Runs a command, and returns its events.
async fn events_of([client, subscriber]: &mut [RawClient; 2], command: &str) -> Vec<String> {
    client.ask(command).await;
    client.ask("PUBLISH __key end").await;
    let mut events = Vec::new();
    loop {
        match subscriber.reply().await {
            event if event == END => return events,
            event => events.push(event.replace("pmessage, __key*, ", "")),
        }
    }
}

#[tokio::test]
async fn the_events_of_random_commands_are_those_of_redis() {
    let directory = tempfile::tempdir().unwrap();
    let Some((_redis, redis)) = real_redis(directory.path()) else { return };
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut systems = Vec::new();
    for address in [redis, front_end.address()] {
        let [mut client, mut subscriber] =
            [RawClient::connect(address).await, RawClient::connect(address).await];
        client.check(&[("SELECT 16; CONFIG SET notify-keyspace-events KEAn", "OK")]).await;
        subscriber.ask("PSUBSCRIBE __key*").await;
        systems.push([client, subscriber]);
    }

    let mut random = StdRng::seed_from_u64(1);
    let patterns = Vec::from_iter(PATTERNS.split('|'));
    let mut differences = BTreeSet::new();
    // Each round keeps to neighboring patterns, so that most commands find a key of their kind.
    for (round, first) in (0..patterns.len()).cycle().take(4 * patterns.len()).enumerate() {
        let mut commands = vec!["FLUSHDB".to_owned()];
        for step in 1..20 {
            let near = &patterns[first.saturating_sub(12)..patterns.len().min(first + 4)];
            let pattern = near.choose(&mut random).unwrap();
            let fill = |word: &str| match word {
                "K" => ["x", "y"].choose(&mut random).unwrap().to_string(),
                "N" => random.random_range(0..3).to_string(),
                "I" => format!("{}-{step}", round + 1),
                word => word.to_owned(),
            };
            commands.push(Vec::from_iter(pattern.split(' ').map(fill)).join(" "));
        }
        for command in commands {
            let theirs = events_of(&mut systems[0], &command).await;
            let ours = events_of(&mut systems[1], &command).await;
            if theirs != ours {
                differences.insert(format!("{command}\n  Redis: {theirs:?}\n  here:  {ours:?}\n"));
                break;
            }
        }
    }
    assert!(differences.is_empty(), "\n{}", String::from_iter(differences));
}

#[tokio::test]
async fn the_flags_hold_for_all_servers_and_outlast_a_flush_and_restarts() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let table = [
        ("SELECT 101; CONFIG SET notify-keyspace-events Ex", "ERR CONFIG SET failed…"),
        ("SELECT 16; CONFIG SET notify-keyspace-events Em", "ERR CONFIG SET failed…"),
        ("CONFIG SET notify-keyspace-events Egx; SET a 1; FLUSHDB; SET b 1; DEL b; DBSIZE", "0"),
        ("KEYS *", "[]"),
        ("RANDOMKEY", "nil"),
        ("SELECT 17; CONFIG GET notify-keyspace-events", "[notify-keyspace-events, gxE]"),
    ];
    front_end.connect().await.check(&table).await;
    drop(front_end);
    for server in cluster.servers() {
        cluster.kill(server);
        cluster.restart(server).await;
    }
    cluster.settle().await;

    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut pair = [front_end.select(16).await, front_end.connect().await];
    pair[1].ask("PSUBSCRIBE __key*").await;
    pair[0].check(&[("CONFIG GET notify-*", "[notify-keyspace-events, gxE]")]).await;
    assert_eq!(events_of(&mut pair, "SET a 1 EX 900").await, ["[__keyevent@16__:expire, a]"]);
    // A limit undoes the script, and its events with it.
    let undone = "EVAL \"redis.call('DEL','a') redis.call('SETRANGE','b',90000000,'x')\" 0";
    assert_eq!(events_of(&mut pair, undone).await, [""; 0]);
    pair[0].check(&[("CONFIG SET notify-keyspace-events \"\"", "OK")]).await;
    assert_eq!(events_of(&mut pair, "DEL a").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_expiry_is_told_once_although_three_front_ends_race_for_it() {
    const KEYS: usize = 10_000;
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_ends =
        cluster.servers().into_iter().map(|server| RedisFrontEnd::of(&cluster, server, PATIENCE));
    let front_ends = join_all(front_ends).await;
    let mut clients = join_all(front_ends.iter().map(|front_end| front_end.select(16))).await;
    clients[0].check(&[("CONFIG SET notify-keyspace-events Ex", "OK")]).await;
    let mut subscriber = front_ends[1].connect().await;
    subscriber.ask("SUBSCRIBE __keyevent@16__:expired").await;
    let for_each =
        |range: &str, call: &str| format!("EVAL \"for i = {range} do redis.call({call}) end return 1\" 0");
    assert_eq!(clients[2].ask(&for_each(&format!("1, {KEYS}"), "'SET', i, 1, 'EX', 600")).await, "1");
    front_ends[0].advance_clocks(&cluster, 700_000);

    let race = async |client: &mut RawClient| {
        for first in (1..KEYS).step_by(500) {
            assert_eq!(client.ask(&for_each(&format!("{first}, {first} + 499"), "'GET', i")).await, "1");
        }
        client.ask("PUBLISH __keyevent@16__:expired end").await;
    };
    join_all(clients.iter_mut().map(race)).await;
    let mut told = BTreeSet::new();
    let mut ends = 0;
    while ends < clients.len() || told.len() < KEYS {
        match subscriber.reply().await {
            event if event.ends_with("end]") => ends += 1,
            event => assert!(told.insert(event.clone()), "{event} has come twice"),
        }
    }
}

#[tokio::test]
async fn hyperloglogs_count_as_in_redis_and_each_reads_the_values_of_the_other() {
    let directory = tempfile::tempdir().unwrap();
    let Some((_redis, redis)) = real_redis(directory.path()) else { return };
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut random = StdRng::seed_from_u64(1);
    for db in [101, 16] {
        let mut clients = [RawClient::select(redis, db % 100).await, front_end.select(db).await];
        let mut commands = vec!["PFADD empty".to_owned(), "PFCOUNT empty absent".into()];
        for round in 0..60 {
            let element =
                |_| "x".repeat(random.random_range(0..12)) + &random.random_range(0..50_000).to_string();
            let elements = Vec::from_iter((0..round * round / 2).map(element)).join(" ");
            commands.extend([
                format!("PFADD {} {elements}", round % 3),
                "PFCOUNT 0".into(),
                "PFCOUNT 0 1 2".into(),
            ]);
            commands.extend(["SWAP 0".into(), "PFADD 0 same".into()]);
            if db == 16 {
                commands.extend(["PFMERGE all 1 2", "PFCOUNT all", "SWAP all"].map(String::from));
            }
        }
        let damage = "PFADD d a b|APPEND d hello|PFCOUNT d|SETRANGE d 4 x|PFCOUNT d|PFADD d c|PFCOUNT 0 d|\
                      RPUSH l 1|PFCOUNT l|PFADD l 1|SET s HYLL|PFADD s 1|EXPIRE 0 900|PFADD 0 new newer|PERSIST 0";
        commands.extend(damage.split('|').map(String::from));
        for command in commands {
            let [theirs, ours] = &mut clients;
            if let Some(key) = command.strip_prefix("SWAP ") {
                swap_values(key, theirs, ours).await;
            } else {
                assert_eq!(ours.ask(&command).await, theirs.ask(&command).await, "{command:.40} in {db}");
            }
        }
    }
}

async fn swap_values(key: &str, one: &mut RawClient, other: &mut RawClient) {
    let mut values = Vec::new();
    for client in [&mut *one, &mut *other] {
        client.send(format!("GET {key}\r\n")).await;
        values.push(client.reply_bytes().await);
    }
    for (client, value) in [other, one].into_iter().zip(values) {
        client
            .send([format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n", key.len()).as_bytes(), &value].concat())
            .await;
        assert_eq!(client.reply().await, "OK");
    }
}
