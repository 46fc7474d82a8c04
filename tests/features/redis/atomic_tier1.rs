//! Registers in the Redis front end, where they go beyond one connection or differ from Redis.
//! `redis_replies` compares the rest with a real Redis.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use dkvs::register::{RefusalReason, VALUE_LEN_MAX};
use dkvs::{Client, ClientConfig};
use dkvs_proto::message::refused::USE_BUNDLE;
use dkvs_redis::Config;
use dkvs_tests::processes::{Process, binary};
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX, eventually, free_ports};
use futures::future::join_all;

fn patient() -> ClientConfig {
    ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() }
}

/// Adds 1 to the key `n`, in one of four ways. Returns the sum.
async fn increment(client: &mut RawClient, way: usize) -> usize {
    let sum = match way % 4 {
        0 => client.ask("INCR n").await,
        1 => client.ask("INCRBYFLOAT n 1.0").await,
        // Nobody may see the number in between.
        2 => client.last("MULTI; INCRBY n 1000001; DECRBY n 1000000; EXEC").await,
        _ => loop {
            let sum = client.last("WATCH n; GET n").await.parse().unwrap_or(0) + 1;
            match client.last(&format!("MULTI; SET n {sum}; GET n; EXEC")).await {
                conflict if conflict == "nil" => {}
                replies => break replies,
            }
        },
    };
    sum.trim_end_matches(']').rsplit(' ').next().unwrap().parse().unwrap_or_else(|_| panic!("{sum}"))
}

#[tokio::test]
async fn many_connections_through_several_front_ends_count_exactly() {
    const CONNECTIONS: usize = 24;
    const INCREMENTS: usize = 10;
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_ends = join_all((0..3).map(|_| RedisFrontEnd::open(&cluster))).await;
    let count = |connection: usize| {
        let front_end = &front_ends[connection % 3];
        async move {
            let (mut client, mut sums) = (front_end.select(101).await, Vec::new());
            let is_leader = client.ask(&format!("SET leader {connection} NX")).await == "OK";
            for _ in 0..INCREMENTS {
                sums.push(increment(&mut client, connection).await);
            }
            (usize::from(is_leader), sums)
        }
    };
    let (leaders, sums): (Vec<_>, Vec<_>) = join_all((0..CONNECTIONS).map(count)).await.into_iter().unzip();
    let mut sums = sums.concat();
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(1..=CONNECTIONS * INCREMENTS));
    assert_eq!(leaders.iter().sum::<usize>(), 1);
}

#[tokio::test]
async fn what_cannot_be_one_step_is_refused_and_changes_nothing() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(101).await;
    let appends =
        (0..10).map(|digit| format!("APPEND p {digit}; INCR q{digit}; ")).collect::<String>() + "GET p";
    let table = [
        (&*appends, "0123456789"),
        ("MSETNX a 1 b 2", "ERR MSETNX takes one key here…"),
        ("WATCH a b", "ERR WATCH takes one key here…"),
        ("MULTI; SET a 1; EXEC", "EXECABORT Transaction discarded because of: a WATCH has failed…"),
        ("WATCH a b", "ERR WATCH takes one key here…"),
        ("WATCH a; MULTI; GET a; EXEC", "[nil]"),
        ("SET end 1 PXAT 9223372036854775807; EXPIRETIME end", "9223372036854776"),
        (
            "WATCH a; MULTI; SET a 1; SET b 1; EXEC",
            "EXECABORT Transaction discarded because of: after WATCH…",
        ),
        ("WATCH a; MULTI; SET b 1; EXEC", "EXECABORT…"),
        ("WATCH a; MULTI; SELECT 102; SET a 1; EXEC", "EXECABORT…"),
        ("EXISTS a b", "0"),
        ("SET lock me; DELIFEQ lock you", "0"),
        ("DELIFEQ lock me", "1"),
        ("SETRANGE a 4096 x; LCS a a", "ERR Insufficient memory…"),
        ("SETRANGE a 67108864 x", "ERR string exceeds maximum allowed size…"),
        ("SETRANGE long 1048575 x; STRLEN long", "1048576"),
        (&format!("MGET{}", " long".repeat(257)), "ERR the values have more than…"),
        (&format!("MULTI; SETRANGE long 0 x; MGET{}; EXEC", " long".repeat(257)), "EXECABORT…"),
        ("GETRANGE long 0 0", "\0"),
        (&format!("MSET b 1 {} 2", "k".repeat(32_769)), "ERR…"),
        ("WAIT 2 0", "2"),
    ];
    client.check(&table).await;
    assert_eq!(client.ask("EXISTS b c").await, "0");
    assert_eq!(client.ask("GETDEL long").await.len(), VALUE_LEN_MAX);
}

#[tokio::test]
async fn each_database_has_its_own_keys() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let (library, mut client) = (cluster.client().await, front_end.connect().await);
    let table = [
        ("SET a quorum; SELECT 115; MSET a 15 b 15; SELECT 101; SET a 1 EX 100; GET a", "1"),
        ("DKVS.PUT b \"\" quorum; KEYS *", "[a]"),
        ("SELECT 100; MGET a b", "[quorum, quorum]"),
        ("SELECT 115; DBSIZE", "2"),
    ];
    client.check(&table).await;
    assert!(client.ask("CLIENT INFO").await.contains(" db=115 "));
    assert_eq!(library.register(15, "b").get().await.unwrap().unwrap().value, "15");
    for (db, keys) in [(100, 2), (101, 1), (115, 2)] {
        eventually("INFO to count the keys of the selected database", || async {
            let info = front_end.select(db).await.ask("INFO keyspace").await;
            assert!(info.matches(":keys=").count() <= 1, "{info}");
            info.contains(&format!("\ndb{db}:keys={keys},")).then_some(())
        })
        .await;
    }
    let table =
        [("FLUSHDB; DBSIZE", "0"), ("SELECT 101; SET b 1; PEXPIRE b 1000; SCAN 0 MATCH b", "[0, [b]]")];
    client.check(&table).await;
    cluster.advance_clocks(2_000);
    let table = [
        ("MGET a b", "[1, nil]"),
        ("KEYS *", "[a]"),
        ("FLUSHALL; GET a", "nil"),
        ("SELECT 100; DBSIZE", "2"),
        ("FLUSHALL; DBSIZE", "0"),
    ];
    client.check(&table).await;
}

#[tokio::test]
async fn without_a_majority_a_change_is_never_acknowledged() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let hasty = ClientConfig { timeout: Duration::from_millis(300), ..ClientConfig::default() };
    let hasty = RedisFrontEnd::open_with(&cluster, hasty, Config::default()).await;
    let patient = RedisFrontEnd::open(&cluster).await;
    let mut client = patient.select(101).await;
    assert_eq!(client.ask("INCR n").await, "1");
    let owners = cluster.owners("n", 3);
    cluster.kill(owners[1]);
    assert_eq!(client.ask("INCR n").await, "2");
    cluster.kill(owners[2]);
    let error = hasty.select(101).await.ask("INCR n").await;
    cluster.restart(owners[1]).await;
    cluster.restart(owners[2]).await;
    let outcomes: &[&str] = match error.split(' ').next() {
        Some("UNKNOWN") => &["2", "3"],
        Some("TRYAGAIN" | "CLUSTERDOWN") => &["2"],
        _ => panic!("{error}"),
    };
    assert!(outcomes.contains(&&*client.ask("GET n").await), "after {error}");
}

#[tokio::test]
async fn info_has_the_figures_that_dashboards_show() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    client.check(&[("SET k v; GET absent; GET k; GET k", "v"), ("MULTI; INCR n; EXEC", "[1]")]).await;
    let info = client.ask("INFO all").await;
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    assert_eq!(
        [field("keyspace_hits:"), field("keyspace_misses:"), field("maxmemory_human:")],
        ["2", "1", "32.00G"]
    );
    for (name, calls) in [("get", 3), ("set", 1), ("incr", 1), ("exec", 1)] {
        assert!(field(&format!("cmdstat_{name}:")).starts_with(&format!("calls={calls},usec=")), "{info}");
    }
    assert!(field("cmdstat_incr:").contains(",usec=0,"), "{info}");
    assert!(client.ask("CLIENT INFO").await.contains(&format!("laddr=127.0.0.1:{} ", field("tcp_port:"))));
    if cfg!(target_os = "linux") {
        for name in ["used_memory_rss_human:", "total_system_memory_human:"] {
            assert!(field(name).ends_with(['M', 'G', 'T']), "{info}");
        }
    }
    assert!(!client.ask("INFO").await.contains("cmdstat_"));
}

#[tokio::test]
async fn quorum_keys_count_what_they_refuse() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let config = Config::default();
    let metrics = Arc::clone(&config.metrics);
    let front_end = RedisFrontEnd::open_with(&cluster, patient(), config).await;
    let table = [
        ("INCR n", &*format!("ERR INCR does not work on quorum keys: {USE_BUNDLE}")),
        ("MULTI; SET n 1; INCR n; EXEC", "EXECABORT…"),
        ("SET n 1 EX 10 NX", "ERR SET NX does not work…"),
        ("SET n 1 GET NX XX", "ERR syntax error"),
        ("WATCH n", "ERR WATCH does not work…"),
        ("EXISTS n", "0"),
    ];
    front_end.connect().await.check(&table).await;
    let counts = [("INCR", 2), ("SET NX", 1), ("WATCH", 1)];
    assert_eq!(metrics.refusals(), counts.map(|(name, count)| (name.to_owned(), count)));
}

#[tokio::test]
async fn a_transaction_is_one_step_or_has_no_effect() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let config = Config { flush: Some(true), ..Config::default() };
    let metrics = Arc::clone(&config.metrics);
    let front_end = RedisFrontEnd::open_with(&cluster, patient(), config).await;
    let refused = [
        (100, "SET a 1; SET b 1", "these commands cannot be one step"),
        (100, "SET a 1; EXPIRE a 100", "these commands cannot be one step in this database: use a database"),
        (100, "GET a; GET b", "these commands cannot be one step"),
        (101, "INCR a; INCR b", "these commands cannot be one step"),
        (101, "INCR a; DBSIZE", "these commands cannot be one step"),
        (101, "MSET a 1 b 1; EXPIRE a 100", "these commands cannot be one step"),
        (101, "INCR a; SELECT 102; INCR a", "a transaction cannot reach several databases"),
        (16, "INCR a; SELECT 17; INCR a", "a transaction cannot reach several databases"),
        (16, "FLUSHALL; INCR a", "FLUSHALL cannot be part of a larger step"),
    ];
    for (db, commands, reason) in refused {
        let refusal = format!("EXECABORT Transaction discarded because of: {reason}…");
        let table = [(&*format!("MULTI; {commands}; EXEC"), &*refusal), ("EXISTS a b", "0")];
        front_end.select(db).await.check(&table).await;
    }
    assert_eq!(metrics.refusals(), [("EXEC/several_keys".to_owned(), 9)]);

    let one_step = [
        ("MULTI; PING; MSET a 1 b 2; ECHO done; EXEC", "[PONG, OK, done]"),
        ("MULTI; GET a; PTTL a; EXEC", "[1, -1]"),
        ("MULTI; PING; EXEC", "[PONG]"),
    ];
    for db in [100, 101, 0] {
        front_end.select(db).await.check(&one_step).await;
    }
}

#[tokio::test]
async fn a_refused_watch_aborts_the_next_transaction_only() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let aborted = "EXECABORT Transaction discarded because of: a WATCH has failed…";
    let table = [
        ("WATCH a; MULTI; SET a 1; EXEC", aborted),
        ("WATCH a b; MULTI; SET a 1; EXEC", aborted),
        ("MULTI; GET a; EXEC", "[nil]"),
        ("WATCH a; UNWATCH; MULTI; SET a 1; EXEC", "[OK]"),
    ];
    front_end.select(100).await.check(&table).await;
}

#[tokio::test]
async fn every_refusal_of_what_redis_does_is_counted() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let config = Config::default();
    let metrics = Arc::clone(&config.metrics);
    let front_end = RedisFrontEnd::open_with(&cluster, patient(), config).await;
    let long = |len: usize| "x".repeat(len);
    let (value, key, huge) = (long(VALUE_LEN_MAX + 1), long(40_000), long(9 << 20));
    let (text, both) = (long(5_000), "redis.call('SET',KEYS[1],1)redis.call('SET',KEYS[2],1)");
    let table = [
        (format!("EVAL {both} 2 a b"), "EVAL/several_keys"),
        ("LMOVE a b LEFT LEFT".into(), "LMOVE/several_keys"),
        ("BITOP NOT a b".into(), "BITOP/several_keys"),
        ("SORT a GET x*".into(), "SORT/several_keys"),
        ("MSETNX a 1 b 2".into(), "MSETNX/several_keys"),
        ("SELECT 100; WATCH a b".into(), "WATCH/several_keys"),
        ("WATCH a; MULTI; SET b 1; EXEC".into(), "EXEC/several_keys"),
        ("RENAME a b".into(), "RENAME/several_keys"),
        ("SELECT 16; COPY a z DB 17".into(), "COPY/several_keys"),
        ("FLUSHDB".into(), "FLUSHDB/flush_off"),
        ("SETRANGE a 67108864 x".into(), "SETRANGE/limit"),
        (format!("MULTI; GET a; RPUSH a {huge}; EXEC"), "RPUSH/limit"),
        (format!("EVAL_RO return(redis.call('GET',KEYS[1])) 1 {key}"), "EVAL_RO/limit"),
        (format!("SELECT 100; PSETEX a 9 {huge}"), "PSETEX/limit"),
        (format!("HSET h a {huge}"), "HSET/limit"),
        (format!("PUBLISH a {huge}"), "PUBLISH/limit"),
        (format!("SCRIPT LOAD {value}"), "SCRIPT LOAD/limit"),
        (format!("SET l {text}; LCS l l"), "LCS/limit"),
        ("EVAL ::a 0; EVAL repeat\tuntil(false) 0".into(), "EVAL/limit"),
        ("SELECT 100; MULTI; BRPOPLPUSH a b 0".into(), "BRPOPLPUSH/several_keys"),
        ("httl a 1".into(), "HTTL/unsupported"),
        ("FUNCTION LOAD x".into(), "FUNCTION LOAD/unsupported"),
        ("EVAL redis.call('HTTL',KEYS[1]) 1 a".into(), "EVAL/unsupported"),
        ("SELECT 100; CLIENT TRACKING ON BCAST".into(), "CLIENT TRACKING/unsupported"),
        ("CONFIG SET maxmemory 1".into(), "CONFIG SET/unsupported"),
        ("COMMAND LIST FILTERBY ACLCAT read".into(), "COMMAND LIST/unsupported"),
        // Redis refuses these too.
        ("SET s x; INCR s; LPUSH s 1; GET; GETT a; CLIENT NONSENSE".into(), ""),
    ];
    for (commands, label) in table {
        let (mut client, before) = (front_end.select(101).await, metrics.refusals());
        for command in commands.split("; ") {
            let words: Vec<_> =
                command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
            client.send(format!("*{}\r\n{}", words.len(), words.concat())).await;
            client.reply().await;
        }
        let new: Vec<_> =
            metrics.refusals().into_iter().filter(|refusal| !before.contains(refusal)).collect();
        let expected = Vec::from_iter((!label.is_empty()).then(|| (label.to_owned(), 1)));
        assert_eq!(new, expected, "{commands:.60}");
    }
    let advice =
        format!("ERR BLMOVE does not work in this database: for several keys in one step, {USE_BUNDLE}");
    front_end.select(101).await.check(&[("BLMOVE a b LEFT LEFT 0", &advice)]).await;
}

#[tokio::test]
async fn a_new_cluster_serves_each_kind_of_key_from_the_first_command_and_reports_its_refusals() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(1)[0]);
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let arguments = format!("--memory --base-port 0 --http off --redis {address}");
    let mut command = Command::new(binary("dkvs-server"));
    let server = Process::start(command.args(arguments.split(' ')).current_dir(&directory), Stdio::piped());
    let server = server.expect("the server starts");
    for (db, expected) in [(0, "$-1"), (116, "$-1"), (100, "-ERR GETDEL does not work")].repeat(2) {
        // On a busy machine the servers may miss the front end's timeout. Then a bundle closes the connection.
        let reply = eventually("a reply that is no timeout", || async {
            let mut client = RawClient::select(address, db).await;
            client.send("GETDEL n\r\n").await;
            let timeouts = ["-TRYAGAIN", "-CLUSTERDOWN", "-UNKNOWN"];
            client.line().await.filter(|reply| !timeouts.iter().any(|code| reply.starts_with(code)))
        });
        let reply = reply.await;
        assert!(reply.starts_with(expected), "database {db}: {reply}");
    }

    let library =
        Client::connect_with(&format!("127.0.0.1:{}", server.base_port()), patient()).await.unwrap();
    let reported = eventually("the status of all servers", || async {
        let mut reported = 0;
        for server in library.ring().servers().indices() {
            let status = library.register_status(server).await.ok()??;
            let of_quorum_keys = status
                .refused_commands
                .iter()
                .filter(|it| it.command_and_reason().1 == RefusalReason::QuorumKeys);
            reported += of_quorum_keys.map(|it| it.count).sum::<u64>();
        }
        Some(reported)
    });
    assert_eq!(reported.await, 2);
    let log = server.end_with("TERM").stderr;
    assert_eq!(log.matches("quorum keys refuse a Redis command").count(), 1, "{log}");
}
