//! Locks that queue.

use std::cell::RefCell;

use anyhow::Result;
use dkvs::register::RegisterError;
use dkvs_sim::fleet::run;
use dkvs_testkit::network::Link;
use futures::future::try_join_all;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::{MOMENT, SECOND, next, stays_quiet};

#[test]
fn contenders_get_the_lock_in_the_order_of_their_arrival() -> Result<()> {
    run(3, async |fleet| {
        let grants = RefCell::new(Vec::new());
        let contend = async |number: u16| {
            sleep(MOMENT * number.into()).await;
            for _ in 0..2 {
                let guard = fleet.client(number % 3).register(1, "lock").lock().await?;
                grants.borrow_mut().push((number, guard.token(), Instant::now()));
                sleep(SECOND).await;
                guard.release().await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..50).map(contend)).await?;
        for pair in grants.take().windows(2) {
            let ((first, token, from), (second, next_token, until)) = (pair[0], pair[1]);
            assert!(second == (first + 1) % 50 && token < next_token, "{pair:?}");
            assert!((SECOND..SECOND + MOMENT).contains(&(until - from)), "{pair:?}");
        }
        Ok(())
    })
}

#[test]
fn a_leader_stays_until_it_is_cut_off_and_learns_that_before_the_next_one_leads() -> Result<()> {
    run(3, async |fleet| {
        let seat = |server| fleet.client(server).register(1, "leader");
        let first = seat(0).lock().label("first").await?;
        let second = spawn_local(seat(1).lock().label("second").into_future());
        let leaders = &mut seat(2).watch_holder();
        assert_eq!(next(leaders, SECOND).await?.as_deref(), Some("first"));
        stays_quiet(leaders, 60 * SECOND).await?;
        assert!(!first.is_lost());
        fleet.divide(|server| server == 0, Link::Cut);
        timeout(8 * SECOND, first.lost()).await?;
        sleep(SECOND).await;
        assert!(!second.is_finished());
        let second = timeout(3 * SECOND, second).await???;
        assert!(second.token() > first.token());
        sleep(SECOND).await;
        assert_eq!(next(leaders, MOMENT).await?.as_deref(), Some("second"));
        fleet.divide(|server| server == 0, Link::Whole);
        sleep(5 * SECOND).await;
        assert!(matches!(first.release().await, Err(RegisterError::Conflict { .. })));
        Ok(second.release().await?)
    })
}

#[test]
fn those_who_give_up_hold_up_nobody() -> Result<()> {
    run(3, async |fleet| {
        let register = fleet.client(0).register(1, "lock");
        let guard = register.lock().await?;
        assert!(matches!(register.lock().if_free().await, Err(RegisterError::Conflict { .. })));
        assert!(timeout(SECOND, register.lock()).await.is_err());
        assert!(register.lock().until(sleep(SECOND)).await?.is_none());
        drop(guard);
        timeout(MOMENT, register.lock()).await??.release().await?;
        assert!(register.get().await?.is_none());
        Ok(())
    })
}

#[test]
fn a_holder_learns_that_its_lock_was_overwritten_and_leaves_the_value() -> Result<()> {
    run(3, async |fleet| {
        let register = fleet.client(0).register(1, "lock");
        let guard = register.lock().await?;
        register.set("data").await?;
        timeout(4 * SECOND, guard.lost()).await?;
        assert!(guard.release().await.is_err());
        assert!(register.lock().await.unwrap_err().to_string().contains("no lock"));
        assert!(register.get().await?.is_some_and(|found| found.value == "data"));
        Ok(())
    })
}
