//! A server knows how many registers each database has and where they lie, without reading them.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs::Client;
use dkvs_storage::{Batch, Durability, Keyspace, Start, Store};
use tokio::time::sleep;

use crate::browsing::listings_stories::{keys, list, set_all};
use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::play;
use crate::helpers::stage::{A_MOMENT, Stage, layout};

/// Fills databases 1 and 15. The first needs two pages of a scan.
async fn fill(client: &Client) {
    set_all(client, 1, &keys(300)).await;
    set_all(client, 1, &keys(5)).await;
    set_all(client, 15, &keys(3)).await;
    client.register(1, "").delete().await.unwrap();
    sleep(A_MOMENT).await;
}

/// Checks the counts and the listing of an empty database while no register can be read.
async fn assert_known(stage: &Stage) {
    "ABCD".chars().for_each(|server| stage.disk(server).hold(Some(Keyspace::Registers)));
    let client = stage.register_client();
    assert_eq!(list(&client, 3, 20).await.0, BTreeSet::new());
    let info = Redis::start(&client).await.ask("INFO keyspace").await;
    let counts: Vec<_> = info.split([' ', ',']).filter(|field| field.starts_with("db")).collect();
    assert_eq!(counts, ["db101:keys=300", "db115:keys=4"]);
    "ABCD".chars().for_each(|server| stage.disk(server).hold(None));
    assert_eq!(list(&client, 1, 1_000).await.0.len(), 300);
    assert_eq!(list(&client, 15, 1_000).await.0, keys(3));
}

/// Stops each server cleanly, commits `edit` to its disk, and starts it.
async fn restart_cleanly(stage: &Stage, edit: Batch, held: Option<Keyspace>) {
    for server in "ABC".chars() {
        stage.server(server).stop(A_MOMENT).await.unwrap();
        let disk = stage.disk(server).copy().await;
        disk.commit(edit.clone(), Durability::Fsync).await.unwrap();
        stage.start_as(server, disk, Start::Clean).await;
        stage.disk(server).hold(held);
        sleep(10 * A_MOMENT).await;
    }
}

#[test]
fn info_reads_no_register() {
    play(layout(3, "ABCD"), async |stage, client| {
        fill(&client).await;
        assert_known(stage).await;
    });
}

#[test]
fn a_clean_stop_saves_the_census() {
    play(layout(3, "ABC"), async |stage, client| {
        fill(&client).await;
        restart_cleanly(stage, Batch::new(), Some(Keyspace::Registers)).await;
        assert_known(stage).await;
    });
}

#[test]
fn a_corrupt_census_is_taken_again() {
    play(layout(3, "ABC"), async |stage, client| {
        fill(&client).await;
        let mut edit = Batch::new();
        edit.put(Keyspace::Meta, Bytes::from("register-census"), Bytes::from("junk"));
        restart_cleanly(stage, edit, None).await;
        assert_known(stage).await;
    });
}

#[test]
fn the_census_is_taken_again_after_a_crash() {
    play(layout(3, "ABC"), async |stage, client| {
        set_all(&client, 1, &keys(5)).await;
        restart_cleanly(stage, Batch::new(), None).await;
        fill(&client).await;
        for server in "ABC".chars() {
            stage.restart(server).await;
        }
        assert_known(stage).await;
    });
}
