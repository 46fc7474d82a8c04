//! What Redis clients can still do on a full disk (docs/reference/storage.md).

use std::time::Duration;

use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::{Cluster, Plan};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

/// Free space at which a server refuses puts, and then each further kind of write.
const NO_PUTS: u64 = 200 << 20;
const NO_LOCKS: u64 = 100 << 20;
const NO_JOBS: u64 = 70 << 20;
const NO_REMOVALS: u64 = 40 << 20;
const NO_SHORT_DELETES: u64 = 12 << 20;
const NOTHING: u64 = 0;

/// A measurement of free space is valid for a second.
const SPACE_KNOWN_FOR: Duration = Duration::from_millis(1_100);

const REFUSED: &str = "OOM…";

async fn fill(cluster: &Cluster, free_bytes: u64) {
    cluster.servers().into_iter().for_each(|server| cluster.set_free_bytes(server, free_bytes));
    sleep(SPACE_KNOWN_FOR).await;
}

#[tokio::test]
async fn keys_are_deleted_at_the_same_levels_in_a_bundle_as_outside() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut clients = [front_end.select(101).await, front_end.select(16).await];
    let lists = format!("RPUSH list{0}; RPUSH trimmed{0}", format!(" {:0500}", 0).repeat(100));
    for client in &mut clients {
        client.check(&[("MSET a 1 b 2 c 3; SETRANGE long 99999 x", "100000"), (&lists, "100")]).await;
    }
    fill(&cluster, NO_REMOVALS).await;
    for client in &mut clients {
        client.check(&[("DEL a", "1"), ("UNLINK b", "1"), ("LPOP list", REFUSED)]).await;
    }
    fill(&cluster, NO_SHORT_DELETES).await;
    for client in &mut clients {
        let table = [("DEL c", REFUSED), ("DEL long", "1"), ("DEL list", "1"), ("LTRIM trimmed 0 9", "OK")];
        client.check(&table).await;
    }
    clients[1].check(&[("FLUSHDB", "OK"), ("DBSIZE", "0")]).await;
}

#[tokio::test]
async fn expired_keys_of_a_bundle_are_read_without_any_free_space_once_no_clock_can_be_behind() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    client.check(&[("SET lasting v; SET old v EX 10; SET fresh v EX 100", "OK")]).await;
    fill(&cluster, NOTHING).await;
    front_end.advance_clocks(&cluster, 100_700);
    let table = [
        ("MGET lasting old", "[v, nil]"),
        ("EVAL \"return redis.call('ttl','old')\" 0", "-2"),
        ("SET old new", REFUSED),
        ("MULTI; SET old new; DEL old; EXEC", REFUSED),
    ];
    client.check(&table).await;

    client.send("GET fresh\r\n").await;
    let early = timeout(Duration::from_millis(300), client.reply()).await;
    assert!(early.is_err(), "another server may still show the key, but the reply is {early:?}");
    front_end.advance_clocks(&cluster, 1_000);
    assert_eq!(client.reply().await, "nil");
}

#[tokio::test]
async fn a_consumer_group_works_a_stream_off_while_producers_are_refused() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut clients = [front_end.select(101).await, front_end.select(16).await];
    // One stream is a single value, and the other has pages.
    let streams = [("short", 10), ("long", 5_000)];
    for client in &mut clients {
        for (key, len) in streams {
            let add = |id| format!("XADD {key} {id} job {:0len$}", 0);
            let commands = format!("{}; {}; {}; XGROUP CREATE {key} g 0", add(1), add(2), add(3));
            client.check(&[(&commands, "OK")]).await;
        }
    }
    fill(&cluster, NO_LOCKS).await;
    for client in &mut clients {
        for (key, _) in streams {
            let table = [
                ("XADD KEY * job new", REFUSED),
                ("XREADGROUP GROUP g dead COUNT 2 BLOCK 9 STREAMS KEY >", "[[…"),
                ("XAUTOCLAIM KEY g heir 0 0 JUSTID", "[0-0, [1-0, 2-0], []]"),
                ("MULTI; XACK KEY g 1; XDEL KEY 1; EXEC", "[1, 1]"),
                ("XACK KEY g 2; XTRIM KEY MINID 3", "1"),
                ("XADD KEY * job new", REFUSED),
            ];
            for (commands, reply) in table {
                client.check(&[(&commands.replace("KEY", key), reply)]).await;
            }
        }
    }
}

#[tokio::test]
async fn locks_stop_before_the_steps_of_jobs_and_those_before_removals() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    let take = "EVAL \"local job = redis.call('lmove','wait','active','left','left') \
        redis.call('set','lock:'..job,'token','ex',99) redis.call('xadd','events','*','active',job) return job\" 0";
    client.check(&[("RPUSH wait a b c d e; HSET job:a seen 1; SET counter 1", "OK")]).await;
    fill(&cluster, NO_PUTS).await;
    let table = [
        ("RPUSH wait f", REFUSED),
        ("SET counter 2", REFUSED),
        ("MULTI; SET job:f payload EX 99; ZADD due 1 f; EXEC", REFUSED),
        ("MULTI; SETRANGE cached 9999 x; EXPIRE cached 99; EXEC", REFUSED),
        ("WATCH running; MULTI; SET running 1 EX 99; EXEC", "[OK]"),
        ("MULTI; HSET worker state idle; EXPIRE worker 99; EXEC", "[1, 1]"),
        ("MULTI; HSET worker state busy; ZADD started 1 a; EXEC", "[0, 1]"),
        ("HSET job:a seen 2", "0"),
        ("HSET job:a more 1", REFUSED),
        ("BLMOVE wait active LEFT LEFT 0", "a"),
    ];
    client.check(&table).await;
    fill(&cluster, NO_LOCKS).await;
    let end = "MULTI; LREM active 1 b; DEL lock:b; SETRANGE result 9999 x; EXEC";
    client.check(&[("SET other 1 EX 99", REFUSED), (take, "b"), (end, "[1, 1, 10000]")]).await;
    fill(&cluster, NO_JOBS).await;
    client.check(&[(take, REFUSED), ("LREM active 1 a", "1"), ("LPOP wait", "c")]).await;
}

#[tokio::test]
async fn sessions_and_producers_that_remove_a_marker_do_not_take_the_space_of_workers() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    let long = |len: usize| "x".repeat(len);
    client.check(&[(&format!("SADD todo a b; RPUSH wait {}", long(9_000)), "1")]).await;
    fill(&cluster, NO_PUTS).await;
    let table = [
        (&*format!("SET session {} EX 86400", long(1_000)), REFUSED),
        (&format!("SET lock {} EX 30", long(1_000)), "OK"),
        ("MULTI; INCR retries; EXPIRE retries 86400; EXEC", "[1, 1]"),
        (&format!("MULTI; SREM todo a; RPUSH wait {}; EXEC", long(9_000)), REFUSED),
        ("LMOVE wait active LEFT LEFT", "xxx…"),
    ];
    client.check(&table).await;
}

#[tokio::test]
async fn a_step_for_which_only_one_owner_had_space_is_completed_like_a_repair() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    client.check(&[("RPUSH wait a b", "2")]).await;
    cluster.set_free_bytes(cluster.servers()[0], NO_PUTS);
    cluster.servers()[1..].iter().for_each(|&server| cluster.set_free_bytes(server, NO_JOBS));
    sleep(SPACE_KNOWN_FOR).await;
    client.check(&[("LMOVE wait active LEFT LEFT", "a"), ("LRANGE wait 0 -1", "[b]")]).await;
}

#[tokio::test]
async fn producers_are_refused_and_workers_go_on_whichever_owner_still_has_space() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut clients = [front_end.select(101).await, front_end.select(16).await];
    for client in &mut clients {
        client.check(&[("RPUSH jobs a a a a a a z", "7")]).await;
    }
    for roomy in cluster.servers() {
        for server in cluster.servers() {
            cluster.set_free_bytes(server, if server == roomy { u64::MAX } else { NO_PUTS });
        }
        sleep(SPACE_KNOWN_FOR).await;
        for client in &mut clients {
            let table = [("RPUSH jobs new", REFUSED), ("LPOP jobs", "a"), ("SET other 1", REFUSED)];
            client.check(&[table, table].concat()).await;
        }
    }
    for client in &mut clients {
        client.check(&[("LRANGE jobs 0 -1", "[z]"), ("GET other", "nil")]).await;
    }
}

#[tokio::test]
async fn concurrent_producers_are_refused_by_most_owners_without_a_duel_of_rounds() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    front_end.select(101).await.check(&[("SET ready yes", "OK")]).await;
    cluster.servers()[1..].iter().for_each(|&server| cluster.set_free_bytes(server, NO_PUTS));
    sleep(SPACE_KNOWN_FOR).await;
    let produce = async |producer: usize| {
        let mut client = front_end.select(101).await;
        for job in 0..10 {
            client.check(&[(&format!("RPUSH jobs:{producer}:{job} new"), REFUSED)]).await;
        }
    };
    join_all((0..12).map(produce)).await;
}

#[tokio::test]
async fn a_producer_is_refused_at_once_after_the_owners_have_restarted() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    client.check(&[("RPUSH jobs a b", "2")]).await;
    for server in cluster.servers() {
        cluster.kill(server);
        cluster.restart(server).await;
    }
    fill(&cluster, NO_PUTS).await;
    client.check(&[("RPUSH jobs new", REFUSED), ("LPOP jobs", "a"), ("LRANGE jobs 0 -1", "[b]")]).await;
}

#[tokio::test]
async fn a_producer_does_not_take_the_space_that_a_worker_frees_in_the_same_commit() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut worker = front_end.select(16).await;
    let mut producer = front_end.select(16).await;
    worker.check(&[(&format!("RPUSH jobs{}", " a-long-job".repeat(50)), "50")]).await;
    fill(&cluster, NO_PUTS).await;
    for _ in 0..50 {
        let (job, pushed) = tokio::join!(worker.ask("LPOP jobs"), producer.ask("RPUSH jobs x"));
        assert!(job == "a-long-job" && pushed.starts_with("OOM"), "{job}, {pushed}");
    }
}

#[tokio::test]
async fn refused_producers_do_not_outbid_the_proposer_of_the_workers() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut clients = [front_end.select(101).await, front_end.select(16).await];
    for client in &mut clients {
        client.check(&[(&format!("RPUSH jobs{}", " job".repeat(20)), "20")]).await;
    }
    fill(&cluster, NO_PUTS).await;
    for client in &mut clients {
        for _ in 0..20 {
            client.check(&[("RPUSH jobs new", REFUSED), ("LPOP jobs", "job")]).await;
        }
    }
    let library = cluster.client().await;
    let mut outbid = 0;
    for server in cluster.servers() {
        outbid += library.register_status(server).await.unwrap().unwrap().refused_rounds;
    }
    assert!(outbid < 10, "{outbid} rounds were outbid");
}
