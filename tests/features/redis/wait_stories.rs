//! `WAIT` counts the owners that hold a connection's changes of bundles and registers.

use std::time::Duration;

use dkvs_testkit::network::Link;
use tokio::time::{Instant, sleep};

use crate::helpers::redis_stage::Redis;
use crate::helpers::stage::{A_MOMENT, LONG, Stage, layout, play};

/// The commands of each way in which a change reaches a register, with the database. The key `list` has elements.
const WRITES: [(u8, &str); 10] = [
    (16, "SET k v"),
    (16, "MULTI; SET k v; INCR n; EXEC"),
    (16, "EVAL \"redis.call('SET', 'k', 'v')\" 0"),
    (16, "BLPOP list 1"),
    (16, "FLUSHDB"),
    (101, "SET k v"),
    (101, "MSET k v other v"),
    (101, "MULTI; SET k v; APPEND k v; EXEC"),
    (101, "BLPOP absent list 1"),
    (101, "FLUSHDB"),
];

async fn open(stage: &Stage, db: u8) -> Redis {
    sleep(LONG).await;
    let mut redis = Redis::start(&stage.register_client()).await;
    assert_eq!(redis.ask(&format!("SELECT {db}")).await, "+OK");
    assert_eq!(redis.ask("RPUSH list a b").await, ":2");
    assert_eq!(redis.ask("WAIT 2 5000").await, ":2");
    redis
}

#[test]
#[ignore = "second tier"]
fn wait_does_not_count_an_owner_until_it_has_the_write() {
    for (db, commands) in WRITES {
        play(layout(3, "ABC"), async |stage| {
            let mut redis = open(stage, db).await;
            // The front end still reaches C, but the proposers do not.
            stage.link('C', "AB", Link::Cut);
            sleep(LONG).await;
            for command in commands.split("; ") {
                let reply = redis.ask(command).await;
                assert!(!reply.starts_with('-'), "{command}: {reply}");
            }
            assert_eq!(redis.ask("WAIT 1 0").await, ":1", "{commands}");
            let began = Instant::now();
            assert_eq!(redis.ask("WAIT 2 3000").await, ":1", "{commands}");
            assert_eq!(began.elapsed().as_secs(), 3, "{commands}");

            stage.link('C', "AB", Link::Whole);
            assert_eq!(redis.ask("WAIT 2 4000").await, ":2", "{commands}");
        });
    }
}

#[test]
fn wait_reports_the_owners_that_it_has_found_when_it_times_out() {
    play(layout(4, "ABCD"), async |stage| {
        let mut redis = open(stage, 16).await;
        assert_eq!(redis.ask("WAIT 3 5000").await, ":3");
        stage.kill('D');
        sleep(LONG).await;
        assert_eq!(redis.ask("GET k").await, "$-1");
        assert_eq!(redis.ask("WAIT 3 5000").await, ":3", "a read is no write");
        assert_eq!(redis.ask("SET k v").await, "+OK");
        assert_eq!(redis.ask("WAIT 3 5000").await, ":2");
    });
}

#[test]
fn wait_ends_although_others_keep_changing_the_bundle() {
    play(layout(3, "ABC"), async |stage| {
        let mut redis = open(stage, 16).await;
        let mut other = redis.another();
        other.ask("SELECT 16").await;
        stage.link('C', "AB", Link::Slow(Duration::from_millis(20)));
        let writes = tokio::task::spawn_local(async move {
            loop {
                other.ask("INCR n").await;
                sleep(Duration::from_millis(2)).await;
            }
        });
        sleep(A_MOMENT).await;
        assert_eq!(redis.ask("SET k v").await, "+OK");
        assert_eq!(redis.ask("WAIT 2 1000").await, ":2");
        writes.abort();
    });
}
