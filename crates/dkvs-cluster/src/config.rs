//! The settings of one server.

use std::sync::Arc;
use std::time::Duration;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::limits::VALUE_LEN_MAX_DEFAULT;
use dkvs_core::quorum::{Quorum, QuorumError};
use dkvs_core::ring::{Ring, ServerIndex};
use dkvs_net::{Addresses, EndpointConfig};
use dkvs_proto::PROTOCOL;
use dkvs_replica::{SiblingLimits, WallClock};
use dkvs_storage::Durability;

/// Memory for entries unless configured otherwise, in bytes.
pub const TABLE_BYTES_MAX_DEFAULT: usize = 256 << 20;

/// All that a server needs to start, except its socket and its store.
#[derive(Clone)]
pub struct ServerConfig {
    /// The ring all servers share.
    pub ring: Arc<Ring>,
    /// Which of the ring's servers this is.
    pub me: ServerIndex,
    /// The addresses of the ring's servers, in the ring's order.
    pub addresses: Addresses,
    /// Whether this server belongs to a cluster that it does not know yet. It serves nobody until it has a view.
    pub is_joining: bool,
    /// The quorums for clients that do not choose their own. R and W apply while the cluster keeps N copies.
    pub quorum: Quorum,
    /// Whether other servers may stand in for owners, for clients that do not choose.
    pub sloppy: bool,
    /// How durable a write is before it is acknowledged.
    pub durability: Durability,
    /// Free bytes that the disk needs for puts. With less than a quarter of it, no record is written. 0 for no
    /// limit.
    pub disk_free_bytes_min: u64,
    /// Bytes of stored records that are searched for damage in a second; 0 for no search.
    pub scrub_bytes_per_s: u64,
    /// Pause between two such searches through all records.
    pub scrub_pause: Duration,
    /// Bytes of hints for each server that misses writes. Comparisons find the writes beyond that.
    pub hint_bytes_max: u64,
    /// Time between two comparisons with each other server; zero for no comparisons.
    pub repair_interval: Duration,
    /// Bytes of records that comparisons copy in a second; 0 for no limit.
    pub repair_bytes_per_s_max: u64,
    /// Time between rounds in which this server forgets tombstones; zero for never.
    pub reap_interval: Duration,
    /// Time between pings to a silent server, and the time that it has for an answer.
    pub ping_interval: Duration,
    /// The limits for the siblings of a key.
    pub siblings: SiblingLimits,
    /// Longest value accepted, in bytes.
    pub value_len_max: usize,
    /// The most that another server's clock may be ahead, in milliseconds. This server ignores clocks beyond
    /// that.
    pub clock_skew_ms_max: u64,
    /// Longest timeout that a request may ask for.
    pub timeout_max: Duration,
    /// Memory for entries that were read or changed lately, in bytes. The others are read from the disk.
    pub table_bytes_max: usize,
    /// Bytes of changes that may wait for their commits. One more change is refused.
    pub change_bytes_max: usize,
    /// Memory for answered requests that still wait for owners, in bytes. Beyond it, these owners get a hint
    /// at once.
    pub background_bytes_max: usize,
    /// The newest protocol that this server speaks to others. Only tests choose another than [`PROTOCOL`].
    pub protocol: u16,
    /// The transport.
    pub endpoint: EndpointConfig,
    /// The data directory, as shown to operators; empty if the data is in memory.
    pub data_dir: String,
    /// When the present certificate of the process expires; `None` without one.
    pub certificate_expires: Arc<dyn Fn() -> Option<WallMs> + Send + Sync>,
    /// The wall clock.
    pub wall_clock: WallClock,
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
        Ok(Self {
            ring,
            me,
            addresses: addresses.into(),
            is_joining: false,
            quorum,
            sloppy: false,
            durability: Durability::Fsync,
            disk_free_bytes_min: 256 << 20,
            scrub_bytes_per_s: 4 << 20,
            scrub_pause: Duration::from_secs(3_600),
            hint_bytes_max: 256 << 20,
            repair_interval: Duration::from_secs(10),
            repair_bytes_per_s_max: 16 << 20,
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
            endpoint: EndpointConfig::default(),
            data_dir: String::new(),
            certificate_expires: Arc::new(|| None),
            wall_clock,
            seed,
        })
    }
}

impl std::fmt::Debug for ServerConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ServerConfig({:?} of {})", self.me, self.ring.id())
    }
}
