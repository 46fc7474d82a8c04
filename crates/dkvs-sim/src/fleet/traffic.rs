//! What a [`Fleet`] sends while it is idle, and for each request.

use std::time::Duration;

use anyhow::{Result, ensure};
use dkvs_core::ring::ServerIndex;
use dkvs_metrics::{Metric, Source, Value};
use dkvs_testkit::network::Sent;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::Fleet;

/// Covers the renewal of all channels.
const IDLE_TIME: Duration = Duration::from_secs(60);

const KEYS_PER_SERVER: usize = 20;

/// The fewest tombstones for which a leader in a large cluster does not wait.
const DELETES_PER_SERVER: usize = 8;

const POLL: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(3_600);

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
    /// Likewise, with its share of a full round of tombstone GC.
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
        let puts = async {
            for key in &keys {
                put(key).await?;
            }
            Ok(())
        };
        let gets = async {
            for key in &keys {
                client.get(key.clone()).await?;
            }
            Ok(())
        };
        let each = |all: Cost| all.map(|total| total / keys.len() as f64);
        let put = each(self.beyond(idle, puts).await?);
        let get = each(self.beyond(idle, gets).await?);
        Ok(Traffic { idle, get, put, delete: self.delete_traffic(idle).await? })
    }

    /// The cost of a delete in a steady stream of them, in which each round of tombstone GC is full. To spare the
    /// simulator the rounds of all other servers, all keys have the same first owner.
    ///
    /// # Errors
    /// If a request fails, or tombstones stay for an hour.
    pub async fn delete_traffic(&self, idle: Cost) -> Result<Cost> {
        let client = self.client(0);
        let leader = u16::try_from(self.running.len() - 1)?;
        let ring = client.ring();
        let is_led = |key: &String| ring.owners_of_key(key.as_bytes(), 1) == [ServerIndex::new(leader)];
        let count = DELETES_PER_SERVER * self.running.len();
        let keys: Vec<_> = (0..).map(|key| format!("key:{key:012}")).filter(is_led).take(count).collect();
        let deletes = self.beyond(idle, async {
            for key in &keys {
                client.delete(key.clone()).await?;
            }
            Ok(())
        });
        let deletes = deletes.await?;
        // The wait for the leader's time slot is left out. It sends nothing, and the noise of its idle traffic would
        // hide all.
        let before = self.until_round(leader).await?;
        let start = Instant::now();
        self.until_collected().await?;
        let round = self.beyond_since(idle, before, start.elapsed() + POLL);
        Ok([0, 1].map(|unit| (deletes[unit] + round[unit]) / count as f64))
    }

    /// Waits until a server leads a round of tombstone GC. Returns the traffic of one [`POLL`] before.
    async fn until_round(&self, leader: u16) -> Result<Sent> {
        let start = Instant::now();
        let is_watching =
            |metric: &Metric| metric.name == "gc_watched_keys" && metric.value != Value::Gauge(0.0);
        loop {
            let before = self.network.sent();
            sleep(POLL).await;
            if self.running[&leader].server.metrics().metrics().iter().any(is_watching) {
                return Ok(before);
            }
            ensure!(start.elapsed() < WAIT_MAX, "server {leader} begins no round");
        }
    }

    /// Each server is asked by its own front end, which takes no message.
    async fn until_collected(&self) -> Result<()> {
        let start = Instant::now();
        for &server in self.running.keys() {
            while self.client(server).status(&super::name(server)).await?.tombstones > 0 {
                ensure!(start.elapsed() < WAIT_MAX, "server {server} keeps its tombstones");
                sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// The traffic of some work, beyond the idle traffic.
    async fn beyond(&self, idle: Cost, work: impl Future<Output = Result<()>>) -> Result<Cost> {
        let start = Instant::now();
        let before = self.network.sent();
        work.await?;
        Ok(self.beyond_since(idle, before, start.elapsed()))
    }

    fn beyond_since(&self, idle: Cost, before: Sent, time: Duration) -> Cost {
        let all = self.since(before);
        let server_seconds = time.as_secs_f64() * self.running.len() as f64;
        [0, 1].map(|unit| all[unit] - idle[unit] * server_seconds)
    }

    fn since(&self, before: Sent) -> Cost {
        let now = self.network.sent();
        [(now.messages - before.messages) as f64, (now.bytes - before.bytes) as f64]
    }
}
