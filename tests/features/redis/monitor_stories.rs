//! `MONITOR` shows a command if, and only if, it has run.

use std::time::Duration;

use futures::join;
use tokio::time::sleep;

use crate::helpers::redis_stage::{Redis, bundle_owners, give_inbox};
use crate::helpers::stage::{A_MOMENT, CALLER, LONG, address, layout, play_with};

async fn monitor(front_end: &Redis) -> Redis {
    let mut monitor = front_end.another();
    assert_eq!(monitor.ask("MONITOR").await, "+OK");
    monitor
}

/// The lines without times, quotes and addresses, such as `16 SET k v` and `16 lua DEL k`.
async fn shown(monitor: Redis) -> Vec<String> {
    sleep(A_MOMENT).await;
    let all = monitor.last_replies().await.replace(&format!(" {}", address(CALLER)), "");
    all.split(" +").filter_map(|line| Some(line.split_once('[')?.1.replace([']', '"'], ""))).collect()
}

#[test]
fn only_the_commands_that_run_are_shown_and_in_their_order() {
    let table: [(&str, &[&str]); 9] = [
        ("MULTI; DEL k; DISCARD", &["16 MULTI", "16 DISCARD"]),
        ("MULTI; DEL k; NOTHING; EXEC", &["16 MULTI", "16 EXEC"]),
        ("WATCH k; SET k v; MULTI; DEL k; EXEC", &["16 WATCH k", "16 SET k v", "16 MULTI", "16 EXEC"]),
        (
            "MULTI; INCR n; ECHO a; EVAL \"redis.call('DEL', 'n')\" 0; EXEC",
            &[
                "16 MULTI",
                "16 INCR n",
                "16 ECHO a",
                "16 EVAL redis.call('DEL', 'n') 0",
                "16 lua DEL n",
                "16 EXEC",
            ],
        ),
        (
            "INCR k; GET k; BLPOP list 0.01; EVAL \"redis.call('DEL', 'k') error()\" 0",
            &[
                "16 INCR k",
                "16 GET k",
                "16 BLPOP list 0.01",
                "16 EVAL redis.call('DEL', 'k') error() 0",
                "16 lua DEL k",
            ],
        ),
        // A limit undoes the script.
        ("EVAL \"redis.call('DEL', 'k') redis.call('SETRANGE', 'k', 90000000, 'x')\" 0", &[]),
        ("SELECT 100; INCR n; BLPOP list 1; GET n", &["100 SELECT 100", "100 GET n"]),
        ("SELECT 101; MULTI; DEL a; DEL b; EXEC", &["101 SELECT 101", "101 MULTI", "101 EXEC"]),
        // The first attempt only finds the key.
        (
            "SELECT 101; EVAL \"redis.call('PING') redis.call('DEL', 'b')\" 2 a b",
            &[
                "101 SELECT 101",
                "101 EVAL redis.call('PING') redis.call('DEL', 'b') 2 a b",
                "101 lua PING",
                "101 lua DEL b",
            ],
        ),
    ];
    play_with(layout(1, "A"), give_inbox, async |stage| {
        sleep(LONG).await;
        let front_end = Redis::with_inbox(stage, 'A', Duration::ZERO).await;
        for (commands, lines) in table {
            let mut client = front_end.another();
            client.ask("SELECT 16").await;
            let monitor = monitor(&front_end).await;
            client.send(&commands.replace("; ", "\r\n")).await;
            sleep(LONG).await;
            assert_eq!(shown(monitor).await, lines, "{commands}");
        }
    });
}

#[test]
fn the_commands_of_a_script_that_contends_with_another_server_are_shown_once() {
    const SCRIPT_TIME: Duration = Duration::from_millis(100);
    play_with(layout(3, "ABC"), give_inbox, async |stage| {
        sleep(LONG).await;
        let client = stage.register_client();
        client.refresh().await.unwrap();
        let owners = Vec::from_iter(bundle_owners(&client, 16).chars());
        let mut rival = Redis::with_inbox(stage, owners[0], SCRIPT_TIME).await;
        let mut redis = Redis::with_inbox(stage, owners[1], SCRIPT_TIME).await;
        rival.ask("SELECT 16").await;
        redis.ask("SELECT 16").await;
        sleep(LONG).await;
        let monitor = monitor(&redis).await;
        for _ in 0..3 {
            let interfere = async {
                for _ in 0..5 {
                    sleep(SCRIPT_TIME / 2).await;
                    rival.ask("INCR n").await;
                }
            };
            join!(redis.ask("EVAL \"redis.call('INCR', 'n')\" 0"), interfere);
        }
        assert_eq!(shown(monitor).await, ["16 EVAL redis.call('INCR', 'n') 0", "16 lua INCR n"].repeat(3));
    });
}
