//! Questions to a server about itself. Long answers come in pages.

use bytes::Bytes;
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::causal::record::{Body, OpId, Sibling};
use dkvs_core::causal::version::Dot;
pub use dkvs_core::membership::failure_detector::Liveness;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use super::Refusal;
use super::client::Token;
use super::health::Health;
use super::view::{LayoutReport, NameReport, ViewReport};
use crate::wire;

/// A question.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// The ring, and the quorums that apply where a request leaves them open.
    Ring,
    /// The server's state.
    Status,
    /// A page of the server's entries, in the order of partitions and keys.
    Scan {
        /// Where the page before ended.
        after: Option<Token>,
        /// Bytes of keys and values that the page may have. One entry is always sent.
        len_max: u32,
    },
    /// The server's own copy of one key, without the values. The empty key asks for its
    /// [health](AdminRequest::health).
    Explain {
        /// The ring the client knows.
        ring: RingId,
        /// Up to 32,768 bytes.
        #[serde(with = "wire::bytes")]
        key: Bytes,
    },
    /// How far a change of the servers is.
    Cluster,
    /// Change the servers.
    Change(Change),
    /// Go on without the lost servers, although too few are left for a vote.
    Recover {
        /// The epoch that the operator has seen.
        epoch: u64,
        /// The servers that will not return.
        #[serde(with = "wire::list")]
        lost: Vec<NameReport>,
    },
}

impl AdminRequest {
    /// The question for a server's health, which it answers on any ring.
    ///
    /// It is no variant of its own: older releases drop an unknown variant without an answer, and the caller would wait
    /// for its timeout. They refuse the empty key at once.
    #[must_use]
    pub fn health(ring: RingId) -> Self {
        Self::Explain { ring, key: Bytes::new() }
    }
}

/// A server's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminAnswer {
    /// The ring.
    Ring(RingReport),
    /// The server's state.
    Status(Box<StatusReport>),
    /// A page of its entries.
    Page(ScanPage),
    /// Nothing was done.
    Refused(Refusal),
    /// Its copy of one key.
    Key(KeyReport),
    /// How far a change is.
    Cluster(ClusterReport),
    /// The change has begun, or was given up.
    Changed {
        /// The epoch that it has led to.
        epoch: u64,
    },
    /// Too few old servers have voted. The change may have begun, or may still begin.
    Undecided {
        /// Servers that agreed.
        agreed: u16,
        /// Servers whose votes count.
        voters: u16,
    },
    /// Its health.
    Health(Health),
}

/// The servers, and the cluster's defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingReport {
    /// The layouts in force.
    pub view: ViewReport,
    /// Read quorum where a request does not say.
    pub r: u16,
    /// Write quorum where a request does not say.
    pub w: u16,
    /// Whether other servers may stand in for owners where a request does not say.
    pub sloppy: bool,
}

/// A command that changes the servers of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The epoch that the operator has seen.
    pub epoch: u64,
    /// The new layout. `None` gives up the change that is under way.
    pub goal: Option<LayoutReport>,
    /// Old servers whose disks are lost.
    #[serde(with = "wire::list")]
    pub lost: Vec<NameReport>,
}

/// How far a change of the servers is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterReport {
    /// The layouts in force.
    pub view: ViewReport,
    /// The servers of all layouts, in the ring's order.
    #[serde(with = "wire::list")]
    pub members: Vec<MemberState>,
}

/// One server's part in a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// It is in the view.
    Follows {
        /// Whether it has copied all that the new owners need.
        is_done: bool,
        /// Partitions that it has to compare with their new owners.
        left: u32,
    },
    /// It has not heard of the view yet.
    Behind {
        /// The epoch of its own view.
        epoch: u64,
    },
    /// Its disk is not the one that the cluster knows.
    OtherDisk,
    /// It does not answer.
    Silent {
        /// For how long, in milliseconds.
        since_ms: u64,
    },
}

/// The state of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusReport {
    /// The release it runs.
    #[serde(with = "wire::text")]
    pub version: String,
    /// The ring it is on.
    pub ring: RingId,
    /// Milliseconds since it started.
    pub uptime_ms: u64,
    /// Keys with a value. One that has expired counts until its bytes are dropped.
    pub keys: u64,
    /// Keys whose deletion, or expired value, is still remembered.
    pub tombstones: u64,
    /// Bytes of keys and values stored.
    pub bytes: u64,
    /// Where the data is; empty when it is in memory.
    #[serde(with = "wire::text")]
    pub data_dir: String,
    /// The largest lead of a peer's clock that was ignored, in milliseconds; 0 when none was.
    pub clock_skew_ms: u64,
    /// Datagrams dropped because they were not ours, damaged or malformed.
    pub junk_datagrams: u64,
    /// Why it takes no writes, unless its disk is merely full; empty when it does. Older clients know no other sign of
    /// bad [health](Health).
    #[serde(with = "wire::text")]
    pub poisoned: String,
    /// Bytes left on the disk; `None` when the data is in memory or the system does not say.
    pub disk_free: Option<u64>,
    /// Bytes that have to be left for puts to be accepted.
    pub disk_free_min: u64,
    /// Records found damaged since the start.
    pub damaged_found: u64,
    /// Damaged records that are not repaired yet.
    pub damaged_waiting: u64,
    /// Times that all records have been looked at for damage since the start.
    pub scrubs: u64,
    /// Puts since the start that left a key with so many siblings that a warning was due.
    pub siblings_warned: u64,
    /// Partitions that the server has to read before it can compare them with others.
    pub partitions_unread: u64,
    /// Tombstones forgotten since the start.
    pub reaped: u64,
    /// The longest turn since the start, in microseconds. All requests wait during a turn.
    pub longest_turn_us: u64,
    /// Once faults have ended, this server and the others have equal records after so many milliseconds at
    /// most. Computed from the configuration and the number of records, for servers that are not overloaded.
    /// `None` when servers are not compared.
    pub converges_ms: Option<u64>,
    /// The number of the cluster's secret that the server uses; 0 without one.
    pub secret: u16,
    /// The numbers of the secrets from which its callers have shown credentials in the last minute.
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
    /// Their kind.
    pub operation: Operation,
    /// Requests that succeeded.
    pub ok: u64,
    /// Gets that succeeded, and found no value.
    pub not_found: u64,
    /// Writes that may take effect or not.
    pub unknown: u64,
    /// Gets for which too few owners answered.
    pub unavailable: u64,
    /// Requests that the server refused. Nothing was done.
    pub refused: u64,
    /// The time that all of them took together, in microseconds.
    pub total_us: u64,
    /// How many took how long: up to 100 µs, 200 µs, 500 µs, 1 ms and so on to 10 s, and the rest.
    #[serde(with = "wire::list")]
    pub times: Vec<u64>,
}

/// A kind of clients' requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Operation {
    /// A get that the server coordinated. Most gets need no coordinator.
    Get,
    /// A client read the server's own copy.
    Read,
    /// A client compared the fingerprint of the server's own copy with that of another owner.
    Check,
    /// A put that the server coordinated, or passed on.
    Put,
    /// The same for a deletion.
    Delete,
    /// A part of a list of keys.
    List,
}

impl Operation {
    /// All of them, in their order.
    pub const ALL: [Self; 6] = [Self::Get, Self::Read, Self::Check, Self::Put, Self::Delete, Self::List];

    /// Its name in lower case.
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

/// Another server, as the one asked sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerReport {
    /// The server.
    pub server: ServerIndex,
    /// Whether it answers.
    pub liveness: Liveness,
    /// How long it has been so, in milliseconds.
    pub since_ms: u64,
    /// The reason for this judgement.
    #[serde(with = "wire::text")]
    pub reason: String,
    /// Hints that wait for it.
    pub hints: u64,
    /// Bytes of keys and records of these.
    pub hint_bytes: u64,
    /// How long ago the two were found equal, in milliseconds; `None` when they were not since the start.
    pub agreed_ms: Option<u64>,
    /// Partitions that are known to differ, and wait to be made equal.
    pub differing_partitions: u64,
    /// Records that comparisons have moved between the two since the start.
    pub records_moved: u64,
}

/// Some of a server's entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPage {
    /// Keys with a value that has not expired.
    #[serde(with = "wire::list")]
    pub entries: Vec<ScanEntry>,
    /// Where to go on; `None` at the end.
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

/// One server's copy of a key and its hints for it, without the values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReport {
    /// The server's wall clock. Gets through this server do not show values that have expired by it.
    pub clock_ms: WallMs,
    /// Whether the record was damaged and is not repaired yet. It is not shown then.
    pub is_damaged: bool,
    /// The record's fingerprint.
    pub hash: EntryHash,
    /// Bytes of the record as it is stored; 0 when there is none.
    pub bytes: u64,
    /// The record's version vector: of each actor the latest event it has heard of.
    #[serde(with = "wire::list")]
    pub vv: Vec<Dot>,
    /// The siblings, in the order of their dots.
    #[serde(with = "wire::list")]
    pub siblings: Vec<SiblingReport>,
    /// The hints that it keeps for servers that have missed writes of the key.
    #[serde(with = "wire::list")]
    pub hints: Vec<HintReport>,
}

/// A value, without its bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiblingReport {
    /// The event that wrote it.
    pub dot: Dot,
    /// The operation.
    pub op: OpId,
    /// When it was written, by its coordinator's clock.
    pub hlc: Hlc,
    /// From when on it is hidden.
    pub expires: Option<WallMs>,
    /// Whether its bytes are still there.
    pub state: SiblingState,
    /// Bytes of the value.
    pub len: u64,
}

impl From<&Sibling> for SiblingReport {
    fn from(sibling: &Sibling) -> Self {
        let Sibling { dot, write } = sibling;
        let state = match write.body {
            Body::Value(_) => SiblingState::Value,
            Body::Tombstone if sibling.is_dropped() => SiblingState::Dropped,
            Body::Tombstone => SiblingState::Tombstone,
        };
        let len = write.body.len() as u64;
        Self { dot: *dot, op: write.op, hlc: write.hlc, expires: write.expires, state, len }
    }
}

/// The state of a sibling.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiblingState {
    /// All of it.
    Value,
    /// It is a deletion.
    Tombstone,
    /// It expired long ago, and its bytes were dropped.
    Dropped,
}

/// A hint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HintReport {
    /// The server that gets it.
    pub target: ServerIndex,
    /// The fingerprint of the record in it; `None` when it is damaged.
    pub hash: Option<EntryHash>,
    /// Bytes it takes.
    pub bytes: u64,
    /// The record's version vector; empty when it is damaged.
    #[serde(with = "wire::list")]
    pub vv: Vec<Dot>,
    /// The record's values, in the order of their dots.
    #[serde(with = "wire::list")]
    pub siblings: Vec<SiblingReport>,
}
