//! The writer sees each write, so `WATCH`, tracking and keyspace events miss none, at whichever server their client is.

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::writer_stage::{A_WHILE, SEATS, SECOND, Scene, Seat, play};
use crate::helpers::redis_stage::Redis;
use crate::helpers::stage::LONG;

const K_IS_STALE: &str = ">2 $10 invalidate *1 $1 k";
const ALL_ARE_STALE: &str = ">2 $10 invalidate _";

/// Creates the key `k` and deletes it again, so that no stored state has it.
async fn write_briefly(scene: &Scene<'_>) {
    let replies = scene.run(Seat::Third, "MULTI; SET k 1; DEL k; EXEC").await;
    assert_eq!(replies, "+OK +QUEUED +QUEUED *2 +OK :1");
}

/// A connection that watches `key`, and has queued a write.
async fn watcher(scene: &Scene<'_>, seat: Seat, key: &str) -> Redis {
    let mut redis = scene.connect(seat);
    assert_eq!(redis.run(&format!("WATCH {key}; MULTI; INCR n")).await, "+OK +OK +QUEUED");
    redis
}

async fn tracker(scene: &Scene<'_>, options: &str) -> Redis {
    let mut redis = scene.connect(Seat::Origin);
    redis.run("HELLO 3").await;
    assert_eq!(redis.run(&format!("CLIENT TRACKING ON {options}")).await, "+OK");
    // A listener may be told that all keys are stale, until its front end has a link to the writer.
    news(&mut redis).await;
    redis
}

async fn news(redis: &mut Redis) -> String {
    sleep(SECOND).await;
    redis.heard().await
}

async fn subscriber(scene: &Scene<'_>, event: &str) -> Redis {
    assert_eq!(scene.run(Seat::Writer, "CONFIG SET notify-keyspace-events EA").await, "+OK");
    let mut redis = scene.connect(Seat::Third);
    redis.run(&format!("SUBSCRIBE __keyevent@0__:{event}")).await;
    sleep(A_WHILE).await;
    redis
}

fn event_message(event: &str, key: &str) -> String {
    let channel = format!("__keyevent@0__:{event}");
    format!("*3 $7 message ${} {channel} ${} {key}", channel.len(), key.len())
}

#[test]
fn watching_an_absent_key_writes_nothing() {
    play(async |scene| {
        // The checkpoint of the first write changes the version too.
        sleep(LONG).await;
        let version = scene.version().await;
        for seat in SEATS {
            assert_eq!(scene.run(seat, "WATCH k; MULTI; GET k; EXEC").await, "+OK +OK +QUEUED *1 $-1");
        }
        assert_eq!(scene.version().await, version);
    });
}

#[test]
fn the_watch_of_an_absent_key_sees_a_brief_key_and_no_other_write() {
    play(async |scene| {
        for (seat, expected) in [(Seat::Writer, "*1 :1"), (Seat::Origin, "*1 :2")] {
            let mut touched = watcher(scene, seat, "k").await;
            let mut untouched = watcher(scene, seat, "other").await;
            write_briefly(scene).await;
            assert_eq!(touched.run("EXEC").await, "*-1");
            assert_eq!(untouched.run("EXEC").await, expected);
        }
    });
}

#[test]
fn in_a_new_term_the_watch_of_a_present_key_holds_and_that_of_an_absent_one_closes_the_connection() {
    play(async |scene| {
        assert_eq!(scene.run(Seat::Writer, "SET present 1").await, "+OK");
        let mut of_present = watcher(scene, Seat::Origin, "present").await;
        let mut of_absent = watcher(scene, Seat::Origin, "absent").await;
        scene.begin_new_term().await;
        assert_eq!(of_absent.run("EXEC").await, "closed");
        assert_eq!(of_present.run("EXEC").await, "*1 :1");
    });
}

#[test]
fn tracking_at_an_origin_tells_a_brief_key_by_name() {
    play(async |scene| {
        let mut reader = tracker(scene, "").await;
        assert_eq!(reader.run("GET k; GET opened").await, "_ $1 1");
        assert_eq!(news(&mut reader).await, "");
        write_briefly(scene).await;
        assert_eq!(news(&mut reader).await, K_IS_STALE);
    });
}

#[test]
fn a_broadcast_at_an_origin_tells_a_brief_key_by_name() {
    play(async |scene| {
        let mut listener = tracker(scene, "BCAST PREFIX k").await;
        assert_eq!(scene.run(Seat::Writer, "INCR other").await, ":1");
        write_briefly(scene).await;
        assert_eq!(news(&mut listener).await, K_IS_STALE);
    });
}

#[test]
fn a_new_term_invalidates_all_keys() {
    play(async |scene| {
        let mut listener = tracker(scene, "BCAST PREFIX k").await;
        let mut reader = tracker(scene, "").await;
        assert_eq!(reader.run("GET k").await, "_");
        scene.begin_new_term().await;
        assert_eq!(reader.heard().await, K_IS_STALE);
        // Each link that ends or begins may say it again.
        let heard = listener.heard().await;
        assert!(
            heard.starts_with(ALL_ARE_STALE) && heard.replace(ALL_ARE_STALE, "").trim().is_empty(),
            "{heard}"
        );
        write_briefly(scene).await;
        assert_eq!(news(&mut listener).await, K_IS_STALE);
    });
}

#[test]
fn the_events_of_several_servers_arrive_in_the_order_of_the_writes() {
    const WRITES: usize = 10;
    play(async |scene| {
        let mut subscriber = subscriber(scene, "set").await;
        let write = async |seat: Seat| {
            let mut redis = scene.connect(seat);
            for _ in 0..WRITES {
                let set_next = "EVAL \"return redis.call('SET', 'k' .. redis.call('INCR', 'n'), 1)\" 0";
                assert_eq!(redis.run(set_next).await, "+OK");
            }
        };
        join_all([write(Seat::Writer), write(Seat::Origin), write(Seat::Third)]).await;
        for number in 1..=3 * WRITES {
            assert_eq!(subscriber.reply().await, event_message("set", &format!("k{number}")));
        }
        assert_eq!(subscriber.heard().await, "");
    });
}

#[test]
fn an_expired_event_comes_within_half_a_second_without_any_read() {
    play(async |scene| {
        let mut subscriber = subscriber(scene, "expired").await;
        let began = Instant::now();
        assert_eq!(scene.run(Seat::Origin, "SET timer due PX 1000").await, "+OK");
        assert_eq!(subscriber.reply().await, event_message("expired", "timer"));
        assert!((SECOND..SECOND * 3 / 2).contains(&began.elapsed()), "{:?}", began.elapsed());
    });
}
