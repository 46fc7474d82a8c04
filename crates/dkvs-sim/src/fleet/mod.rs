//! Hundreds of servers with default settings and Redis front ends, in simulated time, without random faults.
//!
//! turmoil visits every link in every step, which is too slow for so many. So these use the testkit's network.

pub mod traffic;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dkvs::{Client, ClientConfig};
use dkvs_cluster::{Server, ServerConfig};
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerEntry, ServerList, ServerName, Zone};
use dkvs_net::EndpointConfig;
use dkvs_redis::testing::{self, ByteStream, Machine};
use dkvs_storage::Start;
use dkvs_testkit::network::{Link, Network};
use dkvs_testkit::{TestDisk, WALL_MS};
use futures::StreamExt;
use futures::channel::mpsc;
use tokio::io::{DuplexStream, duplex};
use tokio::runtime::Builder;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Virtual nodes of each server. Each server and each client has a ring of its own, and all must fit in memory.
const NODES: u32 = 8;

/// Between datacenters.
pub const ROUND_TRIP: Duration = Duration::from_millis(80);

/// The ports of a machine.
const SERVER: u16 = 1;
const FRONT_END: u16 = 2;

/// A cluster whose servers are numbered from 0, in the order of their list. Redis keys named `merge:…` merge.
///
/// The Redis databases 0 to 15 are closed, so each test has to choose the kind of its keys.
pub struct Fleet {
    /// Counts the traffic.
    pub network: Arc<Network>,
    first: Arc<Ring>,
    /// Changes the settings of servers that start from now on.
    pub tune: fn(&mut ServerConfig),
    sites: Vec<String>,
    clock: Clock,
    running: BTreeMap<u16, Process>,
    seed: u64,
}

struct Process {
    server: Server,
    disk: Arc<TestDisk>,
    /// How far the server's clock is ahead.
    ahead_ms: Arc<AtomicU64>,
    client: Client,
    connections: mpsc::UnboundedSender<DuplexStream>,
    _front_end: DropGuard,
}

#[derive(Clone, Copy)]
struct Clock(Instant);

/// Starts `count` servers, and plays `story` once they have met and compared their data.
///
/// # Errors
/// If they do not start, or the story fails.
pub fn run<A>(count: u16, story: impl AsyncFnOnce(&mut Fleet) -> Result<A>) -> Result<A> {
    run_in(&[], count, story)
}

/// Like [`run`], for servers at the sites that `sites` names by their numbers. Different sites are a [`ROUND_TRIP`]
/// apart. The first `count` servers form the cluster; if they have several sites, those are its datacenters.
///
/// # Errors
/// If they do not start, or the story fails.
pub fn run_in<A>(sites: &[&str], count: u16, story: impl AsyncFnOnce(&mut Fleet) -> Result<A>) -> Result<A> {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
    LocalSet::new().block_on(&runtime, async {
        let has_several = sites.iter().take(count.into()).any(|site| *site != sites[0]);
        let mut fleet = Fleet {
            network: Arc::default(),
            first: ring(0..count, if has_several { sites } else { &[] })?,
            tune: |_| {},
            sites: sites.iter().map(|&site| site.into()).collect(),
            clock: Clock(Instant::now()),
            running: BTreeMap::new(),
            seed: 0,
        };
        fleet.link_sites(Link::Far(ROUND_TRIP / 2));
        for server in 0..count {
            fleet.start(server, None).await?;
        }
        sleep(Duration::from_secs(5 + u64::from(count) / 5)).await;
        ensure!((0..count).all(|server| fleet.client(server).has_registers()), "the servers have not met");
        story(&mut fleet).await
    })
}

/// The name of a server.
#[must_use]
pub fn name(server: u16) -> ServerName {
    address(server, SERVER).to_string().parse().expect("an address is a name")
}

impl Fleet {
    /// Starts a server, on a new disk or after a crash. One beyond the first list is alone.
    ///
    /// # Errors
    /// If it does not start.
    pub async fn start(&mut self, number: u16, disk: Option<TestDisk>) -> Result<()> {
        self.seed += 2;
        let count = u16::try_from(self.first.servers().len())?;
        let listed = if number < count { 0..count } else { number..number + 1 };
        let ring = if number < count { self.first.clone() } else { ring(listed.clone(), &[])? };
        let addresses: Vec<_> = listed.map(|server| address(server, SERVER)).collect();
        let (me, clock) = (ring.servers().position(&name(number)).context("it is listed")?, self.clock);
        let endpoint = EndpointConfig { is_simulated: true, ..EndpointConfig::default() };
        let mut redis = dkvs_redis::Config { merge_keys: vec!["merge:*".into()], ..Default::default() };
        let inbox = redis.inbox.clone();
        let ahead_ms = Arc::<AtomicU64>::default();
        let error_ms = ahead_ms.clone();
        let mut config = ServerConfig {
            endpoint: endpoint.clone(),
            is_original: true,
            has_old_numbers: true,
            front_end: Some(Arc::new(move |ask| inbox.ask(ask))),
            ..ServerConfig::new(
                ring.clone(),
                me,
                addresses.clone(),
                Arc::new(move || clock.wall_ms() + error_ms.load(Ordering::Relaxed)),
                self.seed,
            )?
        };
        (self.tune)(&mut config);
        redis.eviction = config.eviction.clone();
        let start = if disk.is_some() { Start::Unclean } else { Start::New };
        let (port, disk) = (self.network.port(address(number, SERVER)), Arc::new(disk.unwrap_or_default()));
        let server = Server::start(port, disk.clone(), start, Vec::new(), config).await?;

        let (local, stop) = (address(number, FRONT_END), CancellationToken::new());
        let config = ClientConfig { endpoint, seed: Some(self.seed + 1), ..ClientConfig::default() };
        let client = Client::with_socket(self.network.port(local), (*ring).clone(), addresses, None, config)?;
        client.driver().link_locally(vec![(name(number), server.local())]).await;
        client.driver().set_wall_clock(server.cluster_clock());
        client.driver().set_cluster_time(server.cluster_time());
        redis.inbox.watch(vec![server.metrics()]);
        let (connections, accepted) = mpsc::unbounded();
        let accepted = accepted.map(move |stream| Ok((Box::new(stream) as Box<dyn ByteStream>, local)));
        spawn_local(testing::serve(
            Arc::new(clock),
            local,
            accepted.boxed(),
            client.clone(),
            redis,
            stop.clone(),
        ));
        self.running.insert(
            number,
            Process { server, disk, ahead_ms, client, connections, _front_end: stop.drop_guard() },
        );
        Ok(())
    }

    /// Ends a server's process, and returns a copy of its disk.
    pub async fn kill(&mut self, server: u16) -> Option<TestDisk> {
        let disk = self.running.remove(&server)?.disk;
        Some(disk.copy().await)
    }

    /// Sets a running server's clock ahead of the right time.
    pub fn set_clock_ahead(&self, server: u16, by: Duration) {
        self.running[&server]
            .ahead_ms
            .store(by.as_millis().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Sets the links between the servers that are `inside` and all others.
    pub fn divide(&self, inside: impl Fn(u16) -> bool, link: Link) {
        let ports = |side| {
            let servers = self.running.keys().filter(|&&server| inside(server) == side);
            Vec::from_iter(servers.flat_map(|&server| [SERVER, FRONT_END].map(|port| address(server, port))))
        };
        for one in ports(true) {
            ports(false).into_iter().for_each(|other| self.network.set(one, other, link));
        }
    }

    /// Sets all links between different sites.
    pub fn link_sites(&self, link: Link) {
        let ports = || {
            (0..)
                .zip(&self.sites)
                .flat_map(|(server, site)| [SERVER, FRONT_END].map(|port| (address(server, port), site)))
        };
        for (one, site) in ports() {
            ports()
                .filter(|(_, other)| *other != site)
                .for_each(|(other, _)| self.network.set(one, other, link));
        }
    }

    /// The client of a running server's front end.
    #[must_use]
    pub fn client(&self, server: u16) -> &Client {
        &self.running[&server].client
    }

    /// The disk of a running server.
    #[must_use]
    pub fn disk(&self, server: u16) -> &TestDisk {
        &self.running[&server].disk
    }

    /// Opens a Redis connection to a running server.
    #[must_use]
    pub fn connect(&self, server: u16) -> DuplexStream {
        let (ours, theirs) = duplex(1 << 20);
        // Otherwise the connection is closed, which its first read shows.
        let _ = self.running[&server].connections.unbounded_send(theirs);
        ours
    }
}

impl std::fmt::Debug for Fleet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Fleet of {}", self.running.len())
    }
}

impl Machine for Clock {
    fn wall_ms(&self) -> WallMs {
        WALL_MS.unsigned_abs() + u64::try_from(self.0.elapsed().as_millis()).unwrap_or(0)
    }

    fn random(&self) -> u64 {
        self.wall_ms()
    }

    fn work_time(&self) -> Duration {
        Duration::ZERO
    }
}

fn address(server: u16, port: u16) -> SocketAddr {
    let [high, low] = server.to_be_bytes();
    (Ipv4Addr::new(198, 18, high, low), port).into()
}

fn ring(servers: std::ops::Range<u16>, datacenters: &[&str]) -> Result<Arc<Ring>> {
    let zone = |server: u16| Zone::in_datacenter(datacenters.get(usize::from(server))?, None);
    let entries =
        servers.map(|server| ServerEntry { zone: zone(server), ..ServerEntry::new(name(server), NODES) });
    Ok(Arc::new(Ring::new(ServerList::new(entries.collect())?)))
}
