//! A subscriber that misses a message is disconnected, and no other is.

use std::time::Duration;

use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::helpers::redis_stage::{Redis, give_inbox};
use crate::helpers::stage::{A_MOMENT, layout, play_with};

const A_WHILE: Duration = Duration::from_secs(3);

async fn listener(front_end: &Redis, command: &str) -> Redis {
    let mut redis = front_end.another();
    let confirmation = redis.ask(command).await;
    assert!(confirmation.ends_with(":1"), "{confirmation}");
    redis
}

#[test]
fn messages_that_do_not_reach_a_server_disconnect_their_subscribers_there() {
    // So many channels are remembered only by the prefixes that they share.
    for channels in [1, 100] {
        play_with(layout(3, "ABC"), give_inbox, async |stage| {
            sleep(A_WHILE).await;
            let mut publisher = Redis::with_inbox(stage, 'A', Duration::ZERO).await;
            let far = Redis::with_inbox(stage, 'B', Duration::ZERO).await;
            let _by_name = listener(&far, "SUBSCRIBE news:0").await;
            let _by_pattern = listener(&far, "PSUBSCRIBE n*").await;
            let _unconcerned = listener(&far, "SUBSCRIBE weather").await;

            stage.link('a', "B", Link::Cut);
            publisher
                .ask_each(&Vec::from_iter((0..channels).map(|n| format!("PUBLISH news:{n} lost"))))
                .await;
            publisher.ask("PUBLISH traffic lost").await;
            sleep(A_WHILE).await;
            let _late = listener(&far, "SUBSCRIBE news:0:late").await;
            stage.link('a', "B", Link::Whole);
            sleep(A_WHILE).await;

            let left = publisher.ask("PUBSUB CHANNELS").await;
            assert_eq!(left, "*2 $11 news:0:late $7 weather", "{channels}");
            assert_eq!(publisher.ask("PUBSUB NUMPAT").await, ":0");
        });
    }
}

#[test]
fn a_subscription_that_a_cut_off_server_may_have_filtered_out_is_disconnected() {
    for is_published in [true, false] {
        play_with(layout(3, "ABC"), give_inbox, async |stage| {
            sleep(A_WHILE).await;
            let mut publisher = Redis::with_inbox(stage, 'A', Duration::ZERO).await;
            let far = Redis::with_inbox(stage, 'B', Duration::ZERO).await;
            let _earlier = listener(&far, "SUBSCRIBE weather").await;
            sleep(A_WHILE).await;
            assert_eq!(publisher.ask("PUBLISH news unwanted").await, ":0");
            sleep(A_MOMENT).await;

            stage.link('b', "A", Link::Cut);
            let _unannounced = listener(&far, "SUBSCRIBE news").await;
            if is_published {
                assert_eq!(publisher.ask("PUBLISH news filtered").await, ":0");
            }
            stage.link('b', "A", Link::Whole);
            sleep(A_WHILE).await;

            let left = if is_published { "*1 $7 weather" } else { "*2 $4 news $7 weather" };
            assert_eq!(publisher.ask("PUBSUB CHANNELS").await, left);
        });
    }
}

#[test]
fn a_pattern_that_takes_too_long_to_match_disconnects_its_subscriber() {
    play_with(layout(1, "A"), give_inbox, async |stage| {
        sleep(A_WHILE).await;
        let mut publisher = Redis::with_inbox(stage, 'A', Duration::ZERO).await;
        let _slow = listener(&publisher, &format!("PSUBSCRIBE *{}b", "a".repeat(500))).await;
        let _quick = listener(&publisher, "PSUBSCRIBE a*").await;
        assert_eq!(publisher.ask(&format!("PUBLISH {}b x", "a".repeat(1_000))).await, ":1");
        sleep(A_MOMENT).await;
        assert_eq!(publisher.ask("PUBSUB NUMPAT").await, ":1");
    });
}
