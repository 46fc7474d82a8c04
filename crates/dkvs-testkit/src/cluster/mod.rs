//! Starts and kills the servers of a [`Plan`].

pub(crate) mod host;
mod stores;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use dkvs::{Client, ClientConfig, Ring, ServerIndex, ServerList, ServerName};
use dkvs_cluster::{AskFrontEnd, HostError, ServerConfig};
use dkvs_core::membership::view::View;
use dkvs_net::{Addresses, CallOptions, Endpoint, EndpointConfig, LocalServer};
use dkvs_proto::PROTOCOL;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::front_end::FrontEndAnswer;
use dkvs_proto::message::{Answer, Request};
use dkvs_storage::{Keyspace, Start};
use futures::future::join_all;
use tokio::time::Instant;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use self::host::{Host, Launch, Threads};
use crate::disk::TestDisk;
use crate::faults::FaultySocket;
use crate::plan::{Plan, name};
use crate::{PATIENCE, POLL, SILENCE_MAX, eventually};

/// The time at which the clocks of servers stand still, in milliseconds since 1970.
pub const WALL_MS: i64 = 1_700_000_000_000;

/// The fake DNS: the address of each server's host name.
type Names = Arc<Mutex<BTreeMap<ServerName, SocketAddr>>>;

struct Member<R> {
    store: Arc<TestDisk>,
    running: Option<R>,
    skew_ms: Arc<AtomicI64>,
    starts: u64,
    /// The number of the protocol that the server speaks, which stands for its release.
    protocol: u16,
    /// Whether its store was restored from a backup since its last start.
    is_copy: bool,
    front_end: Arc<OnceLock<AskFrontEnd>>,
}

/// Servers in this process.
pub struct Cluster<H: Host = Threads> {
    host: H,
    plan: Plan,
    /// The ring of `servers.txt`.
    first: Arc<Ring>,
    /// The ring of the newest view that the test has waited for.
    ring: Arc<Ring>,
    addresses: Vec<SocketAddr>,
    names: Names,
    members: Vec<Member<H::Running>>,
    /// The ports of silent servers stay bound, so that no other process answers on them.
    silent: Vec<H::Bound>,
    /// How far the test has advanced the clocks.
    advanced_ms: Arc<AtomicI64>,
    /// The offset of the clients' wall clocks.
    client_skew_ms: Arc<AtomicI64>,
}

impl Cluster {
    /// Starts this number of servers, or those of a [`Plan`], and waits until they have agreed on a view.
    pub async fn start(plan: impl Into<Plan>) -> Self {
        Self::start_on_host(plan.into()).await
    }

    /// Attaches a Redis front end to a running server, which then hands it pub/sub requests. Returns the server's name
    /// and its local link.
    #[doc(hidden)]
    pub fn attach(&self, server: ServerIndex, front_end: AskFrontEnd) -> (ServerName, LocalServer) {
        let member = &self.members[server.as_usize()];
        member.front_end.get_or_init(|| front_end);
        (
            self.ring.servers()[server].name.clone(),
            member.running.as_ref().expect("the server runs").local().clone(),
        )
    }

    /// An ordinary client, with a timeout that a busy machine does not exceed. The plan must have real names.
    pub async fn connect(&self) -> Client {
        let config = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
        let servers: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        Client::connect_with(&servers.join(","), config).await.expect("a server that answers")
    }
}

impl<H: Host> Cluster<H> {
    pub(crate) async fn start_on_host(mut plan: Plan) -> Self {
        let host = H::default();
        if let Ok(text) = std::env::var("RUST_LOG")
            && let Ok(filter) = text.parse::<Targets>()
        {
            let layer = tracing_subscriber::fmt::layer().with_test_writer();
            let _ = tracing_subscriber::registry().with(layer).with(filter).try_init();
        }
        let mut ports: Vec<_> = plan.servers.iter().map(|_| host.bind_free()).collect();
        // A ring sorts its servers by name.
        ports.sort_by_key(H::address);
        let addresses: Vec<_> = ports.iter().map(H::address).collect();
        if plan.is_real {
            let entries = plan.servers.iter_mut().zip(&addresses);
            entries.for_each(|(entry, address)| entry.name = name("127.0.0.1", address.port()));
        }
        let ring = Arc::new(Ring::new(ServerList::new(plan.servers.clone()).expect("a ring")));
        let names = ring.servers().iter().map(|entry| entry.name.clone()).zip(addresses.iter().copied());
        let names = Arc::new(Mutex::new(names.collect()));
        let member = |_| Member {
            store: Arc::default(),
            running: None,
            skew_ms: Arc::default(),
            starts: 0,
            protocol: PROTOCOL,
            is_copy: false,
            front_end: Arc::default(),
        };
        let members = (0..ports.len()).map(member).collect();
        let silent = ports.split_off(ports.len() - plan.silent);
        let advanced_ms = Arc::new(plan.advanced_ms.into());
        let mut cluster = Self {
            host,
            plan,
            first: ring.clone(),
            ring,
            addresses,
            names,
            members,
            silent,
            advanced_ms,
            client_skew_ms: Arc::default(),
        };
        for (server, port) in cluster.servers().into_iter().zip(ports) {
            cluster.run(server, port, Start::New).await;
        }
        if cluster.silent.is_empty() {
            cluster.settle().await;
        }
        cluster
    }

    /// Waits until all servers serve requests in the same view, which records the ids of their disks, and has no
    /// membership change under way.
    pub async fn settle(&mut self) {
        let view = eventually("all servers to serve in one view", || async {
            let standings = join_all(self.servers().into_iter().map(|server| self.standing(server))).await;
            let (view, _) = standings[0].clone();
            let is_settled = !view.lacks_disks() && view.new.is_none();
            let all_serve = standings.iter().all(|(theirs, serves)| *serves && *theirs == view);
            if is_settled && all_serve { Some(view) } else { None }
        });
        self.ring = Arc::new(Ring::of(&view.await).expect("a ring"));
    }

    /// The view of a running server, and whether the server serves requests in that view.
    pub async fn standing(&self, server: ServerIndex) -> (View, bool) {
        let running = self.members[server.as_usize()].running.as_ref().expect("the server runs");
        H::with(running, |server| async move { server.standing() }).await
    }

    /// The ring.
    #[must_use]
    pub fn ring(&self) -> &Arc<Ring> {
        &self.ring
    }

    /// All servers.
    #[must_use]
    pub fn servers(&self) -> Vec<ServerIndex> {
        self.ring.servers().indices().collect()
    }

    /// The owners of a key, first to last.
    #[must_use]
    pub fn owners(&self, key: &str, n: usize) -> Vec<ServerIndex> {
        self.ring.owners_of_key(key.as_bytes(), n).to_vec()
    }

    /// The real addresses of all servers. A host name resolves to whichever address the cluster currently gives it.
    async fn looked_up(&self) -> Addresses {
        if self.plan.servers.iter().all(|entry| entry.name.ip().is_some()) {
            return self.addresses.clone().into();
        }
        let names = self.names.clone();
        let resolver = move |name: &ServerName| {
            let address = names.lock().expect("no panic while it is held").get(name).copied();
            address.ok_or_else(|| std::io::Error::other("nobody knows it"))
        };
        Addresses::look_up_with(self.ring.servers(), Arc::new(resolver)).await
    }

    /// A server's address.
    #[must_use]
    pub fn address(&self, server: ServerIndex) -> SocketAddr {
        self.addresses[server.as_usize()]
    }

    async fn run(&mut self, server: ServerIndex, port: H::Bound, start: Start) {
        self.try_run(server, port, start).await.expect("a server on a good store");
    }

    async fn try_run(&mut self, server: ServerIndex, port: H::Bound, start: Start) -> Result<(), HostError> {
        let (seed, initial) = (self.plan.seed, self.plan.initial.clone());
        let addresses = self.looked_up().await;
        let member = &mut self.members[server.as_usize()];
        member.starts += 1;
        let skew_ms = member.skew_ms.clone();
        let now_ms = if self.plan.is_real { real_ms } else { || WALL_MS };
        let advanced_ms = self.advanced_ms.clone();
        let right_ms = move || now_ms() + advanced_ms.load(Ordering::Relaxed);
        let steady_ms = right_ms.clone();
        let wall_clock = Arc::new(move || (right_ms() + skew_ms.load(Ordering::Relaxed)).unsigned_abs());
        let unique = seed << 32 | u64::from(server.number()) << 16 | member.starts;
        let config = ServerConfig::new(self.first.clone(), server, addresses, wall_clock, unique);
        let mut config = config.expect("a ring");
        config.steady_clock = Arc::new(move || Duration::from_millis(steady_ms().unsigned_abs()));
        match self.plan.scrub_pause {
            Some(pause) => config.scrub_pause = pause,
            None => config.scrub_bytes_per_s = 0,
        }
        config.table_bytes_max = self.plan.table_bytes_max;
        config.hint_bytes_max = self.plan.hint_bytes_max;
        config.background_bytes_max = self.plan.background_bytes_max;
        config.repair_interval = self.plan.repair_interval.unwrap_or(Duration::ZERO);
        config.repair_bytes_per_s_max = self.plan.repair_bytes_per_s_max;
        config.reap_interval = self.plan.reap_interval.unwrap_or(Duration::ZERO);
        config.timeout_max = self.plan.timeout_max;
        config.ping_interval = self.plan.ping_interval;
        config.protocol = member.protocol;
        let attached = member.front_end.clone();
        config.front_end = Some(Arc::new(move |ask| match attached.get() {
            Some(front_end) => front_end(ask),
            None => Box::pin(async { Some(FrontEndAnswer::Absent) }),
        }));
        config.is_original = !std::mem::take(&mut member.is_copy);
        (self.plan.configure)(&mut config);
        let store = member.store.clone();
        let launch = Launch { faults: self.plan.faults, fault_seed: unique, store, start, initial, config };
        member.running = Some(H::run(port, launch).await?);
        Ok(())
    }

    /// Kills a server in the middle of its work. It keeps its stored data.
    pub fn kill(&mut self, server: ServerIndex) {
        if self.members[server.as_usize()].running.take().is_some() {
            // The server's thread finishes its tick, and then frees the port. Until then it may still write.
            while self.host.bind(self.address(server)).is_none() {
                std::thread::sleep(POLL);
            }
        }
    }

    /// Stops a server cleanly, without waiting for its clients' requests in flight.
    ///
    /// # Panics
    /// If the server is not running, or its store fails.
    pub async fn stop(&mut self, server: ServerIndex) {
        self.stop_within(server, Duration::ZERO).await;
    }

    /// Stops a server as `dkvs-server` does, giving its clients' requests up to `grace` to finish.
    ///
    /// # Panics
    /// If the server is not running, or its store fails.
    pub async fn stop_within(&mut self, server: ServerIndex, grace: Duration) {
        let member = &mut self.members[server.as_usize()];
        let running = member.running.take().expect("the server runs");
        let stopping = H::with(&running, move |server| async move { server.stop(grace).await });
        stopping.await.expect("a store in memory");
        member.store.reopen();
    }

    /// Starts a killed server with its stored data.
    pub async fn restart(&mut self, server: ServerIndex) {
        self.start_again(server, Start::Unclean).await;
    }

    /// Starts a server that was stopped.
    pub async fn restart_stopped(&mut self, server: ServerIndex) {
        self.start_again(server, Start::Clean).await;
    }

    /// Stops a server if it runs, and starts it as a release that speaks this protocol.
    ///
    /// # Errors
    /// Fails if the server does not start.
    pub async fn upgrade(&mut self, server: ServerIndex, protocol: u16) -> Result<(), HostError> {
        if self.members[server.as_usize()].running.is_some() {
            self.stop(server).await;
        }
        self.members[server.as_usize()].protocol = protocol;
        let address = self.address(server);
        let port = eventually("the port to be free", || async { self.host.bind(address) }).await;
        self.try_run(server, port, Start::Clean).await
    }

    async fn start_again(&mut self, server: ServerIndex, start: Start) {
        let address = self.address(server);
        // The port becomes free when the last task of the old server ends.
        let port = eventually("the port to be free", || async { self.host.bind(address) }).await;
        self.members[server.as_usize()].store.reopen();
        self.run(server, port, start).await;
    }

    /// Kills a server with a host name, and removes the address of that name.
    pub fn remove(&mut self, server: ServerIndex) {
        self.kill(server);
        self.names.lock().expect("no panic while it is held").remove(&self.ring.servers()[server].name);
    }

    /// Starts a removed server with its stored data, on another port. Its name resolves to that port from now on.
    pub async fn restart_elsewhere(&mut self, server: ServerIndex) {
        let port = self.host.bind_free();
        self.addresses[server.as_usize()] = H::address(&port);
        let name = self.ring.servers()[server].name.clone();
        self.names.lock().expect("no panic while it is held").insert(name, H::address(&port));
        self.members[server.as_usize()].store.reopen();
        self.run(server, port, Start::Unclean).await;
    }

    /// Starts a killed server on another port. Its name resolves to `stale` from now on, as in an outdated DNS cache.
    pub async fn restart_behind_stale_name(&mut self, server: ServerIndex, stale: SocketAddr) {
        let port = self.host.bind_free();
        self.addresses[server.as_usize()] = H::address(&port);
        self.mislead(server, stale);
        self.members[server.as_usize()].store.reopen();
        self.run(server, port, Start::Unclean).await;
    }

    /// Makes a server's host name resolve to this address.
    pub fn mislead(&self, server: ServerIndex, address: SocketAddr) {
        let name = self.ring.servers()[server].name.clone();
        self.names.lock().expect("no panic while it is held").insert(name, address);
    }

    /// All that a server has stored.
    #[must_use]
    pub fn backup(&self, server: ServerIndex) -> Vec<(Keyspace, Vec<(Bytes, Bytes)>)> {
        Keyspace::ALL.into_iter().map(|keyspace| (keyspace, self.entries(server, keyspace))).collect()
    }

    /// Starts a killed server with an older copy of its store.
    pub async fn restart_with(&mut self, server: ServerIndex, backup: Vec<(Keyspace, Vec<(Bytes, Bytes)>)>) {
        self.members[server.as_usize()].store = Arc::default();
        self.members[server.as_usize()].is_copy = true;
        for (keyspace, entries) in backup {
            self.put_back(server, keyspace, entries).await;
        }
        self.start_again(server, Start::Unclean).await;
    }

    /// Starts a killed server with an empty store, as at its first start. The other servers readmit it; see
    /// [`Cluster::settle`].
    pub async fn restart_wiped(&mut self, server: ServerIndex) {
        self.members[server.as_usize()].store = Arc::default();
        self.start_again(server, Start::New).await;
    }

    /// Offsets a server's wall clock by `ms`.
    pub fn skew_clock(&self, server: ServerIndex, ms: i64) {
        // The offset is from the original time, so it also cancels all `advance_clocks` so far for this server.
        let skew_ms = ms - self.advanced_ms.load(Ordering::Relaxed);
        self.members[server.as_usize()].skew_ms.store(skew_ms, Ordering::Relaxed);
    }

    /// Offsets the wall clocks of all servers and clients by `ms`.
    pub fn skew_all_clocks(&self, ms: i64) {
        self.servers().into_iter().for_each(|server| self.skew_clock(server, ms));
        self.client_skew_ms.store(ms, Ordering::Relaxed);
    }

    /// Lets time pass on all servers' wall clocks.
    pub fn advance_clocks(&self, ms: i64) {
        self.advanced_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// A client whose socket has the faults of the plan. Its timeouts are long, so that a busy machine fails no test.
    pub async fn client(&self) -> Client {
        self.client_with(ClientConfig {
            timeout: PATIENCE,
            silence_max: SILENCE_MAX,
            ..ClientConfig::default()
        })
        .await
    }

    /// A client with this configuration.
    pub async fn client_with(&self, mut config: ClientConfig) -> Client {
        config.seed = config.seed.or(self.host.prepare_client(&mut config.endpoint));
        let socket = self.socket().await;
        let client = Client::with_socket(socket, (*self.ring).clone(), self.looked_up().await, None, config);
        let client = client.expect("a valid configuration");
        if !self.plan.is_real {
            let skew_ms = self.client_skew_ms.clone();
            client
                .driver()
                .set_wall_clock(Arc::new(move || (WALL_MS + skew_ms.load(Ordering::Relaxed)).unsigned_abs()));
        }
        client
    }

    async fn socket(&self) -> FaultySocket<H::Socket> {
        let port = self.host.client_socket(&self.addresses);
        FaultySocket::new(port, self.plan.faults, self.plan.seed)
    }

    /// Sends a request to this server, which coordinates it, even if it does not own the key.
    pub async fn ask(&self, coordinator: ServerIndex, request: ClientRequest) -> ClientAnswer {
        let socket = self.socket().await;
        let mut config = EndpointConfig::default();
        let seed = self.host.prepare_client(&mut config).unwrap_or_else(rand::random);
        let endpoint = Endpoint::start(socket, config, seed);
        let options = CallOptions::until(Instant::now() + PATIENCE);
        match endpoint.call(self.address(coordinator), &Request::Client(request), options).await {
            Ok(Answer::Client(answer)) => answer,
            other => panic!("{coordinator:?} answered {other:?}"),
        }
    }
}

fn real_ms() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later than 1970");
    i64::try_from(now.as_millis()).expect("milliseconds fit")
}
