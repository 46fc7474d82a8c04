//! What Redis clients meet while their server cannot reach a majority.

use std::time::Duration;

use anyhow::Result;
use dkvs_sim::fleet::{Fleet, run};
use dkvs_testkit::network::Link;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{sleep, timeout};

use crate::fleet::ask;

const SECOND: Duration = Duration::from_secs(1);

/// A client of server 0, whose front end has just written `page` twice. In a bundle it is the writer.
async fn writer(fleet: &Fleet, db: u8) -> Result<DuplexStream> {
    // After its start, a front end is more patient.
    sleep(15 * SECOND).await;
    let mut redis = fleet.connect(0);
    assert_eq!(ask(&mut redis, &format!("SELECT {db}")).await?, "+OK");
    for _ in 0..2 {
        assert_eq!(ask(&mut redis, "EVAL \"return redis.call('SET', KEYS[1], 1)\" 1 page").await?, "+OK");
    }
    Ok(redis)
}

fn link(fleet: &Fleet, link: Link) {
    fleet.divide(|server| server == 0, link);
}

/// The moments at which [`cut_after`] may fall between the read and the commit of a transaction that begins now.
fn moments() -> impl Iterator<Item = Duration> {
    (1..=8).map(|count| count * SECOND / 40)
}

async fn cut_after(fleet: &Fleet, moment: Duration) {
    link(fleet, Link::Far(SECOND / 50));
    sleep(moment).await;
    link(fleet, Link::Cut);
}

/// Sends commands. Returns the first words of the replies, once the server has closed the connection.
async fn until_closed(redis: &mut DuplexStream, commands: &str) -> Result<String> {
    redis.write_all(format!("{}\r\n", commands.replace("; ", "\r\n")).as_bytes()).await?;
    let mut replies = String::new();
    timeout(10 * SECOND, redis.read_to_string(&mut replies)).await??;
    Ok(Vec::from_iter(replies.lines().filter_map(|line| line.split(' ').next())).join(" "))
}

#[test]
fn a_bundle_without_a_majority_closes_connections_after_their_earlier_replies() -> Result<()> {
    for (commands, expected) in [
        ("ECHO a; GET page; GET other", "$1 a"),
        ("SET seen 1; GET page", ""),
        ("BRPOP jobs 1", ""),
        ("XREAD BLOCK 0 STREAMS news $", ""),
        ("WATCH page", ""),
        ("MULTI; INCR page; EXEC", "+OK +QUEUED"),
        ("MULTI; INCR page; INCR other; EXEC", "+OK +QUEUED +QUEUED"),
        ("EVAL \"redis.call('GET', 'page') return redis.call('SET', 'page', 2)\" 0", ""),
    ] {
        run(3, async |fleet| {
            let redis = &mut writer(fleet, 16).await?;
            link(fleet, Link::Cut);
            assert_eq!(until_closed(redis, commands).await?, expected, "{commands}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_draining_server_gives_its_reason_only_outside_bundles() -> Result<()> {
    run(3, async |fleet| {
        link(fleet, Link::Cut);
        sleep(10 * SECOND).await;
        for command in ["PING", "PSUBSCRIBE *", "PUBLISH news 1"] {
            assert!(ask(&mut fleet.connect(0), command).await?.starts_with("-MASTERDOWN"));
            assert_eq!(until_closed(&mut fleet.connect(0), &format!("SELECT 16; {command}")).await?, "+OK");
        }
        Ok(())
    })
}

#[test]
fn a_write_to_a_bundle_outlasts_a_short_outage_and_counts_once() -> Result<()> {
    run(3, async |fleet| {
        let redis = &mut writer(fleet, 16).await?;
        link(fleet, Link::Cut);
        let heal = async {
            sleep(4 * SECOND).await;
            link(fleet, Link::Whole);
        };
        let (reply, ()) = tokio::join!(ask(redis, "INCR page"), heal);
        assert_eq!(reply?, ":2");
        Ok(())
    })
}

#[test]
fn a_read_that_shares_its_commit_with_a_pop_does_not_wait_with_it() -> Result<()> {
    run(3, async |fleet| {
        let worker = &mut writer(fleet, 16).await?;
        let reader = &mut fleet.connect(0);
        assert_eq!(ask(reader, "SELECT 16").await?, "+OK");
        link(fleet, Link::Cut);
        worker.write_all(b"GETDEL page\r\n").await?;
        assert_eq!(until_closed(reader, "EXISTS page").await?, "");

        sleep(20 * SECOND).await;
        link(fleet, Link::Whole);
        assert_eq!(ask(worker, "").await?, "$1\r\n1");
        Ok(())
    })
}

/// The first words of the replies to a pipeline in a bundle, which arrives at the start of an outage. Its `first` part
/// comes a moment earlier, and so has a commit of its own.
async fn replies_after_outage(
    fleet: &Fleet,
    first: &str,
    commands: &str,
    outage: Duration,
) -> Result<String> {
    let redis = &mut writer(fleet, 16).await?;
    link(fleet, Link::Cut);
    redis.write_all(first.as_bytes()).await?;
    sleep(SECOND / 100).await;
    let heal = async {
        sleep(outage).await;
        link(fleet, Link::Whole);
    };
    let commands = format!("{commands}; QUIT");
    tokio::join!(until_closed(redis, &commands), heal).0
}

#[test]
fn a_pipeline_waits_as_a_whole() -> Result<()> {
    for (first, commands, expected) in [
        ("", "GETDEL page; EXISTS page", "$1 1 :0 +OK"),
        ("", "EXISTS page; GETDEL page", ":1 $1 1 +OK"),
        ("INCR page\r\n", "EXPIRE page 100", ":2 :1 +OK"),
    ] {
        let replies = run(3, async |fleet| replies_after_outage(fleet, first, commands, 2 * SECOND).await)?;
        assert_eq!(replies, expected, "{commands}");
    }
    Ok(())
}

#[test]
fn a_failure_does_not_hide_a_later_write_of_its_pipeline() -> Result<()> {
    // The first write gives up during one of these outages.
    let mut all = Vec::new();
    for outage in (11..=17).map(|halves| halves * SECOND / 2) {
        all.push(run(3, async |fleet| {
            let replies = replies_after_outage(fleet, "SET seen 1\r\n", "GETEX page EX 100", outage).await?;
            sleep(15 * SECOND).await;
            let redis = &mut fleet.connect(1);
            ask(redis, "SELECT 16").await?;
            let has_run = ask(redis, "TTL page").await? != ":-1";
            assert_eq!(replies.ends_with("$1 1 +OK"), has_run, "{replies:?} after {outage:?}");
            Ok(replies)
        })?);
    }
    assert_eq!([&all[0], &all[6]], ["+OK $1 1 +OK", ""]);
    Ok(())
}

#[test]
fn a_failure_does_not_make_a_client_repeat_an_earlier_write_of_its_pipeline() -> Result<()> {
    run(3, async |fleet| {
        let redis = &mut writer(fleet, 16).await?;
        redis.write_all(b"INCR page\r\nGET ").await?;
        sleep(SECOND).await;
        link(fleet, Link::Cut);
        assert_eq!(until_closed(redis, "page; QUIT").await?, ":2 -CLUSTERDOWN +OK");
        Ok(())
    })
}

#[test]
fn a_script_that_replies_with_a_status_does_not_wait_for_its_register() -> Result<()> {
    let reply_at = |moment| {
        run(3, async |fleet| {
            let redis = &mut writer(fleet, 101).await?;
            let reply =
                timeout(3 * SECOND, ask(redis, "EVAL \"return redis.call('SET', KEYS[1], 2)\" 1 page"));
            tokio::join!(cut_after(fleet, moment), reply).1?
        })
    };
    let replies = moments().map(reply_at).collect::<Result<Vec<_>>>()?;
    assert!(replies.iter().any(|reply| reply.starts_with("-UNKNOWN")), "{replies:?}");
    Ok(())
}

#[test]
fn a_pop_that_finds_nothing_is_never_unknown() -> Result<()> {
    let script = |code| format!("EVAL \"return redis.call({code})\" 1 jobs");
    for pop in ["LPOP jobs", "RPOP jobs 2", "GETDEL jobs", "ZPOPMIN jobs", &script("'RPOP', KEYS[1]")] {
        let replies_at = |moment| {
            run(3, async |fleet| {
                let worker = &mut writer(fleet, 101).await?;
                let push = script("'RPUSH', KEYS[1], 'a'");
                let delete = script("'DEL', KEYS[1]");
                // A new script would first be compiled, and so miss the commit.
                ask(worker, pop).await?;
                assert_eq!(ask(worker, &push).await?, ":1");
                assert_eq!(ask(worker, &push).await?, ":2");
                // The pop shares its commit with the writes around it.
                let commands = format!("{delete}; {pop}; {push}; QUIT");
                tokio::join!(cut_after(fleet, moment), until_closed(worker, &commands)).1
            })
        };
        let mut unknown = moments().map(replies_at).collect::<Result<Vec<_>>>()?;
        unknown.retain(|replies| replies.contains("-UNKNOWN"));
        unknown.dedup();
        assert_eq!(unknown, ["-UNKNOWN -TRYAGAIN -UNKNOWN +OK"], "{pop}");
    }
    Ok(())
}
