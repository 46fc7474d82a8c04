//! `CONFIG SET notify-keyspace-events` holds for all bundles.

use std::time::Duration;

use dkvs_cluster::ServerConfig;
use dkvs_core::numbering::REDIS_DATABASES;
use futures::join;
use tokio::time::sleep;

use crate::helpers::redis_stage::{Redis, give_inbox};
use crate::helpers::stage::{LONG, layout, play_with};

fn play(story: impl AsyncFnOnce(Redis, Redis)) {
    let settings = |config: &mut ServerConfig| {
        config.has_old_numbers = false;
        give_inbox(config);
    };
    play_with(layout(3, "ABC"), settings, async |stage| {
        sleep(LONG).await;
        let one = Redis::with_inbox(stage, 'A', Duration::ZERO).await;
        let other = Redis::with_inbox(stage, 'B', Duration::ZERO).await;
        story(one, other).await;
    });
}

/// The different flags that the databases show.
async fn all_flags(redis: &mut Redis) -> Vec<String> {
    let mut all = Vec::new();
    for db in REDIS_DATABASES {
        redis.ask(&format!("SELECT {db}")).await;
        let reply = redis.ask("CONFIG GET notify-keyspace-events").await;
        all.push(reply.split(' ').nth(4).unwrap_or_default().to_owned());
    }
    all.dedup();
    all
}

#[test]
fn flags_that_are_set_in_one_database_hold_in_all_and_add_no_key() {
    play(async |mut admin, mut application| {
        assert_eq!(admin.ask("CONFIG SET notify-keyspace-events Ex").await, "+OK");
        assert_eq!(all_flags(&mut application).await, ["xE"]);
        assert!(!application.ask("INFO keyspace").await.contains("db"));

        let mut listener = admin.another();
        listener.ask("SUBSCRIBE __keyevent@31__:expired").await;
        assert_eq!(application.ask("SET timer due PX 500").await, "+OK");
        sleep(LONG).await;
        assert!(listener.ask("PING").await.contains("__keyevent@31__:expired $5 timer"));

        assert_eq!(admin.ask("CONFIG SET notify-keyspace-events \"\"").await, "+OK");
        assert_eq!(all_flags(&mut application).await, [""]);
    });
}

#[test]
fn two_servers_that_set_flags_at_once_leave_all_databases_alike() {
    play(async |mut one, mut other| {
        other.ask("SELECT 5").await;
        for _ in 0..5 {
            let replies = join!(
                one.ask("CONFIG SET notify-keyspace-events Ex"),
                other.ask("CONFIG SET notify-keyspace-events Kg")
            );
            assert_eq!(replies, ("+OK".into(), "+OK".into()));
            assert_eq!(all_flags(&mut one.another()).await.len(), 1);
        }
    });
}
