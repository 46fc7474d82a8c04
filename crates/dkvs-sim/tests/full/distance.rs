//! A client among three servers, of which the last is far away, or stalls.

use std::time::Duration;

use anyhow::Result;
use dkvs::Client;
use dkvs_sim::fleet::{Fleet, name, run};
use dkvs_testkit::network::Link;
use tokio::time::{Instant, sleep};

const ROUND_TRIP: Duration = Duration::from_millis(120);
const SECOND: Duration = Duration::from_secs(1);
const KEYS: usize = 100;

/// A front end prefers to read from its own server and the next one. For this one, that is the last server.
const READER: u16 = 1;

/// Runs an operation on each key in turn, and returns their times.
async fn times<A, E, F: IntoFuture<Output = Result<A, E>>>(
    act: impl Fn(String) -> F,
) -> Result<Vec<Duration>, E> {
    let mut times = Vec::new();
    for key in 0..KEYS {
        let began = Instant::now();
        act(format!("key-{key}")).await?;
        times.push(began.elapsed());
    }
    Ok(times)
}

fn slow(times: &[Duration]) -> usize {
    times.iter().filter(|&&time| time >= ROUND_TRIP).count()
}

async fn read(client: &Client, key: String, is_register: bool) -> Result<()> {
    if is_register {
        client.register(1, key).get().await?;
    } else {
        client.get(key).await?;
    }
    Ok(())
}

/// Whether some gets ask the last server.
async fn asks_last(client: &Client) -> Result<bool> {
    let mut asks = false;
    for key in 0..KEYS {
        asks |= client.get(format!("key-{key}")).await?.answered().contains(&name(2));
    }
    Ok(asks)
}

fn set_last(fleet: &Fleet, link: Link) {
    fleet.divide(|server| server == 2, link);
}

#[test]
fn gets_and_puts_avoid_a_far_owner_until_it_is_near_again() -> Result<()> {
    run(3, async |fleet| {
        let client = fleet.client(READER);
        set_last(fleet, Link::Slow(ROUND_TRIP / 2));
        let first = times(|key| client.put(key, "1")).await?;
        assert!((1..=3).contains(&slow(&first)), "{first:?}");
        sleep(60 * SECOND).await;
        assert_eq!(slow(&times(|key| client.put(key, "2")).await?), 0);
        for is_register in [false, true] {
            let times = times(|key| read(client, key, is_register)).await?;
            assert!(times.iter().all(|&time| time < ROUND_TRIP / 10), "{times:?}");
        }
        set_last(fleet, Link::Whole);
        sleep(60 * SECOND).await;
        assert!(asks_last(client).await?);
        Ok(())
    })
}

#[test]
fn a_record_is_sent_to_a_far_owner_once() -> Result<()> {
    run(3, async |fleet| {
        let client = fleet.client(0);
        let bytes_of_put = async || {
            let mut bytes = 0;
            // The first rounds measure the round trips.
            for _ in 0..3 {
                let before = fleet.network.sent().bytes;
                times(|key| client.put(key, vec![0; 500]).prefer_local()).await?;
                sleep(SECOND).await;
                bytes = fleet.network.sent().bytes - before;
            }
            anyhow::Ok(bytes / KEYS)
        };
        let near = bytes_of_put().await?;
        set_last(fleet, Link::Slow(ROUND_TRIP / 2));
        let far = bytes_of_put().await?;
        assert!(far < near * 5 / 4, "{far} bytes in place of {near}");
        Ok(())
    })
}

#[test]
fn a_far_proposer_has_time_to_prepare_a_change() -> Result<()> {
    run(3, async |fleet| {
        // The way there and a prepare take longer than a near server may be silent.
        let round_trip = Duration::from_millis(150);
        set_last(fleet, Link::Slow(round_trip / 2));
        let add = |key| async { fleet.client(0).register(1, key).add(1).await };
        let times = times(add).await?;
        assert!(times[KEYS / 2..].iter().all(|&time| time < round_trip * 4), "{times:?}");
        Ok(())
    })
}

#[test]
fn a_read_asks_one_more_owner_if_one_stalls() -> Result<()> {
    for is_register in [false, true] {
        run(3, async |fleet| {
            let client = fleet.client(READER);
            times(|key| read(client, key, is_register)).await?;
            set_last(fleet, Link::Cut);
            let times = times(|key| read(client, key, is_register)).await?;
            let hedged = times.iter().filter(|&&time| time > times[KEYS - 1]).count();
            assert!((1..=KEYS / 20).contains(&hedged), "{times:?}");
            assert!(times.iter().all(|&time| time < Duration::from_millis(10)), "{times:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_client_that_has_made_few_reads_has_no_budget_for_a_hedge() -> Result<()> {
    run(3, async |fleet| {
        set_last(fleet, Link::Cut);
        let times = times(|key| fleet.client(READER).get(key)).await?;
        assert_eq!(slow(&times[..19]), 1, "{times:?}");
        Ok(())
    })
}
