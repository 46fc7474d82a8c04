//! Front ends that contend for a bundle.

use std::time::Duration;

use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::redis_stage::Redis;
use crate::register_stage::play;
use crate::stage::{CLIENT, layout};

#[test]
fn a_step_that_outlasts_each_reservation_fails_and_frees_its_bundle() {
    play(layout(3, "ABC"), async |stage, client| {
        // Otherwise a worker that was started for the first run would end the second at once.
        stage.link(CLIENT, "ABC", Link::Far(Duration::from_millis(20)));
        let mut rival = Redis::start(&client).await;
        rival.ask("SELECT 16").await;
        let mut slow = Redis::with_work_time(&client, Duration::from_secs(3)).await;
        slow.ask("SELECT 16").await;
        let writes = async {
            for _ in 0..100 {
                rival.ask("INCR other").await;
                sleep(Duration::from_millis(200)).await;
            }
        };
        let (reply, ()) = tokio::join!(slow.ask("EVAL \"return redis.call('incr','n')\" 0"), writes);
        assert!(reply.starts_with("-TRYAGAIN nothing was done"), "{reply}");
        assert_eq!(slow.ask("EXISTS n").await, ":0");
    });
}
