//! Blocked clients cost a write nothing unless it is for them, and they miss no change of their keys.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dkvs::{Client, ClientConfig};
use dkvs_testkit::network::Link;
use tokio::time::{sleep, timeout};

use crate::helpers::redis_stage::{Redis, bundle_owners};
use crate::helpers::register_stage::{play, play_with_each_writer, play_with_inboxes, wall_ms};
use crate::helpers::stage::{A_MOMENT, LONG, Stage, layout};
use crate::watches::stories::{at_once, keeps_waiting};

/// The letter of the front end whose clients wait. The writes come through another.
const WAITING: char = 'X';

/// A front end that is cut off from three of them does not send its clients away.
const MANY_SERVERS: &str = "ABCDEFG";

const CONSUME: &str = "XREADGROUP GROUP group me BLOCK 0 STREAMS stream >";

fn waiting_client(stage: &Stage) -> Client {
    let client = stage.client_at(WAITING, ClientConfig::default());
    client.driver().set_wall_clock(Arc::new(wall_ms));
    client
}

/// Starts the rest of [`MANY_SERVERS`], and returns the owners of database 16.
async fn start_all(stage: &Stage, client: &Client) -> String {
    for server in 'E'..='G' {
        stage.start(server, None).await;
    }
    sleep(LONG).await;
    bundle_owners(client, 16)
}

async fn select(mut redis: Redis, db: u8) -> Redis {
    assert_eq!(redis.ask(&format!("SELECT {db}")).await, "+OK");
    redis
}

fn words(numbers: Range<usize>, word: impl Fn(usize) -> String) -> String {
    Vec::from_iter(numbers.map(word)).join(" ")
}

async fn write(redis: &mut Redis, command: &str) {
    let reply = redis.ask(command).await;
    assert!(!reply.starts_with('-'), "{command:.50}: {reply}");
}

async fn write_often(redis: &mut Redis, command: &str, count: usize, pause: Duration) {
    for _ in 0..count {
        write(redis, command).await;
        sleep(pause).await;
    }
}

/// Gives a bundle about fifty leaves.
async fn fill(redis: &mut Redis) {
    write(redis, &format!("MSET {}", words(0..1_000, |number| format!("key:{number} {number:020}")))).await;
}

/// The messages of twenty slow writes, while a client waits at another front end.
async fn messages_beside(
    stage: &Stage,
    waiter: &mut Redis,
    wait: &str,
    writer: &mut Redis,
    command: &str,
) -> usize {
    let writes = async {
        sleep(10 * A_MOMENT).await;
        let before = stage.network.sent().messages;
        write_often(writer, command, 20, A_MOMENT).await;
        stage.network.sent().messages - before
    };
    let (reply, messages) = tokio::join!(waiter.ask(wait), writes);
    assert_eq!(reply, "*-1");
    messages
}

#[test]
fn a_write_to_a_bundle_costs_about_the_same_beside_one_awaited_key_and_beside_hundreds() {
    play_with_each_writer(async |stage, mut writer, mut waiter| {
        fill(&mut writer).await;
        let mut messages = Vec::new();
        for count in [1, 300] {
            let wait =
                format!("BLPOP key:7:jobs {} 4", words(1..count, |number| format!("{number}:queue:0")));
            messages.push(messages_beside(stage, &mut waiter, &wait, &mut writer, "INCR key:7:count").await);
        }
        assert!(10 * messages[1] < 13 * messages[0], "{messages:?}");
    });
}

#[test]
fn a_write_to_a_stream_in_a_register_costs_the_same_beside_one_reader_and_beside_many() {
    play(layout(3, "ABC"), async |stage, client| {
        let mut writer = select(Redis::start(&client).await, 101).await;
        let mut waiter = select(Redis::start(&waiting_client(stage)).await, 101).await;
        let mut messages = Vec::new();
        for count in [1, 30] {
            let ids = words(0..count, |number| format!("9-{number}"));
            let wait = format!("XREAD BLOCK 4000 STREAMS {}{ids}", "stream ".repeat(count));
            messages.push(
                messages_beside(stage, &mut waiter, &wait, &mut writer, "XADD stream MAXLEN 1 1-* a b").await,
            );
        }
        assert!(10 * messages[1] < 13 * messages[0], "{messages:?}");
    });
}

#[test]
#[ignore = "second tier"]
fn a_bundle_that_is_busy_with_other_keys_sends_no_notices_and_its_waiter_outlasts_an_outage() {
    play_with_inboxes(layout(3, MANY_SERVERS), async |stage, client| {
        let owners = start_all(stage, &client).await;
        let first = owners.chars().next().unwrap();
        let stranger = MANY_SERVERS.chars().find(|server| !owners.contains(*server)).unwrap();
        let mut writer = select(Redis::with_inbox(stage, first, Duration::ZERO).await, 16).await;
        let mut waiter = select(Redis::with_inbox(stage, stranger, Duration::ZERO).await, 16).await;
        let mut messages_of_writes = async |count| {
            let before = stage.network.sent().messages;
            write_often(&mut writer, "INCR other", count, Duration::from_millis(3)).await;
            stage.network.sent().messages - before
        };
        messages_of_writes(1).await;
        let alone = messages_of_writes(100).await;
        let writes = async {
            messages_of_writes(500).await;
            let beside = messages_of_writes(100).await;
            // A notice for each write would more than double the messages.
            assert!(2 * beside < 3 * alone, "{beside} messages, and {alone} without the waiter");
            stage.link(stranger.to_ascii_lowercase(), &owners, Link::Cut);
            sleep(50 * A_MOMENT).await;
            stage.link(stranger.to_ascii_lowercase(), &owners, Link::Whole);
            sleep(20 * A_MOMENT).await;
            messages_of_writes(200).await;
        };
        let mut pop = pin!(waiter.ask("BLPOP jobs 0"));
        tokio::select! {
            biased;
            reply = &mut pop => panic!("{reply}"),
            () = writes => {}
        }
        write(&mut writer, "RPUSH jobs a").await;
        assert_eq!(at_once(pop).await, "*2 $4 jobs $1 a");
    });
}

#[test]
#[ignore = "second tier"]
fn each_way_to_change_a_key_of_a_bundle_wakes_its_waiter() {
    play_with_each_writer(async |_, mut writer, mut waiter| {
        let create = "XGROUP CREATE stream group $ MKSTREAM";
        let table: [(&[&str], _, _, _); 7] = [
            (&[], "BZPOPMIN scores 0", "ZADD scores 1 first", "first"),
            (&["RPUSH new renamed"], "BLPOP jobs 0", "RENAME new jobs", "renamed"),
            (&["RPUSH new copied"], "BLPOP jobs 0", "COPY new jobs", "copied"),
            (&[create], CONSUME, "XADD stream * added 1", "added"),
            (&[], CONSUME, "XGROUP SETID stream group 0", "added"),
            (&[], CONSUME, "DEL stream", "-NOGROUP"),
            (&[create], CONSUME, "FLUSHDB", "-NOGROUP"),
        ];
        for (preparations, wait, change, expected) in table {
            for command in preparations {
                write(&mut writer, command).await;
            }
            let mut reply = pin!(waiter.ask(wait));
            keeps_waiting(&mut reply).await;
            write(&mut writer, change).await;
            let reply = at_once(reply).await;
            assert!(reply.contains(expected), "{change}: {reply}");
            fill(&mut writer).await;
        }
        write(&mut writer, create).await;
        write(&mut writer, "PEXPIRE stream 1000").await;
        let purged = timeout(LONG, waiter.ask(CONSUME)).await.unwrap();
        assert!(purged.contains("-NOGROUP"), "{purged}");
    });
}

#[test]
#[ignore = "second tier"]
fn a_waiter_learns_of_a_push_during_an_outage_in_which_its_version_was_swept_and_a_server_has_died() {
    play(layout(3, MANY_SERVERS), async |stage, client| {
        let owners = start_all(stage, &client).await;
        let mut writer = select(Redis::start(&client).await, 16).await;
        let mut waiter = select(Redis::without_page_cache(&waiting_client(stage)).await, 16).await;
        fill(&mut writer).await;
        let mut pop = pin!(waiter.ask("BLPOP jobs 0"));
        keeps_waiting(&mut pop).await;
        stage.link(WAITING, &owners, Link::Cut);
        write(&mut writer, "FLUSHDB").await;
        write(&mut writer, "RPUSH jobs a").await;
        sleep(70 * A_MOMENT).await;
        stage.kill(owners.chars().next().unwrap());
        stage.link(WAITING, &owners, Link::Whole);
        assert_eq!(timeout(200 * A_MOMENT, pop).await.unwrap(), "*2 $4 jobs $1 a");
    });
}
