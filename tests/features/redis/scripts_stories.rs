//! A script that one server has loaded is known at all, until any of them flushes it.

use std::time::Duration;

use dkvs_testkit::network::Link;
use tokio::time::{Instant, sleep};

use crate::helpers::redis_stage::{Redis, give_inbox};
use crate::helpers::stage::{LONG, Stage, layout, play_with};

const SOURCE: &str = "return 1";
const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

/// Enough time for front ends to notice that a server has gone or returned.
const A_WHILE: Duration = Duration::from_secs(5);

fn play(story: impl AsyncFnOnce(&Stage, [Redis; 3])) {
    play_with(layout(3, "ABC"), give_inbox, async |stage| {
        sleep(LONG).await;
        let front_ends = [open(stage, 'A').await, open(stage, 'B').await, open(stage, 'C').await];
        sleep(A_WHILE).await;
        story(stage, front_ends).await;
    });
}

async fn open(stage: &Stage, server: char) -> Redis {
    let mut redis = Redis::with_inbox(stage, server, Duration::ZERO).await;
    assert_eq!(redis.ask("SELECT 16").await, "+OK");
    redis
}

async fn restart(stage: &Stage, server: char) -> Redis {
    stage.restart(server).await;
    open(stage, server).await
}

/// Sets the links between the front end of C and the others, in both directions.
fn link_c(stage: &Stage, link: Link) {
    stage.link('C', "ab", link);
    stage.link('c', "AB", link);
}

async fn load(redis: &mut Redis) {
    assert_eq!(redis.ask(&format!("SCRIPT LOAD \"{SOURCE}\"")).await, format!("$40 {SHA}"));
}

async fn is_known(redis: &mut Redis) -> bool {
    redis.ask(&format!("SCRIPT EXISTS {SHA}")).await == "*1 :1"
}

#[test]
fn a_script_outlives_the_server_that_has_loaded_it() {
    for command in [format!("SCRIPT LOAD \"{SOURCE}\""), format!("EVAL \"{SOURCE}\" 0")] {
        play(async |stage, [mut a, mut b, mut c]| {
            a.ask(&command).await;
            stage.kill('A');
            assert!(is_known(&mut b).await, "{command}");
            assert_eq!(c.ask(&format!("EVALSHA {SHA} 0")).await, ":1");
        });
    }
}

#[test]
fn a_server_that_has_missed_a_script_fetches_it_for_any_command() {
    for (commands, replies) in [
        (format!("EVALSHA {SHA} 0; EVALSHA {SHA} 0"), ":1 :1"),
        (format!("EVALSHA_RO {} 0", SHA.to_uppercase()), ":1"),
        (format!("SCRIPT EXISTS {} {SHA} short", "0".repeat(40)), "*3 :0 :1 :0"),
        (format!("MULTI; SET order paid; EVALSHA {SHA} 0; EXEC"), "+OK +QUEUED +QUEUED *2 +OK :1"),
    ] {
        play(async |stage, [mut a, _b, mut c]| {
            stage.link('a', "C", Link::Cut);
            load(&mut a).await;
            c.send(&commands.replace("; ", "\r\n")).await;
            sleep(A_WHILE).await;
            assert_eq!(c.last_replies().await, replies);
        });
    }
}

#[test]
#[ignore = "second tier"]
fn scripts_that_nobody_uses_outlast_a_restart_of_each_server_in_turn() {
    play(async |stage, [mut a, _b, _c]| {
        // Together they need several messages.
        let mut hashes = String::new();
        for number in 0..30 {
            let source = format!("return {number} --{}", "x".repeat(50_000));
            hashes += a.ask(&format!("SCRIPT LOAD \"{source}\"")).await.trim_start_matches("$40");
        }
        for server in ['A', 'B', 'C'] {
            a = restart(stage, server).await;
            sleep(A_WHILE).await;
        }
        assert_eq!(a.ask(&format!("SCRIPT EXISTS{hashes}")).await, format!("*30{}", " :1".repeat(30)));
    });
}

#[test]
fn a_flush_holds_at_once_and_also_at_a_server_that_was_cut_off() {
    play(async |stage, [mut a, mut b, mut c]| {
        load(&mut b).await;
        load(&mut c).await;
        link_c(stage, Link::Cut);
        assert_eq!(a.ask("SCRIPT FLUSH").await, "+OK");
        assert!(!is_known(&mut b).await);
        stage.kill('A');
        link_c(stage, Link::Whole);
        assert!(!is_known(&mut b).await, "the flushed script has come back");
        sleep(A_WHILE).await;
        assert!(!is_known(&mut c).await);
    });
}

#[test]
fn a_flush_that_a_server_has_missed_spares_what_it_loads_afterwards() {
    play(async |stage, [mut a, mut b, _c]| {
        assert_eq!(a.ask("SCRIPT FLUSH").await, "+OK");
        let mut c = restart(stage, 'C').await;
        load(&mut c).await;
        sleep(A_WHILE).await;
        assert!(is_known(&mut b).await && is_known(&mut c).await);
    });
}

#[test]
fn an_unknown_hash_is_refused_quickly_while_a_server_is_silent() {
    play(async |stage, [mut a, _b, _c]| {
        link_c(stage, Link::Cut);
        for time_max in [Duration::from_millis(300), Duration::from_millis(20)] {
            let began = Instant::now();
            assert!(a.ask(&format!("EVALSHA {SHA} 0")).await.starts_with("-NOSCRIPT"));
            assert!(began.elapsed() < time_max, "{:?}", began.elapsed());
            sleep(A_WHILE).await;
        }
    });
}
