//! A server on a disk that is not its own: an empty one takes its place again, and an old one brings nothing back.

use std::collections::BTreeSet;
use std::time::Duration;

use dkvs::cluster::MemberState;
use dkvs::{Client, ServerIndex};
use dkvs_storage::Keyspace;
use dkvs_testkit::many::{client, delete_all, key, put_all};
use dkvs_testkit::simulated::{SimCluster, simulate};
use dkvs_testkit::{PATIENCE, Plan, eventually, eventually_within};
use tokio::time::Instant;

const KEYS: usize = 30;

/// Servers that have all keys.
async fn filled(plan: Plan) -> (SimCluster, Client) {
    let cluster = simulate(plan).await;
    let client = cluster.client().await;
    let copies = cluster.servers().len().min(3);
    for number in 0..KEYS {
        client.put(key(number), "old").w(copies).await.unwrap();
    }
    (cluster, client)
}

/// Starts a server again with an empty disk.
async fn empty(cluster: &mut SimCluster, server: ServerIndex) {
    cluster.kill(server);
    cluster.restart_wiped(server).await;
}

async fn serves_nobody(cluster: &SimCluster, server: ServerIndex) {
    eventually("the server to serve nobody", async || (!cluster.standing(server).await.1).then_some(()))
        .await;
}

/// Waits until the hints and the records of all servers, counted together, meet a condition.
async fn stores_reach(cluster: &SimCluster, what: &str, is_met: impl Fn(usize, usize) -> bool) {
    let start = Instant::now();
    let counts = |keyspace| -> Vec<usize> {
        cluster.servers().into_iter().map(|server| cluster.entries(server, keyspace).len()).collect()
    };
    eventually_within(4 * PATIENCE, what, async || {
        let (hints, records) = (counts(Keyspace::Hints), counts(Keyspace::Records));
        let is_met = is_met(hints.iter().sum(), records.iter().sum());
        let is_in_time = is_met || start.elapsed() < PATIENCE;
        assert!(
            is_in_time,
            "waited in vain for {what}: the servers have {hints:?} hints, {records:?} records"
        );
        is_met.then_some(())
    })
    .await;
}

/// The command `cluster replace --lost X X`.
async fn replace(cluster: &SimCluster, client: &Client, server: ServerIndex) -> u64 {
    let view = client.cluster().await.unwrap().view;
    let lost = BTreeSet::from([cluster.ring().servers()[server].name.clone()]);
    client.change(view.epoch, Some(view.goal().clone()), &lost).await.unwrap()
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn an_empty_server_takes_its_place_again_and_the_command_for_it_stays_valid() {
    for servers in [2, 3] {
        let (mut cluster, client) = filled(Plan::of(servers)).await;
        let emptied = cluster.servers()[0];
        empty(&mut cluster, emptied).await;
        if servers == 3 {
            // The client still has a channel to the process before.
            put_all(&client, 0..KEYS, "new").await;
        }
        cluster.settle().await;
        eventually("all servers to have all keys", async || cluster.is_converged(KEYS).then_some(())).await;
        assert_eq!(
            replace(&cluster, &client, emptied).await,
            cluster.ring().epoch(),
            "nothing is left to do"
        );
    }
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_disk_that_was_replaced_brings_no_deleted_value_back() {
    let often = Some(Duration::from_millis(50));
    let plan = Plan {
        repair_interval: often,
        reap_interval: often,
        timeout_max: Duration::from_secs(5),
        ..Plan::of(3)
    };
    let (mut cluster, _) = filled(plan).await;
    let (client, unmounted) = (client(&cluster).await, cluster.servers()[2]);
    cluster.kill(unmounted);
    let real_disk = cluster.backup(unmounted);
    cluster.restart_wiped(unmounted).await;
    cluster.settle().await;
    delete_all(&client, 0..KEYS).await;
    eventually("tombstones to be forgotten", async || cluster.is_converged(0).then_some(())).await;

    cluster.kill(unmounted);
    cluster.restart_with(unmounted, real_disk).await;
    serves_nobody(&cluster, unmounted).await;
    for number in 0..KEYS {
        assert_eq!(client.get(key(number)).r(1).await.unwrap().value().unwrap(), None);
    }
    assert_eq!(cluster.entries(unmounted, Keyspace::Records).len(), KEYS, "no server deletes its own data");
    assert_eq!(client.cluster().await.unwrap().members[2].state, MemberState::OtherDisk);
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn an_empty_server_waits_while_another_is_down_and_counts_as_down() {
    let (mut cluster, client) = filled(Plan::of(5)).await;
    let [emptied, down, ..] = cluster.servers()[..] else { panic!("five servers") };
    cluster.kill(down);
    empty(&mut cluster, emptied).await;
    serves_nobody(&cluster, emptied).await;
    for number in 0..KEYS {
        assert_eq!(client.get(key(number)).r(1).await.unwrap().value().unwrap().unwrap(), "old");
        client.put(key(number), "old").w(1).await.unwrap();
    }
    let status = client.cluster().await.unwrap();
    assert_eq!((status.view.epoch, &status.members[0].state), (1, &MemberState::OtherDisk));

    assert_eq!(replace(&cluster, &client, emptied).await, 2);
    cluster.restart(down).await;
    cluster.settle().await;
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn two_empty_servers_are_replaced_by_a_command_each() {
    let (mut cluster, client) = filled(Plan::of(5)).await;
    let emptied = [cluster.servers()[0], cluster.servers()[1]];
    emptied.iter().for_each(|&server| cluster.kill(server));
    for server in emptied {
        cluster.restart_wiped(server).await;
        serves_nobody(&cluster, server).await;
    }
    for server in emptied {
        replace(&cluster, &client, server).await;
    }
    cluster.settle().await;
    for number in 0..KEYS {
        assert_eq!(client.get(key(number)).r(3).await.unwrap().value().unwrap().unwrap(), "old");
    }
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_server_with_a_full_disk_follows_a_change() {
    let (mut cluster, _) = filled(Plan::of(3)).await;
    let [full, emptied, _] = cluster.servers()[..] else { panic!("three servers") };
    cluster.set_free_bytes(full, 2 << 20);
    empty(&mut cluster, emptied).await;
    eventually("the full server to enter the view", async || {
        (cluster.standing(full).await.0.epoch > 1).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn hints_from_a_change_that_was_aborted_make_no_extra_copies() {
    let mut cluster = simulate(Plan::of(5)).await;
    let (client, down) = (client(&cluster).await, cluster.servers()[4]);
    cluster.kill(down);
    let view = client.cluster().await.unwrap().view;
    let heavier = dkvs::cluster::weight(view.goal(), &cluster.ring().servers()[down].name, 256).unwrap();
    let epoch = client.change(view.epoch, Some(heavier), &BTreeSet::new()).await.unwrap();
    // Owners that have not heard of the change yet take puts by the old layout, and keep no hints for the new one.
    for server in cluster.servers().into_iter().filter(|&server| server != down) {
        eventually("a server to enter the change", async || {
            let (view, serves) = cluster.standing(server).await;
            (view.epoch == epoch && serves).then_some(())
        })
        .await;
    }
    put_all(&client, 0..100, "v").await;
    stores_reach(&cluster, "hints for most keys", |hints, _| hints > 90).await;
    client.change(epoch, None, &BTreeSet::new()).await.unwrap();

    cluster.restart(down).await;
    cluster.settle().await;
    stores_reach(&cluster, "three copies of each key", |hints, records| (hints, records) == (0, 300)).await;
}
