//! A subscriber learns of the messages that a killed server has taken with it.

use dkvs_tests::eventually;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;

#[tokio::test]
async fn a_frozen_server_disconnects_its_subscribers_if_a_publisher_was_killed_meanwhile() {
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "redis_master_name = \"main\"");
    let front_ends = fleet.configure_redis();
    fleet.start(&fleet.all());
    eventually("the subscriber's server to know the publisher's", async || {
        let known = RawClient::connect(front_ends[1]).await.ask("SENTINEL SENTINELS main").await;
        known.contains(&format!("port, {}", front_ends[0].port())).then_some(())
    })
    .await;
    let mut subscriber = RawClient::connect(front_ends[1]).await;
    assert_eq!(subscriber.ask("SUBSCRIBE prices").await, "[subscribe, prices, 1]");
    let mut publisher = RawClient::connect(front_ends[0]).await;
    eventually("pub/sub to begin", async || {
        let count = RawClient::connect(front_ends[0]).await.ask("PUBLISH prices first").await;
        (count == "1").then_some(())
    })
    .await;

    fleet.pause(1);
    for _ in 0..3 {
        assert_eq!(publisher.ask("PUBLISH prices lost").await, "0");
    }
    fleet.kill(&[0]);
    fleet.signal(1, "CONT");

    while subscriber.line().await.is_some() {}
}
