//! Two datacenters of three servers, 80 ms apart: 0 to 2 in `eu`, and 3 to 5 in `us`.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dkvs::cluster::Layout;
use dkvs::{Client, Error};
use dkvs_sim::fleet::{Fleet, ROUND_TRIP, name, run_in};
use dkvs_testkit::network::Link;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

pub(crate) const SITES: [&str; 6] = ["eu", "eu", "eu", "us", "us", "us"];
pub(crate) const EU: u16 = 0;
pub(crate) const US: u16 = 3;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const FAR: Link = Link::Far(Duration::from_millis(40));
pub(crate) const VALUE_LEN: usize = 1_000;

/// The hashes of a Merkle tree take up to 2 MB, however few keys there are.
pub(crate) const KEYS: usize = 10_000;

pub(crate) fn run(story: impl AsyncFnOnce(&mut Fleet) -> Result<()>) -> Result<()> {
    run_in(&SITES, 6, story)
}

/// Whether a time is that of a request which stays in its datacenter.
pub(crate) fn is_near(time: Duration) -> bool {
    time < ROUND_TRIP / 4
}

pub(crate) async fn timed<A, E>(work: impl IntoFuture<Output = Result<A, E>>) -> Result<Duration, E> {
    let began = Instant::now();
    work.await.map(|_| began.elapsed())
}

pub(crate) async fn value(client: &Client, key: &'static str) -> Result<Option<Bytes>> {
    Ok(client.get(key).await?.value()?.cloned())
}

/// Writes the keys with these numbers.
pub(crate) async fn load(client: &Client, keys: Range<usize>) -> Result<()> {
    let put = |key| client.put(format!("key:{key:08}"), vec![7; VALUE_LEN]).into_future();
    Ok(stream::iter(keys).map(put).buffer_unordered(16).map_ok(drop).try_collect().await?)
}

/// Waits until each of these servers has so many keys.
pub(crate) async fn until_keys(fleet: &Fleet, servers: Range<u16>, keys: u64) -> Result<()> {
    let start = Instant::now();
    for server in servers {
        while let has = fleet.client(server).status(&name(server)).await?.keys
            && has != keys
        {
            ensure!(start.elapsed() < 120 * SECOND, "server {server} has {has} of {keys} keys");
            sleep(SECOND / 10).await;
        }
    }
    Ok(())
}

pub(crate) async fn restart(fleet: &mut Fleet, servers: Range<u16>) -> Result<()> {
    for server in servers {
        let disk = fleet.kill(server).await;
        fleet.start(server, disk).await?;
    }
    Ok(())
}

/// The bytes that cross for each byte of the values, until `us` has `keys` keys and anti-entropy has run.
pub(crate) async fn crossings(
    fleet: &Fleet,
    keys: usize,
    work: impl Future<Output = Result<()>>,
) -> Result<f64> {
    let before = fleet.network.far_bytes();
    work.await?;
    until_keys(fleet, US..US + 3, keys as u64).await?;
    sleep(20 * SECOND).await;
    Ok((fleet.network.far_bytes() - before) as f64 / (keys * VALUE_LEN) as f64)
}

/// The most that `us` may be behind a server of `eu`.
pub(crate) async fn lag(fleet: &Fleet) -> Result<Duration> {
    let (ring, reports) = fleet.client(EU).health(SECOND).await;
    let mut most = Duration::ZERO;
    for server in EU..US {
        let index = ring.servers().position(&name(server)).expect("it is a member");
        let lags = &reports[index.as_usize()].lags;
        ensure!(!lags.is_empty(), "server {server} tells no lag");
        most = most.max(Duration::from_millis(lags[0].lag_ms));
    }
    Ok(most)
}

pub(crate) async fn until_settled(client: &Client) -> Result<()> {
    let start = Instant::now();
    while client.cluster().await?.view.new.is_some() {
        ensure!(start.elapsed() < 120 * SECOND, "the change does not end");
        sleep(SECOND / 4).await;
    }
    Ok(())
}

pub(crate) async fn change(fleet: &Fleet, goal: impl Fn(&Layout) -> Result<Layout, Error>) -> Result<()> {
    let (client, view) = (fleet.client(EU), fleet.client(EU).cluster().await?.view);
    client.change(view.epoch, Some(goal(&view.old)?), &BTreeSet::new()).await?;
    until_settled(client).await
}
