//! Redis clients that leave while their commands wait: some send them again, and some never wanted a reply.

use std::time::Duration;

use dkvs_cluster::ServerConfig;
use dkvs_commands::tree::StepLimits;
use dkvs_testkit::network::Link;
use tokio::time::{Instant, sleep, timeout};

use crate::helpers::redis_stage::{Redis, bundle_owners, give_inbox};
use crate::helpers::register_stage::play;
use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, layout, play_with};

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
    insist_after(&[redis], Some(&format!("SELECT {db}")), commands, attempts_max).await
}

/// Like [`insist`], with any handshake or none, and with each front end in turn.
async fn insist_after(
    front_ends: &[&Redis],
    handshake: Option<&str>,
    commands: &str,
    attempts_max: usize,
) -> usize {
    for (attempt, redis) in (1..attempts_max).zip(front_ends.iter().cycle()) {
        let mut client = redis.another();
        let is_ready = match handshake {
            Some(handshake) => timeout(TIMEOUT, client.ask(handshake)).await.is_ok(),
            None => true,
        };
        if is_ready
            && let Ok(replies) = timeout(TIMEOUT, client.ask(&format!("{commands}\r\nPING"))).await
            && replies.ends_with("+PONG")
            && !replies.contains('-')
        {
            return attempt;
        }
        drop(client);
        sleep(A_MOMENT / 2).await;
    }
    attempts_max
}

/// Plays a story with two front ends that reach each other. Database 0 is a bundle, and scripts take `work_time`.
fn play_with_two_front_ends(work_time: Duration, story: impl AsyncFnOnce(Redis, Redis)) {
    let settings = |config: &mut ServerConfig| {
        config.has_old_numbers = false;
        give_inbox(config);
    };
    play_with(layout(3, "ABC"), settings, async |stage| {
        sleep(LONG).await;
        let first = Redis::with_inbox(stage, 'A', work_time).await;
        let second = Redis::with_inbox(stage, 'B', work_time).await;
        sleep(LONG).await;
        story(first, second).await;
    });
}

async fn count(redis: &Redis, db: u8, key: &str) -> u64 {
    select(redis, db).await.ask(&format!("INCRBY {key} 0")).await[1..].parse().unwrap()
}

#[test]
#[ignore = "second tier"]
fn a_write_that_is_sent_again_behind_a_slow_script_counts_twice() {
    let plain = "INCR before\r\nINCR n\r\nINCR after";
    let multi = "MULTI\r\nINCR before\r\nINCR n\r\nINCR after\r\nEXEC";
    let mixed = "INCR before\r\nMULTI\r\nINCRBY n 2\r\nDECR n\r\nEXEC\r\nINCR after";
    let behind_read = format!("EXISTS n\r\n{multi}");
    play(layout(3, "ABC"), async |_, client| {
        // The script outlasts the time for which handshakes are delayed.
        let redis = Redis::with_work_time(&client, 2 * SCRIPT_TIME).await;
        // In database 1 the other keys do not wait for the script.
        for (db, pipeline) in [(16, plain), (17, multi), (18, &behind_read), (101, mixed)] {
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
#[ignore = "second tier"]
fn a_write_that_is_sent_again_through_another_server_counts_twice_after_any_handshake() {
    play_with_two_front_ends(SCRIPT_TIME, async |first, second| {
        for handshake in
            ["SELECT 0", "HELLO 2", "CLIENT SETINFO LIB-NAME app", "INFO server", "AUTH app secret"]
        {
            let before = count(&first, 0, "n").await;
            let _slow = start_script(&first, 0).await;
            let attempts = insist_after(&[&first, &second], Some(handshake), "INCR n", 100).await;
            assert!(attempts > 5, "the other server has not waited after {handshake}");
            sleep(LONG).await;
            assert_eq!(count(&first, 0, "n").await - before, 2, "after {handshake}");
        }
    });
}

#[test]
#[ignore = "second tier"]
fn a_client_without_a_handshake_gets_no_copy_in_after_five_seconds() {
    play_with_two_front_ends(LONG, async |first, _| {
        let _slow = start_script(&first, 0).await;
        assert!(insist_after(&[&first], None, "INCR n", 1_000).await > 50);
        sleep(LONG).await;
        // The first copy, those of the next five seconds, and the last one.
        assert_eq!(count(&first, 0, "n").await, 1 + 9 + 1);
    });
}

#[test]
fn a_database_that_is_held_up_delays_no_health_check_no_operator_and_no_other_database() {
    play_with_two_front_ends(SCRIPT_TIME, async |first, second| {
        let _slow = start_script(&first, 0).await;
        assert_eq!(insist(&first, 0, "INCR n", 2).await, 2);
        for redis in [&first, &second] {
            assert!(timeout(A_MOMENT, redis.another().ask("HELLO 2")).await.is_err());
            for requests in
                ["PING", "SENTINEL MASTERS", "SCRIPT KILL", "SELECT 17", "HELLO 2\r\nSELECT 101\r\nINFO"]
            {
                assert!(timeout(A_MOMENT, redis.another().ask(requests)).await.is_ok(), "{requests}");
            }
        }
    });
}

#[test]
fn behind_a_long_step_newcomers_wait_for_five_seconds_and_then_learn_of_script_kill() {
    play(layout(3, "ABC"), async |_, client| {
        let limits = StepLimits { short_commands_max: 2, ..StepLimits::default() };
        let redis = Redis::with_step_limits(&client, LONG, limits).await;
        let mut slow = select(&redis, 16).await;
        let mut earlier = select(&redis, 16).await;
        slow.send("EVAL \"for i = 1, 9 do redis.call('INCR', 'n') end\" 0").await;
        sleep(2 * LONG + TIMEOUT).await;
        drop(slow);
        sleep(A_MOMENT).await;

        let began = Instant::now();
        let mut newcomer = select(&redis, 16).await;
        assert_eq!(began.elapsed().as_secs(), 4);
        let refusal = newcomer.ask("INCR n").await;
        assert!(refusal.starts_with("-BUSY ") && refusal.contains("SCRIPT KILL"), "{refusal}");
        earlier.send("INCR n").await;
        assert_eq!(newcomer.ask("SCRIPT KILL").await, "+OK");
        assert_eq!(earlier.last_replies().await, ":1");
        assert_eq!(newcomer.ask("INCR n").await, ":2");
    });
}

#[test]
fn clients_that_time_out_on_pipelines_that_begin_alike_get_all_their_writes_in() {
    play(layout(3, "ABC"), async |_, client| {
        let redis = Redis::with_work_time(&client, 3 * SCRIPT_TIME).await;
        let mut workers = Vec::new();
        for _ in 0..15 {
            workers.push(select(&redis, 16).await);
        }
        let _slow = start_script(&redis, 16).await;
        for (number, mut worker) in workers.into_iter().enumerate() {
            let order = if number == 0 { "" } else { "\r\nINCR orders" };
            assert!(timeout(TIMEOUT, worker.ask(&format!("INCR n{order}"))).await.is_err());
        }
        sleep(LONG).await;
        assert_eq!([count(&redis, 16, "n").await, count(&redis, 16, "orders").await], [15, 14]);
    });
}

#[test]
#[ignore = "second tier"]
fn a_script_that_outlasts_the_timeout_of_its_client_runs_once_at_a_time() {
    play(layout(3, "ABC"), async |stage, client| {
        // The distance keeps the workers of one run from ending the next.
        stage.link(CLIENT, "ABC", Link::Far(Duration::from_millis(20)));
        let redis = Redis::with_work_time(&client, SCRIPT_TIME).await;
        let script = "EVAL \"return redis.call('INCR', 'n')\" 1 n";
        for db in [101, 16] {
            assert_eq!(select(&redis, db).await.ask(script).await, ":1");
            // A client that gives up after some seconds, one that goes on for a minute, and separate calls.
            for (calls, attempts, runs) in [(1, 7, 1..=1), (1, 110, 13..=16), (6, 2, 6..=6)] {
                let before = count(&redis, db, "n").await;
                for _ in 0..calls {
                    assert_eq!(insist(&redis, db, script, attempts).await, attempts);
                    sleep(2 * SCRIPT_TIME).await;
                }
                sleep(LONG).await;
                let added = count(&redis, db, "n").await - before;
                assert!(runs.contains(&added), "{added} after {calls} calls in database {db}");
            }
        }
    });
}

#[test]
#[ignore = "second tier"]
fn a_write_that_is_sent_again_in_an_outage_counts_twice_and_for_each_unknown_outcome() {
    play(layout(3, "ABC"), async |stage, client| {
        let redis = Redis::start(&client).await;
        let owners = bundle_owners(&client, 16);
        for (db, tenths) in
            [101, 16].into_iter().flat_map(|db| (6..90).step_by(3).map(move |tenths| (db, tenths)))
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
            tokio::join!(biased; outage, insist(&redis, db, "INCR n", 1_000));
            sleep(LONG).await;
            let added = count(&redis, db, "n").await - before;
            // A copy that ends with an unknown outcome may count, and the next one then takes its place.
            let tenths_until_unknown = if db == 16 { 50 } else { 20 };
            let counts = 1..=2 + u64::from(tenths / tenths_until_unknown);
            assert!(counts.contains(&added), "{added} in database {db}, after {tenths} tenths of a second");
        }
    });
}

#[test]
#[ignore = "second tier"]
fn clients_that_never_read_get_all_their_writes_in() {
    // What each client sends before its write, whether it reads the reply to that, and how long it stays.
    let habits = [
        ("SELECT 16", true, Duration::ZERO),
        ("SELECT 16", false, A_MOMENT / 2),
        ("SELECT 16\r\nCLIENT REPLY OFF", true, 2 * A_MOMENT),
    ];
    play(layout(3, "ABC"), async |_, client| {
        let redis = Redis::with_work_time(&client, 3 * SCRIPT_TIME).await;
        let _slow = start_script(&redis, 16).await;
        // They come while the database is held up, at first after a wait, and then when others are refused.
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
        // Each of its 20 full batches may go to a worker, and then takes as long as the script.
        sleep(20 * 3 * SCRIPT_TIME + LONG).await;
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
#[ignore = "second tier"]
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
