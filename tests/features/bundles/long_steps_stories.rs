//! Long steps, with limits so low that a few hundred keys make one.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use dkvs::Client;
use dkvs_commands::tree::StepLimits;
use dkvs_testkit::network::Link;
use tokio::time::{Instant, sleep, timeout};

use crate::collections::sweeps_stories::count_whole_pages;
use crate::disks::no_space_stories::{NO_PUTS, fill};
use crate::helpers::redis_stage::{Redis, bundle_owners};
use crate::helpers::register_stage::play;
use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, Stage, layout};

const LIMITS: StepLimits =
    StepLimits { short_commands_max: 20, new_len_max: 8 << 10, kept_len_max: 4 << 10, touched_keys_max: 50 };

const ADD_JOBS: &str = "EVAL \"for i = 1, 300 do \
    redis.call('SET', 'job:' .. i, ('x'):rep(100)) redis.call('RPUSH', 'wait', ('0'):rep(50) .. i) end return 1\" 0";

/// Takes two thirds of the jobs, and replies with a string, so that its client has to learn its outcome.
const TAKE_JOBS: &str = "EVAL \"for i = 1, 200 do \
    redis.call('DEL', 'job:' .. tonumber(redis.call('LPOP', 'wait'))) redis.call('INCR', 'taken') end return 'ok'\" 0";

const COUNT: &str =
    "EVAL \"return {redis.call('DBSIZE'), redis.call('LLEN', 'wait'), redis.call('GET', 'taken')}\" 0";
const BEFORE: &str = "*3 :301 :300 $-1";
const AFTER: &str = "*3 :102 :100 $3 200";

/// All front ends of a story take the work time of the latest.
async fn connect(client: &Client, db: u8, work_time: Duration) -> Redis {
    let mut redis = Redis::with_step_limits(client, work_time, LIMITS).await;
    redis.ask(&format!("SELECT {db}")).await;
    redis
}

/// Asks through a new front end.
async fn ask(client: &Client, command: &str) -> String {
    connect(client, 16, Duration::ZERO).await.ask(command).await
}

/// Adds the jobs, and returns a slow front end.
async fn with_jobs(client: &Client) -> Redis {
    assert_eq!(ask(client, ADD_JOBS).await, ":1");
    sleep(LONG).await;
    connect(client, 16, A_MOMENT).await
}

/// Waits until a step has uploaded some of its pages.
async fn until_uploaded(stage: &Stage) {
    let before = count_whole_pages(stage, 'A');
    let deadline = Instant::now() + LONG;
    while count_whole_pages(stage, 'A') == before {
        assert!(Instant::now() < deadline, "no page was uploaded");
        sleep(A_MOMENT / 10).await;
    }
}

#[test]
#[ignore = "second tier"]
fn other_front_ends_wait_for_a_slow_step_and_other_databases_do_not() {
    play(layout(3, "ABC"), async |stage, client| {
        // Otherwise a worker that was started for the first run would end the second at once.
        stage.link(CLIENT, "ABC", Link::Far(Duration::from_millis(20)));
        for db in [101, 16] {
            let mut rival = connect(&client, db, Duration::ZERO).await;
            let mut bystander = connect(&client, db + 1, Duration::ZERO).await;
            let mut slow = connect(&client, db, Duration::from_secs(15)).await;
            let is_done = Cell::new(false);
            let step = async {
                let reply = slow.ask("EVAL \"return redis.call('INCRBY', 'n', 1000)\" 1 n").await;
                is_done.set(true);
                reply
            };
            let count_up = async |redis: &mut Redis| {
                let mut count = 0;
                let mut longest = Duration::ZERO;
                while !is_done.get() {
                    let began = Instant::now();
                    let reply = redis.ask("INCR n").await;
                    assert!(reply.starts_with(':'), "{reply}");
                    count += 1;
                    longest = longest.max(began.elapsed());
                    sleep(2 * A_MOMENT).await;
                }
                (count, longest)
            };
            let (reply, (count, waited), (_, delayed)) =
                tokio::join!(step, count_up(&mut rival), count_up(&mut bystander));
            assert!(reply.starts_with(":1"), "{reply}");
            assert!(waited > Duration::from_secs(14) && delayed < 5 * A_MOMENT, "{waited:?}, {delayed:?}");
            assert_eq!(rival.ask("INCRBY n 0").await, format!(":{}", 1_000 + count));
        }
    });
}

#[test]
#[ignore = "second tier"]
fn a_step_whose_front_end_is_lost_leaves_neither_changes_nor_pages() {
    play(layout(3, "ABC"), async |stage, client| {
        let mut slow = with_jobs(&client).await;
        let pages = || ['A', 'B', 'C'].map(|server| count_whole_pages(stage, server));
        let before = pages();
        let cut = async {
            until_uploaded(stage).await;
            stage.link(CLIENT, "ABC", Link::Cut);
        };
        let (reply, ()) = tokio::join!(slow.ask(TAKE_JOBS), cut);
        assert_eq!(reply, "", "a bundle closes the connection");
        sleep(LONG).await;
        assert_eq!(pages(), before);
        stage.link(CLIENT, "ABC", Link::Whole);
        sleep(LONG).await;
        assert_eq!(ask(&client, COUNT).await, BEFORE);
        assert_eq!(ask(&client, TAKE_JOBS).await, "$2 ok");
        assert_eq!(ask(&client, COUNT).await, AFTER);
    });
}

#[test]
#[ignore = "second tier"]
fn a_step_outlasts_its_proposer_and_counts_once() {
    play(layout(3, "ABC"), async |stage, client| {
        let mut slow = with_jobs(&client).await;
        let proposer = bundle_owners(&client, 16).remove(0);
        let survivor = if proposer == 'A' { 'B' } else { 'A' };
        let before = count_whole_pages(stage, survivor);
        let kill = async {
            until_uploaded(stage).await;
            stage.kill(proposer);
        };
        let (reply, ()) = tokio::join!(slow.ask(TAKE_JOBS), kill);
        assert_eq!(reply, "$2 ok");
        assert_eq!(ask(&client, COUNT).await, AFTER);
        sleep(LONG).await;
        assert!(count_whole_pages(stage, survivor) < before / 2);
    });
}

#[test]
#[ignore = "second tier"]
fn a_step_learns_its_outcome_after_an_outage_that_outlasts_its_upload() {
    play(layout(3, "ABC"), async |stage, client| {
        let mut slow = with_jobs(&client).await;
        let outage = async {
            until_uploaded(stage).await;
            // The client still reaches all owners, but its commit finds no majority.
            stage.link('A', "BC", Link::Cut);
            stage.link('B', "C", Link::Cut);
            sleep(2 * LONG).await;
            stage.link(CLIENT, "ABC", Link::Cut);
            sleep(LONG).await;
            for (one, others) in [('A', "BC"), ('B', "C"), (CLIENT, "ABC")] {
                stage.link(one, others, Link::Whole);
            }
            sleep(LONG).await;
        };
        let (reply, ()) = tokio::join!(timeout(10 * LONG, slow.ask(TAKE_JOBS)), outage);
        let expected = if reply.unwrap() == "$2 ok" { AFTER } else { BEFORE };
        assert_eq!(ask(&client, COUNT).await, expected);
    });
}

#[test]
#[ignore = "second tier"]
fn a_full_disk_takes_the_pages_of_a_step_that_removes_and_of_no_other() {
    play(layout(3, "ABC"), async |stage, client| {
        with_jobs(&client).await;
        fill(stage, "ABC", NO_PUTS).await;
        let refusal = ask(&client, ADD_JOBS).await;
        assert!(refusal.starts_with("-OOM"), "{refusal}");
        assert_eq!(ask(&client, COUNT).await, BEFORE);
        assert_eq!(ask(&client, TAKE_JOBS).await, "$2 ok");
        assert_eq!(ask(&client, COUNT).await, AFTER);
    });
}

#[test]
#[ignore = "second tier"]
fn a_long_step_copies_and_thins_out_a_collection_that_its_memory_does_not_hold() {
    play(layout(3, "ABC"), async |_, client| {
        let mut redis = connect(&client, 16, Duration::ZERO).await;
        let script = "for i = 1, 600 do redis.call('ZADD', 'a', i, ('m'):rep(40) .. i) end \
            redis.call('COPY', 'a', 'b') redis.call('RENAME', 'a', 'c') \
            return redis.call('ZREMRANGEBYSCORE', 'b', 1, 200)";
        assert_eq!(redis.ask(&format!("EVAL \"{script}\" 0")).await, ":200");
        // The sweep has now deleted all pages that the result does not name.
        sleep(LONG).await;
        let sums = "local sums = {} for _, key in ipairs{'a', 'b', 'c'} do local sum = 0 \
            for i = 1, 600 do sum = sum + (redis.call('ZSCORE', key, ('m'):rep(40) .. i) or 0) end \
            table.insert(sums, sum) end return sums";
        assert_eq!(redis.ask(&format!("EVAL \"{sums}\" 0")).await, "*3 :0 :160200 :180300");
    });
}

#[test]
#[ignore = "second tier"]
fn a_kill_that_succeeds_leaves_no_effect_at_whatever_moment_it_comes() {
    play(layout(3, "ABC"), async |stage, client| {
        stage.link(CLIENT, "ABC", Link::Far(Duration::from_millis(20)));
        let mut slow = connect(&client, 16, A_MOMENT).await;
        let mut operator = slow.another();
        let script = "EVAL \"for i = 1, 30 do redis.call('INCR', 'n') end return 1\" 0";
        let mut replies = BTreeSet::new();
        for delay_ms in (0..1_000).step_by(10) {
            slow.ask("DEL n").await;
            let kill = async {
                sleep(Duration::from_millis(delay_ms)).await;
                operator.ask("SCRIPT KILL").await
            };
            let (_, reply) = tokio::join!(slow.ask(script), kill);
            let count = if reply == "+OK" { "$-1" } else { "$2 30" };
            assert_eq!(slow.ask("GET n").await, count, "{reply} after {delay_ms} ms");
            replies.insert(reply.split(' ').next().unwrap().to_owned());
        }
        assert_eq!(Vec::from_iter(replies), ["+OK", "-NOTBUSY", "-UNKILLABLE"]);
    });
}

#[test]
fn a_kill_ends_no_transaction_without_a_script() {
    play(layout(3, "ABC"), async |_, client| {
        let mut slow = connect(&client, 16, LONG).await;
        let mut operator = slow.another();
        let transaction = format!("MULTI\r\n{}EXEC", "INCR n\r\n".repeat(30));
        let kill = async {
            sleep(LONG / 2).await;
            operator.ask("SCRIPT KILL").await
        };
        let (_, reply) = tokio::join!(slow.ask(&transaction), kill);
        assert!(reply.starts_with("-NOTBUSY") && reply.contains("MULTI runs in database 16"), "{reply}");
        assert_eq!(ask(&client, "GET n").await, "$2 30");
    });
}
