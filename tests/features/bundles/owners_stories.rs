//! Servers count, repair and move a bundle like any register, and keep it out of the other databases.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs::Client;
use dkvs_cluster::ServerConfig;
use dkvs_metrics::Source;
use dkvs_storage::Keyspace;
use tokio::time::sleep;

use crate::browsing::listings_stories::{list, set_all};
use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::play;
use crate::helpers::stage::{A_MOMENT, LONG, layout, play_with};

/// Gives a bundle a string, and a list of 48 kB.
async fn fill(client: &Client, db: u8) -> Redis {
    let mut redis = Redis::start(client).await;
    let push = format!("RPUSH list{}", format!(" {:096}", 0).repeat(500));
    assert_eq!(
        redis.ask_each(&[format!("SELECT {db}"), "SET k v".into(), push]).await,
        ["+OK", "+OK", ":500"]
    );
    redis
}

async fn assert_filled(client: &Client) {
    let commands = ["SELECT 16", "EXISTS k", "LPOS list none", "LLEN list"].map(String::from);
    assert_eq!(Redis::start(client).await.ask_each(&commands).await, ["+OK", ":1", "$-1", ":500"]);
}

async fn counts(redis: &mut Redis) -> Vec<String> {
    let info = redis.ask("INFO keyspace").await;
    info.split([' ', ',']).filter(|field| field.starts_with("db")).map(String::from).collect()
}

#[test]
fn counts_and_listings_tell_bundles_from_database_15_also_after_a_crash() {
    play(layout(3, "ABCD"), async |stage, client| {
        // This key is in the partition of the first bundle.
        let neighbor = BTreeSet::from([Bytes::from("16")]);
        set_all(&client, 15, &neighbor).await;
        fill(&client, 16).await;
        let mut redis = fill(&client, 31).await;
        for server in "ABCD".chars() {
            stage.restart(server).await;
            sleep(10 * A_MOMENT).await;
            assert_eq!(list(&client, 15, 1).await.0, neighbor);
            assert_eq!(counts(&mut redis).await, ["db16:keys=2", "db31:keys=2", "db115:keys=1"]);
        }
        assert_eq!(redis.ask("FLUSHDB").await, "+OK");
        assert_eq!(counts(&mut redis).await, ["db16:keys=2", "db115:keys=1"]);
    });
}

#[test]
fn anti_entropy_brings_a_bundle_to_an_owner_that_has_missed_it() {
    play(layout(3, "ABC"), async |stage, client| {
        stage.kill('C');
        fill(&client, 16).await;
        sleep(LONG).await;
        stage.restart('C').await;
        sleep(LONG).await;
        assert!(stage.disk('C').entries(Keyspace::Pages).len() > 40);
    });
}

#[test]
fn a_bundle_moves_to_new_owners_with_its_collections() {
    play(layout(2, "AB"), async |stage, client| {
        fill(&client, 16).await;
        stage.change(layout(2, "CD")).await;
        assert_filled(&client).await;
    });
}

#[test]
fn a_bundle_that_is_nearly_full_is_named_with_its_cure() {
    let small = |config: &mut ServerConfig| config.page_limits.collection_len_max = 56 << 10;
    play_with(layout(3, "ABC"), small, async |stage| {
        let mut redis = fill(&stage.register_client(), 16).await;
        sleep(30 * A_MOMENT).await;
        let reason = stage.server('A').metrics().health().unwrap().reason;
        assert!(reason.contains("database 16") && reason.contains("largest --db 16"), "{reason}");
        assert_eq!(redis.ask("DEL list").await, ":1");
        sleep(30 * A_MOMENT).await;
        assert_eq!(stage.health('A'), "ok");
    });
}
