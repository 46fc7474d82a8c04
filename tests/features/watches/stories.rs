//! Clients that wait for a key wake when it changes, and not before: watches, locks and blocking pops.

use std::pin::pin;

use tokio::time::timeout;

use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::play;
use crate::helpers::stage::{A_MOMENT, LONG, layout};

pub(crate) async fn at_once<A>(work: impl Future<Output = A>) -> A {
    timeout(A_MOMENT, work).await.expect("it has stopped waiting")
}

pub(crate) async fn keeps_waiting(work: impl Future) {
    assert!(timeout(LONG, work).await.is_err(), "it has ended too early");
}

#[test]
fn a_watch_shows_a_write_and_a_deletion_at_once_and_only_once() {
    play(layout(3, "ABC"), async |_, client| {
        let mut watch = client.watch("k");
        let mut next = async || watch.next().await.unwrap().unwrap().latest().cloned();
        assert_eq!(next().await, None);
        keeps_waiting(next()).await;
        client.put("k", "v").await.unwrap();
        assert_eq!(at_once(next()).await.unwrap(), "v");
        keeps_waiting(next()).await;
        client.delete("k").await.unwrap();
        assert_eq!(at_once(next()).await, None);
        keeps_waiting(next()).await;
    });
}

#[test]
fn a_lock_passes_to_its_waiter_at_its_release_with_a_greater_token() {
    play(layout(3, "ABC"), async |_, client| {
        let register = client.register(1, "lock");
        let holder = register.lock().await.unwrap();
        let mut waiter = pin!(register.lock().into_future());
        keeps_waiting(&mut waiter).await;
        assert!(!holder.is_lost());
        let token = holder.token();
        holder.release().await.unwrap();
        assert!(at_once(waiter).await.unwrap().token() > token);
    });
}

#[test]
fn a_blocked_pop_takes_one_element_that_another_front_end_pushes_or_else_times_out() {
    play(layout(3, "ABC"), async |_, client| {
        let mut producer = Redis::start(&client).await;
        let mut consumer = Redis::start(&client).await;
        for redis in [&mut producer, &mut consumer] {
            assert_eq!(redis.ask("SELECT 101").await, "+OK");
        }
        assert_eq!(consumer.ask("BLPOP jobs 1").await, "*-1");
        let mut pop = pin!(consumer.ask("BLPOP other jobs 0"));
        keeps_waiting(&mut pop).await;
        assert_eq!(producer.ask("RPUSH jobs a b").await, ":2");
        assert_eq!(at_once(pop).await, "*2 $4 jobs $1 a");
        assert_eq!(producer.ask("LRANGE jobs 0 -1").await, "*1 $1 b");
    });
}
