//! `status`: the health of each server. A *problem* makes the cluster unhealthy and fails the command, and a *remark*
//! is a detail on stderr. A server *votes* if it takes part in Paxos for registers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dkvs::register::{RegisterStatus, Voting};
use dkvs::servers::ServerEntry;
use dkvs::{
    Client, Health, HealthState, Liveness, MemoryReport, MemorySource, Ring, ServerHealth, ServerName, Status,
};
use dkvs_bulk::terminal::{counted, grouped, note, one_line};
use dkvs_core::membership::features::REVOKED_NAMES_PROTOCOL;
use dkvs_json::{DatacenterJson, ServerJson, secret_in_use};
use futures::future::join_all;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::bundles::{self, BundleKeys, BundleStatus};
use super::peer_remarks::{self, Remark};
use super::{AT_A_GLANCE, datacenters, registers, remove_column, shared_hosts};
use crate::args::Common;
use crate::cluster::under_way;
use crate::connect::Cluster;
use crate::failure::{Exit, Failure};
use crate::output::{Format, OutcomeJson, Output, uptime};

/// The polling interval of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// After this time, `--wait` says what it waits for.
const QUIET_TIME: Duration = Duration::from_secs(5);

const HEADING: [&str; 11] = [
    "SERVER",
    "STATE",
    "DATACENTER",
    "VERSION",
    "UPTIME",
    "EQUAL",
    "KEYS",
    "BYTES",
    "SECRET",
    "MEMORY",
    "DISK FREE",
];

pub(super) fn names(ring: &Ring) -> impl Iterator<Item = &ServerName> {
    ring.servers().iter().map(|entry| &entry.name)
}

pub(super) struct Answers {
    pub(super) ring: Arc<Ring>,
    /// Each server's report, in the ring's order.
    pub(super) reports: Vec<ServerHealth>,
    pub(super) registers: Vec<Option<RegisterStatus>>,
    pub(super) bundled: Vec<BundleKeys>,
    /// The progress of a membership change; `None` if there is none, or no server answers.
    pub(super) change: Option<String>,
}

#[derive(Serialize)]
struct StatusJson {
    #[serde(flatten)]
    outcome: OutcomeJson,
    problems: Vec<String>,
    /// Risks that leave the cluster healthy.
    warnings: Vec<String>,
    /// The progress of a membership change.
    change: Option<String>,
    has_registers: bool,
    redis_db0: &'static str,
    /// The names of the revoked clients; `None` if no server has told them.
    revoked: Option<BTreeSet<String>>,
    bundles: Vec<BundleStatus>,
    datacenters: Vec<DatacenterJson>,
    servers: Vec<ServerJson>,
}

/// How `--wait` has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Waited {
    No,
    UntilHealthy,
    InVain,
}

/// Shows the status. If `--wait` has timed out, whatever [`unsettled`] still reports counts as a problem too.
pub(super) async fn run(client: &Client, waited: Waited, out: &mut Output) -> Result<(), Failure> {
    let answers = ask_all(client).await;
    let unsettled = if waited == Waited::InVain { unsettled(&answers) } else { None };
    let Answers { ring, reports, registers, bundled, change } = answers;
    let bundles = bundles::ask_all(client, &ring, &bundled).await;
    let revoked = revoked(client, &ring, &reports).await;
    let mut problems = problems(&ring, &reports);
    if problems.is_empty() {
        problems.extend(unsettled);
    }
    // No wait cures a risk, and a rolling restart must be able to go on in spite of it.
    if waited == Waited::No {
        problems.extend(risks(&ring, &reports));
    }
    let warnings = shared_hosts::warnings(&ring);
    let failure = if reports.iter().all(|report| report.health.is_err()) {
        Some(Failure::NobodyAnswered)
    } else if problems.is_empty() {
        None
    } else {
        Some(Failure::Unhealthy(problems.clone()))
    };
    let datacenters = DatacenterJson::all(&ring, &reports);
    match out.format() {
        Format::Text | Format::Raw => {
            write_servers(&ring, &reports, &registers, &bundled, out)?;
            datacenters::write_table(&ring, &datacenters, out)?;
            registers::write_table(&ring, &registers, &bundled, out)?;
            bundles::write_table(&bundles, out)?;
            if let Some(names) = revoked.filter(|names| !names.is_empty()) {
                out.text(format_args!("\nrevoked: {}\n", one_line(&Vec::from_iter(names).join(", "))))?;
            }
            out.finish()?;
            for (name, report) in names(&ring).zip(&reports) {
                remark_on(&ring, name, report);
            }
            for remark in &remarks_on_peers(&ring, &reports) {
                note(remark);
            }
            warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
            let remarks = registers::unconfirmed(&ring, &registers).into_iter();
            for remark in
                remarks.chain(registers::refusals(&registers)).chain(registers::closed_numbers(&ring))
            {
                note(&remark);
            }
            if let Some(change) = change {
                note(&format!("{change}; 'dkvs-client cluster status' shows more"));
            }
        }
        Format::Json => {
            let outcome = OutcomeJson::of(failure.as_ref());
            let server = |((entry, report), registers): (_, Option<_>)| {
                ServerJson::of(&ring, entry, report, registers.as_ref())
            };
            let servers = ring.servers().iter().zip(&reports).zip(registers).map(server).collect();
            let has_registers = client.has_registers();
            let redis_db0 = ring.features().numbering_name();
            out.json(&StatusJson {
                outcome,
                problems,
                warnings,
                change,
                has_registers,
                redis_db0,
                revoked,
                bundles,
                datacenters,
                servers,
            })?;
        }
    }
    out.finish()?;
    failure.map_or(Ok(()), Err)
}

/// Waits until the cluster is healthy, also if its servers have not started yet. Returns at once after any other
/// failure to connect, such as an invalid option, which the caller then meets again and reports.
pub(super) async fn await_health(common: &Common) {
    let start = Instant::now();
    let mut has_told = false;
    loop {
        let problem = match Cluster::open(common).await {
            Ok(Cluster { client, .. }) => {
                let _is_latest = client.refresh().await;
                let answers = ask_all(&client).await;
                problems(&answers.ring, &answers.reports).into_iter().next().or_else(|| unsettled(&answers))
            }
            Err(failure) if failure.class().1 == Exit::Unavailable => Some("no server answers".into()),
            Err(_) => None,
        };
        let Some(problem) = problem else { return };
        if !has_told && start.elapsed() > QUIET_TIME {
            note(&format!("waiting: {problem}"));
            has_told = true;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// What `--wait` waits for besides health. After a start or a network partition, servers are healthy a moment before
/// they vote, and before they see each other as up again.
fn unsettled(Answers { ring, reports, registers, change, .. }: &Answers) -> Option<String> {
    // Registers, items and keys that merge work only once the servers have decided their first view (epoch 1). A
    // cluster of one server needs no view.
    let lacks_view = ring.epoch() == 0 && ring.servers().len() > 1;
    let is_checking = registers.iter().flatten().any(|status| status.voting == Voting::Checking);
    let mut peers = reports.iter().filter_map(member).flat_map(|status| &status.peers);
    if lacks_view || is_checking || peers.any(|peer| peer.liveness != Liveness::Up) {
        Some("not all servers have heard from each other yet".into())
    } else {
        let is_filling = reports
            .iter()
            .flat_map(|report| &report.health)
            .any(|health| health.state == HealthState::Filling);
        if change.is_none() && is_filling {
            return Some("a server still pulls a large collection".into());
        }
        change.clone()
    }
}

fn write_servers(
    ring: &Ring,
    reports: &[ServerHealth],
    registers: &[Option<RegisterStatus>],
    bundled: &[BundleKeys],
    out: &mut Output,
) -> Result<(), Failure> {
    let mut table = vec![HEADING.map(str::to_owned).to_vec()];
    for (at, (entry, report)) in ring.servers().iter().zip(reports).enumerate() {
        table.push(status_row(entry, report, registers[at].as_ref(), &bundled[at]));
    }
    if reports.len() > AT_A_GLANCE {
        table[1..].sort_by_key(|row| row[1] == "up");
    }
    if ring.servers().datacenters().is_empty() {
        remove_column(&mut table, "DATACENTER");
    }
    if !reports
        .iter()
        .any(|report| report.status.as_ref().is_ok_and(|status| secret_in_use(status).is_some()))
    {
        remove_column(&mut table, "SECRET");
    }
    if !reports.iter().any(|report| report.status.as_ref().is_ok_and(|status| status.disk_free.is_some())) {
        remove_column(&mut table, "DISK FREE");
    }
    if reports.iter().all(|report| report.memory.is_none()) {
        remove_column(&mut table, "MEMORY");
    }
    let numbers: Vec<_> = (0..table[0].len())
        .filter(|&at| ["KEYS", "BYTES", "MEMORY", "DISK FREE"].contains(&&*table[0][at]))
        .collect();
    out.table(&table, &numbers)
}

/// Lists the servers whose machines must not be lost.
pub(super) fn risks(ring: &Ring, reports: &[ServerHealth]) -> Vec<String> {
    let state = HealthState::AtRisk;
    let is_at_risk = |report: &ServerHealth| report.health.as_ref().is_ok_and(|health| health.state == state);
    let at_risk = names(ring).zip(reports).filter(|(_, report)| is_at_risk(report));
    at_risk.map(|(name, _)| format!("{name} {}", state.summary())).collect()
}

/// Lists what is broken in the cluster now, in a few words each. The remarks have the details.
/// `reports` are in the ring's order.
pub(super) fn problems(ring: &Ring, reports: &[ServerHealth]) -> Vec<String> {
    let mut problems = Vec::new();
    let mut cuts = Vec::new();
    for (name, report) in names(ring).zip(reports) {
        let Ok(Health { state, .. }) = &report.health else {
            problems.push(format!("{name} does not answer"));
            continue;
        };
        if state.is_fault() && *state != HealthState::AtRisk {
            problems.push(format!("{name} {}", state.summary()));
        } else if report.status.is_err() {
            problems.push(format!("{name} sends no status"));
        }
        let Some(status) = member(report) else { continue };
        // A server that is down or serves nobody is listed already. Do not repeat it for each server that misses it.
        let unreached = status.peers.iter().filter(|peer| {
            peer.liveness == Liveness::Down && reports.get(peer.server.as_usize()).and_then(member).is_some()
        });
        cuts.extend(unreached.map(|peer| {
            let other = &ring.servers()[peer.server].name;
            Remark { kind: "cut", by: name, about: other, text: format!("{name} cannot reach {other}") }
        }));
    }
    problems.extend(peer_remarks::take_cut_links(ring, &mut cuts));
    problems.extend(peer_remarks::lines(cuts));
    problems.extend(datacenters::stopped_registers(ring, &Vec::from_iter(reports.iter().map(member))));
    problems
}

/// The status of a server that serves on the client's ring. Any other server's view of its peers is useless: it calls
/// nobody, or its indices mean other servers.
fn member(ServerHealth { health, status, .. }: &ServerHealth) -> Option<&Status> {
    let state = health.as_ref().ok()?.state;
    if state.is_excluded() || state == HealthState::OtherRing {
        return None;
    }
    status.as_ref().ok()
}

/// Queries all servers concurrently, so that many silent ones take no longer than one. The client's timeout ends the
/// wait.
pub(super) async fn ask_all(client: &Client) -> Answers {
    let (ring, reports) = client.health(Duration::MAX).await;
    let cluster = if ring.is_changing() { client.cluster().await.ok() } else { None };
    let change = cluster.filter(|status| status.view.new.is_some()).map(|status| under_way(&status));
    let registers = registers::ask_all(client, &ring, &reports).await;
    let bundled = bundles::count_keys(client, &ring, &registers).await;
    Answers { ring, reports, registers, bundled, change }
}

/// The names that any member has revoked. `None` if none tells them, as before all servers are upgraded.
async fn revoked(client: &Client, ring: &Ring, reports: &[ServerHealth]) -> Option<BTreeSet<String>> {
    if !ring.features().speaks(REVOKED_NAMES_PROTOCOL) {
        return None;
    }
    let members = names(ring).zip(reports).filter(|(_, report)| member(report).is_some());
    let answers = join_all(members.map(|(name, _)| client.driver().revoked_at(name))).await;
    answers.into_iter().flatten().map(Option::unwrap_or_default).reduce(|all, names| &all | &names)
}

fn status_row(
    entry: &ServerEntry,
    report: &ServerHealth,
    registers: Option<&RegisterStatus>,
    bundled: &BundleKeys,
) -> Vec<String> {
    let datacenter = entry.datacenter().unwrap_or("-").to_owned();
    let mut row = vec![entry.name.to_string(), state(report.health.as_ref().ok()), datacenter];
    if let Ok(status) = &report.status {
        row.extend([
            one_line(&status.version),
            uptime(Duration::from_millis(status.uptime_ms)),
            equal_since(status),
            grouped(status.keys + bundled.total()),
            grouped(status.bytes + registers.map_or(0, |registers| registers.bytes)),
            secret(status),
            report.memory.map_or_else(|| "-".into(), memory),
            status.disk_free.map_or_else(|| "-".into(), |free| part_of(free, report.disk_capacity)),
        ]);
    }
    row.resize(HEADING.len(), "-".into());
    row
}

/// The memory in use and its limit, as in `80/512 MiB`.
fn memory(report: MemoryReport) -> String {
    let used =
        report.used.map_or_else(|| part_of(report.limit, None), |used| part_of(used, Some(report.limit)));
    if report.source == MemorySource::Assumed { format!("{used} (assumed)") } else { used }
}

/// Two sizes in one unit, as in `12/98 GiB`. The whole may be unknown.
fn part_of(part: u64, whole: Option<u64>) -> String {
    const UNITS: [(&str, u64); 3] = [("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];
    let fitting = UNITS.into_iter().rfind(|(_, size)| whole.unwrap_or(part) >= 10 * size);
    let (unit, size) = fitting.unwrap_or(UNITS[0]);
    let number = |bytes: u64| match bytes / size {
        0..10 => format!("{:.1}", bytes as f64 / size as f64),
        units => grouped(units),
    };
    match whole {
        Some(whole) => format!("{}/{} {unit}", number(part), number(whole)),
        None => format!("{} {unit}", number(part)),
    }
}

/// The column SECRET: the id of the cluster key's secret that the server uses, and the ids of other secrets whose
/// credentials callers still present. A key has several secrets while it is rotated.
fn secret(status: &Status) -> String {
    let Some(used) = secret_in_use(status) else { return "-".into() };
    let others = status.secrets_shown.iter().filter(|shown| **shown != used);
    let others: Vec<String> = others.map(ToString::to_string).collect();
    if others.is_empty() { used.to_string() } else { format!("{used} (also {})", others.join(", ")) }
}

/// The word in the column STATE.
pub(super) fn state(health: Option<&Health>) -> String {
    match health {
        None => "down".into(),
        Some(health) if health.state == HealthState::Ok => "up".into(),
        Some(health) => health.state.name().replace('_', " "),
    }
}

/// The column EQUAL: the longest time, over all peers, since anti-entropy last found this server's copies equal to the
/// peer's.
pub(super) fn equal_since(status: &Status) -> String {
    // `converges_ms` is the time within which anti-entropy should find the copies equal. It is `None` if anti-entropy
    // is off.
    if status.converges_ms.is_none() || status.peers.is_empty() {
        return "-".into();
    }
    let all: Option<Vec<u64>> = status.peers.iter().map(|peer| peer.agreed_ms).collect();
    let longest = all.and_then(|all| all.into_iter().max()).map(Duration::from_millis);
    longest.map_or_else(|| "not yet".into(), |longest| format!("{} ago", uptime(longest)))
}

/// Prints the details that have no column in the table.
fn remark_on(ring: &Ring, name: &ServerName, report: &ServerHealth) {
    match (&report.health, &report.status) {
        (Ok(Health { state: state @ HealthState::OtherRing, .. }), Ok(status)) => {
            let theirs = &status.ring;
            let advice = state.advice().unwrap_or_default();
            note(&format!("{name} is on another ring ({theirs}) than this client ({}). {advice}", ring.id()));
        }
        (Ok(health), _) if health.state != HealthState::Ok => note(&one_line(&health.describe(name))),
        (Ok(_) | Err(_), _) => {}
    }
    if let Some(error) = report.status.as_ref().err().or(report.health.as_ref().err()) {
        note(&error.to_string());
    }
    let Some(status) = member(report) else { return };
    if status.damaged_waiting > 0 {
        let records = counted(status.damaged_waiting, "corrupt record");
        note(&format!("{name} still has to repair {records}; see its log"));
    }
    if status.partitions_unread > 0 {
        let partitions = counted(status.partitions_unread, "partition");
        note(&format!("{name} has to read {partitions} before it can compare them with other servers"));
    }
}

fn remarks_on_peers(ring: &Ring, reports: &[ServerHealth]) -> Vec<String> {
    let members = names(ring).zip(reports).filter_map(|(name, report)| Some((name, member(report)?)));
    let remarks = members.flat_map(|(name, status)| {
        status.peers.iter().flat_map(move |peer| peer_remarks::of(ring, name, status, peer))
    });
    peer_remarks::lines(peer_remarks::by_datacenter(ring, remarks.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_and_capacity_share_a_unit() {
        assert_eq!(part_of(12 << 30, Some(2 << 40)), "12/2,048 GiB");
        assert_eq!(part_of(200 << 20, Some(98 << 30)), "0.2/98 GiB");
        assert_eq!(part_of(200 << 20, None), "200 MiB");
    }

    #[test]
    fn a_ring_that_is_only_in_the_file_has_not_settled() {
        let ring = Arc::new(Ring::new(dkvs::servers::parse("a 1 64\nb 1 64", "test").unwrap()));
        let answers =
            Answers { ring, reports: Vec::new(), registers: Vec::new(), bundled: Vec::new(), change: None };
        assert_eq!(unsettled(&answers).unwrap(), "not all servers have heard from each other yet");
    }
}
