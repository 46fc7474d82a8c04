//! What watchers cost, and their limits.

use anyhow::Result;
use dkvs::{Got, Watch};
use dkvs_sim::fleet::{Fleet, run};
use futures::future::try_join_all;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::time::sleep;

use super::{MOMENT, SECOND, last_words, next};

async fn watchers(fleet: &Fleet, keys: impl Iterator<Item = usize>) -> Result<Vec<Watch<Got>>> {
    let mut watches = Vec::from_iter(keys.map(|key| fleet.client(0).watch(key.to_string())));
    try_join_all(watches.iter_mut().map(|watch| next(watch, 5 * SECOND))).await?;
    sleep(5 * SECOND).await;
    Ok(watches)
}

#[test]
fn ten_thousand_idle_watchers_send_as_little_as_one() -> Result<()> {
    let idle = |count| {
        run(3, async |fleet| {
            let _watches = watchers(fleet, 0..count).await?;
            Ok(fleet.idle_traffic().await)
        })
    };
    let (one, many) = (idle(1)?, idle(10_000)?);
    assert!(many[0] < 1.1 * one[0] && many[1] < 1.1 * one[1], "{one:?} and {many:?}");
    Ok(())
}

#[test]
fn a_thousand_watchers_of_one_key_cost_the_owners_as_much_as_one() -> Result<()> {
    let messages = |count| {
        run(3, async |fleet| {
            let mut watches = watchers(fleet, std::iter::repeat_n(0, count)).await?;
            let before = fleet.network.sent().messages;
            for _ in 0..50 {
                fleet.client(1).put("0", "v").await?;
                try_join_all(watches.iter_mut().map(|watch| next(watch, MOMENT))).await?;
            }
            Ok(fleet.network.sent().messages - before)
        })
    };
    let (one, many) = (messages(1)?, messages(1_000)?);
    assert!(many < one + one / 10, "{one} and {many}");
    Ok(())
}

#[test]
fn a_parked_request_does_not_hold_up_the_replay_window_of_its_client() -> Result<()> {
    run(3, async |fleet| {
        let mut watches = watchers(fleet, 0..1).await?;
        let put = |key| fleet.client(0).put(format!("key:{key}"), "v").n(1).into_future();
        stream::iter(0..70_000).map(put).buffer_unordered(128).map_ok(drop).try_collect::<()>().await?;
        fleet.client(1).put("0", "v").await?;
        assert!(next(&mut watches[0], MOMENT).await?.latest().is_some());
        Ok(())
    })
}

#[test]
fn a_client_refuses_watchers_beyond_its_limit() -> Result<()> {
    run(3, async |fleet| {
        let mut watches = Vec::from_iter((0..131_072).map(|_| fleet.client(0).watch("k")));
        assert!(watches.iter_mut().all(|watch| watch.next().now_or_never().is_none()));
        let error = last_words(fleet.client(0).watch("k")).await;
        assert!(error.contains("overloaded"), "{error}");
        watches.pop();
        next(&mut fleet.client(0).watch("k"), SECOND).await.map(drop)
    })
}
