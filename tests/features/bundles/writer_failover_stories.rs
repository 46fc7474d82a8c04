//! A bundle changes its writer only for a reason, and each command counts once when it does.

use std::time::Duration;

use futures::join;
use tokio::time::{Instant, sleep};

use super::writer_stage::{A_WHILE, SECOND, Scene, Seat, play};
use crate::helpers::stage::{A_MOMENT, LONG};

/// A relayed write takes less, so one of these delays falls between its commit and its answer.
const DELAY_MS_MAX: u64 = 8;

/// Lets the writer `fail` at each moment of a relayed pipeline. Each read of it would differ behind the next write.
fn assert_pipeline_counts_once(fail: fn(&Scene<'_>), recover: fn(&Scene<'_>)) {
    for delay_ms in 0..=DELAY_MS_MAX {
        play(async |scene| {
            let mut redis = scene.connect(Seat::Origin);
            assert_eq!(redis.run("RPUSH jobs a b; SET n 0").await, ":2 +OK");
            let failure = async {
                sleep(Duration::from_millis(delay_ms)).await;
                fail(scene);
            };
            let (replies, ()) = join!(redis.run("GET n; INCR n; LLEN jobs; LPOP jobs"), failure);
            assert_eq!(replies, "$1 0 :1 :2 $1 a", "after {delay_ms} ms");
            recover(scene);
            sleep(A_WHILE).await;
            let state = scene.run(Seat::Third, "GET n; LRANGE jobs 0 -1").await;
            assert_eq!(state, "$1 1 *1 $1 b", "after {delay_ms} ms");
        });
    }
}

fn assert_others_go_on_within_a_second(fail: fn(&Scene<'_>)) {
    play(async |scene| {
        assert_eq!(scene.run(Seat::Origin, "INCR a").await, ":1");
        fail(scene);
        let began = Instant::now();
        let (linked, new) = join!(scene.run(Seat::Origin, "INCR a"), scene.run(Seat::Third, "INCR b"));
        assert_eq!([linked, new], [":2", ":1"]);
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
        assert_ne!(scene.writer().await, Seat::Writer);
    });
}

#[test]
fn a_relayed_pipeline_counts_once_whenever_the_writer_is_killed() {
    assert_pipeline_counts_once(|scene| scene.kill(Seat::Writer), |_| {});
}

fn heal(scene: &Scene<'_>) {
    scene.heal();
}

#[test]
fn a_relayed_pipeline_counts_once_whenever_the_writer_is_cut_off_and_although_it_returns() {
    assert_pipeline_counts_once(|scene| scene.isolate(Seat::Writer), heal);
}

#[test]
fn a_relayed_pipeline_counts_once_whenever_it_must_take_a_detour() {
    assert_pipeline_counts_once(|scene| scene.cut(Seat::Origin, Seat::Writer), heal);
}

#[test]
fn a_long_read_before_a_write_keeps_its_reply_on_a_detour() {
    for delay_ms in 0..=DELAY_MS_MAX {
        play(async |scene| {
            let mut redis = scene.connect(Seat::Origin);
            assert_eq!(redis.run("SETRANGE long 299999 x").await, ":300000");
            let failure = async {
                sleep(Duration::from_millis(delay_ms)).await;
                scene.cut(Seat::Origin, Seat::Writer);
            };
            let (replies, ()) = join!(redis.run("GET long; DEL long"), failure);
            assert!(replies.starts_with("$300000 ") && replies.ends_with("x :1"), "after {delay_ms} ms");
        });
    }
}

#[test]
#[ignore = "second tier"]
fn the_longest_job_outlives_the_writer_that_has_popped_it_for_an_origin() {
    play(async |scene| {
        let push = r#"EVAL "return redis.call('RPUSH', KEYS[1], string.rep('x', 8388608))" 1 jobs"#;
        assert_eq!(scene.run(Seat::Writer, push).await, ":1");
        let mut redis = scene.connect(Seat::Origin);
        let failure = async {
            while scene.run(Seat::Writer, "LLEN jobs").await == ":1" {}
            scene.kill(Seat::Writer);
        };
        let (reply, ()) = join!(redis.run("LPOP jobs"), failure);
        assert!(reply.starts_with("$8388608 x"), "{reply:.80}");
    });
}

#[test]
fn the_clients_of_other_servers_go_on_within_a_second_after_the_writer_is_killed() {
    assert_others_go_on_within_a_second(|scene| scene.kill(Seat::Writer));
}

#[test]
fn the_clients_of_other_servers_go_on_within_a_second_after_the_writer_is_cut_off() {
    assert_others_go_on_within_a_second(|scene| scene.isolate(Seat::Writer));
}

#[test]
fn one_cut_link_causes_no_new_term() {
    play(async |scene| {
        let header = scene.header().await;
        scene.cut(Seat::Origin, Seat::Writer);
        for round in 0..50 {
            assert_eq!(scene.run(Seat::Origin, "INCR n").await, format!(":{}", 2 * round + 1));
            assert_eq!(scene.run(Seat::Writer, "INCR n").await, format!(":{}", 2 * round + 2));
            sleep(A_MOMENT).await;
        }
        assert_eq!(scene.header().await, header);
    });
}

#[test]
fn an_isolated_writer_gives_no_stale_read() {
    play(async |scene| {
        let mut reader = scene.connect(Seat::Writer);
        // A connection's first reads take another path than its later ones.
        for _ in 0..20 {
            assert_eq!(reader.run("GET opened").await, "$1 1");
        }
        scene.isolate(Seat::Writer);
        assert_eq!(scene.run(Seat::Origin, "SET opened 2").await, "+OK");
        assert_eq!(reader.run("GET opened").await, "closed");
        scene.heal();
        sleep(LONG).await;
        assert_eq!(scene.run(Seat::Writer, "GET opened").await, "$1 2");
    });
}

#[test]
fn the_writer_follows_the_load_after_ten_to_twenty_seconds() {
    play(async |scene| {
        let mut redis = scene.connect(Seat::Origin);
        let began = Instant::now();
        let mut count = 0;
        while scene.writer().await == Seat::Writer {
            assert!(began.elapsed() < 21 * SECOND, "the writer has stayed");
            for _ in 0..10 {
                count += 1;
                assert_eq!(redis.run("INCR n").await, format!(":{count}"));
                sleep(A_MOMENT / 2).await;
            }
        }
        assert!(began.elapsed() > 9 * SECOND, "{:?}", began.elapsed());
        assert_eq!(scene.writer().await, Seat::Origin);
        assert_eq!(scene.run(Seat::Writer, "INCR n").await, format!(":{}", count + 1));
    });
}

#[test]
fn a_writer_that_stops_in_order_hands_over_without_an_error_or_a_pause() {
    play(async |scene| {
        let mut redis = scene.connect(Seat::Origin);
        let count = async {
            for count in 1..=100 {
                let began = Instant::now();
                assert_eq!(redis.run("INCR n").await, format!(":{count}"));
                assert!(began.elapsed() < A_MOMENT, "{:?}", began.elapsed());
                sleep(A_MOMENT / 10).await;
            }
        };
        let stop = async {
            sleep(2 * A_MOMENT).await;
            scene.connect(Seat::Writer).stop().await;
        };
        join!(count, stop);
        assert_eq!(scene.writer().await, Seat::Origin);
    });
}
