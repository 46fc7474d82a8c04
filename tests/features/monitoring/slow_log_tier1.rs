//! `SLOWLOG`. With a threshold of 0 it takes every command, so no test depends on the speed of its machine.

use std::time::{Instant, UNIX_EPOCH};

use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk};
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, Plan, eventually};

const LOG_ALL: &str = "CONFIG SET slowlog-log-slower-than 0";

struct Logged {
    duration_us: u128,
    command: String,
}

/// The entries after `SLOWLOG RESET`, the oldest first.
async fn log(client: &mut RawClient) -> Vec<Logged> {
    let parse = |entry: &str| {
        let (numbers, rest) = entry.split_once(", [").unwrap();
        let duration_us = numbers.rsplit(' ').next().unwrap().parse().unwrap();
        Logged { duration_us, command: rest.split_once("], ").unwrap().0.replace(", ", " ") }
    };
    client.ask("SLOWLOG GET -1").await.rsplit("], [").skip(1).map(parse).collect()
}

/// What the log has of a pipeline.
async fn logged(client: &mut RawClient, commands: &str) -> String {
    client.last(&format!("{LOG_ALL}; SLOWLOG RESET; {commands}")).await;
    Vec::from_iter(log(client).await.into_iter().map(|entry| entry.command)).join("; ")
}

/// The rows that a pipeline leaves among the slowest commands, sorted and in lower case.
async fn slowest(front_end: &RedisFrontEnd, client: &mut RawClient, commands: &str) -> Vec<String> {
    client.last(&format!("{LOG_ALL}; SLOWLOG RESET; {commands}")).await;
    let Some(FrontEndAnswer::Activity(activity)) = front_end.inbox().ask(FrontEndAsk::Activity).await else {
        panic!("no activity after {commands}")
    };
    let lines = activity.slowest.iter().map(|command| command.words.join(&b' ').to_ascii_lowercase());
    let mut rows = Vec::from_iter(lines.map(|line| String::from_utf8(line).unwrap()));
    rows.retain(|row| row != "slowlog reset" && row != "multi");
    rows.sort();
    rows
}

#[tokio::test]
async fn the_log_follows_its_settings_and_its_entries_are_those_of_redis() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    let table = [
        ("CONFIG GET slowlog*", "[slowlog-log-slower-than, 10000, slowlog-max-len, 128]"),
        ("CONFIG SET slowlog-max-len 1 daemonize yes", "ERR CONFIG SET failed…"),
        ("CONFIG SET slowlog-max-len 1 slowlog-log-slower-than -2", "ERR CONFIG SET failed…"),
        ("CONFIG GET slowlog-max-len", "[slowlog-max-len, 128]"),
        ("CONFIG SET slowlog-log-slower-than -1; SLOWLOG RESET; GET k; SLOWLOG LEN", "0"),
        ("CONFIG SET slowlog-log-slower-than 3600000000; GET k; SLOWLOG LEN", "0"),
        ("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 0; PING; SLOWLOG LEN", "0"),
        ("CONFIG SET slowlog-max-len 2; PING; PING; SLOWLOG LEN", "2"),
        ("SLOWLOG GET 0", "[]"),
        ("CONFIG SET slowlog-log-slower-than -1 slowlog-max-len 1; SLOWLOG LEN", "1"),
        ("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 1000000; CLIENT SETNAME me", "OK"),
    ];
    client.check(&table).await;
    assert_eq!(client.last(&("PING; ".repeat(5_000) + "SLOWLOG LEN")).await, "4096");
    assert_eq!(client.ask("SLOWLOG GET").await.matches(", me]").count(), 10);

    let start = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let entry = client.last("SLOWLOG RESET; ping; SLOWLOG GET 1").await;
    let fields: Vec<&str> = entry.trim_matches(['[', ']']).split(", ").collect();
    let [id, time, _, "[ping]", address, "me"] = fields[..] else { panic!("{entry}") };
    assert!(id.parse::<u64>().unwrap() > 5_000, "ids go on after a reset: {entry}");
    assert!((start..=UNIX_EPOCH.elapsed().unwrap().as_secs()).contains(&time.parse().unwrap()), "{entry}");
    assert!(client.ask("CLIENT INFO").await.contains(&format!(" addr={address} ")), "{entry}");
}

#[tokio::test]
async fn entries_have_no_secrets_and_no_long_arguments() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    let longest = format!("ECHO {}", "a".repeat(128));
    let many = format!("MGET{}", " k".repeat(30));
    for (sent, shown) in [
        ("AUTH user secret", "AUTH (redacted) (redacted)"),
        ("HELLO 2 AUTH setname secret SETNAME me", "HELLO 2 AUTH (redacted) (redacted) SETNAME me"),
        ("HELLO 2 secret", "HELLO 2 (redacted)"),
        ("CONFIG SET timeout 0 requirepass secret", "CONFIG SET timeout 0 requirepass (redacted)"),
        ("MULTI; AUTH secret; EXEC", "MULTI; AUTH (redacted)"),
        ("ACL SETUSER user >secret", ""),
        (&longest, &longest),
        (&format!("{longest}a"), &format!("{longest}... (1 more bytes)")),
        (&format!("{many} k"), &format!("{many} k")),
        (&format!("{many} k k"), &format!("{many} ... (2 more arguments)")),
    ] {
        assert_eq!(logged(&mut client, sent).await, shown);
    }
}

#[tokio::test]
async fn each_command_is_logged_once_whichever_way_it_runs() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    for db in [100, 101, 0] {
        let mut client = front_end.select(db).await;
        let mut pipelines =
            vec!["SET a 1; GET a; SET b 2; GET b; EVAL return(1) 0; COMMAND COUNT; UNSUBSCRIBE"];
        // The later ones find the key in the cache.
        pipelines.extend(["GET a; GET a"; 20]);
        pipelines.extend(["MULTI; GET a; TTL a; PING; EXEC", "MULTI; SET a 1; PING; EXEC"]);
        if db != 100 {
            pipelines.push("RPUSH l 1; BLPOP l 0; XREAD STREAMS s 0; EVAL return(1) 1 a; WATCH a");
        }
        for commands in pipelines {
            assert_eq!(logged(&mut client, commands).await, commands.replace("; EXEC", ""), "database {db}");
        }
    }
}

#[tokio::test]
async fn a_command_is_not_charged_with_the_time_of_others_or_with_blocking() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(101).await;
    let start = Instant::now();
    client.last(&format!("{LOG_ALL}; SLOWLOG RESET{}", "; SET a 1; MGET a b".repeat(10))).await;
    let elapsed_us = start.elapsed().as_micros();
    let total_us: u128 = log(&mut client).await.iter().map(|entry| entry.duration_us).sum();
    assert!((1..=elapsed_us).contains(&total_us), "{total_us} of {elapsed_us}");

    let mut waiter = front_end.select(101).await;
    let start = Instant::now();
    waiter.send("BLPOP l 0\r\n").await;
    eventually("the client to block", || async {
        front_end.connect().await.ask("INFO clients").await.contains("blocked_clients:1").then_some(())
    })
    .await;
    let until_blocked_us = start.elapsed().as_micros();
    client.last("SLOWLOG RESET; RPUSH l x").await;
    assert_eq!(waiter.reply().await, "[l, x]");
    let pop = log(&mut client).await.into_iter().find(|entry| entry.command == "BLPOP l 0").unwrap();
    assert!(pop.duration_us <= until_blocked_us, "{} of {until_blocked_us}", pop.duration_us);
}

#[tokio::test]
async fn the_slowest_commands_have_one_row_for_a_step_and_for_a_command_on_a_key() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    client.ask(&format!("RPUSH list{}", " element".repeat(30))).await;
    let sha = client.ask("SCRIPT LOAD return(1)").await;
    let sets = String::from_iter((0..30).map(|key| format!("SET {key} a-rather-long-value; ")));
    for (commands, expected) in [
        (&*format!("MULTI; EVAL return(1) 0; {sets}EXEC"), "eval return(1) 0"),
        ("MULTI; SET a 1; SET b long; SET c 1; EXEC", "set b long"),
        ("MULTI; SET a some-long-value; LRANGE list 0 -1; EXEC", "lrange list 0 -1"),
        ("get a; GET a; GET b", "get a; get b"),
        ("ZUNION 1 y; ZUNION 1 z", "zunion 1 y; zunion 1 z"),
        ("XREAD STREAMS s 0; XREAD STREAMS t 0", "xread streams s 0; xread streams t 0"),
        ("XGROUP DESTROY s g; XGROUP DESTROY t g", "xgroup destroy s g; xgroup destroy t g"),
        ("EVAL return(1) 1 a; EVAL return(2) 1 a", "eval return(1) 1 a; eval return(2) 1 a"),
    ] {
        assert_eq!(slowest(&front_end, &mut client, commands).await.join("; "), expected);
    }
    let both = slowest(&front_end, &mut client, &format!("EVAL return(1) 1 a; EVALSHA {sha} 1 a")).await;
    assert_eq!(both.len(), 1, "{both:?}");
}

#[tokio::test]
async fn a_long_reply_is_not_hidden_by_the_command_before_it() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    for _ in 0..25 {
        client.ask(&format!("RPUSH list {}", "x".repeat(50_000))).await;
    }
    // A pause of the front end between the starts of the two counts only for the first, so this takes the median.
    let mut percents = Vec::new();
    for _ in 0..9 {
        client.last(&format!("{LOG_ALL}; SLOWLOG RESET; GET a; LRANGE list 0 -1")).await;
        let [short, long] = &log(&mut client).await[..] else { panic!("two commands have run") };
        percents.push(100 * long.duration_us / short.duration_us.max(1));
    }
    percents.sort_unstable();
    assert!(percents[4] > 50, "LRANGE had these percents of the time of GET: {percents:?}");
}
