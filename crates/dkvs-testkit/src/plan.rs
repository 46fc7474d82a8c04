//! The configuration of a test cluster.

use std::time::Duration;

use bytes::Bytes;
use dkvs::ServerName;
use dkvs::servers::ServerEntry;
use dkvs_cluster::ServerConfig;
use dkvs_cluster::config::TABLE_BYTES_MAX_DEFAULT;
use dkvs_net::faults::Faults;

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
    /// Pause between two scrubs of a server; `None` turns scrubbing off.
    pub scrub_pause: Option<Duration>,
    /// The size of a server's record cache, in bytes. The server reads other records from its store.
    pub table_bytes_max: usize,
    /// Bytes of hints that a server keeps for another one.
    pub hint_bytes_max: u64,
    /// The most bytes that answered requests may keep in memory for owners that have not answered yet.
    pub background_bytes_max: usize,
    /// Time between rounds of anti-entropy; `None` turns it off.
    pub repair_interval: Option<Duration>,
    /// Bytes of records that anti-entropy moves in a second; 0 for no limit.
    pub repair_bytes_per_s_max: u64,
    /// Time between rounds of tombstone GC; `None` for never.
    pub reap_interval: Option<Duration>,
    /// Longest time that servers let requests take. Tombstones stay for longer than that.
    pub timeout_max: Duration,
    /// Time between pings to a silent server. It is short, so that servers soon notice one that is back.
    pub ping_interval: Duration,
    /// Whether servers are named by their real addresses and have the real time, as programs outside the kit need.
    /// Otherwise they keep the names in `servers`, and their clocks stand still.
    pub is_real: bool,
    /// How many servers, at the end of the list, never answer.
    pub silent: usize,
    /// Changes any setting of each server.
    pub configure: fn(&mut ServerConfig),
}

/// A plan for this many servers with real names and clocks, and with the background work of real servers.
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
    /// A plan for `count` equal servers. Their names are IP addresses reserved for documentation, which the cluster
    /// maps to the real addresses.
    #[must_use]
    pub fn of(count: u16) -> Self {
        let entry = |number| ServerEntry::new(name(&format!("192.0.2.{number}"), 1234), 16);
        Self::with((1..=count).map(entry).collect())
    }

    /// A plan for these servers.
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
