//! The settings of one server.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dkvs_commands::tree::PageLimits;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::eviction::Eviction;
use dkvs_core::limits::VALUE_LEN_MAX_DEFAULT;
use dkvs_core::membership::view::Wish;
use dkvs_core::quorum::scope::Scope;
use dkvs_core::quorum::{Quorum, QuorumError};
use dkvs_core::ring::{Ring, ServerIndex};
use dkvs_net::{Addresses, EndpointConfig};
use dkvs_proto::PROTOCOL;
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk};
use dkvs_replica::{SiblingLimits, WallClock};
use dkvs_storage::Durability;
use futures::future::BoxFuture;

/// The default cache size, in bytes.
pub const TABLE_BYTES_MAX_DEFAULT: usize = 256 << 20;

/// Queues a request for a front end, in the order of the calls. The result is `None` if the front end has not run it.
pub type AskFrontEnd = Arc<dyn Fn(FrontEndAsk) -> BoxFuture<'static, Option<FrontEndAnswer>> + Send + Sync>;

/// A monotonic clock: it returns the time since some fixed moment.
pub type SteadyClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Everything a server needs to start, except its socket and its store.
#[derive(Clone)]
pub struct ServerConfig {
    /// The ring all servers share.
    pub ring: Arc<Ring>,
    /// Which of the ring's servers this is.
    pub me: ServerIndex,
    /// The addresses of the ring's servers, in the ring's order.
    pub addresses: Addresses,
    /// Whether this server is joining an existing cluster. It refuses requests until it has a view.
    pub is_joining: bool,
    /// The default quorum. Its R and W apply while the cluster keeps N copies.
    pub quorum: Quorum,
    /// Whether clients use sloppy quorums by default.
    pub sloppy: bool,
    /// The default scope: the datacenters in which a request waits for a quorum unless it chooses others.
    pub scope: Scope,
    /// How durable a write is before it is acknowledged.
    pub durability: Durability,
    /// Free disk bytes required for puts. Below a quarter of this, only deletes are accepted. 0 for no limit.
    pub disk_free_bytes_min: u64,
    /// Bytes per second that the *scrub*, a background read of all stored data, checks for corruption; 0 disables it.
    pub scrub_bytes_per_s: u64,
    /// Pause between two full scrubs.
    pub scrub_pause: Duration,
    /// Bytes of hints kept per peer. Anti-entropy delivers the writes beyond that.
    pub hint_bytes_max: u64,
    /// Time between anti-entropy passes with a few peers; zero disables them, except during a membership change.
    pub repair_interval: Duration,
    /// Bytes per second that anti-entropy may copy; 0 for no limit.
    pub repair_bytes_per_s_max: u64,
    /// Time between cycles of tombstone GC; zero disables it.
    pub reap_interval: Duration,
    /// Time between pings to a silent peer, and the timeout of each.
    pub ping_interval: Duration,
    /// The limits for the siblings of a key.
    pub siblings: SiblingLimits,
    /// Longest value accepted, in bytes.
    pub value_len_max: usize,
    /// How far another server's clock may be ahead, in milliseconds. Clocks beyond that are ignored.
    pub clock_skew_ms_max: u64,
    /// Longest timeout that a request may ask for.
    pub timeout_max: Duration,
    /// The cache size, in bytes.
    pub table_bytes_max: usize,
    /// Bytes of writes that may wait for their commit. Further writes are refused.
    pub change_bytes_max: usize,
    /// Bytes for replication that continues after the reply. Beyond this, pending owners get a hint at once.
    pub background_bytes_max: usize,
    /// The newest protocol version that this server speaks. Only tests set it to anything but [`PROTOCOL`].
    pub protocol: u16,
    /// The sizes of large collections and of their pages. Only tests change them.
    pub page_limits: PageLimits,
    /// How many changes a read barrier can list. Only tests change it.
    pub change_log_len_max: usize,
    /// Caps the bytes of one sorted run in anti-entropy, which the peer's send window also limits. Only tests change
    /// it.
    pub run_len_max: usize,
    /// Whether a release before 0.6.0 has written this server's data. It counts only until the servers have met.
    pub has_old_numbers: bool,
    /// Which stored data may be evicted, and its budget.
    pub eviction: Eviction,
    /// Counts the keys that the servers of the process have evicted, for its Redis front end.
    pub evicted_keys: Arc<AtomicU64>,
    /// The commands that the process's Redis front end has refused in database 0, and how often.
    pub refused_commands: Arc<dyn Fn() -> Vec<(String, u64)> + Send + Sync>,
    /// Sends requests to the process's Redis front end. Only one server of a process has this link.
    pub front_end: Option<AskFrontEnd>,
    /// Whether the store is provably the same one that the last process used, and not a copy. If not, then after a
    /// crash the server votes on registers only once all other servers have answered.
    pub is_original: bool,
    /// The transport.
    pub endpoint: EndpointConfig,
    /// The data directory, as shown to operators; empty if the data is in memory.
    pub data_dir: String,
    /// When the process's current certificate expires; `None` without one.
    pub certificate_expires: Arc<dyn Fn() -> Option<WallMs> + Send + Sync>,
    /// The wall clock.
    pub wall_clock: WallClock,
    /// The monotonic clock against which wall clocks are compared. Only tests that make time jump or freeze replace it.
    pub steady_clock: SteadyClock,
    /// The seed of all random numbers. It must be unpredictable, and new at every start.
    pub seed: u64,
}

impl ServerConfig {
    /// The defaults for one server of a ring.
    ///
    /// # Errors
    /// Never, because every ring has at least one server.
    pub fn new(
        ring: Arc<Ring>,
        me: ServerIndex,
        addresses: impl Into<Addresses>,
        wall_clock: WallClock,
        seed: u64,
    ) -> Result<Self, QuorumError> {
        let quorum = Quorum::with_defaults(ring.servers().len(), None, None, None)?;
        let start = tokio::time::Instant::now();
        Ok(Self {
            ring,
            me,
            addresses: addresses.into(),
            is_joining: false,
            quorum,
            sloppy: false,
            scope: Scope::default(),
            durability: Durability::Fsync,
            disk_free_bytes_min: 256 << 20,
            scrub_bytes_per_s: 4 << 20,
            scrub_pause: Duration::from_secs(3_600),
            hint_bytes_max: 256 << 20,
            repair_interval: Duration::from_secs(10),
            repair_bytes_per_s_max: 1 << 30,
            reap_interval: Duration::from_secs(10),
            ping_interval: Duration::from_secs(1),
            siblings: SiblingLimits::default(),
            value_len_max: VALUE_LEN_MAX_DEFAULT,
            clock_skew_ms_max: 60_000,
            timeout_max: Duration::from_secs(60),
            table_bytes_max: TABLE_BYTES_MAX_DEFAULT,
            change_bytes_max: 256 << 20,
            background_bytes_max: 256 << 20,
            protocol: PROTOCOL,
            page_limits: PageLimits::default(),
            change_log_len_max: 4_096,
            run_len_max: usize::MAX,
            has_old_numbers: false,
            eviction: Eviction::default(),
            evicted_keys: Arc::default(),
            refused_commands: Arc::new(Vec::new),
            front_end: None,
            is_original: false,
            endpoint: EndpointConfig::default(),
            data_dir: String::new(),
            certificate_expires: Arc::new(|| None),
            wall_clock,
            steady_clock: Arc::new(move || start.elapsed()),
            seed,
        })
    }

    pub(crate) fn wish(&self) -> Wish {
        Wish { protocol: self.protocol, is_new: !self.has_old_numbers }
    }
}
