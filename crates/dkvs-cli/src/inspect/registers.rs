//! The part of `status` that is about registers. The text leaves it out while nobody uses them.

use std::collections::BTreeMap;

use dkvs::register::{RefusalReason, RegisterStatus, Voting};
use dkvs::{Client, HealthState, Numbering, Ring, ServerHealth};
use dkvs_bulk::terminal::{grouped, one_line};
use futures::future::join_all;

use super::AT_A_GLANCE;
use super::bundles::BundleKeys;
use crate::failure::Failure;
use crate::output::Output;

const HEADING: [&str; 7] = ["SERVER", "VOTES", "REGISTERS", "TOMBSTONES", "DONE", "NOT DONE", "UNKNOWN"];

/// Each server's register status, in the ring's order. Servers that have just failed to answer are not queried again.
pub(super) async fn ask_all(
    client: &Client,
    ring: &Ring,
    reports: &[ServerHealth],
) -> Vec<Option<RegisterStatus>> {
    let ask = async |(server, report): (_, &ServerHealth)| {
        report.status.as_ref().ok()?;
        report.health.as_ref().ok().filter(|health| health.state != HealthState::OtherRing)?;
        client.register_status(server).await.ok()?
    };
    join_all(ring.servers().indices().zip(reports).map(ask)).await
}

/// Commands that the server has proposed since its start, whatever their outcome.
fn commands(status: &RegisterStatus) -> u64 {
    status.done + status.not_done + status.unknown
}

fn is_in_use(status: &RegisterStatus) -> bool {
    status.registers + status.tombstones + commands(status) > 0
}

/// Writes a row for each server. In a large cluster, all that vote share a row.
pub(super) fn write_table(
    ring: &Ring,
    statuses: &[Option<RegisterStatus>],
    bundled: &[BundleKeys],
    out: &mut Output,
) -> Result<(), Failure> {
    if !statuses.iter().flatten().any(is_in_use) {
        return Ok(());
    }
    let mut table = vec![HEADING.map(str::to_owned).to_vec()];
    let mut voters = 0;
    let mut sums = [0; HEADING.len() - 2];
    for ((entry, status), bundled) in ring.servers().iter().zip(statuses).zip(bundled) {
        let mut row = vec![entry.name.to_string()];
        if let Some(status) = status {
            let registers = bundled.other_registers(status);
            let counts = [registers, status.tombstones, status.done, status.not_done, status.unknown];
            if statuses.len() > AT_A_GLANCE && status.voting == Voting::Yes {
                voters += 1;
                for (sum, count) in sums.iter_mut().zip(counts) {
                    *sum += count;
                }
                continue;
            }
            row.push(status.voting.name().into());
            row.extend(counts.map(grouped));
        }
        row.resize(HEADING.len(), "-".into());
        table.push(row);
    }
    if voters > 0 {
        let start = [format!("{voters} servers"), Voting::Yes.name().into()];
        table.push(start.into_iter().chain(sums.map(grouped)).collect());
    }
    out.bytes(b"\n")?;
    out.table(&table, &Vec::from_iter(2..HEADING.len()))
}

/// Says that the Redis databases 0 to 15 are closed, if they are.
pub(super) fn closed_numbers(ring: &Ring) -> Option<String> {
    if let Some(mode) = ring.features().old_mode() {
        return Some(format!(
            "the Redis databases 0 to 15 have old numbers, with redis_db0 = {mode}. Each server closes them when it is \
             upgraded, so first move all programs to 100 to 116, as the changelog says"
        ));
    }
    (ring.features().numbering() == Numbering::Closed).then(|| {
        "the Redis databases 0 to 15 are closed, because this cluster's data is from before 0.6.0. Their keys are in \
         100 to 116. 'dkvs-client cluster renumber' opens them as new, empty databases"
            .into()
    })
}

/// Names the servers that cannot vote on registers yet. After a start, a server waits for the others to confirm that
/// its disk was not rolled back, and here one of those does not answer.
pub(super) fn unconfirmed(ring: &Ring, statuses: &[Option<RegisterStatus>]) -> Option<String> {
    let names = |is_wanted: fn(Option<Voting>) -> bool| {
        let servers = ring.servers().iter().zip(statuses);
        let wanted = servers.filter(|(_, status)| is_wanted(status.as_ref().map(|status| status.voting)));
        wanted.map(|(entry, _)| entry.name.to_string()).collect::<Vec<_>>().join(", ")
    };
    let checking = names(|voting| voting == Some(Voting::Checking));
    let away = names(|voting| voting.is_none());
    if checking.is_empty() || away.is_empty() {
        return None;
    }
    Some(format!(
        "{checking} cannot vote on registers before the others have confirmed its disk: start {away}, or give it \
         up as 'dkvs-client cluster status' says"
    ))
}

/// Lists the refused Redis commands by reason. Many libraries swallow those errors, so the user may not see them
/// elsewhere.
pub(super) fn refusals(statuses: &[Option<RegisterStatus>]) -> Vec<String> {
    let mut counts = BTreeMap::<RefusalReason, BTreeMap<&str, u64>>::new();
    for refusal in statuses.iter().flatten().flat_map(|status| &status.refused_commands) {
        let (command, reason) = refusal.command_and_reason();
        *counts.entry(reason).or_default().entry(command).or_default() += refusal.count;
    }
    let remark = |(reason, commands): (RefusalReason, BTreeMap<&str, u64>)| {
        let named: Vec<_> =
            commands.iter().map(|(command, count)| format!("{} ({count})", one_line(command))).collect();
        let refuser = if reason == RefusalReason::QuorumKeys {
            "the Redis database of the quorum keys has"
        } else {
            "the Redis front ends have"
        };
        format!("{refuser} refused {}: {}", named.join(", "), reason.advice())
    };
    counts.into_iter().map(remark).collect()
}
