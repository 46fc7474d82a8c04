//! Two datacenters of three servers, 80 ms apart: 0 to 2 in `eu`, and 3 to 5 in `us`.

mod failover;
mod membership;
mod redis;
mod replication;
mod scopes;

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dkvs::Client;
use dkvs_sim::fleet::{Fleet, ROUND_TRIP, name, run_in};
use dkvs_testkit::network::{Link, Port};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

const SITES: [&str; 6] = ["eu", "eu", "eu", "us", "us", "us"];
const EU: u16 = 0;
const US: u16 = 3;

const SECOND: Duration = Duration::from_secs(1);
const FAR: Link = Link::Far(Duration::from_millis(40));
const VALUE_LEN: usize = 1_000;

/// The hashes of a Merkle tree take up to 2 MB, however few keys there are.
const KEYS: usize = 10_000;

fn run(story: impl AsyncFnOnce(&mut Fleet) -> Result<()>) -> Result<()> {
    run_in(&SITES, 6, story)
}

/// Whether a time is that of a request which stays in its datacenter.
fn is_near(time: Duration) -> bool {
    time < ROUND_TRIP / 4
}

async fn timed<A, E>(work: impl IntoFuture<Output = Result<A, E>>) -> Result<Duration, E> {
    let began = Instant::now();
    work.await.map(|_| began.elapsed())
}

async fn value(client: &Client<Port>, key: &'static str) -> Result<Option<Bytes>> {
    Ok(client.get(key).await?.value()?.cloned())
}

/// Writes the keys with these numbers.
async fn load(client: &Client<Port>, keys: Range<usize>) -> Result<()> {
    let put = |key| client.put(format!("key:{key:08}"), vec![7; VALUE_LEN]).into_future();
    Ok(stream::iter(keys).map(put).buffer_unordered(16).map_ok(drop).try_collect().await?)
}

/// Waits until each of these servers has so many keys.
async fn until_keys(fleet: &Fleet, servers: Range<u16>, keys: u64) -> Result<()> {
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

async fn restart(fleet: &mut Fleet, servers: Range<u16>) -> Result<()> {
    for server in servers {
        let disk = fleet.kill(server).await;
        fleet.start(server, disk).await?;
    }
    Ok(())
}
