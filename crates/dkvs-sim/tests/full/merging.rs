//! Keys that merge, through the Redis front ends of one datacenter.

use std::time::Duration;

use anyhow::Result;
use dkvs_proto::message::refused::USE_BUNDLE;
use dkvs_sim::fleet::{Fleet, name, run};
use dkvs_testkit::network::Link;
use futures::future::try_join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::sleep;

use crate::fleet::ask;
use crate::fleet::quorum_keys;

/// Runs commands that are written without their key. Returns the words of the last reply.
pub(crate) async fn on_key(redis: &mut DuplexStream, key: usize, commands: &str) -> Result<String> {
    let mut reply = String::new();
    for command in commands.split_terminator("; ") {
        let (name, arguments) = command.split_once(' ').unwrap_or((command, ""));
        reply = ask(redis, &format!("{name} merge:{key} {arguments}")).await?;
    }
    Ok(Vec::from_iter(reply.lines().filter(|line| !line.starts_with(['*', '$']))).join(" "))
}

#[test]
fn commands_that_need_agreement_stay_refused_with_their_cure() -> Result<()> {
    let refused = "SET 1 NX; SET 1 XX; SET 1 GET; SET 1 KEEPTTL; SETNX 1; HSETNX a 1; GETSET 1; GETDEL; APPEND a; \
        ZADD NX 1 a; ZADD GT 1 a; ZADD INCR 1 a; ZINCRBY 1 a; INCRBYFLOAT 1; HINCRBYFLOAT a 1; LPUSH a; SPOP; ZPOPMIN; \
        BZPOPMIN 1; WATCH; MSETNX 1; SETBIT 1 1";
    run(3, async |fleet| {
        let mut redis = quorum_keys(fleet, 0).await?;
        for command in refused.split("; ") {
            let reply = on_key(&mut redis, 0, command).await?;
            assert!(reply.contains(USE_BUNDLE) && !reply.contains("merge-keys"), "{command}: {reply}");
        }
        let script = r#"EVAL "return redis.call('INCR', KEYS[1])" 1 merge:0"#;
        assert!(ask(&mut redis, script).await?.contains(USE_BUNDLE));
        let reply = ask(&mut redis, "INCR other").await?;
        assert!(reply.contains(USE_BUNDLE) && reply.contains("--redis-merge-keys"), "{reply}");
        assert_eq!(ask(&mut redis, "DBSIZE").await?, ":0");
        Ok(())
    })
}

#[test]
fn a_collection_is_one_key_to_all_commands() -> Result<()> {
    run(3, async |fleet| {
        let mut redis = quorum_keys(fleet, 0).await?;
        let table = [
            ("SADD merge:s a b", ":2"),
            ("MULTI", "+OK"),
            ("INCR merge:n", "+QUEUED"),
            ("EXPIRE merge:n 100", "+QUEUED"),
            ("EXEC", "*2 :1 :1"),
            ("TTL merge:n", ":100"),
            ("DBSIZE", ":2"),
            ("KEYS *s", "*1 $7 merge:s"),
            ("SCAN 0 COUNT 1000 TYPE set", "*2 $1 0 *1 $7 merge:s"),
            ("MGET merge:s merge:n", "*2 $-1 $1 1"),
            ("GET merge:s", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("MSET merge:s 5 other 6", "+OK"),
            ("INCR merge:s", ":6"),
            ("DEL merge:s merge:n merge:none other", ":3"),
        ];
        for (command, reply) in table {
            assert_eq!(ask(&mut redis, command).await?.replace("\r\n", " "), reply, "{command}");
        }
        Ok(())
    })
}

#[test]
fn redis_does_not_rewrite_a_key_that_merges_outside_its_patterns() -> Result<()> {
    run(3, async |fleet| {
        fleet.client(0).merging("counter").add(1).await?;
        fleet.client(0).merging("set").add_members(["a"]).await?;
        let mut redis = quorum_keys(fleet, 0).await?;
        for command in ["EXPIRE counter 100", "EXPIRE set 100", "GETEX set PXAT 1"] {
            assert!(ask(&mut redis, command).await?.contains("redis_merge_keys"), "{command}");
        }
        assert_eq!(ask(&mut redis, "DEL counter set").await?, ":2");
        Ok(())
    })
}

#[test]
fn an_empty_change_sets_no_ttl() -> Result<()> {
    run(3, async |fleet| {
        fleet.client(0).put("merge:0", "plain").await?;
        let set = fleet.client(0).merging("merge:0").ttl(Duration::from_secs(60));
        assert_eq!(set.add_members([""; 0]).await?, 0);
        assert_eq!(on_key(&mut quorum_keys(fleet, 0).await?, 0, "TTL").await?, ":-1");
        Ok(())
    })
}

#[test]
fn no_read_overtakes_an_earlier_change_of_its_pipeline() -> Result<()> {
    run(3, async |fleet| {
        let reads = [("GET", "", "$1 a "), ("GETEX", "", "$1 a "), ("BITFIELD", "GET u8 0", "*1 :97 ")];
        for (read, arguments, reply) in reads {
            let mut redis = quorum_keys(fleet, 0).await?;
            let pipeline = format!("SET merge:{read} a\r\n{read} merge:{read} {arguments}\r\nQUIT\r\n");
            redis.write_all(pipeline.as_bytes()).await?;
            let mut replies = String::new();
            redis.read_to_string(&mut replies).await?;
            assert_eq!(replies.replace("\r\n", " "), format!("+OK {reply}+OK "));
        }
        Ok(())
    })
}

#[test]
fn a_full_set_refuses_new_members_and_keeps_its_own() -> Result<()> {
    run(3, async |fleet| {
        let set = fleet.client(0).merging("merge:0");
        assert_eq!(set.add_members((0..1_024).map(|number| number.to_string())).await?, 1_024);
        let mut redis = quorum_keys(fleet, 1).await?;
        let refusal = on_key(&mut redis, 0, "SADD 7 more").await?;
        assert!(refusal.contains("1,024") && refusal.contains("a register"), "{refusal}");
        assert_eq!(on_key(&mut redis, 0, "SREM 7; SADD more").await?, ":1");
        assert_eq!(set.members().await?.len(), 1_024);
        Ok(())
    })
}

#[test]
fn a_transaction_that_overfills_a_set_changes_nothing_and_fails_no_other_client() -> Result<()> {
    run(3, async |fleet| {
        let set = fleet.client(0).merging("merge:0");
        set.add_members((0..1_023).map(|number| number.to_string())).await?;
        let mut redis = quorum_keys(fleet, 0).await?;
        ask(&mut redis, "MULTI").await?;
        on_key(&mut redis, 0, "SREM 0; SADD a b c d; EXPIRE 100").await?;
        let others = try_join_all((1..5).map(async |member| {
            on_key(&mut quorum_keys(fleet, 0).await?, 0, &format!("SADD {member}")).await
        }));
        let (replies, others) = tokio::try_join!(ask(&mut redis, "EXEC"), others)?;
        assert_eq!(on_key(&mut redis, 0, "SISMEMBER 0").await?, ":1", "{replies}");
        assert_eq!(on_key(&mut redis, 0, "TTL").await?, ":-1");
        assert_eq!(replies.matches("1,024").count(), 3);
        assert_eq!(others, [":0"; 4]);
        Ok(())
    })
}

#[test]
fn concurrent_increments_get_each_number_once_also_after_a_server_has_restarted() -> Result<()> {
    run(3, async |fleet| {
        let mut sums = Vec::new();
        for server in 0..3 {
            let counters = [0, 1, 2].map(|at| fleet.client(at).merging("n"));
            sums.extend(try_join_all(counters.iter().cycle().take(300).map(|counter| counter.add(1))).await?);
            let disk = fleet.kill(server).await;
            fleet.start(server, disk).await?;
            sleep(Duration::from_secs(10)).await;
        }
        sums.sort_unstable();
        assert_eq!(sums, Vec::from_iter(1..=900));
        Ok(())
    })
}

#[test]
fn a_front_end_never_repeats_an_increment_whose_reply_is_lost_in_a_restart() -> Result<()> {
    const DELAY: Duration = Duration::from_millis(50);
    const KEYS: usize = 20;
    run(3, async |fleet| {
        let increments = |fleet: &Fleet| {
            try_join_all((0..KEYS).map(|key| {
                let mut redis = fleet.connect(0);
                async move {
                    ask(&mut redis, "SELECT 100").await?;
                    on_key(&mut redis, key, "INCR").await
                }
            }))
        };
        assert_eq!(increments(fleet).await?, [":1"; KEYS]);

        fleet.divide(|server| server == 0, Link::Slow(DELAY));
        let (replies, restarted) = tokio::join!(increments(fleet), async {
            // The requests are on their way. They arrive and count, but no reply comes back.
            sleep(DELAY / 2).await;
            fleet.divide(|server| server == 0, Link::Cut);
            sleep(2 * DELAY).await;
            let disk = fleet.kill(1).await;
            fleet.start(1, disk).await.map(|()| fleet.divide(|server| server == 0, Link::Whole))
        });
        restarted?;
        let replies = replies?;
        for (key, reply) in replies.iter().enumerate() {
            assert_eq!(on_key(&mut quorum_keys(fleet, 2).await?, key, "GET").await?, "2", "after {reply}");
        }
        assert!(replies.iter().any(|reply| reply.starts_with("-UNKNOWN")), "{replies:?}");
        Ok(())
    })
}

#[test]
fn expired_and_emptied_keys_leave_all_disks() -> Result<()> {
    run(3, async |fleet| {
        for (key, commands) in
            ["INCR; EXPIRE 1", "HSET a 1; EXPIRE 1", "SADD a; SREM a", "INCR"].iter().enumerate()
        {
            on_key(&mut quorum_keys(fleet, 0).await?, key, commands).await?;
        }
        sleep(Duration::from_secs(600)).await;
        for server in 0..3 {
            let status = fleet.client(0).status(&name(server)).await?;
            assert_eq!((status.keys, status.tombstones), (1, 0));
        }
        Ok(())
    })
}
