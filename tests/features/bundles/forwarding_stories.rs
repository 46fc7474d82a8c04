//! Front ends that contend for a bundle forward their commands to its writer, and each command counts once.

use std::time::Duration;

use dkvs_testkit::network::Link;
use futures::join;
use tokio::time::sleep;

use crate::helpers::redis_stage::{Redis, bundle_owners, give_inbox};
use crate::helpers::stage::{LONG, Stage, layout, play_with};

const SCRIPT_TIME: Duration = Duration::from_millis(100);

/// Longer than a front end forwards after the last sign of another one.
const REST: Duration = Duration::from_secs(3);

const POP: &str = "EVAL \"return redis.call('LPOP', 'jobs')\" 0";

struct FrontEnds {
    writer: Redis,
    origin: Redis,
    /// The bundle's owners, the writer's server first.
    owners: String,
    /// The origin's client.
    origin_at: char,
    probe_count: usize,
}

/// Plays a story in which the front end of a server that is no owner has begun to forward.
fn play_forwarding(story: impl AsyncFnOnce(&Stage, FrontEnds)) {
    play_with(layout(3, "ABCD"), give_inbox, async |stage| {
        sleep(LONG).await;
        let client = stage.register_client();
        client.refresh().await.unwrap();
        let owners = bundle_owners(&client, 16);
        let other = "ABCD".chars().find(|server| !owners.contains(*server)).unwrap();
        let mut front_ends = FrontEnds {
            writer: open_bundle(stage, owners.chars().next().unwrap()).await,
            origin: open_bundle(stage, other).await,
            owners,
            origin_at: other.to_ascii_lowercase(),
            probe_count: 0,
        };
        sleep(LONG).await;
        front_ends.contend().await;
        story(stage, front_ends).await;
    });
}

async fn open_bundle(stage: &Stage, server: char) -> Redis {
    let mut redis = Redis::with_inbox(stage, server, SCRIPT_TIME).await;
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
        assert!(self.is_forwarding().await);
    }

    /// Whether the writer learns of a new script that the origin gets.
    async fn is_forwarding(&mut self) -> bool {
        self.probe_count += 1;
        let loaded = self.origin.ask(&format!("SCRIPT LOAD \"return {}\"", self.probe_count)).await;
        let sha = loaded.trim_start_matches("$40 ");
        assert_eq!(self.origin.ask(&format!("EVALSHA {sha} 0")).await, format!(":{}", self.probe_count));
        self.writer.ask(&format!("SCRIPT EXISTS {sha}")).await == "*1 :1"
    }

    /// Pops a job through the writer, whose server dies while the script runs. Its front end goes on without it.
    /// The client `cut_off` then reaches no owner for the time of the `outage`.
    async fn pop_and_kill(&mut self, stage: &Stage, cut_off: char, outage: Duration) -> String {
        assert_eq!(self.writer.ask("RPUSH jobs a b c").await, ":3");
        assert_eq!(self.origin.ask(POP).await, "$1 a");
        let fail = async {
            sleep(SCRIPT_TIME / 2).await;
            stage.kill(self.owners.chars().next().unwrap());
            stage.link(cut_off, &self.owners, Link::Cut);
            sleep(outage).await;
            stage.link(cut_off, &self.owners, Link::Whole);
        };
        join!(self.origin.ask(POP), fail).0
    }
}

#[test]
fn a_front_end_forwards_only_while_another_one_writes_too() {
    play_forwarding(async |_, mut front_ends| {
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
    play_forwarding(async |_, mut front_ends| {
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
    play_forwarding(async |_, mut front_ends| {
        for (body, number) in [(deep, ":1"), (long, ":2")] {
            let mut client = front_ends.origin.another();
            client.ask("SELECT 16").await;
            let reply = client.ask(&format!("EVAL \"local n = redis.call('INCR', 'n') {body}\" 0")).await;
            assert!(reply.split(' ').any(|line| line == number), "{reply:.200}");
            sleep(REST).await;
            front_ends.contend().await;
        }
        assert_eq!(front_ends.writer.ask("GET n").await, "$1 2");
    });
}

#[test]
fn a_pop_whose_answer_is_lost_gets_its_job_from_the_receipt() {
    play_forwarding(async |stage, mut front_ends| {
        assert_eq!(front_ends.pop_and_kill(stage, front_ends.origin_at, 3 * REST).await, "$1 b");
        assert_eq!(front_ends.origin.ask("LRANGE jobs 0 -1").await, "*1 $1 c");
    });
}

#[test]
fn a_pop_that_its_origin_has_run_again_does_not_also_run_at_a_late_writer() {
    play_forwarding(async |stage, mut front_ends| {
        let writer_at = front_ends.owners.to_lowercase().chars().next().unwrap();
        assert_eq!(front_ends.pop_and_kill(stage, writer_at, REST / 2).await, "$1 b");
        sleep(LONG).await;
        assert_eq!(front_ends.origin.ask("LRANGE jobs 0 -1").await, "*1 $1 c");
    });
}
