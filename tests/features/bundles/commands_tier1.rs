//! Bundles in the Redis front end: steps on several keys, from several connections and front ends.

use dkvs::ClientConfig;
use dkvs_proto::message::refused::USE_BUNDLE;
use dkvs_redis::Config;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX, eventually};
use futures::future::join_all;

async fn open(cluster: &Cluster) -> RedisFrontEnd {
    let patient = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    RedisFrontEnd::open_with(cluster, patient, Config { flush: Some(true), ..Config::default() }).await
}

/// Starts a front end for each server. They reach each other, so they relay to one writer.
async fn open_all(cluster: &Cluster) -> Vec<RedisFrontEnd> {
    join_all(cluster.servers().into_iter().map(|server| RedisFrontEnd::of(cluster, server, PATIENCE))).await
}

#[tokio::test]
async fn one_step_reaches_all_keys_of_its_database_and_no_others() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = open(&cluster).await;
    let table = [
        ("EVAL \"return redis.call('incr','a') + redis.call('incrby','b',2)\" 0", "3"),
        ("MULTI; RENAME a c; MGET a b c; DBSIZE; KEYS c*; EXEC", "[OK, [nil, 2, 1], 2, [c]]"),
        ("RPUSH l x; LMOVE l b LEFT LEFT", "WRONGTYPE…"),
        ("MULTI; BLMOVE none m LEFT LEFT 0; BLPOP none l 0; EXEC", "[nil, [l, x]]"),
        ("MULTI; DEL b; SETRANGE c 90000000 x; EXEC", "EXECABORT…"),
        ("EVAL \"redis.call('del','b') redis.call('select',17)\" 0", "ERR a step across databases…"),
        ("WATCH b; MULTI; DEL b; SELECT 17; SET x 1; EXEC", "EXECABORT…"),
        ("EVAL_RO \"return redis.call('sort','l','store','b')\" 0", "NOPERM…"),
        ("COPY b d DB 1", "ERR DKVS does not copy…"),
        ("MULTI; DEL b; COPY c d DB 17; EXEC", "EXECABORT…"),
        ("SCAN 0 MATCH b TYPE string", "[0, [b]]"),
        ("SELECT 17; GET b", "nil"),
        ("SET b 1; MULTI; FLUSHDB; SET z 1; RANDOMKEY; EXEC", "[OK, OK, z]"),
        ("SELECT 16; DBSIZE", "2"),
        ("FLUSHALL; DBSIZE", "0"),
        ("WATCH x; FLUSHALL; MULTI; PING; EXEC", "[PONG]"),
    ];
    front_end.select(16).await.check(&table).await;
}

#[tokio::test]
async fn each_refusal_for_several_keys_names_the_cure() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = open(&cluster).await;
    let refused = "WATCH a b|RPOPLPUSH a b|BRPOPLPUSH a b 0|MSETNX a 1 b 2|BITOP NOT a b|SORT a STORE b|\
        RENAME a b|RENAMENX a b|COPY a b|MULTI; SET a 1; SET b 1; EXEC|\
        EVAL \"return redis.call('get','a')\" 0";
    for db in [100, 101] {
        for command in refused.split('|') {
            let reply = front_end.select(db).await.last(command).await;
            assert!(reply.contains(USE_BUNDLE), "{command} in {db}: {reply}");
        }
    }
}

#[tokio::test]
async fn a_watch_fails_for_each_write_of_its_keys_and_for_nothing_else() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_ends = open_all(&cluster).await;
    let mut watcher = front_ends[0].select(16).await;
    let mut rival = front_ends[1].select(16).await;
    let harmless =
        "SET other 1|GET present|DEL absent|WATCH absent; UNWATCH|SETNX present 2|COPY present copy";
    let writes = "SET present 1|SET absent 1; DEL absent|EXPIRE present 99|RENAME present other|\
        RENAME other absent|SET absent 1; DEL absent; WATCH absent; UNWATCH|FLUSHDB";
    for (rows, expected) in [(harmless, "[OK]"), (writes, "nil")] {
        for commands in rows.split('|') {
            watcher.check(&[("SET present 1; DEL absent; WATCH present absent; KEYS a*", "[]")]).await;
            rival.last(commands).await;
            assert_eq!(watcher.last("WATCH present; MULTI; SET third 1; EXEC").await, expected, "{commands}");
        }
    }
}

#[tokio::test]
async fn a_push_at_one_front_end_wakes_a_chain_of_blocked_clients_at_another() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_ends = open_all(&cluster).await;
    let mut mover = front_ends[0].select(16).await;
    let mut popper = front_ends[0].select(16).await;
    mover.send("BRPOPLPUSH wait active 0\r\n").await;
    popper.send("BLPOP other active 0\r\n").await;
    eventually("both clients wait", async || {
        front_ends[0].connect().await.ask("INFO clients").await.contains("blocked_clients:2").then_some(())
    })
    .await;
    front_ends[1].select(16).await.ask("RPUSH wait job").await;
    assert_eq!([mover.reply().await, popper.reply().await], ["job", "[active, job]"]);
    assert_eq!(mover.ask("DBSIZE").await, "0");
}

#[tokio::test]
async fn transfers_from_several_front_ends_keep_their_sum() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_ends = open_all(&cluster).await;
    let transfer = async |mut client: RawClient| {
        for _ in 0..10 {
            let reply = client.last("MULTI; DECR from; INCR to; EXEC").await;
            let amounts = reply.trim_matches(['[', ']']).split(", ");
            assert_eq!(amounts.map(|amount| amount.parse::<i64>().unwrap()).sum::<i64>(), 0);
        }
    };
    let clients = join_all((0..9).map(|number| front_ends[number % 3].select(16))).await;
    join_all(clients.into_iter().map(transfer)).await;
    assert_eq!(front_ends[0].select(16).await.ask("MGET from to").await, "[-90, 90]");
}
