//! Each way to count subscribers gives Redis's number, at whichever servers they are.

use std::time::Duration;

use dkvs_redis::Config;
use dkvs_testkit::network::Link;
use tokio::time::{Instant, sleep};

use crate::helpers::redis_stage::{Redis, bundle_owners, give_inbox};
use crate::helpers::stage::{A_MOMENT, Stage, layout, play_with};

const A_WHILE: Duration = Duration::from_secs(3);

/// Publishes to a user, and keeps the message if nobody has got it.
const DELIVER: &str = "EVAL \"local count = redis.call('publish', 'user:' .. ARGV[1], 'hi') \
                       if count == 0 then redis.call('rpush', KEYS[1], 'hi') end return count\" 1 inbox";

async fn front_ends(stage: &Stage, is_cluster: bool) -> Vec<Redis> {
    sleep(A_WHILE).await;
    let mut front_ends = Vec::new();
    for server in 'A'..='C' {
        front_ends
            .push(Redis::with_inbox_and(stage, server, Config { is_cluster, ..Config::default() }).await);
    }
    sleep(A_WHILE).await;
    front_ends
}

/// The replies of commands that may arrive in several pieces.
async fn replies(redis: &mut Redis, commands: &[&str]) -> String {
    redis.send(&commands.join("\r\n")).await;
    sleep(A_WHILE).await;
    redis.heard().await
}

#[test]
#[ignore = "second tier"]
fn a_script_counts_the_subscribers_of_all_servers() {
    for db in [16, 101] {
        play_with(layout(3, "ABC"), give_inbox, async |stage| {
            let mut front_ends = front_ends(stage, false).await;
            let mut sender = front_ends[0].another();
            for (redis, command) in front_ends.iter_mut().zip(["SUBSCRIBE", "SUBSCRIBE", "PSUBSCRIBE"]) {
                redis.ask(&format!("{command} user:ada")).await;
            }
            sender.ask(&format!("SELECT {db}")).await;
            let to_ada = &format!("{DELIVER} ada");
            let to_bob = &format!("{DELIVER} bob");

            let pipeline = [to_ada, "LLEN inbox", to_bob, "LLEN inbox"];
            assert_eq!(replies(&mut sender, &pipeline).await, ":3 :0 :0 :1");
            assert_eq!(front_ends[1].heard().await, "*3 $7 message $8 user:ada $2 hi");

            let transaction =
                ["WATCH inbox", "MULTI", "RPUSH inbox x", to_ada, "PUBLISH user:ada hi", "EXEC"];
            assert!(replies(&mut sender, &transaction).await.ends_with("*3 :2 :3 :3"));
            let by_argument = "EVAL \"return redis.call(ARGV[1], 'user:ada', 'hi')\" 0 PUBLISH";
            assert_eq!(sender.ask(by_argument).await, ":3");
            let until_heard = "EVAL \"local n = 0 repeat n = n + 1 until redis.call('publish', 'user:ada', n) > 1 \
                               return n\" 0";
            assert_eq!(sender.ask(until_heard).await, ":1");

            front_ends[1].ask("UNSUBSCRIBE").await;
            assert_eq!(sender.ask(to_ada).await, ":2");
        });
    }
}

#[test]
fn a_script_counts_also_if_each_attempt_finds_another_channel() {
    play_with(layout(3, "ABC"), give_inbox, async |stage| {
        let mut front_ends = front_ends(stage, false).await;
        front_ends[1].ask("PSUBSCRIBE job:?").await;
        front_ends[2].ask("PSUBSCRIBE job:1?").await;
        front_ends[2].ask("SUBSCRIBE job:20").await;
        let until_unheard = "EVAL \"local n = 0 while redis.call('publish', 'job:' .. n + 1, n) == 1 do \
                             n = n + 1 end return n\" 0";
        assert_eq!(replies(&mut front_ends[0], &[until_unheard]).await, ":20");
    });
}

#[test]
fn a_script_that_waits_for_a_count_delays_no_other() {
    play_with(layout(3, "ABC"), give_inbox, async |stage| {
        let mut front_ends = front_ends(stage, false).await;
        // The bundle needs neither its last owner nor the slow link to it.
        let owners = bundle_owners(&stage.register_client(), 16);
        let [first, _, last]: [u8; 3] = owners.as_bytes().try_into().unwrap();
        front_ends[usize::from(last - b'A')].ask("SUBSCRIBE user:ada").await;
        let mut sender = front_ends[usize::from(first - b'A')].another();
        let mut other = sender.another();
        sender.ask("SELECT 16").await;
        other.ask("SELECT 16").await;
        // A script's first run waits until the other servers have it.
        let increment = "EVAL \"return redis.call('incr', 'inbox:bob')\" 0";
        other.ask(increment).await;
        sender.ask(&format!("{DELIVER} ada")).await;

        stage.link(first.to_ascii_lowercase().into(), &owners[2..], Link::Slow(3 * A_MOMENT));
        sender.send(&format!("{DELIVER} ada")).await;
        sleep(A_MOMENT).await;
        let began = Instant::now();
        assert_eq!(other.ask(increment).await, ":2");
        assert!(began.elapsed() < 2 * A_MOMENT, "{:?}", began.elapsed());
        sleep(A_WHILE).await;
        assert_eq!(sender.heard().await, ":1");
    });
}

#[test]
fn the_counts_of_cluster_clients_add_up_and_those_of_other_clients_are_whole() {
    play_with(layout(3, "ABC"), give_inbox, async |stage| {
        let mut front_ends = front_ends(stage, true).await;
        let mut subscriber = front_ends[1].another();
        for command in ["SUBSCRIBE a", "SSUBSCRIBE a", "PSUBSCRIBE b*"] {
            subscriber.ask(command).await;
        }
        for (question, none, one) in [
            ("NUMSUB a", "*2 $1 a :0", "*2 $1 a :1"),
            ("SHARDNUMSUB a", "*2 $1 a :0", "*2 $1 a :1"),
            ("NUMPAT", ":0", ":1"),
            ("CHANNELS", "*0", "*1 $1 a"),
            ("SHARDCHANNELS", "*0", "*1 $1 a"),
        ] {
            for (db, expected) in [(0, [none, one, none]), (1, [one; 3])] {
                for (redis, expected) in front_ends.iter_mut().zip(expected) {
                    redis.ask(&format!("SELECT {db}")).await;
                    assert_eq!(
                        redis.ask(&format!("PUBSUB {question}")).await,
                        expected,
                        "{question} in {db}"
                    );
                }
            }
        }
    });
}
