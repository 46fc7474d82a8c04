//! A get makes the owners agree before it answers.

use bytes::Bytes;
use dkvs_testkit::Plan;
use dkvs_testkit::simulated::simulate;

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_value_that_reached_one_server_only_is_on_two_after_a_get_with_r_2() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let [only, other_a, other_b] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(other_a);
    cluster.kill(other_b);
    client.put("k", "v").w(1).await.unwrap();
    let record = cluster.stored(only, "k").await;
    // The coordinator must send no more copies of the put. A crash makes it forget them.
    cluster.kill(only);
    for server in [only, other_a] {
        cluster.restart(server).await;
    }
    assert!(cluster.stored(other_a, "k").await.siblings().is_empty(), "it reached one server only");

    let got = client.get("k").r(2).await.unwrap();
    assert_eq!(got.value(), Ok(Some(&Bytes::from_static(b"v"))));
    assert_eq!(cluster.stored(other_a, "k").await, record, "the repair was waited for");
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn differing_replicas_are_merged_and_the_merge_is_written_back() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let [first, second, third] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(third);
    for (up, down, value) in [(first, second, "one"), (second, first, "two")] {
        cluster.kill(down);
        client.put("k", value).w(1).await.unwrap();
        cluster.kill(up);
        cluster.restart(down).await;
        cluster.restart(up).await;
    }
    let got = client.get("k").r(2).await.unwrap();
    assert_eq!(got.siblings().len(), 2, "neither knew of the other: {got:?}");
    assert_eq!(cluster.stored(first, "k").await, cluster.stored(second, "k").await);
    client.put("k", "resolved").context(got.context()).await.unwrap();
    let got = client.get("k").r(2).await.unwrap();
    assert_eq!(got.value(), Ok(Some(&Bytes::from_static(b"resolved"))));
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_get_of_all_owners_repairs_one_that_missed_a_write_and_is_kept_no_hint() {
    let mut cluster = simulate(Plan { hint_bytes_max: 0, ..Plan::of(3) }).await;
    let client = cluster.client().await;
    let [first, second, late] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(late);
    client.put("k", "v").w(2).await.unwrap();
    // The coordinators must send no more copies to the third owner. A crash makes them forget.
    for server in [first, second] {
        cluster.kill(server);
        cluster.restart(server).await;
    }
    cluster.restart(late).await;
    assert!(cluster.stored(late, "k").await.siblings().is_empty(), "it missed the write");
    let got = client.get("k").r(3).await.unwrap();
    assert_eq!(got.value(), Ok(Some(&Bytes::from_static(b"v"))));
    assert_eq!(cluster.stored(late, "k").await, cluster.stored(first, "k").await);
}
