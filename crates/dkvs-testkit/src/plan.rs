//! The configuration of a test cluster. Most fields set the server's setting of the same name. Where that name is not
//! the usual term, the comment gives both.
//!
//! There are two starting points. [`Plan::of`] is for tests that control everything: names are made up, clocks stand
//! still, and neither anti-entropy nor tombstone GC runs. `Plan::from`, which `Cluster::start(3)` uses, behaves like a
//! real cluster.

use std::time::Duration;

use crate::faults::Faults;
use bytes::Bytes;
use dkvs::ServerName;
use dkvs::servers::ServerEntry;
use dkvs_cluster::ServerConfig;
use dkvs_cluster::config::TABLE_BYTES_MAX_DEFAULT;

/// The properties of a cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The ring's servers.
    pub servers: Vec<ServerEntry>,
    /// Keys and values that all servers are given at start.
    pub initial: Vec<(Bytes, Bytes)>,
    /// The faults of the network, for servers and clients.
    pub faults: Faults,
    /// The seed of the faults.
    pub seed: u64,
    /// The pause between two scrubs, the full scans for corruption. `None` turns them off.
    pub scrub_pause: Option<Duration>,
    /// The size in bytes of a server's record cache, which the settings call its *table*. The server reads other
    /// records from its store.
    pub table_bytes_max: usize,
    /// The most bytes of hints that a server keeps for one other server.
    pub hint_bytes_max: u64,
    /// A coordinator answers its client once it has a quorum, but keeps the request in memory until the remaining
    /// owners have answered. This limits the bytes of such requests.
    pub background_bytes_max: usize,
    /// The time between passes of anti-entropy, which the settings call *repair*. `None` turns it off.
    pub repair_interval: Option<Duration>,
    /// The most bytes of records that anti-entropy moves in a second; 0 for no limit.
    pub repair_bytes_per_s_max: u64,
    /// The time between cycles of tombstone GC, which the settings call *reaping*. `None` turns it off.
    pub reap_interval: Option<Duration>,
    /// The longest time that servers let a request take. Tombstones stay for longer, so that no request in flight can
    /// bring a deleted value back.
    pub timeout_max: Duration,
    /// Time between pings to a silent server. It is short, so that servers soon notice one that is back.
    pub ping_interval: Duration,
    /// Whether servers are named by their real addresses and have the real time, as programs outside the kit need.
    /// Otherwise they keep the names in `servers`, and their clocks stand still.
    pub is_real: bool,
    /// How far all servers' wall clocks are ahead from the start, in milliseconds.
    pub advanced_ms: i64,
    /// How many servers, at the end of the list, never answer.
    pub silent: usize,
    /// Is called on each server's configuration last, to change any other setting.
    pub configure: fn(&mut ServerConfig),
}

/// Like [`Plan::of`], but the servers have real names and clocks, and run anti-entropy and tombstone GC.
impl From<u16> for Plan {
    fn from(count: u16) -> Self {
        let interval = Some(Duration::from_secs(10));
        Self {
            is_real: true,
            ping_interval: Duration::from_secs(1),
            repair_interval: interval,
            reap_interval: interval,
            ..Self::of(count)
        }
    }
}

impl Plan {
    /// A plan for `count` equal servers, with clocks that stand still, and without anti-entropy or tombstone GC. Their
    /// names are IP addresses reserved for documentation, which the cluster maps to the real addresses.
    #[must_use]
    pub fn of(count: u16) -> Self {
        let entry = |number| ServerEntry::new(name(&format!("192.0.2.{number}"), 1234), 16);
        Self::with((1..=count).map(entry).collect())
    }

    /// Like [`Plan::of`], but with these servers.
    #[must_use]
    pub fn with(servers: Vec<ServerEntry>) -> Self {
        Self {
            servers,
            initial: Vec::new(),
            faults: Faults::default(),
            seed: 1,
            scrub_pause: None,
            table_bytes_max: TABLE_BYTES_MAX_DEFAULT,
            hint_bytes_max: 256 << 20,
            background_bytes_max: 256 << 20,
            repair_interval: None,
            repair_bytes_per_s_max: 0,
            reap_interval: None,
            timeout_max: Duration::from_secs(60),
            ping_interval: Duration::from_millis(100),
            is_real: false,
            advanced_ms: 0,
            silent: 0,
            configure: |_| {},
        }
    }
}

/// A server's name.
///
/// # Panics
/// When the name is not valid.
#[must_use]
pub fn name(host: &str, port: u16) -> ServerName {
    ServerName::new(host, port).expect("a server's name")
}
