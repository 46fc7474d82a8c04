//! The blocked clients of all servers wait at the writer, which serves them in the step that brings their data.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::writer_stage::{SEATS, SECOND, Scene, Seat, play};
use crate::helpers::redis_stage::Redis;
use crate::helpers::stage::A_MOMENT;

const POP: &str = "BLPOP q 0";

/// The reply to a read of the stream `x` with its only entry.
const ENTRY: &str = "*1 *2 $1 x *1 *2 $3 1-1 *2 $1 f $1 v";

async fn block(scene: &Scene<'_>, seat: Seat, command: &str) -> Redis {
    let mut redis = scene.connect(seat);
    redis.send(command).await;
    assert_eq!(redis.heard().await, "");
    redis
}

async fn block_in_order(scene: &Scene<'_>, seats: &[Seat]) -> Vec<Redis> {
    let mut clients = Vec::new();
    for seat in seats {
        clients.push(block(scene, *seat, POP).await);
    }
    clients
}

/// The clients get the elements from `a` on.
async fn assert_served_in_order(clients: Vec<Redis>) {
    for (mut client, element) in clients.into_iter().zip('a'..) {
        assert_eq!(client.reply().await, format!("*2 $1 q $1 {element}"));
    }
}

#[test]
fn the_clients_of_three_servers_are_served_in_order_of_arrival_and_in_the_step_of_the_push() {
    play(async |scene| {
        for pusher in SEATS {
            let clients =
                block_in_order(scene, &[Seat::Third, Seat::Writer, Seat::Origin, Seat::Third]).await;
            assert_eq!(scene.run(pusher, "RPUSH q a b c d; LLEN q").await, ":4 :0", "{pusher:?}");
            assert_served_in_order(clients).await;
        }
    });
}

#[test]
fn blocked_clients_keep_their_order_in_a_new_term() {
    play(async |scene| {
        let clients = block_in_order(scene, &[Seat::Origin, Seat::Third, Seat::Origin, Seat::Third]).await;
        scene.begin_new_term().await;
        assert_eq!(scene.run(Seat::Origin, "RPUSH q a b c d; LLEN q").await, ":4 :0");
        assert_served_in_order(clients).await;
    });
}

#[test]
fn a_blocked_client_times_out_on_time_and_takes_no_later_element() {
    play(async |scene| {
        for seat in [Seat::Writer, Seat::Origin] {
            let mut redis = scene.connect(seat);
            let began = Instant::now();
            assert_eq!(redis.run("BLPOP q 1").await, "*-1");
            assert!((SECOND..SECOND + A_MOMENT).contains(&began.elapsed()), "{:?}", began.elapsed());
            assert_eq!(scene.run(Seat::Third, "RPUSH q a; LPOP q").await, ":1 $1 a");
        }
    });
}

#[test]
fn a_blocked_client_that_leaves_loses_no_element() {
    play(async |scene| {
        for seat in [Seat::Writer, Seat::Origin] {
            // Without a pause, the push may reach the writer before the news of the departure.
            for pause in [Duration::ZERO, A_MOMENT] {
                drop(block(scene, seat, POP).await);
                sleep(pause).await;
                assert_eq!(scene.run(Seat::Writer, "RPUSH q a").await, ":1");
                sleep(SECOND).await;
                assert_eq!(scene.run(Seat::Third, "LPOP q 2").await, "*1 $1 a", "{seat:?}, {pause:?}");
            }
        }
    });
}

#[test]
fn the_blocked_clients_of_a_dead_origin_are_passed_over() {
    play(async |scene| {
        let _dead = block_in_order(scene, &[Seat::Origin, Seat::Origin]).await;
        let living = block_in_order(scene, &[Seat::Third]).await;
        scene.kill(Seat::Origin);
        sleep(SECOND / 2).await;
        assert_eq!(scene.run(Seat::Writer, "RPUSH q a b; LRANGE q 0 -1").await, ":2 *1 $1 b");
        assert_served_in_order(living).await;
    });
}

#[test]
fn a_new_entry_reaches_each_client_that_reads_its_stream() {
    play(async |scene| {
        let mut readers = Vec::new();
        for seat in SEATS {
            readers.push(block(scene, seat, "XREAD BLOCK 0 STREAMS x $").await);
        }
        assert_eq!(scene.run(Seat::Third, "XADD x 1-1 f v").await, "$3 1-1");
        for mut reader in readers {
            assert_eq!(reader.reply().await, ENTRY);
        }
    });
}

#[test]
fn a_new_entry_reaches_only_the_first_consumer_of_a_group() {
    play(async |scene| {
        assert_eq!(scene.run(Seat::Writer, "XGROUP CREATE x g $ MKSTREAM").await, "+OK");
        let mut first = block(scene, Seat::Origin, "XREADGROUP GROUP g one BLOCK 0 STREAMS x >").await;
        let mut second = block(scene, Seat::Third, "XREADGROUP GROUP g two BLOCK 1000 STREAMS x >").await;
        let replies = scene.run(Seat::Writer, "XADD x 1-1 f v; XPENDING x g").await;
        assert_eq!(replies, "$3 1-1 *4 :1 $3 1-1 $3 1-1 *1 *2 $3 one $1 1");
        assert_eq!(first.reply().await, ENTRY);
        assert_eq!(second.reply().await, "*-1");
    });
}

#[test]
fn a_restore_ends_no_wait_and_fails_no_later_write() {
    for first in SEATS {
        play(async |scene| {
            assert_eq!(scene.run(Seat::Third, "INCR n").await, ":1");
            let clients = block_in_order(scene, &[Seat::Origin, Seat::Writer]).await;
            sleep(SECOND).await;
            scene.replace_bundle().await;
            assert_eq!(scene.run(first, "INCR n").await, ":1", "{first:?}");
            sleep(SECOND).await;
            assert_eq!(scene.run(Seat::Third, "RPUSH q a b").await, ":2", "{first:?}");
            assert_served_in_order(clients).await;
        });
    }
}

#[test]
fn a_blocked_read_of_a_stream_outlasts_a_key_of_another_type() {
    play(async |scene| {
        for seat in SEATS {
            let mut reader = block(scene, seat, "XREAD BLOCK 0 STREAMS x $").await;
            assert_eq!(scene.run(Seat::Third, "SET x 1; DEL x; XADD x 1-1 f v").await, "+OK :1 $3 1-1");
            assert_eq!(reader.reply().await, ENTRY, "{seat:?}");
            scene.run(Seat::Third, "DEL x").await;
        }
    });
}
