//! Admin requests: status, inspection and membership changes. Long answers are paginated.

use bytes::Bytes;
use dkvs_core::eviction::EvictionGoal;
pub use dkvs_core::membership::failure_detector::Liveness;
use dkvs_core::quorum::scope::Scope;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use super::Refusal;
use super::activity::ActivityReport;
use super::client::Token;
pub use super::explain::{HintReport, KeyReport, SiblingReport, SiblingState};
use super::health::Health;
pub use super::memory::{MemoryReport, MemorySource};
use super::register::{RegisterCounts, RegisterReport, RegistersReport};
use super::replica::RevokedName;
use super::view::{LayoutReport, NameReport, ViewReport};
use crate::twins::twins;
use crate::wire;

/// A request from an operator or a client about the server or the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum AdminRequest {
    /// The ring, and the default quorums.
    Ring,
    /// The server's state.
    Status,
    /// A page of the server's entries, in the order of partitions and keys.
    Scan {
        /// The cursor from the previous page.
        after: Option<Token>,
        /// Bytes of keys and values that the page may have. One entry is always sent.
        len_max: u32,
    },
    /// The server's own copy of one key, without the values. The empty key requests the server's
    /// [health](AdminRequest::health).
    Explain {
        /// The ring the client knows.
        ring: RingId,
        /// The key, up to 32,768 bytes.
        #[serde(with = "wire::bytes")]
        key: Bytes,
    },
    /// The progress of a membership change.
    Cluster,
    /// Start or abort a membership change.
    Change(Change),
    /// Continue without the lost servers, although too few are left for a vote.
    Recover {
        /// The epoch that the operator has seen.
        epoch: u64,
        /// The servers that will not return.
        #[serde(with = "wire::list")]
        lost: Vec<NameReport>,
    },
    /// The state of the server's registers.
    Registers,
    /// The server's acceptor state for one register.
    ExplainRegister {
        /// The ring the client knows.
        ring: RingId,
        /// The register's database, then its key.
        #[serde(with = "wire::bytes")]
        name: Bytes,
    },
    /// Let all servers vote with the registers that they hold, even those whose disks have lost votes.
    RecoverRegisters {
        /// The epoch that the operator has seen.
        epoch: u64,
    },
    /// The server's registers by database.
    RegisterCounts,
    /// How far the other datacenters may be behind this server.
    Lag,
    /// The server's slowest commands and busiest keys.
    Activity,
    /// The size of the file system that has the server's data.
    DiskCapacity,
    /// The memory of the server's process.
    Memory,
    /// How far the bundle of this database has to shrink to fit the server's eviction budget.
    EvictionGoal(u8),
    /// Always refused. A client of protocol 19 asks this before it changes the numbering.
    OldNumbers,
    /// Open or close the Redis databases 0 to 15. Needs protocol 20.
    Renumber {
        /// The epoch that the operator has seen.
        epoch: u64,
        /// The numbering from now on.
        numbering: StatedNumbering,
    },
    /// The names of the revoked clients. Needs protocol 20.
    Revoked,
    /// Revoke these names too. They are on the server's disk when it answers. Needs protocol 20.
    Revoke(#[serde(with = "wire::list")] Vec<RevokedName>),
}

/// The clients that one server refuses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedReport {
    /// Whether the server has a cluster key. Without one it has no credentials, and revokes nothing.
    pub has_key: bool,
    /// The names, in lower case.
    #[serde(with = "wire::list")]
    pub names: Vec<RevokedName>,
}

/// A [`Numbering`](dkvs_core::numbering::Numbering) in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatedNumbering {
    /// The servers have not met.
    Undecided,
    /// The databases 0 to 15 are bundles.
    Bundles,
    /// They have quorum keys and registers, with this mode of database 0. Only programs of protocol 19 state that.
    Old(u8),
    /// They are closed.
    Closed,
}

twins! {
    AdminRequest,
    reads {
        11 request, AboutView => request.into(),
    }
    writes {
        Self::Ring => (11_u32, AboutView::Ring),
        Self::Cluster => (11_u32, AboutView::Cluster),
        Self::Change(change) => (11_u32, AboutView::Change(change.clone())),
        Self::Recover { epoch, lost } => (11_u32, AboutView::Recover(*epoch, lost.clone())),
    }
}

/// The form of the requests about the view that a server of protocol 19 demands in a cluster with datacenters.
#[derive(Serialize, Deserialize)]
enum AboutView {
    Ring,
    Cluster,
    Change(Change),
    Recover(u64, #[serde(with = "wire::list")] Vec<NameReport>),
}

impl From<AboutView> for AdminRequest {
    fn from(request: AboutView) -> Self {
        match request {
            AboutView::Ring => Self::Ring,
            AboutView::Cluster => Self::Cluster,
            AboutView::Change(change) => Self::Change(change),
            AboutView::Recover(epoch, lost) => Self::Recover { epoch, lost },
        }
    }
}

impl AdminRequest {
    /// The request for a server's health, which it answers on any ring.
    #[must_use]
    pub fn health(ring: RingId) -> Self {
        Self::Explain { ring, key: Bytes::new() }
    }
}

/// A server's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum AdminAnswer {
    /// The server's state.
    Status(Box<StatusReport>),
    /// A page of the server's entries.
    Page(ScanPage),
    /// Nothing was done.
    Refused(Refusal),
    /// The server's copy of one key.
    Key(KeyReport),
    /// The progress of a membership change.
    Cluster(ClusterReport),
    /// The membership change has begun, or was aborted.
    Changed {
        /// The resulting epoch.
        epoch: u64,
    },
    /// Too few old servers have voted. The change may have begun, or may still begin.
    Undecided {
        /// Servers that agreed.
        agreed: u16,
        /// Servers whose votes count.
        voters: u16,
    },
    /// The server's health.
    Health(Health),
    /// The state of the server's registers.
    Registers(RegistersReport),
    /// The server's acceptor state for one register.
    Register(RegisterReport),
    /// The number of the server's registers in each database.
    RegisterCounts(RegisterCounts),
    /// The ring, and the defaults for datacenters.
    Ring(RingReport, ScopedDefaults),
    /// For each other datacenter, how far it may be behind.
    Lag(#[serde(with = "wire::list")] Vec<LagReport>),
    /// The server's slowest commands and busiest keys.
    Activity(Box<ActivityReport>),
    /// The size of the server's file system in bytes; `None` when the data is in memory or the kernel does not report
    /// it.
    DiskCapacity(Option<u64>),
    /// The memory of the server's process; `None` if the program is not `dkvs-server`.
    Memory(Option<MemoryReport>),
    /// The server's eviction goal for a bundle; `None` if no key of the bundle has to be evicted.
    EvictionGoal(Option<EvictionGoal>),
    /// The clients that the server refuses.
    Revoked(RevokedReport),
}

twins! {
    AdminAnswer,
    retired 0,
    reads {}
}

/// A server's defaults for requests that choose no scope or quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopedDefaults {
    /// The default scope.
    pub scope: Scope,
    /// N, R and W. R and W apply in the datacenters that keep this N.
    pub quorum: [u16; 3],
}

/// How far another datacenter may be behind a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LagReport {
    /// The other datacenter's name.
    #[serde(with = "wire::text")]
    pub datacenter: String,
    /// The age of the server's oldest write that the datacenter may lack, in milliseconds.
    pub lag_ms: u64,
}

/// The servers, and the cluster's defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingReport {
    /// The layouts in force.
    pub view: ViewReport,
    /// The default R.
    pub r: u16,
    /// The default W.
    pub w: u16,
    /// Whether quorums are sloppy by default.
    pub sloppy: bool,
}

/// A command for a membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The epoch that the operator has seen.
    pub epoch: u64,
    /// The new layout. `None` aborts the change under way.
    pub goal: Option<LayoutReport>,
    /// Old servers whose disks are lost.
    #[serde(with = "wire::list")]
    pub lost: Vec<NameReport>,
}

/// The progress of a membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterReport {
    /// The layouts in force.
    pub view: ViewReport,
    /// The servers of all layouts, in the ring's order.
    #[serde(with = "wire::list")]
    pub members: Vec<MemberState>,
}

/// One server's state in a membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// The server is in the current view.
    Follows {
        /// Whether the server has copied all that the new owners need.
        is_done: bool,
        /// Partitions that anti-entropy has yet to sync with their new owners.
        left: u32,
    },
    /// The server has not learned of the view yet.
    Behind {
        /// The epoch of the server's own view.
        epoch: u64,
    },
    /// The server's disk is not the one that the view lists.
    OtherDisk,
    /// The server does not answer.
    Silent {
        /// How long the server has been silent, in milliseconds.
        since_ms: u64,
    },
}

/// The state of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusReport {
    /// The release that the server runs, followed by `+` and the commit if that is known.
    #[serde(with = "wire::text")]
    pub version: String,
    /// The ring that the server is on.
    pub ring: RingId,
    /// Milliseconds since the server started.
    pub uptime_ms: u64,
    /// Keys with a value. An expired value is included until its bytes are dropped.
    pub keys: u64,
    /// Keys that hold only tombstones, including those of expired values.
    pub tombstones: u64,
    /// Bytes of keys and values stored.
    pub bytes: u64,
    /// Where the data is; empty when it is in memory.
    #[serde(with = "wire::text")]
    pub data_dir: String,
    /// The largest lead of a peer's clock that was ignored, in milliseconds; 0 when none was.
    pub clock_skew_ms: u64,
    /// Datagrams dropped as foreign, corrupt or malformed.
    pub junk_datagrams: u64,
    /// Why the server refuses writes, unless its disk is merely full; empty when it accepts them. Older clients know no
    /// other sign of bad [health](Health).
    #[serde(with = "wire::text")]
    pub poisoned: String,
    /// Free bytes on the disk; `None` when the data is in memory or the kernel does not report it.
    pub disk_free: Option<u64>,
    /// Free bytes below which puts are refused.
    pub disk_free_min: u64,
    /// Corrupt records found since the start.
    pub damaged_found: u64,
    /// Corrupt records that await repair.
    pub damaged_waiting: u64,
    /// Completed scrubs since the start. A scrub checks all records for corruption.
    pub scrubs: u64,
    /// Puts since the start that left a key with so many siblings that a warning was due.
    pub siblings_warned: u64,
    /// Partitions whose Merkle leaves must be rebuilt before anti-entropy can compare them.
    pub partitions_unread: u64,
    /// Tombstones removed by tombstone GC since the start.
    pub reaped: u64,
    /// The longest tick of the event loop since the start, in microseconds. All requests wait during a tick.
    pub longest_turn_us: u64,
    /// Upper bound on the time to converge with the other servers once faults end, in milliseconds. It is computed from
    /// the configuration and the number of records, and assumes no overload. `None` when anti-entropy is off.
    pub converges_ms: Option<u64>,
    /// The number of the cluster's secret that the server uses; 0 without one.
    pub secret: u16,
    /// The numbers of the secrets behind the credentials that callers presented in the last minute.
    #[serde(with = "wire::list")]
    pub secrets_shown: Vec<u16>,
    /// Clients' requests since the start, a report for each operation.
    #[serde(with = "wire::list")]
    pub requests: Vec<RequestsReport>,
    /// The other servers of the ring, as this one sees them.
    #[serde(with = "wire::list")]
    pub peers: Vec<PeerReport>,
}

/// The requests of one kind that a server has answered since its start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestsReport {
    /// The kind of request.
    pub operation: Operation,
    /// Requests that succeeded.
    pub ok: u64,
    /// Gets that succeeded, and found no value.
    pub not_found: u64,
    /// Writes with an unknown outcome.
    pub unknown: u64,
    /// Gets for which too few owners answered.
    pub unavailable: u64,
    /// Requests that the server refused. Nothing was done.
    pub refused: u64,
    /// The sum of the latencies of all these requests, in microseconds.
    pub total_us: u64,
    /// Latency histogram, with buckets up to 100 µs, 200 µs, 500 µs, 1 ms and so on to 10 s, and one for the rest.
    #[serde(with = "wire::list")]
    pub times: Vec<u64>,
}

/// A kind of client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Operation {
    /// A get that the server coordinated. Most gets need no coordinator.
    Get,
    /// A client read the server's own copy.
    Read,
    /// A digest read: a client fetched only the digest of the server's copy.
    Check,
    /// A put that the server coordinated or forwarded.
    Put,
    /// A delete that the server coordinated or forwarded.
    Delete,
    /// A page of a key listing.
    List,
}

impl Operation {
    /// All operations, in the order of their declaration.
    pub const ALL: [Self; 6] = [Self::Get, Self::Read, Self::Check, Self::Put, Self::Delete, Self::List];

    /// The operation's name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Read => "read",
            Self::Check => "check",
            Self::Put => "put",
            Self::Delete => "delete",
            Self::List => "list",
        }
    }
}

/// A peer, as the reporting server sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerReport {
    /// The server.
    pub server: ServerIndex,
    /// Whether the peer is up, suspect or down.
    pub liveness: Liveness,
    /// Time since its liveness last changed, in milliseconds.
    pub since_ms: u64,
    /// The failure detector's reason.
    #[serde(with = "wire::text")]
    pub reason: String,
    /// Hints that wait for delivery to the peer.
    pub hints: u64,
    /// Bytes of keys and records in those hints.
    pub hint_bytes: u64,
    /// Milliseconds since anti-entropy last found the two in sync; `None` if it has not since the start.
    pub agreed_ms: Option<u64>,
    /// Partitions known to differ, which await anti-entropy.
    pub differing_partitions: u64,
    /// Records that anti-entropy has transferred between the two since the start.
    pub records_moved: u64,
}

/// Some of a server's entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPage {
    /// Keys with a value that has not expired.
    #[serde(with = "wire::list")]
    pub entries: Vec<ScanEntry>,
    /// The cursor for the next page; `None` at the end.
    pub next: Option<Token>,
}

/// One key a server holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanEntry {
    /// The key.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The value a get would show.
    #[serde(with = "wire::bytes")]
    pub value: Bytes,
    /// How many siblings there are.
    pub siblings: u32,
}
