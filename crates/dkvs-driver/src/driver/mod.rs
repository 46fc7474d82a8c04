//! The driver, and the state that its clones share. Each operation adds its methods in its own file.
//!
//! A *snapshot* is the cluster as the driver knows it: ring, addresses and defaults. A *window* limits the operations
//! in flight.

pub mod config;
mod connect;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dkvs_core::causal::record::OpId;
use dkvs_core::item::ItemName;
use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::scope::Scope;
use dkvs_core::register::Kind;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_metrics::Level;
use dkvs_net::{
    Addresses, Answered, CallError, CallOptions, Calling, DynSocket, Endpoint, Extension, Socket,
};
use dkvs_proto::message::Request;
use dkvs_proto::message::client::ClientRequest;
use futures::FutureExt;
use futures::future::{Either, ready};
use parking_lot::{Mutex, RwLock};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::absence::Absences;
use crate::driver::config::{ClientConfig, TIMEOUT_DEFAULT};
use crate::error::{Error, OwnerReport, QuorumKind};
use crate::key_rules::check_key;
use crate::read::batching::Batching;
use crate::read::cache::{ReadCache, ReadCacheConfig};
use crate::read::hedge_budget::HedgeBudget;
use crate::read::options::WaitingGets;
use crate::register::shared::Shared;
use crate::routing::snapshot::{Chosen, RingFetch, Snapshot};
use crate::routing::window::Window;
use crate::watch::shared::Watching;

/// The default timeout spans at least this many round trips: enough for a handshake, a new connection, and the two
/// phases of Paxos.
const TIMEOUT_ROUND_TRIPS: u32 = 8;

/// The assumed round trip to another datacenter until one is measured. It matches the farthest continents.
const DISTANCE_ASSUMED: Duration = Duration::from_millis(400);

/// A silent server gets `1 / SILENCE_SHARE` of an operation's timeout before the client fails over.
pub(crate) const SILENCE_SHARE: u32 = 4;

/// The connection of one client to its cluster. Clones share everything but their scope and the keys that they accept.
#[derive(Clone)]
pub struct Driver {
    pub(crate) inner: Arc<Inner>,
    scope: Option<Scope>,
    /// Whether a key may be the *name* of an item: its partition key and sort key, encoded as one key.
    takes_item_names: bool,
    /// Whether a get may return the set or hash of a key that merges.
    takes_collections: bool,
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Driver of {:?}", self.ring())
    }
}

/// The limits of a client that [waits for progress](crate::routing::progress).
pub(crate) struct ProgressLimits {
    pub(crate) operation_max: Duration,
    pub(crate) started_by: Instant,
}

/// The state that all clones share.
pub(crate) struct Inner {
    /// The latest snapshot. Once operations may run, only the holder of `asked` replaces it.
    snapshot: RwLock<Arc<Snapshot>>,
    /// The last fetch of the ring. The lock is held during a fetch, so that concurrent failures share one.
    pub(crate) asked: tokio::sync::Mutex<Option<RingFetch>>,
    endpoint: Endpoint,
    config: ClientConfig,
    /// Separate windows, so that reads do not queue behind writes.
    read_window: Arc<Window>,
    write_window: Arc<Window>,
    client_id: u64,
    operations: AtomicU64,
    /// Counts direct reads, to spread them over a key's owners round robin.
    pub(crate) reads: AtomicUsize,
    pub(crate) batching: Batching,
    hedges: HedgeBudget,
    pub(crate) waiting_gets: WaitingGets,
    /// The read cache. Only front ends enable it.
    read_cache: OnceLock<Arc<Mutex<ReadCache>>>,
    read_cache_seed: u64,
    registers: Shared,
    pub(crate) watching: Watching,
    /// The servers of this process.
    pub(crate) local: OnceLock<Vec<ServerName>>,
    /// Whether some put has preferred a server of this process as its coordinator.
    pub(crate) puts_locally: AtomicBool,
    /// Set if signs of life from a slow server may extend an operation's deadline.
    pub(crate) progress_limits: OnceLock<ProgressLimits>,
    absences: OnceLock<Arc<Absences>>,
}

pub(crate) fn endpoint(socket: DynSocket, config: &ClientConfig) -> Result<(Endpoint, StdRng), Error> {
    let mut random = StdRng::seed_from_u64(config.seed.unwrap_or_else(rand::random));
    let transport = config.endpoint.clone().validated()?;
    let endpoint = Endpoint::start(socket, transport, random.next_u64());
    Ok((endpoint, random))
}

impl Driver {
    /// Starts on a custom socket. `addresses` follows the order of the ring's servers.
    pub fn with_socket(
        socket: impl Socket,
        ring: Ring,
        addresses: impl Into<Addresses>,
        defaults: Option<Quorum>,
        config: ClientConfig,
    ) -> Result<Self, Error> {
        let addresses = addresses.into();
        if addresses.len() != ring.servers().len() {
            let given = addresses.len();
            let servers = ring.servers().len();
            return Err(Error::Usage(format!("{given} addresses for a ring of {servers} servers")));
        }
        let snapshot = Snapshot::new(ring, addresses, defaults);
        Self::new(DynSocket::from(socket), snapshot, config)
    }

    /// A clone with another default scope.
    #[must_use]
    pub fn in_scope(&self, scope: Scope) -> Self {
        Self { scope: Some(scope), ..self.clone() }
    }

    pub(crate) fn new(
        socket: DynSocket,
        mut snapshot: Snapshot,
        config: ClientConfig,
    ) -> Result<Self, Error> {
        snapshot.home.follow(&snapshot.ring, &[]);
        let (endpoint, mut random) = endpoint(socket, &config)?;
        let inner = Inner {
            snapshot: RwLock::new(Arc::new(snapshot)),
            asked: tokio::sync::Mutex::default(),
            endpoint,
            read_window: Window::new(config.operations_max)?,
            write_window: Window::new(config.operations_max)?,
            config,
            client_id: random.next_u64(),
            operations: AtomicU64::new(0),
            reads: AtomicUsize::new(0),
            batching: Batching::new(),
            hedges: HedgeBudget::default(),
            waiting_gets: WaitingGets::default(),
            read_cache: OnceLock::new(),
            read_cache_seed: random.next_u64(),
            registers: Shared::default(),
            watching: Watching::default(),
            local: OnceLock::new(),
            puts_locally: AtomicBool::new(false),
            progress_limits: OnceLock::new(),
            absences: OnceLock::new(),
        };
        Ok(Self { inner: Arc::new(inner), scope: None, takes_item_names: false, takes_collections: false })
    }

    /// This clone's scope, or else the cluster's.
    #[must_use]
    pub fn scope(&self) -> Scope {
        self.scope.unwrap_or_else(|| self.snapshot().scope)
    }

    /// Sets the scope of all requests that name none.
    pub fn set_scope(&mut self, scope: Scope) {
        self.scope = Some(scope);
    }

    /// A clone that takes the encoded name of an item wherever it takes a key.
    #[must_use]
    pub fn with_item_names(&self) -> Self {
        Self { takes_item_names: true, ..self.clone() }
    }

    /// A clone whose gets also accept sets and hashes that merge. They return them encoded like the collections of
    /// registers.
    #[must_use]
    pub fn with_collections(&self) -> Self {
        Self { takes_collections: true, ..self.clone() }
    }

    /// Refuses a collection, unless this clone accepts collections. Its encoded bytes would mean nothing to the caller.
    #[inline]
    pub(crate) fn check_kind(&self, kind: Kind) -> Result<(), Error> {
        if kind == Kind::STRING || self.takes_collections {
            return Ok(());
        }
        Err(Error::Usage(format!("the key holds a {0}, and no plain value: read it as a {0}", kind.name())))
    }

    /// Checks a plain key, or the name of an item if this clone accepts item names.
    pub fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        match ItemName::of(key) {
            Some(item) if self.takes_item_names => Ok(item.check()?),
            Some(_) | None => check_key(key),
        }
    }

    /// The id in the records that this driver writes.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.inner.client_id
    }

    /// The configured timeout, or the default at the measured distance.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout_at_distance(self.endpoint().farthest())
    }

    /// The timeout of a register's operation. Its proposer may have to reach another datacenter before this client has
    /// measured the distance.
    pub fn register_timeout(&self) -> Duration {
        let snapshot = self.snapshot();
        let is_measured_abroad = |server| {
            snapshot.ring.servers()[server].datacenter() != snapshot.home.name()
                && snapshot.address_of(server).is_ok_and(|to| !self.endpoint().distance(to).is_zero())
        };
        if snapshot.ring.datacenters().len() > 1 && !snapshot.ring.servers().indices().any(is_measured_abroad)
        {
            return self.timeout_at_distance(DISTANCE_ASSUMED);
        }
        self.timeout()
    }

    fn timeout_at_distance(&self, round_trip: Duration) -> Duration {
        match self.inner.config.timeout {
            TIMEOUT_DEFAULT => TIMEOUT_DEFAULT.max(round_trip * TIMEOUT_ROUND_TRIPS),
            chosen => chosen,
        }
    }

    /// The levels of the endpoint, the windows, the watchers and the cache.
    #[must_use]
    pub fn levels(&self) -> Vec<Level> {
        let mut levels = self.inner.endpoint.levels();
        levels.push(self.snapshot().suspects_level());
        levels.extend(self.inner.read_window.levels(["reads", "waiting_reads"]));
        levels.extend(self.inner.write_window.levels(["writes", "waiting_writes"]));
        levels.push(self.inner.watching.watchers.level("watchers"));
        levels.extend(self.read_cache().map(|cache| cache.lock().level()));
        levels
    }

    /// The ring of the latest snapshot.
    #[must_use]
    pub fn ring(&self) -> Arc<Ring> {
        self.snapshot().ring.clone()
    }

    /// Fills in a request's missing N, R and W from the client's configuration.
    pub fn chosen(&self, n: Option<usize>, r: Option<usize>, w: Option<usize>) -> Chosen {
        let config = &self.inner.config;
        Chosen { n: n.or(config.n), r: r.or(config.r), w: w.or(config.w), scope: self.scope }
    }

    /// The request's choice wins, then the client's configuration, then the cluster's. The default is strict.
    pub(crate) fn is_sloppy(&self, asked: Option<bool>, snapshot: &Snapshot) -> bool {
        asked.or(self.inner.config.sloppy).unwrap_or(snapshot.is_sloppy)
    }

    /// The latest snapshot. An operation takes a fresh one for each attempt.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.inner.snapshot.read().clone()
    }

    pub(crate) fn replace_snapshot(&self, mut next: Snapshot) {
        next.home.follow(&next.ring, &self.local_servers(&next));
        let mut snapshot = self.inner.snapshot.write();
        *snapshot = Arc::new(next);
        if let Some(cache) = self.read_cache() {
            cache.lock().follow(snapshot.clone());
        }
    }

    /// Gives this client and its clones a read cache, unless they have one.
    pub fn enable_read_cache(&self, config: ReadCacheConfig) {
        // The read lock is held until the cache exists, so that the cache misses no replacement of the snapshot.
        let snapshot = self.inner.snapshot.read();
        let cache = || ReadCache::new(config, self.inner.read_cache_seed, snapshot.clone());
        self.inner.read_cache.get_or_init(|| Arc::new(Mutex::new(cache())));
    }

    pub(crate) fn read_cache(&self) -> Option<&Arc<Mutex<ReadCache>>> {
        self.inner.read_cache.get()
    }

    /// The settings that it was connected with.
    pub fn config(&self) -> &ClientConfig {
        &self.inner.config
    }

    /// Its socket.
    pub fn endpoint(&self) -> &Endpoint {
        &self.inner.endpoint
    }

    /// The window that limits the reads or the writes in flight.
    pub fn window(&self, kind: QuorumKind) -> &Arc<Window> {
        if kind == QuorumKind::Write { &self.inner.write_window } else { &self.inner.read_window }
    }

    /// The servers of this process that are in the snapshot's ring.
    pub(crate) fn local_servers(&self, snapshot: &Snapshot) -> SmallVec<[ServerIndex; 8]> {
        let names = self.inner.local.get().into_iter().flatten();
        names.filter_map(|name| snapshot.ring.servers().position(name)).collect()
    }

    /// Shares the absences of a process with its other clients. Call it before the first operation.
    pub fn share_absences(&self, absences: Arc<Absences>) {
        self.inner.absences.get_or_init(|| absences);
    }

    /// The pauses and cuts of this process.
    pub fn absences(&self) -> &Arc<Absences> {
        self.inner.absences.get_or_init(Arc::default)
    }

    pub(crate) fn hedges(&self) -> &HedgeBudget {
        &self.inner.hedges
    }

    /// What all its registers share.
    pub fn registers(&self) -> &Shared {
        &self.inner.registers
    }

    /// Runs a task on the client's own runtime.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // With a box, Tokio's code for tasks is compiled once for all callers.
        self.inner.read_window.runtime.spawn(task.boxed());
    }

    /// A new operation id.
    pub fn next_op(&self) -> OpId {
        let sequence = self.inner.operations.fetch_add(1, Ordering::Relaxed);
        OpId { client: self.inner.client_id, sequence }
    }

    /// How long a server may be silent, out of the `time` of an operation.
    pub(crate) fn silence(&self, time: Duration) -> Duration {
        (time / SILENCE_SHARE).min(self.inner.config.silence_max)
    }

    /// Calls a server of the ring. `has_failover` says that the operation can use another server if this one fails.
    pub(crate) fn call(
        &self,
        snapshot: &Snapshot,
        server: ServerIndex,
        request: ClientRequest,
        options: CallOptions,
        has_failover: bool,
    ) -> Result<Calling, CallError> {
        let to = snapshot.address_of(server).map_err(CallError::NoAddress)?;
        Ok(self.inner.endpoint.ask_owned(to, Request::Client(request), options).with_failover(has_failover))
    }

    /// Like [`Driver::call`], but signs of life from the server may extend the deadline.
    pub(crate) fn call_extended(
        &self,
        snapshot: &Snapshot,
        server: ServerIndex,
        request: ClientRequest,
        options: CallOptions,
        has_failover: bool,
        extension: Option<Extension>,
    ) -> impl Future<Output = Result<Answered, CallError>> + use<> {
        match self.call(snapshot, server, request, options, has_failover) {
            Ok(call) => Either::Left(call.with_extension(extension)),
            Err(error) => Either::Right(ready(Err(error))),
        }
    }
}

/// The report for a server whose call has ended without an answer.
pub fn silent(error: &CallError) -> OwnerReport {
    match error {
        CallError::Silent(_) | CallError::Absent(_) | CallError::TimedOut => OwnerReport::TimedOut,
        CallError::NoStream { port, .. } => OwnerReport::NoStream { port: *port },
        CallError::Broken(_) | CallError::Ended => OwnerReport::Closed,
        CallError::NoAddress(_)
        | CallError::Full
        | CallError::Overloaded { .. }
        | CallError::TooLong { .. }
        | CallError::LongAnswer
        | CallError::Closed
        | CallError::Restarted
        | CallError::Malformed(_) => OwnerReport::Failed(error.into()),
    }
}
