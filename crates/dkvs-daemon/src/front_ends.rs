//! Starts the Redis and HTTP front ends.
//!
//! Each front end has its own threads. It is an ordinary client of the cluster, but reaches the servers of this
//! process by local links, without the network.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use dkvs::{Client, ClientConfig, EndpointConfig, HealthState, ServerName};
use dkvs_core::register::clocks::ReadTime;
use dkvs_driver::absence::Absences;
use dkvs_driver::read::cache::ReadCacheConfig;
use dkvs_driver::register::PageMemory;
use dkvs_metrics::Source;
use dkvs_net::{Addresses, LocalServer};
use dkvs_replica::WallClock;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::absence_thread::AbsenceThread;
use crate::alone::alone;
use crate::config::Config;
use crate::front_end_thread::FrontEndThread;
use crate::settings::Settings;
use crate::{listen, stderr};

/// The value of `redis` or `http` that disables the front end.
const OFF: &str = "off";

/// How many consecutive ports a local cluster tries for a front end.
const PORT_TRIES: u16 = 100;

/// How long a front end waits for the first answer of its own servers.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Redis,
    Http,
}

impl Protocol {
    /// The name of the setting, and of the thread.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Http => "http",
        }
    }

    /// The first port that a local cluster tries.
    fn port(self) -> u16 {
        match self {
            Self::Redis => 6_379,
            Self::Http => 8_080,
        }
    }
}

/// A server of this process.
#[derive(Clone)]
pub(crate) struct OwnServer {
    pub(crate) name: ServerName,
    pub(crate) address: SocketAddr,
    pub(crate) local: LocalServer,
    pub(crate) metrics: Arc<dyn Source>,
    /// The cluster's time, as this server knows it. The two ends differ while two clocks disagree, and no third one
    /// answers.
    pub(crate) cluster_time: ReadTime,
    pub(crate) latest_clock: WallClock,
    /// The addresses of the other servers, as this server knows them.
    pub(crate) addresses: Addresses,
}

/// What a front end needs to start.
#[derive(Clone)]
struct Setup {
    /// The servers in this process. There is at least one.
    servers: Vec<OwnServer>,
    settings: Arc<Settings>,
    client: ClientConfig,
    /// The metrics of the Redis front end, and of the queue in front of stderr.
    other_metrics: Vec<Arc<dyn Source>>,
    redis: dkvs_redis::Config,
    /// The configuration of each thread's read cache.
    read_cache: ReadCacheConfig,
    absences: Arc<Absences>,
}

impl Setup {
    async fn serve(
        self,
        protocol: Protocol,
        listener: tokio::net::TcpListener,
        client: Client,
        others: Vec<(Handle, Client)>,
        stop: CancellationToken,
    ) {
        let settings = self.settings;
        match protocol {
            Protocol::Redis => {
                client
                    .driver()
                    .set_page_memory(PageMemory::with_cache_of(settings.shares.front_end_page_bytes));
                dkvs_redis::serve_on(listener, client, others, self.redis, stop).await;
            }
            Protocol::Http => {
                let config = dkvs_http::Config {
                    client,
                    servers: self.servers.into_iter().map(|server| (server.name, server.metrics)).collect(),
                    front_ends: self.other_metrics,
                    hosts: settings.config.http_hosts.clone(),
                    value_len_max: self.client.value_len_max,
                    credentials: settings.keys().clone(),
                    tls: settings.tls.clone(),
                    connections_max: settings.connections.http,
                };
                dkvs_http::serve_on(listener, others, config, stop).await;
            }
        }
    }

    /// A client for the current thread.
    async fn client(self) -> anyhow::Result<Client> {
        let client = self.connect().await?;
        client.driver().share_absences(self.absences);
        let first = self.servers[0].clone();
        let own = Vec::from_iter(self.servers.iter().map(|it| (it.name.clone(), reachable(it.address))));
        client.driver().share_addresses(&first.addresses, &own);
        client.driver().enable_read_cache(self.read_cache);
        let local = self.servers.into_iter().map(|server| (server.name, server.local)).collect();
        client.driver().link_locally(local).await;
        // Changes to registers get their timestamps from the cluster's clock. Servers would refuse changes dated by a
        // machine whose own clock is far ahead.
        client.driver().set_wall_clock(first.latest_clock);
        client.driver().set_cluster_time(first.cluster_time);
        Ok(client)
    }

    /// Connects to the servers of this process. It retries, because on a busy machine their first answer can take
    /// longer than a request's timeout.
    async fn connect(&self) -> anyhow::Result<Client> {
        let start = Instant::now();
        let seeds: Vec<_> = self.servers.iter().map(|server| reachable(server.address).to_string()).collect();
        loop {
            match Client::connect_with(&seeds.join(","), self.client.clone()).await {
                // A server whose disk is not the one that its cluster expects reports no ring. Its front ends must
                // still start, to report its health and refuse requests with its reason.
                Err(dkvs::Error::Unavailable(_)) if self.has_only_wrong_disks() => {
                    let name = &self.servers[0].name;
                    return Ok(Client::with_servers(alone(name)?, self.client.clone()).await?);
                }
                Err(dkvs::Error::Unavailable(_)) if start.elapsed() < CONNECT_TIME_MAX => {
                    tokio::time::sleep(self.client.timeout / 10).await;
                }
                connected => return Ok(connected?),
            }
        }
    }

    fn has_only_wrong_disks(&self) -> bool {
        let wrong = [HealthState::OlderCopy, HealthState::OtherDisk, HealthState::OtherCluster];
        self.servers
            .iter()
            .all(|server| server.metrics.health().is_some_and(|health| wrong.contains(&health.state)))
    }

    fn hint(&self, protocol: Protocol, address: SocketAddr) -> String {
        let ip = address.ip();
        let port = address.port();
        let is_encrypted = self.settings.tls.is_some();
        match protocol {
            Protocol::Redis => {
                let (scheme, tls) =
                    if is_encrypted { ("rediss", " --tls --cacert ca.crt") } else { ("redis", "") };
                let password = if self.settings.keys().is_open() { "" } else { " -a CREDENTIAL" };
                format!("redis   {scheme}://{address}  or  redis-cli -h {ip} -p {port}{tls}{password}")
            }
            Protocol::Http => format!("http    http{}://{address}", if is_encrypted { "s" } else { "" }),
        }
    }
}

/// Bound listeners of front ends that have not started yet.
pub(crate) struct Ports {
    listeners: Vec<(Protocol, TcpListener)>,
    is_local: bool,
}

/// Running front ends. Dropping this stops them.
pub(crate) struct FrontEnds {
    all: Vec<FrontEnd>,
    /// It ends after the front ends, which would otherwise take its end for a pause.
    absence_thread: Option<AbsenceThread>,
}

struct FrontEnd {
    hint: String,
    /// The client of its first thread.
    client: Client,
    stop: CancellationToken,
    /// Closes when the last connection has ended.
    ended: mpsc::Receiver<()>,
    _threads: Vec<FrontEndThread>,
}

impl Ports {
    /// Binds the configured ports. A local cluster enables both front ends by default, on the first free ports.
    /// `number` is the index of the datacenter in a local cluster, and is added to each configured port.
    pub(crate) async fn bind(config: &Config, is_local: bool, number: u16) -> anyhow::Result<Self> {
        let mut ports = Vec::new();
        for (protocol, setting) in [(Protocol::Redis, &config.redis), (Protocol::Http, &config.http)] {
            let listener = match setting.as_deref() {
                Some(OFF) => None,
                Some(address) => Some(bind(protocol, address, number, config).await?),
                None if is_local => next_free(protocol.port()),
                None => None,
            };
            ports.extend(listener.map(|listener| (protocol, listener)));
        }
        Ok(Self { listeners: ports, is_local })
    }

    pub(crate) fn has(&self, protocol: Protocol) -> bool {
        self.listeners.iter().any(|(bound, _)| *bound == protocol)
    }

    /// Starts the front ends, with the servers of this process as their seeds.
    pub(crate) async fn open(
        self,
        servers: &[OwnServer],
        threads: usize,
        settings: &Settings,
    ) -> anyhow::Result<FrontEnds> {
        let has_redis = self.has(Protocol::Redis);
        let Self { listeners, is_local } = self;
        settings.redis_inbox.watch(servers.iter().map(|server| server.metrics.clone()).collect());
        let endpoint = EndpointConfig {
            keys: settings.front_end_keys(),
            outgoing_streams_max: (settings.connections.outgoing / threads).max(1),
            ..EndpointConfig::default()
        };
        let value_len_max = settings.config.value_len_max;
        let redis = redis_settings(settings, is_local);
        let mut other_metrics: Vec<Arc<dyn Source>> = vec![Arc::new(stderr::Metrics)];
        if has_redis {
            other_metrics.push(redis.metrics.clone());
        }
        let mut read_cache = ReadCacheConfig::default();
        let read_cache_count = (threads * listeners.len()).max(1);
        read_cache.len_max = read_cache.len_max.min(settings.shares.read_cache_bytes / read_cache_count);
        let setup = Setup {
            servers: servers.to_vec(),
            settings: Arc::new(settings.clone()),
            client: ClientConfig { value_len_max, endpoint, ..ClientConfig::default() },
            other_metrics,
            redis,
            read_cache,
            absences: Arc::default(),
        };
        let mut front_ends = FrontEnds { all: Vec::new(), absence_thread: None };
        for (protocol, listener) in listeners {
            let front_end = FrontEnd::open(protocol, listener, threads, setup.clone()).await;
            front_ends
                .all
                .push(front_end.with_context(|| format!("cannot open the {} front end", protocol.name()))?);
        }
        // The Redis front end comes first. Its probes reveal a cut sooner than the servers' pings.
        if let Some(first) = front_ends.all.first() {
            let servers = servers.iter().map(|server| server.metrics.clone()).collect();
            front_ends.absence_thread = Some(AbsenceThread::start(first.client.clone(), servers)?);
        }
        Ok(front_ends)
    }
}

impl FrontEnds {
    /// One banner line per front end, saying how to reach it.
    pub(crate) fn hints(&self) -> Vec<String> {
        self.all.iter().map(|front_end| front_end.hint.clone()).collect()
    }
}

impl Drop for FrontEnds {
    /// Cancels all front ends first, so that they stop concurrently. Each one's own `drop` then waits for its end.
    fn drop(&mut self) {
        self.all.iter().for_each(|front_end| front_end.stop.cancel());
    }
}

impl FrontEnd {
    async fn open(
        protocol: Protocol,
        listener: TcpListener,
        thread_count: usize,
        setup: Setup,
    ) -> anyhow::Result<Self> {
        let hint = setup.hint(protocol, listener.local_addr()?);
        let stop = CancellationToken::new();
        let mut threads = Vec::new();
        let mut clients = Vec::new();
        for _ in 0..thread_count {
            let thread = FrontEndThread::start(protocol.name()).await?;
            clients.push((thread.runtime.clone(), thread.runtime.spawn(setup.clone().client()).await??));
            threads.push(thread);
        }
        let (runtime, client) = clients.remove(0);
        let listener = runtime.spawn(async { tokio::net::TcpListener::from_std(listener) }).await??;
        let (running, ended) = mpsc::channel();
        let serving = setup.serve(protocol, listener, client.clone(), clients, stop.clone());
        runtime.spawn(async move {
            serving.await;
            drop(running);
        });
        Ok(Self { hint, client, stop, ended, _threads: threads })
    }
}

impl Drop for FrontEnd {
    fn drop(&mut self) {
        self.stop.cancel();
        let _ = self.ended.recv();
    }
}

/// The configuration of the Redis front end. `FLUSHALL` is allowed by default only in a local cluster, which is meant
/// for experiments.
fn redis_settings(settings: &Settings, is_local: bool) -> dkvs_redis::Config {
    let config = &settings.config;
    dkvs_redis::Config {
        credentials: settings.keys().clone(),
        tls: settings.tls.clone(),
        connections_max: settings.connections.redis,
        idle_max: Some(Duration::from_millis(config.redis_idle_max_ms)).filter(|idle| !idle.is_zero()),
        request_bytes_max: settings.shares.redis_request_bytes_max,
        reply_bytes_max: settings.shares.redis_reply_bytes_max,
        flush: config.redis_flush.or(is_local.then_some(true)),
        merge_keys: config.redis_merge_keys.clone(),
        eviction: settings.eviction.clone(),
        evicted_keys: settings.evicted_keys.clone(),
        master_name: config.redis_master_name.clone(),
        is_cluster: config.redis_cluster,
        announce: settings.redis_announce.clone(),
        inbox: settings.redis_inbox.clone(),
        metrics: settings.redis_metrics.clone(),
    }
}

async fn bind(
    protocol: Protocol,
    address: &str,
    number: u16,
    config: &Config,
) -> anyhow::Result<TcpListener> {
    let name = protocol.name();
    let mut address = listen::address(address).await.with_context(|| format!("the setting {name}"))?;
    if address.port() > 0 {
        address.set_port(address.port().saturating_add(number));
    }
    listen::check_front_end(address, config)?;
    match listener(address) {
        Ok(listener) => Ok(listener),
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            bail!("{address} is in use: stop the program that has it, or choose another port with --{name}")
        }
        Err(error) => Err(error).with_context(|| format!("cannot listen on {address} for --{name}")),
    }
}

fn next_free(first: u16) -> Option<TcpListener> {
    (first..first + PORT_TRIES).find_map(|port| listener((Ipv4Addr::LOCALHOST, port).into()).ok())
}

fn listener(address: SocketAddr) -> std::io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Maps a wildcard address to loopback.
pub(crate) fn reachable(server: SocketAddr) -> SocketAddr {
    let ip = match server.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip @ (IpAddr::V4(_) | IpAddr::V6(_)) => ip,
    };
    SocketAddr::new(ip, server.port())
}
