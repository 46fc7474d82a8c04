//! The JSON for one server in `status`.

use dkvs::register::{RefusedCommand, RegisterStatus};
use dkvs::servers::ServerEntry;
use dkvs::{HealthState, Liveness, Peer, RequestsReport, Ring, ServerHealth, Status};
use serde::Serialize;

use crate::Answered;

/// A server's status, health and registers.
#[derive(Serialize)]
pub struct ServerJson {
    #[serde(flatten)]
    status: Answered<StatusJson>,
    datacenter: Option<String>,
    health: &'static str,
    health_reason: Option<String>,
    health_advice: Option<&'static str>,
    takes_writes: bool,
    /// `null` if the server has no registers, or did not answer.
    registers: Option<RegistersJson>,
}

#[derive(Serialize)]
struct StatusJson {
    version: String,
    commit: Option<String>,
    ring: String,
    uptime_ms: u64,
    keys: u64,
    tombstones: u64,
    bytes: u64,
    data_dir: String,
    clock_skew_ms: u64,
    junk_datagrams: u64,
    /// Why the server refuses writes, unless its disk is merely full.
    poisoned: Option<String>,
    disk_capacity: Option<u64>,
    disk_free: Option<u64>,
    disk_free_min: u64,
    memory_limit: Option<u64>,
    memory_source: Option<&'static str>,
    memory_used: Option<u64>,
    damaged_found: u64,
    damaged_waiting: u64,
    /// The number of full scans for corruption since the start.
    scrubs: u64,
    siblings_warned: u64,
    partitions_unread: u64,
    /// The number of tombstones that were garbage-collected since the start.
    reaped: u64,
    /// The longest tick of the event loop.
    longest_turn_us: u64,
    /// An upper bound on the time from the last fault until all replicas are equal. `null` if anti-entropy is off.
    converges_ms: Option<u64>,
    /// The id of the cluster key's secret that the server uses.
    secret: Option<u16>,
    /// The ids of the secrets behind the credentials that callers presented in the last minute.
    secrets_shown: Vec<u16>,
    requests: Vec<RequestsJson>,
    peers: Vec<PeerJson>,
}

#[derive(Serialize)]
struct PeerJson {
    server: String,
    liveness: &'static str,
    since_ms: u64,
    reason: String,
    hints: u64,
    hint_bytes: u64,
    /// The time since anti-entropy last found the two servers equal.
    agreed_ms: Option<u64>,
    differing_partitions: u64,
    records_moved: u64,
}

#[derive(Serialize)]
struct RequestsJson {
    operation: &'static str,
    ok: u64,
    not_found: u64,
    unknown: u64,
    unavailable: u64,
    refused: u64,
    total_us: u64,
    /// The counts of a latency histogram.
    times: Vec<u64>,
}

#[derive(Serialize)]
struct RegistersJson {
    /// Whether the server takes part in Paxos, or why not.
    voting: &'static str,
    registers: u64,
    tombstones: u64,
    bytes: u64,
    done: u64,
    not_done: u64,
    unknown: u64,
    conflicts: u64,
    /// The Paxos rounds that a higher one has preempted.
    refused_rounds: u64,
    refused_commands: Vec<RefusedJson>,
}

#[derive(Serialize)]
struct RefusedJson {
    command: String,
    reason: &'static str,
    count: u64,
}

impl ServerJson {
    /// Converts a server's reports. The server indices in its status must refer to `ring`.
    #[must_use]
    pub fn of(
        ring: &Ring,
        entry: &ServerEntry,
        report: &ServerHealth,
        registers: Option<&RegisterStatus>,
    ) -> Self {
        let health = report.health.as_ref().ok();
        let state = health.map(|health| health.state);
        let up = |status: &Status| status_json(ring, status.clone(), report);
        Self {
            status: Answered::of(&entry.name, &report.status, up),
            datacenter: entry.datacenter().map(String::from),
            health: state.map_or("down", HealthState::name),
            health_reason: health.map(|health| health.reason.clone()).filter(|reason| !reason.is_empty()),
            health_advice: state.and_then(HealthState::advice),
            takes_writes: state.is_some_and(HealthState::takes_writes),
            registers: registers.map(registers_json),
        }
    }
}

/// The word for a peer's liveness.
#[must_use]
pub fn liveness(liveness: Liveness) -> &'static str {
    match liveness {
        Liveness::Up => "up",
        Liveness::Suspect => "suspect",
        Liveness::Down => "down",
    }
}

/// The number of the cluster key's secret that a server uses. `None` if it has no secrets, and 0 if it has some but
/// uses none.
#[must_use]
pub fn secret_in_use(status: &Status) -> Option<u16> {
    (status.secret > 0 || !status.secrets_shown.is_empty()).then_some(status.secret)
}

fn status_json(ring: &Ring, status: Status, report: &ServerHealth) -> StatusJson {
    let secret = secret_in_use(&status);
    let mut build = status.version.splitn(2, '+').map(String::from);
    StatusJson {
        version: build.next().unwrap_or_default(),
        commit: build.next(),
        ring: status.ring.to_string(),
        uptime_ms: status.uptime_ms,
        keys: status.keys,
        tombstones: status.tombstones,
        bytes: status.bytes,
        data_dir: status.data_dir,
        clock_skew_ms: status.clock_skew_ms,
        junk_datagrams: status.junk_datagrams,
        poisoned: Some(status.poisoned).filter(|reason| !reason.is_empty()),
        disk_capacity: report.disk_capacity,
        disk_free: status.disk_free,
        disk_free_min: status.disk_free_min,
        memory_limit: report.memory.map(|memory| memory.limit),
        memory_source: report.memory.map(|memory| memory.source.name()),
        memory_used: report.memory.and_then(|memory| memory.used),
        damaged_found: status.damaged_found,
        damaged_waiting: status.damaged_waiting,
        scrubs: status.scrubs,
        siblings_warned: status.siblings_warned,
        partitions_unread: status.partitions_unread,
        reaped: status.reaped,
        longest_turn_us: status.longest_turn_us,
        converges_ms: status.converges_ms,
        secret,
        secrets_shown: status.secrets_shown,
        requests: status.requests.into_iter().map(requests_json).collect(),
        peers: status.peers.into_iter().filter_map(|peer| peer_json(ring, peer)).collect(),
    }
}

fn requests_json(report: RequestsReport) -> RequestsJson {
    let RequestsReport { operation, ok, not_found, unknown, unavailable, refused, total_us, times } = report;
    RequestsJson {
        operation: operation.name(),
        ok,
        not_found,
        unknown,
        unavailable,
        refused,
        total_us,
        times,
    }
}

/// Converts a peer's status. `None` if the peer is not on the ring.
fn peer_json(ring: &Ring, peer: Peer) -> Option<PeerJson> {
    Some(PeerJson {
        server: ring.servers().get(peer.server)?.name.to_string(),
        liveness: liveness(peer.liveness),
        since_ms: peer.since_ms,
        reason: peer.reason,
        hints: peer.hints,
        hint_bytes: peer.hint_bytes,
        agreed_ms: peer.agreed_ms,
        differing_partitions: peer.differing_partitions,
        records_moved: peer.records_moved,
    })
}

fn registers_json(status: &RegisterStatus) -> RegistersJson {
    let refused = |refused: &RefusedCommand| {
        let (command, reason) = refused.command_and_reason();
        RefusedJson { command: command.into(), reason: reason.name(), count: refused.count }
    };
    RegistersJson {
        voting: status.voting.name(),
        registers: status.registers,
        tombstones: status.tombstones,
        bytes: status.bytes,
        done: status.done,
        not_done: status.not_done,
        unknown: status.unknown,
        conflicts: status.conflicts,
        refused_rounds: status.refused_rounds,
        refused_commands: status.refused_commands.iter().map(refused).collect(),
    }
}
