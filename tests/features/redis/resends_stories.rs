//! Redis clients that leave while their commands wait: some send them again, and some never wanted a reply.

use std::time::Duration;

use dkvs_testkit::network::Link;
use tokio::time::{sleep, timeout};

use crate::helpers::redis_stage::{Redis, bundle_owners};
use crate::helpers::register_stage::play;
use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, layout};

/// The timeout of the failover guide.
const TIMEOUT: Duration = Duration::from_millis(500);
const SCRIPT_TIME: Duration = Duration::from_secs(4);

/// It holds up the key `n`, or its whole bundle.
const SLOW_SCRIPT: &str = "EVAL \"return redis.call('INCRBY', 'n', 0)\" 1 n";

async fn select(redis: &Redis, db: u8) -> Redis {
    let mut other = redis.another();
    assert_eq!(other.ask(&format!("SELECT {db}")).await, "+OK");
    other
}

/// Starts the slow script, which must be compiled first, and returns its connection.
async fn start_script(redis: &Redis, db: u8) -> Redis {
    let mut slow = select(redis, db).await;
    slow.ask(SLOW_SCRIPT).await;
    // Otherwise a worker that was started for the first run would end the second at once.
    sleep(A_MOMENT).await;
    slow.send(SLOW_SCRIPT).await;
    sleep(A_MOMENT).await;
    slow
}

/// Sends commands on new connections, at most so often, until they succeed in time. Returns the number of attempts.
async fn insist(redis: &Redis, db: u8, commands: &str, attempts_max: usize) -> usize {
    for attempt in 1..attempts_max {
        let mut client = redis.another();
        let mut replies = timeout(TIMEOUT, client.ask(&format!("SELECT {db}"))).await;
        if replies.is_ok() {
            replies = timeout(TIMEOUT, client.ask(commands)).await;
        }
        if replies.is_ok_and(|replies| !replies.is_empty() && !replies.contains('-')) {
            return attempt;
        }
        drop(client);
        sleep(A_MOMENT / 2).await;
    }
    attempts_max
}

async fn count(redis: &Redis, db: u8, key: &str) -> u64 {
    select(redis, db).await.ask(&format!("INCRBY {key} 0")).await[1..].parse().unwrap()
}

#[test]
fn a_write_that_is_sent_again_behind_a_slow_script_counts_twice() {
    let plain = "INCR before\r\nINCR n\r\nINCR after";
    let multi = "MULTI\r\nINCR before\r\nINCR n\r\nINCR after\r\nEXEC";
    let mixed = "INCR before\r\nMULTI\r\nINCRBY n 2\r\nDECR n\r\nEXEC\r\nINCR after";
    let behind_read = format!("EXISTS n\r\n{multi}");
    play(layout(3, "ABC"), async |_, client| {
        // The script outlasts the time for which `SELECT` is held back.
        let redis = Redis::with_work_time(&client, 2 * SCRIPT_TIME).await;
        // In database 1 the other keys do not wait for the script.
        for (db, pipeline) in [(16, plain), (17, multi), (18, &behind_read), (1, mixed)] {
            let _slow = start_script(&redis, db).await;
            assert!(insist(&redis, db, pipeline, 100).await > 5, "database {db}");
            sleep(LONG).await;
            for key in ["before", "n", "after"] {
                assert_eq!(count(&redis, db, key).await, 2, "{key} in database {db}");
            }
        }
    });
}

#[test]
fn a_script_that_outlasts_the_timeout_of_its_client_counts_once_in_a_while() {
    play(layout(3, "ABC"), async |stage, client| {
        // The distance keeps the workers of one run from ending the next.
        stage.link(CLIENT, "ABC", Link::Far(Duration::from_millis(20)));
        let redis = Redis::with_work_time(&client, SCRIPT_TIME).await;
        let script = "EVAL \"return redis.call('INCR', 'n')\" 1 n";
        for db in [1, 16] {
            assert_eq!(select(&redis, db).await.ask(script).await, ":1");
            // A client that gives up after some seconds, one that goes on for a minute, and separate calls.
            for (calls, attempts, runs) in [(1, 20, 1..=1), (1, 110, 3..=5), (6, 2, 6..=6)] {
                let before = count(&redis, db, "n").await;
                for _ in 0..calls {
                    assert_eq!(insist(&redis, db, script, attempts).await, attempts);
                    sleep(SCRIPT_TIME).await;
                }
                sleep(LONG).await;
                let added = count(&redis, db, "n").await - before;
                assert!(runs.contains(&added), "{added} after {calls} calls in database {db}");
            }
        }
    });
}

#[test]
fn a_write_that_is_sent_again_in_an_outage_counts_at_most_twice() {
    play(layout(3, "ABC"), async |stage, client| {
        let redis = Redis::start(&client).await;
        let owners = bundle_owners(&client, 16);
        for (db, tenths) in
            [1, 16].into_iter().flat_map(|db| (6..90).step_by(3).map(move |tenths| (db, tenths)))
        {
            let before = count(&redis, db, "n").await;
            let link_all = |link| {
                for server in owners.chars() {
                    stage.link(server, &owners.replace(server, ""), link);
                }
            };
            let outage = async {
                link_all(Link::Cut);
                sleep(A_MOMENT * tenths).await;
                link_all(Link::Whole);
            };
            let ((), attempts) = tokio::join!(biased; outage, insist(&redis, db, "INCR n", 1_000));
            sleep(LONG).await;
            let added = count(&redis, db, "n").await - before;
            // A timeout after the outage may fall into the commit of a resend, which is never taken back.
            let last_begun = (TIMEOUT + A_MOMENT / 2) * u32::try_from(attempts - 1).unwrap();
            let may_cut_commit = last_begun > A_MOMENT * tenths + A_MOMENT / 2;
            let counts = 1..=2 + u64::from(may_cut_commit);
            assert!(counts.contains(&added), "{added} in database {db}, after {tenths} tenths of a second");
        }
    });
}

#[test]
fn clients_that_never_read_get_all_their_writes_in() {
    // What each client sends before its write, whether it reads the reply to that, and how long it stays.
    let habits = [
        ("SELECT 16", true, Duration::ZERO),
        ("SELECT 16", false, 2 * A_MOMENT),
        ("SELECT 16\r\nCLIENT REPLY OFF", true, 2 * A_MOMENT),
    ];
    play(layout(3, "ABC"), async |_, client| {
        let redis = Redis::with_work_time(&client, 3 * SCRIPT_TIME).await;
        let _slow = start_script(&redis, 16).await;
        // One that has timed out on the same write must not make them look like its resends.
        assert_eq!(insist(&redis, 16, "INCR n", 2).await, 2);
        for (greeting, reads, stays) in habits.into_iter().cycle().take(30) {
            let mut writer = redis.another();
            if reads {
                writer.ask(greeting).await;
                writer.send("INCR n").await;
            } else {
                writer.send(&format!("{greeting}\r\nINCR n")).await;
            }
            sleep(stays).await;
        }
        // The first replies to this one meet a closed connection.
        select(&redis, 16).await.send(&vec!["INCR n"; 5_000].join("\r\n")).await;
        let mut half_closed = select(&redis, 16).await;
        half_closed.send("SET k v\r\nGET k").await;
        assert_eq!(half_closed.last_replies().await, "+OK $1 v");
        sleep(LONG).await;
        assert_eq!(count(&redis, 16, "n").await, 1 + 30 + 5_000);
    });
}

#[test]
fn clients_that_have_left_make_way_for_new_ones_and_lose_no_write() {
    const PLACES: usize = 10;
    play(layout(3, "ABC"), async |_, client| {
        let mut redis = Redis::with_connections_max(&client, LONG, PLACES).await;
        let _slow = start_script(&redis, 16).await;
        let commands = ["GET n", "INCR n", "WATCH n", "BLPOP jobs 0", "MULTI\r\nINCR n\r\nEXEC"];
        for command in commands.into_iter().cycle().take(10 * PLACES) {
            select(&redis, 16).await.send(command).await;
            sleep(A_MOMENT).await;
        }
        assert!(redis.ask("INFO clients").await.contains("connected_clients:2 "));
        let mut newcomers = Vec::new();
        for _ in 2..PLACES {
            newcomers.push(select(&redis, 17).await);
        }
        drop(newcomers);
        sleep(LONG).await;
        assert_eq!(count(&redis, 16, "n").await, 40);
    });
}

#[test]
fn clients_that_pause_before_they_close_get_equal_writes_into_a_bundle() {
    play(layout(3, "ABC"), async |_, client| {
        let redis = Redis::with_work_time(&client, SCRIPT_TIME).await;
        let _slow = start_script(&redis, 16).await;
        for _ in 0..5 {
            let mut writer = select(&redis, 16).await;
            writer.send("INCR n").await;
            sleep(2 * A_MOMENT).await;
        }
        assert_eq!(count(&redis, 16, "n").await, 5);
    });
}

#[test]
fn only_the_whole_of_an_abandoned_pipeline_is_held_back() {
    play(layout(3, "ABC"), async |_, client| {
        let redis = Redis::with_work_time(&client, SCRIPT_TIME).await;
        select(&redis, 1).await.ask(SLOW_SCRIPT).await;
        sleep(A_MOMENT).await;
        assert_eq!(insist(&redis, 1, &format!("INCR hits\r\n{SLOW_SCRIPT}"), 2).await, 2);
        assert_eq!(insist(&redis, 1, "INCR hits", 2).await, 1);
    });
}

#[test]
fn loaders_that_close_while_their_replies_come_lose_nothing() {
    play(layout(3, "ABC"), async |stage, client| {
        stage.link(CLIENT, "ABC", Link::Far(Duration::from_millis(20)));
        let redis = Redis::start(&client).await;
        count(&redis, 16, "n").await;
        for _ in 0..3 {
            let mut loader = select(&redis, 16).await;
            loader.send(&vec!["INCRBY n 1"; 5_000].join("\r\n")).await;
            sleep(9 * A_MOMENT).await;
            assert_eq!(loader.last_replies().await.split(' ').count(), 5_000);
        }
    });
}
