//! The registers' part of `/v1/status`, and `/v1/explain/{key}?db=N`.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use dkvs::register::{Db0, Kind, RegisterReport, RegisterStatus};
use dkvs::{Client, Partition, Position, ServerIndex, ServerName};
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::timeout;

/// The register status of each server that has one and answers in time.
pub(crate) async fn statuses(client: &Client, time_max: Duration) -> HashMap<ServerName, Value> {
    let ring = client.ring();
    let ask = async |server: ServerIndex| {
        let status = timeout(time_max, client.register_status(server)).await.ok()?.ok()??;
        Some((ring.servers()[server].name.clone(), status_json(&status)))
    };
    let statuses = join_all(ring.servers().indices().map(ask)).await;
    // On another ring the same index means another server.
    statuses.into_iter().flatten().filter(|_| client.ring().id() == ring.id()).collect()
}

fn status_json(status: &RegisterStatus) -> Value {
    let refused =
        status.refusals.iter().map(|refusal| json!({ "command": refusal.command, "reason": refusal.reason.name(), "count": refusal.count }));
    json!({
        "voting": status.voting.name(),
        "registers": status.registers,
        "tombstones": status.tombstones,
        "bytes": status.bytes,
        "done": status.done,
        "not_done": status.not_done,
        "unknown": status.unknown,
        "conflicts": status.conflicts,
        "refused_rounds": status.refused_rounds,
        "redis_db0": status.redis_db0.map(Db0::name),
        "refused_commands": refused.collect::<Vec<_>>(),
    })
}

/// Shows each acceptor's promise and state, the proposer's first. Settles no difference.
pub(crate) async fn explain(client: &Client, db: u8, key: Bytes) -> Value {
    let ring = client.ring();
    let owners = client.register_owners(&key);
    let reports = join_all(owners.iter().map(|owner| client.explain_register(*owner, db, key.clone()))).await;
    let owner = |(server, report): (&ServerIndex, &Result<RegisterReport, dkvs::Error>)| {
        let name = ring.servers().get(*server).map(|entry| entry.name.to_string());
        match report {
            Ok(report) => acceptor_json(name.as_deref(), report),
            Err(error) => json!({ "server": name, "state": "down", "error": error.to_string() }),
        }
    };
    json!({
        "ok": reports.iter().any(Result::is_ok),
        "db": db,
        "position": Position::of_key(&key).to_string(),
        "partition": Partition::of_key(&key).to_string(),
        "agree": agree(&reports),
        "acceptors": owners.iter().zip(&reports).map(owner).collect::<Vec<_>>(),
    })
}

/// Whether all owners hold the same ballot; `None` if one did not answer, or its copy is corrupt.
fn agree(reports: &[Result<RegisterReport, dkvs::Error>]) -> Option<bool> {
    let whole = reports.iter().map(|report| report.as_ref().ok().filter(|report| !report.is_damaged));
    let ballots: Option<BTreeSet<_>> =
        whole.map(|report| Some(report?.state.as_ref().map(|state| state.ballot))).collect();
    ballots.map(|ballots| ballots.len() <= 1)
}

fn acceptor_json(name: Option<&str>, report: &RegisterReport) -> Value {
    let accepted = report.state.as_ref().map(|state| {
        json!({
            "ballot": state.ballot.to_string(),
            // As text, because JavaScript would round 64 bits.
            "version": state.version.to_string(),
            "type": state.kind.map(Kind::name),
            "bytes": state.len,
            "expires_ms": state.expires,
            "changes": state.changes,
        })
    });
    json!({
        "server": name,
        "state": "up",
        "voting": report.voting.name(),
        "promise": report.promise.to_string(),
        "damaged": report.is_damaged,
        "accepted": accepted,
    })
}
