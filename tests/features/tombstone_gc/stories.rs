//! Deleted keys leave all disks when no older value can come back, and not before.

use std::time::Duration;

use dkvs::Client;
use dkvs_storage::Keyspace;
use dkvs_testkit::background::reaping::{ROUND, count, reaped, reaping, value};
use dkvs_testkit::many::{client, delete_all, key, put_all};
use dkvs_testkit::simulated::{SimCluster, simulate};
use dkvs_testkit::{Plan, eventually};
use tokio::time::Instant;

async fn forgotten(cluster: &SimCluster, client: &Client) -> u64 {
    let mut sum = 0;
    for server in cluster.servers() {
        sum += client.status(server).await.unwrap().reaped;
    }
    sum
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn deleted_keys_go_from_all_disks_and_stay_gone() {
    let mut cluster = simulate(reaping(5)).await;
    let client = client(&cluster).await;
    put_all(&client, 0..300, "v").await;
    delete_all(&client, 100..300).await;
    reaped(&cluster, 100).await;
    assert_eq!(forgotten(&cluster, &client).await, 3 * 200);
    for server in cluster.servers() {
        let status = client.status(server).await.unwrap();
        assert_eq!(status.tombstones, 0, "the totals are kept right");
    }
    for server in cluster.servers() {
        cluster.kill(server);
        cluster.restart(server).await;
    }
    assert_eq!(value(&client, &key(100)).await, None);
    assert_eq!(value(&client, &key(99)).await.unwrap(), "v 99");
    put_all(&client, 150..160, "anew").await;
    assert_eq!(value(&client, &key(155)).await.unwrap(), "anew 155");
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn an_owner_that_lost_its_disk_after_the_delete_does_not_keep_anything_from_being_forgotten() {
    let mut cluster = simulate(reaping(3)).await;
    let client = client(&cluster).await;
    let lost = cluster.servers()[0];
    put_all(&client, 0..100, "v").await;
    delete_all(&client, 0..50).await;
    cluster.kill(lost);
    cluster.restart_wiped(lost).await;
    reaped(&cluster, 50).await;
    assert_eq!(value(&client, &key(0)).await, None);
    assert_eq!(value(&client, &key(50)).await.unwrap(), "v 50");
}

/// At every moment of a round, a client writes one of the keys again.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_key_that_is_written_anew_meanwhile_stays() {
    let cluster = simulate(reaping(3)).await;
    let client = client(&cluster).await;
    put_all(&client, 0..400, "v").await;
    delete_all(&client, 0..400).await;
    let began = Instant::now();
    for number in 0..200 {
        put_all(&client, number..number + 1, "anew").await;
        tokio::time::sleep_until(began + ROUND.mul_f64(1.5) * u32::try_from(number).unwrap() / 200).await;
    }
    reaped(&cluster, 200).await;
    for number in 0..200 {
        assert_eq!(value(&client, &key(number)).await.unwrap(), format!("anew {number}"));
    }
}

/// A pair given at a start would come back at the next start.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_deleted_key_that_was_given_at_a_start_is_not_forgotten() {
    let initial = vec![("given".into(), "v".into())];
    let mut cluster = simulate(Plan { initial, ..reaping(3) }).await;
    let client = client(&cluster).await;
    put_all(&client, 0..10, "v").await;
    client.delete("given").w(3).await.unwrap();
    // These deletes are in the same round, or in an earlier one.
    delete_all(&client, 0..10).await;
    eventually("all others to be forgotten", async || {
        (count(&cluster, Keyspace::Records) == 3).then_some(())
    })
    .await;
    for server in cluster.servers() {
        cluster.kill(server);
        cluster.restart(server).await;
    }
    assert_eq!(value(&client, "given").await, None);
}

/// The value's bytes are freed some time after the expiry. The rest is removed like a deleted key.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_value_that_has_expired_is_forgotten_as_well() {
    let scrub_pause = Some(Duration::from_millis(20));
    let cluster = simulate(Plan { scrub_pause, ..reaping(3) }).await;
    let client = client(&cluster).await;
    client.put("short", "v").ttl(Duration::from_secs(3_600)).w(3).await.unwrap();
    client.put("long", "v").w(3).await.unwrap();
    cluster.advance_clocks(2 * 3_600_000);
    reaped(&cluster, 1).await;
    assert_eq!(value(&client, "short").await, None);
}

/// This data directory has no list of its deleted keys, like those of an earlier release.
#[tokio::test(flavor = "local", start_paused = true)]
async fn tombstones_of_an_earlier_release_are_found_and_forgotten() {
    let scrub_pause = Some(Duration::from_millis(20));
    let mut cluster = simulate(Plan { scrub_pause, ..reaping(3) }).await;
    let client = client(&cluster).await;
    put_all(&client, 0..20, "v").await;
    delete_all(&client, 0..10).await;
    for server in cluster.servers() {
        cluster.kill(server);
        cluster.clear(server, Keyspace::Tombstones).await;
        cluster.restart(server).await;
    }
    reaped(&cluster, 10).await;
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn deleted_keys_do_not_return_from_an_old_copy_of_a_disk() {
    let mut cluster = simulate(reaping(3)).await;
    let client = client(&cluster).await;
    let [first, second, restored] = cluster.servers()[..] else { panic!("three servers") };
    put_all(&client, 0..10, "v").await;
    eventually("all owners to have all keys", async || cluster.is_converged(10).then_some(())).await;
    cluster.kill(restored);
    let backup = cluster.backup(restored);
    cluster.restart(restored).await;
    delete_all(&client, 0..10).await;
    reaped(&cluster, 0).await;

    cluster.kill(restored);
    cluster.restart_with(restored, backup).await;
    eventually("the server to notice that its data is old", async || {
        let failed = client.get(key(0)).r(3).await.err()?.to_string();
        failed.contains("its data is an older copy").then_some(())
    })
    .await;
    assert_eq!(value(&client, &key(0)).await, None);
    for server in [first, second] {
        assert_eq!(cluster.entries(server, Keyspace::Records).len(), 0);
    }

    cluster.kill(restored);
    cluster.restart_wiped(restored).await;
    put_all(&client, 0..10, "anew").await;
    eventually("the server to be filled", async || cluster.is_converged(10).then_some(())).await;
}
