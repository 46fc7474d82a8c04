//! Redis clients that block. tests/clients/atomic_replies.txt compares the other replies with those of Redis.

use anyhow::Result;
use dkvs_sim::fleet::{Fleet, name, run};
use dkvs_testkit::network::Link;
use futures::future::try_join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep, timeout};

use super::{MOMENT, SECOND};
use crate::fleet::ask;

async fn connect(fleet: &Fleet, server: u16) -> Result<DuplexStream> {
    let mut redis = fleet.connect(server);
    assert_eq!(ask(&mut redis, "SELECT 101").await?, "+OK");
    Ok(redis)
}

async fn blocked(fleet: &Fleet, server: u16, command: &str) -> Result<DuplexStream> {
    let mut redis = connect(fleet, server).await?;
    let reply = timeout(SECOND, ask(&mut redis, command)).await;
    assert!(reply.is_err(), "{command}: {reply:?}");
    Ok(redis)
}

/// The strings of the replies that arrive within a moment.
async fn popped(redis: &mut DuplexStream) -> String {
    let mut reply = Vec::new();
    let _ = timeout(MOMENT, redis.read_to_end(&mut reply)).await;
    Vec::from_iter(String::from_utf8_lossy(&reply).lines().filter(|line| !line.starts_with(['*', '$'])))
        .join(" ")
}

#[test]
fn each_pop_wakes_for_any_of_its_keys() -> Result<()> {
    run(3, async |fleet| {
        let producer = &mut connect(fleet, 0).await?;
        let (list, sorted) = ("RPUSH b x y z", "ZADD b 1 x 2 y 3 z");
        for (command, push, expected) in [
            ("BLPOP a b 0", list, "b x"),
            ("BRPOP a b b 0\r\nLLEN b", list, "b z :2"),
            ("BLMPOP 0 2 a b RIGHT COUNT 2", list, "b z y"),
            ("BZPOPMIN a b 0", sorted, "b x 1"),
            ("BZPOPMAX b a 9.5", sorted, "b z 3"),
            ("BZMPOP 0 2 a b MIN COUNT 2", sorted, "b x 1 y 2"),
        ] {
            let consumer = &mut blocked(fleet, 1, command).await?;
            assert_eq!(ask(producer, "SET a text").await?, "+OK");
            assert_eq!(ask(producer, push).await?, ":3");
            assert_eq!(popped(consumer).await, expected, "{command}");
            assert_eq!(ask(producer, "DEL a b").await?, ":2");
        }
        Ok(())
    })
}

#[test]
fn the_longest_waiter_comes_first_and_none_that_has_left() -> Result<()> {
    run(3, async |fleet| {
        let (producer, mut consumers) = (&mut connect(fleet, 0).await?, Vec::new());
        for _ in 0..6 {
            consumers.push(blocked(fleet, 1, "BLPOP q 0").await?);
        }
        consumers.remove(0);
        consumers.remove(1);
        ask(producer, "RPUSH q a b c").await?;
        for (consumer, expected) in consumers.iter_mut().zip(["q a", "q b", "q c", ""]) {
            assert_eq!(popped(consumer).await, expected);
        }
        consumers.clear();
        ask(producer, "RPUSH q d").await?;
        sleep(SECOND).await;
        assert_eq!(ask(producer, "LLEN q").await?, ":1");
        Ok(())
    })
}

#[test]
fn waiters_of_several_servers_get_each_element_once() -> Result<()> {
    run(3, async |fleet| {
        let (mut consumers, mut all) = (Vec::new(), Vec::new());
        for number in 0..6 {
            consumers.push(blocked(fleet, number % 3, "BLPOP q 0").await?);
        }
        ask(&mut connect(fleet, 0).await?, "RPUSH q a b c d").await?;
        for consumer in &mut consumers {
            all.push(popped(consumer).await);
        }
        all.sort();
        assert_eq!(all, ["", "", "q a", "q b", "q c", "q d"]);
        Ok(())
    })
}

#[test]
fn a_timeout_is_kept() -> Result<()> {
    run(3, async |fleet| {
        let consumer = &mut connect(fleet, 0).await?;
        for time in [SECOND / 4, 700 * SECOND] {
            let start = Instant::now();
            assert_eq!(ask(consumer, &format!("BLPOP q {}", time.as_secs_f64())).await?, "*-1");
            assert!((time..time + MOMENT).contains(&start.elapsed()), "{:?}", start.elapsed());
        }
        Ok(())
    })
}

/// Fills a list. Returns its proposer, which accepts a commit before any other owner has heard of it.
async fn jobs_at_their_proposer(fleet: &Fleet) -> Result<u16> {
    let producer = &mut connect(fleet, 0).await?;
    assert_eq!(ask(producer, "RPUSH q a b c").await?, ":3");
    // After its start, a front end is more patient.
    sleep(10 * SECOND).await;
    Ok(fleet.client(0).register_owners(b"q")[0].number())
}

/// Sends a command, and cuts its server off once that has accepted the commit. A second pop then fails at once.
async fn cut_during(fleet: &Fleet, server: u16, command: &str) -> Result<DuplexStream> {
    let mut redis = connect(fleet, server).await?;
    let ballot = async || {
        let report = fleet.client(server).explain_register(&name(server), 101, "q").await?;
        anyhow::Ok(report.state.map(|state| state.ballot))
    };
    let before = ballot().await?;
    fleet.divide(|other| other == server, Link::Slow(MOMENT));
    redis.write_all(format!("{command}\r\n").as_bytes()).await?;
    while ballot().await? == before {
        sleep(MOMENT / 10).await;
    }
    fleet.divide(|other| other == server, Link::Cut);
    let behind = ask(&mut connect(fleet, server).await?, "RPOP q").await?;
    assert!(behind.starts_with("-TRYAGAIN an earlier command"), "{command}: {behind}");
    Ok(redis)
}

#[test]
fn a_command_that_takes_elements_outlasts_an_outage() -> Result<()> {
    for (command, expected) in [
        ("BLPOP q 1", "q a"),
        ("LPOP q", "a"),
        ("EVAL \"return redis.call('RPOP', KEYS[1])\" 1 q", "c"),
        ("MULTI\r\nLRANGE q 0 0\r\nLTRIM q 1 -1\r\nEXEC", "+OK +QUEUED +QUEUED a +OK"),
    ] {
        run(3, async |fleet| {
            let server = jobs_at_their_proposer(fleet).await?;
            let worker = &mut cut_during(fleet, server, command).await?;
            sleep(100 * SECOND).await;
            fleet.divide(|other| other == server, Link::Whole);
            sleep(5 * SECOND).await;
            assert_eq!(popped(worker).await, expected);
            assert_eq!(ask(&mut connect(fleet, server).await?, "LLEN q").await?, ":2");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn the_pop_of_an_empty_element_outlasts_an_outage() -> Result<()> {
    run(3, async |fleet| {
        let server = jobs_at_their_proposer(fleet).await?;
        assert_eq!(ask(&mut connect(fleet, server).await?, "LPUSH q \"\"").await?, ":4");
        let worker = &mut cut_during(fleet, server, "LPOP q").await?;
        sleep(10 * SECOND).await;
        fleet.divide(|other| other == server, Link::Whole);
        assert_eq!(ask(worker, "").await?, "$0");
        Ok(())
    })
}

#[test]
fn a_pop_learns_its_outcome_although_many_changes_have_followed() -> Result<()> {
    run(3, async |fleet| {
        let server = jobs_at_their_proposer(fleet).await?;
        let worker = &mut cut_during(fleet, server, "BLPOP q 0").await?;
        let other = (server + 1) % 3;
        let push = async |_| ask(&mut connect(fleet, other).await?, "RPUSH q z").await;
        assert_eq!(push(0).await?, ":3", "the next proposer has completed the pop");
        // They arrive together, so none acknowledges another, and they overflow the register's list of changes.
        let pushed = try_join_all((0..200).map(push)).await?;
        assert!(pushed.iter().all(|reply| reply.starts_with(':')), "{pushed:?}");
        fleet.divide(|other| other == server, Link::Whole);
        sleep(5 * SECOND).await;
        assert_eq!(popped(worker).await, "q a");
        assert_eq!(ask(&mut connect(fleet, other).await?, "LLEN q").await?, ":203");
        Ok(())
    })
}

#[test]
fn a_blocking_pop_is_undone_if_its_client_leaves_during_the_first_try() -> Result<()> {
    run(3, async |fleet| {
        let server = jobs_at_their_proposer(fleet).await?;
        drop(cut_during(fleet, server, "BLPOP q 0").await?);
        sleep(5 * SECOND).await;
        fleet.divide(|other| other == server, Link::Whole);
        sleep(5 * SECOND).await;
        let reader = &mut connect(fleet, server).await?;
        reader.write_all(b"LRANGE q 0 -1\r\n").await?;
        assert_eq!(popped(reader).await, "a b c");
        Ok(())
    })
}
