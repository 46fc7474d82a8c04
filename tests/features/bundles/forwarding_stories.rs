//! Front ends that contend for a bundle forward their commands to its writer, and each command counts once.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use dkvs::ClientConfig;
use dkvs_cluster::ServerConfig;
use dkvs_proto::message::front_end::FrontEndAsk;
use dkvs_testkit::network::Link;
use futures::join;
use tokio::time::{Instant, sleep};

use crate::helpers::redis_stage::{Redis, bundle_owners, give_inbox};
use crate::helpers::stage::{LONG, Stage, layout, play_with};

const SCRIPT_TIME: Duration = Duration::from_millis(100);

/// Longer than a front end forwards after the last sign of another one.
const REST: Duration = Duration::from_secs(3);

const POP: &str = "return redis.call('LPOP', 'jobs')";

thread_local! {
    static FORWARDED_BATCHES: Cell<usize> = const { Cell::new(0) };
}

struct FrontEnds {
    writer: Redis,
    origin: Redis,
    /// The bundle's owners, the writer's server first.
    owners: String,
    /// The origin's client.
    origin_at: char,
}

/// Plays a story in which the front end of a server that is no owner has begun to forward. Scripts take
/// `writer_time` at the writer.
fn play_forwarding(writer_time: Duration, story: impl AsyncFnOnce(&Stage, FrontEnds)) {
    play_with(layout(3, "ABCD"), count_forwarded_batches, async |stage| {
        sleep(LONG).await;
        let client = stage.register_client();
        client.refresh().await.unwrap();
        let owners = bundle_owners(&client, 16);
        let other = "ABCD".chars().find(|server| !owners.contains(*server)).unwrap();
        let mut front_ends = FrontEnds {
            writer: open_bundle(stage, owners.chars().next().unwrap(), writer_time).await,
            origin: open_bundle(stage, other, SCRIPT_TIME).await,
            owners,
            origin_at: other.to_ascii_lowercase(),
        };
        sleep(LONG).await;
        front_ends.contend().await;
        story(stage, front_ends).await;
    });
}

fn count_forwarded_batches(config: &mut ServerConfig) {
    give_inbox(config);
    let front_end = config.front_end.take().unwrap();
    config.front_end = Some(Arc::new(move |ask| {
        if matches!(ask, FrontEndAsk::Forward(_)) {
            FORWARDED_BATCHES.set(FORWARDED_BATCHES.get() + 1);
        }
        front_end(ask)
    }));
}

async fn open_bundle(stage: &Stage, server: char, script_time: Duration) -> Redis {
    select_bundle(Redis::with_inbox(stage, server, script_time).await).await
}

async fn select_bundle(mut redis: Redis) -> Redis {
    assert_eq!(redis.ask("SELECT 16").await, "+OK");
    redis
}

impl FrontEnds {
    /// Lets the writer change the bundle while a script runs at the origin.
    async fn contend(&mut self) {
        let interfere = async {
            for _ in 0..5 {
                sleep(SCRIPT_TIME / 2).await;
                self.writer.ask("INCR contended").await;
            }
        };
        join!(self.origin.ask("EVAL \"return redis.call('INCR', 'contended')\" 0"), interfere);
    }

    /// Runs a script at the origin. Returns its reply, and whether it was forwarded.
    async fn run(&self, script: &str) -> (String, bool) {
        let mut client = select_bundle(self.origin.another()).await;
        let loaded = client.ask(&format!("SCRIPT LOAD \"{script}\"")).await;
        let sha = loaded.trim_start_matches("$40 ");
        let before = FORWARDED_BATCHES.get();
        let reply = client.ask(&format!("EVALSHA {sha} 0")).await;
        (reply, FORWARDED_BATCHES.get() > before)
    }

    async fn is_forwarding(&mut self) -> bool {
        self.run("return 1").await.1
    }

    async fn jobs_left(&self) -> String {
        sleep(LONG).await;
        select_bundle(self.origin.another()).await.ask("LRANGE jobs 0 -1").await
    }
}

#[test]
fn a_front_end_forwards_only_while_another_one_writes_too() {
    play_forwarding(SCRIPT_TIME, async |_, mut front_ends| {
        for _ in 0..30 {
            front_ends.writer.ask("INCR n").await;
            assert!(front_ends.is_forwarding().await);
        }
        for _ in 0..30 {
            front_ends.origin.ask("INCR n").await;
            sleep(REST / 30).await;
        }
        assert!(!front_ends.is_forwarding().await);
        assert_eq!(front_ends.writer.ask("GET n").await, "$2 60");
    });
}

#[test]
fn forwarded_commands_reply_as_they_do_at_their_own_front_end() {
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
        "KEYS *eceipt*",
    ];
    play_forwarding(SCRIPT_TIME, async |_, mut front_ends| {
        let mut alone = front_ends.origin.another();
        alone.ask("SELECT 17").await;
        alone.ask("SET contended 1").await;
        for protocol in ["HELLO 2", "HELLO 3"] {
            join!(alone.ask(protocol), front_ends.origin.ask(protocol));
            for command in commands {
                front_ends.writer.ask("INCR contended").await;
                assert_eq!(front_ends.origin.ask(command).await, alone.ask(command).await, "{command}");
                assert!(front_ends.is_forwarding().await, "after {command}");
            }
        }
    });
}

#[test]
fn a_reply_that_the_writer_cannot_return_comes_from_the_origin_and_counts_once() {
    let deep = "local t = {n} for _ = 1, 30 do t = {t} end return t";
    let long = "return {n, string.rep('x', 300000)}";
    play_forwarding(SCRIPT_TIME, async |_, mut front_ends| {
        for (body, number) in [(deep, ":1"), (long, ":2")] {
            let (reply, was_forwarded) =
                front_ends.run(&format!("local n = redis.call('INCR', 'n') {body}")).await;
            assert!(was_forwarded);
            assert!(reply.split(' ').any(|line| line == number), "{reply:.200}");
            sleep(REST).await;
            front_ends.contend().await;
        }
        assert_eq!(front_ends.writer.ask("GET n").await, "$1 2");
    });
}

#[test]
fn a_pop_whose_answer_is_lost_gets_its_job_from_the_receipt() {
    play_forwarding(SCRIPT_TIME, async |stage, mut front_ends| {
        assert_eq!(front_ends.origin.ask("RPUSH jobs a b").await, ":2");
        front_ends.writer.ask(&format!("SCRIPT LOAD \"{POP}\"")).await;
        // The writer's front end goes on without its server, and commits while the origin reaches no owner.
        let fail = async {
            sleep(SCRIPT_TIME * 3 / 2).await;
            stage.kill(front_ends.owners.chars().next().unwrap());
            stage.link(front_ends.origin_at, &front_ends.owners, Link::Cut);
            sleep(REST).await;
            stage.link(front_ends.origin_at, &front_ends.owners, Link::Whole);
        };
        assert_eq!(join!(front_ends.run(POP), fail).0.0, "$1 a");
        assert_eq!(front_ends.jobs_left().await, "*1 $1 b");
    });
}

#[test]
fn a_pop_that_its_origin_has_run_again_does_not_also_run_at_a_slow_writer() {
    play_forwarding(REST, async |stage, mut front_ends| {
        assert_eq!(front_ends.writer.ask("RPUSH jobs a b").await, ":2");
        front_ends.writer.ask(&format!("SCRIPT LOAD \"{POP}\"")).await;
        front_ends.contend().await;
        let lose_writer = async {
            sleep(SCRIPT_TIME * 3 / 2).await;
            stage.link(front_ends.origin_at, &front_ends.owners[..1], Link::Cut);
        };
        assert_eq!(join!(front_ends.run(POP), lose_writer).0.0, "$1 a");
        // Further contention keeps the receipt, so that only its number stops the writer.
        for _ in 0..3 {
            front_ends.contend().await;
        }
        assert_eq!(front_ends.jobs_left().await, "*1 $1 b");
    });
}

#[test]
fn an_emptied_bundle_keeps_no_receipt() {
    play_forwarding(SCRIPT_TIME, async |stage, front_ends| {
        assert_eq!(front_ends.run("return redis.call('DEL', 'contended')").await, (":1".into(), true));
        sleep(LONG).await;
        assert_eq!(stage.register_client().driver().bundle(16).open().await.unwrap().slot.value, None);
    });
}

#[test]
fn a_forwarded_command_waits_only_once_for_a_dead_writer() {
    play_forwarding(SCRIPT_TIME, async |stage, mut front_ends| {
        assert!(front_ends.is_forwarding().await);
        stage.kill(front_ends.owners.chars().next().unwrap());
        let began = Instant::now();
        assert_eq!(front_ends.origin.ask("INCR n").await, ":1");
        assert!(began.elapsed() < ClientConfig::default().silence_max * 3 / 2, "{:?}", began.elapsed());
    });
}
