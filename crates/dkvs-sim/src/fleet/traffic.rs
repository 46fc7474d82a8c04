//! What a [`Fleet`] sends while it is idle, and for each request.

use std::time::Duration;

use anyhow::{Result, ensure};
use dkvs_testkit::network::Sent;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::Fleet;

/// Covers the renewal of all channels.
const IDLE_TIME: Duration = Duration::from_secs(60);

const KEYS_PER_SERVER: usize = 20;

/// Messages and their bytes.
pub type Cost = [f64; 2];

/// The traffic of all servers and front ends.
#[derive(Debug)]
pub struct Traffic {
    /// For each server and second.
    pub idle: Cost,
    /// For each request, beyond the idle traffic. One front end makes one at a time.
    pub get: Cost,
    /// Likewise.
    pub put: Cost,
    /// Likewise, until the tombstone is collected.
    pub delete: Cost,
}

impl Fleet {
    /// The traffic of each server in a second without requests.
    pub async fn idle_traffic(&self) -> Cost {
        let before = self.network.sent();
        sleep(IDLE_TIME).await;
        self.since(before).map(|total| total / IDLE_TIME.as_secs_f64() / self.running.len() as f64)
    }

    /// Measures all kinds of traffic.
    ///
    /// # Errors
    /// If a request fails, or tombstones stay for an hour.
    pub async fn traffic(&self) -> Result<Traffic> {
        let (idle, client) = (self.idle_traffic().await, self.client(0));
        let keys: Vec<_> =
            (0..KEYS_PER_SERVER * self.running.len()).map(|key| format!("key:{key:012}")).collect();
        let put = |key: &String| client.put(key.clone(), vec![0; 100]).into_future();
        // The first requests open the channels.
        for some in keys.chunks(100) {
            try_join_all(some.iter().map(put)).await?;
        }
        let mut start = (Instant::now(), self.network.sent());
        let mut lap = || {
            let (began, before) = std::mem::replace(&mut start, (Instant::now(), self.network.sent()));
            let (all, seconds) =
                (self.since(before), began.elapsed().as_secs_f64() * self.running.len() as f64);
            [0, 1].map(|unit| (all[unit] - idle[unit] * seconds) / keys.len() as f64)
        };
        for key in &keys {
            put(key).await?;
        }
        let put = lap();
        for key in &keys {
            client.get(key.clone()).await?;
        }
        let get = lap();
        for key in &keys {
            client.delete(key.clone()).await?;
        }
        self.until_collected().await?;
        Ok(Traffic { idle, get, put, delete: lap() })
    }

    /// Each server is asked by its own front end, which takes no message.
    async fn until_collected(&self) -> Result<()> {
        let start = Instant::now();
        for &server in self.running.keys() {
            while self.client(server).status(&super::name(server)).await?.tombstones > 0 {
                ensure!(start.elapsed() < Duration::from_secs(3_600), "server {server} keeps its tombstones");
                sleep(Duration::from_secs(1)).await;
            }
        }
        Ok(())
    }

    fn since(&self, before: Sent) -> Cost {
        let now = self.network.sent();
        [(now.messages - before.messages) as f64, (now.bytes - before.bytes) as f64]
    }
}
