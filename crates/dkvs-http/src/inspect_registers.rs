//! The registers' part of `/v2/status`, and `/v2/explain/{key}?db=N`.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use dkvs::register::{BUNDLES, RegisterReport, RegisterStatus};
use dkvs::{Client, Partition, Position, ServerIndex, ServerName};
use dkvs_browse::writer_of;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::register::bundle::bundle_key;
use dkvs_json::AcceptorJson;
use dkvs_net::join::join_all;
use serde_json::{Value, json};
use tokio::time::timeout;

/// The register status of each server that has one and answers in time.
pub(crate) async fn statuses(client: &Client, time_max: Duration) -> HashMap<ServerName, RegisterStatus> {
    let ring = client.ring();
    let ask = async |server: ServerIndex| {
        let status = timeout(time_max, client.register_status(server)).await.ok()?.ok()??;
        Some((ring.servers()[server].name.clone(), status))
    };
    let statuses = join_all(ring.servers().indices().map(ask)).await;
    if client.ring().id() != ring.id() {
        return HashMap::new(); // On another ring the same index means another server.
    }
    statuses.into_iter().flatten().collect()
}

/// The bundles that have keys, with the same fields as in `dkvs-client status --json`, but without their bytes.
pub(crate) async fn bundles(client: &Client, time_max: Duration) -> Value {
    let counts = client.driver().register_counts(time_max).await.unwrap_or_default();
    let ring = client.ring();
    let bundle = async |(number, keyspace): (u8, Keyspace)| {
        let db = keyspace.shared_register()?.db;
        let keys = counts.get(usize::from(db)).filter(|keys| **keys > 0)?;
        let owners =
            client.driver().bundle_owners(db).into_iter().filter_map(|owner| ring.servers().get(owner));
        let owners = Vec::from_iter(owners.map(|entry| entry.name.to_string()));
        let writer = writer_of(client, db, time_max).await;
        Some(json!({ "db": number, "keys": keys, "writer": writer, "owners": owners }))
    };
    let databases = Vec::from_iter(client.numbering().databases());
    join_all(databases.into_iter().map(bundle)).await.into_iter().flatten().collect()
}

/// Shows each acceptor's promise and state, the proposer's first. It repairs no difference. The keys of a bundle share
/// one register. The cluster stores the database `db` under the number `stored`.
pub(crate) async fn explain(client: &Client, db: u8, stored: u8, key: Bytes) -> Value {
    let ring = client.ring();
    let key = if BUNDLES.contains(&stored) { Bytes::copy_from_slice(&bundle_key(stored)) } else { key };
    let owners = client.register_owners(&key);
    let reports = join_all(owners.iter().map(|owner| client.explain_register(*owner, db, key.clone()))).await;
    let owner = |(server, report): (&ServerIndex, &Result<RegisterReport, dkvs::Error>)| {
        // The version is sent as text, because JavaScript would round a 64-bit number.
        Some(AcceptorJson::of(&ring.servers().get(*server)?.name, report, |version| version.to_string()))
    };
    json!({
        "ok": reports.iter().any(Result::is_ok),
        "db": db,
        "position": Position::of_key(&key).to_string(),
        "partition": Partition::of_key(&key).to_string(),
        "agree": agree(&reports),
        "acceptors": owners.iter().zip(&reports).filter_map(owner).collect::<Vec<_>>(),
    })
}

/// Whether all owners hold the same ballot; `None` if one did not answer, or its copy is corrupt.
fn agree(reports: &[Result<RegisterReport, dkvs::Error>]) -> Option<bool> {
    let whole = reports.iter().map(|report| report.as_ref().ok().filter(|report| !report.is_damaged));
    let ballots: Option<BTreeSet<_>> =
        whole.map(|report| Some(report?.state.as_ref().map(|state| state.ballot))).collect();
    ballots.map(|ballots| ballots.len() <= 1)
}
