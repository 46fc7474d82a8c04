//! One front end runs the commands of a bundle. The others relay theirs, and their clients see no difference.

use tokio::time::{Instant, sleep};

use super::writer_stage::{A_WHILE, SEATS, SECOND, Seat, play, play_unclaimed};
use crate::helpers::redis_stage::Redis;
use crate::helpers::stage::{A_MOMENT, LONG};

const COUNT: &str = "EVAL \"return redis.call('INCR', 'n')\" 0";

/// More items than a list in a message between servers may have.
const MANY: usize = 66_000;

/// Runs a command that is too long for one line.
async fn run_words(redis: &mut Redis, words: &[String]) -> String {
    let bulks = Vec::from_iter(words.iter().map(|word| format!("${}\r\n{word}", word.len())));
    redis.send(&format!("*{}\r\n{}", words.len(), bulks.join("\r\n"))).await;
    redis.reply().await
}

#[track_caller]
fn assert_long_eq(reply: &str, expected: &str) {
    assert!(reply == expected, "{} bytes instead of {}: {reply:.200}", reply.len(), expected.len());
}

#[test]
fn the_first_front_end_that_writes_becomes_the_writer_and_the_others_relay() {
    play_unclaimed(async |scene| {
        assert_eq!(scene.run(Seat::Third, COUNT).await, ":1");
        assert_eq!(scene.writer().await, Seat::Third);
        let header = scene.header().await;
        for (seat, expected) in SEATS.into_iter().zip([":2", ":3", ":4"]) {
            assert_eq!(scene.run(seat, COUNT).await, expected);
        }
        sleep(LONG).await;
        assert_eq!(scene.run(Seat::Origin, "GET n").await, "$1 4");
        assert_eq!(scene.header().await, header);
    });
}

#[test]
fn relayed_commands_reply_as_they_do_at_a_writer() {
    let commands = [
        "HSET h a 1 b 2",
        "HGETALL h",
        "ZADD z 1.5 a 2 b",
        "BZPOPMIN z 1",
        "ZRANGE z 0 -1 WITHSCORES",
        "RPUSH l a b",
        "BLMOVE l m LEFT RIGHT 1",
        "INCR h",
        "RENAME absent other",
        "XADD x 1-1 a b",
        "XGROUP CREATE x g 0",
        "XREADGROUP GROUP g c STREAMS x >",
        "WATCH w",
        "MULTI",
        "SET w 1",
        "SINTER s t",
        "EXEC",
        "EVAL_RO \"return redis.call('DEL', 'h')\" 0",
        "EVAL \"redis.setresp(3) return {redis.call('HGETALL', 'h'), true, {double = 0.5}}\" 0",
        "DBSIZE",
        "KEYS open*",
    ];
    play(async |scene| {
        let mut relayed = scene.connect(Seat::Origin);
        // The same front end is the writer of this database.
        let mut direct = scene.connect(Seat::Origin);
        assert_eq!(direct.run("SELECT 1; SET opened 1").await, "+OK +OK");
        for protocol in ["HELLO 2", "HELLO 3"] {
            relayed.run(protocol).await;
            direct.run(protocol).await;
            for command in commands {
                assert_eq!(relayed.run(command).await, direct.run(command).await, "{command}");
            }
        }
        assert_eq!(scene.writer().await, Seat::Writer);
    });
}

#[test]
fn a_long_value_passes_an_origin_in_both_directions() {
    play(async |scene| {
        let value = "0123456789".repeat(150_000);
        let set = ["SET".into(), "long".into(), value.clone()];
        assert_eq!(run_words(&mut scene.connect(Seat::Origin), &set).await, "+OK");
        for seat in SEATS {
            assert_long_eq(&scene.run(seat, "GET long").await, &format!("$1500000 {value}"));
        }
        assert_eq!(scene.writer().await, Seat::Writer);
    });
}

#[test]
fn a_relayed_script_with_a_long_or_deeply_nested_reply_runs_once() {
    let many = format!("local t = {{}} for i = 1, {MANY} do t[i] = n end return t");
    let table = [
        ("local t = n for _ = 1, 100 do t = {t} end return t", format!("{}:1", "*1 ".repeat(100))),
        ("return {n, string.rep('x', 300000)}", format!("*2 :2 $300000 {}", "x".repeat(300_000))),
        (many.as_str(), format!("*{MANY}{}", " :3".repeat(MANY))),
    ];
    play(async |scene| {
        for (body, expected) in &table {
            let script = format!("EVAL \"local n = redis.call('INCR', 'n') {body}\" 0");
            assert_long_eq(&scene.run(Seat::Origin, &script).await, expected);
        }
        assert_eq!(scene.run(Seat::Writer, "GET n").await, "$1 3");
        assert_eq!(scene.writer().await, Seat::Writer);
    });
}

#[test]
#[ignore = "second tier"]
fn a_command_with_very_many_words_is_relayed() {
    play(async |scene| {
        let mut redis = scene.connect(Seat::Origin);
        let mut mset = vec!["MSET".to_owned()];
        mset.extend((0..MANY).map(|number| number.to_string()));
        assert_eq!(run_words(&mut redis, &mset).await, "+OK");
        assert_eq!(redis.run("MGET 0 65998").await, "*2 $1 1 $5 65999");
        assert_eq!(scene.writer().await, Seat::Writer);
    });
}

#[test]
#[ignore = "second tier"]
fn a_transaction_with_very_many_commands_is_relayed() {
    play(async |scene| {
        let mut redis = scene.connect(Seat::Origin);
        assert_eq!(redis.run("MULTI").await, "+OK");
        let increments = vec!["INCR n".to_owned(); 1_000];
        for _ in 0..MANY / increments.len() {
            assert!(redis.ask_each(&increments).await.iter().all(|reply| reply == "+QUEUED"));
        }
        let counts = Vec::from_iter((1..=MANY).map(|count| format!(":{count}")));
        assert_long_eq(&redis.run("EXEC").await, &format!("*{MANY} {}", counts.join(" ")));
        assert_eq!(scene.writer().await, Seat::Writer);
    });
}

#[test]
fn a_monitor_at_the_origin_shows_the_commands_of_a_relayed_script_once() {
    play(async |scene| {
        let mut monitor = scene.connect(Seat::Origin);
        assert_eq!(monitor.run("MONITOR").await, "+OK");
        assert_eq!(scene.run(Seat::Origin, COUNT).await, ":1");
        let lines = [monitor.reply().await, monitor.reply().await];
        assert!(lines[0].ends_with("] \"EVAL\" \"return redis.call('INCR', 'n')\" \"0\""), "{lines:?}");
        assert!(lines[1].ends_with("[0 lua] \"INCR\" \"n\""), "{lines:?}");
        assert_eq!(monitor.heard().await, "");
    });
}

#[test]
fn a_relayed_script_counts_and_reaches_the_subscribers_of_all_servers() {
    play(async |scene| {
        let mut subscribers = SEATS.map(|seat| scene.connect(seat));
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.run("SUBSCRIBE news").await, "*3 $9 subscribe $4 news :1");
        }
        let publish = "EVAL \"return {redis.call('INCR', 'n'), redis.call('PUBLISH', 'news', 'hi')}\" 0";
        assert_eq!(scene.run(Seat::Origin, publish).await, "*2 :1 :3");
        sleep(SECOND).await;
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.heard().await, "*3 $7 message $4 news $2 hi");
        }
    });
}

#[test]
fn info_counts_the_keys_with_a_ttl_at_each_server() {
    play(async |scene| {
        let writes = "SET a 1 EX 900; SET b 1 EX 900; SET c 1 EX 900; PERSIST c";
        assert_eq!(scene.run(Seat::Origin, writes).await, "+OK +OK +OK :1");
        sleep(A_WHILE).await;
        for seat in SEATS {
            let info = scene.run(seat, "INFO keyspace").await;
            assert!(info.contains("db0:keys=4,expires=2,"), "{seat:?}: {info}");
        }
    });
}

#[test]
fn sentinel_names_the_writer_at_each_server() {
    play_unclaimed(async |scene| {
        assert_eq!(scene.run(Seat::Third, "INCR n").await, ":1");
        let began = Instant::now();
        for seat in SEATS {
            loop {
                let master = scene.run(seat, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").await;
                if master == "*2 $5 Third $4 6379" {
                    break;
                }
                assert!(began.elapsed() < LONG, "{seat:?} names {master}");
                sleep(A_MOMENT).await;
            }
        }
    });
}

#[test]
#[ignore = "second tier"]
fn the_page_of_a_session_is_removed_after_ten_silent_minutes_and_its_origin_works_on() {
    play(async |scene| {
        let mut redis = scene.connect(Seat::Origin);
        assert_eq!(redis.run("INCR n").await, ":1");
        sleep(590 * SECOND).await;
        assert_eq!(scene.session_count().await, 1);
        sleep(LONG).await;
        assert_eq!(scene.session_count().await, 0);
        assert_eq!(redis.run("INCR n").await, ":2");
        assert_eq!(scene.session_count().await, 1);
        assert_eq!(scene.writer().await, Seat::Writer);
    });
}
