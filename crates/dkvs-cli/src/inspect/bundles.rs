//! The part of `status` that is about bundles: how full each one is.

use std::io::Write;

use dkvs::register::{BUNDLES, RegisterStatus, Voting};
use dkvs::{Client, Ring};
use dkvs_bulk::terminal::grouped;
use dkvs_core::register::bundle::BUNDLE_LEN_MAX;
use futures::future::join_all;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::Output;

/// The size of a bundle, as reported by the first of its owners that takes part in Paxos.
#[derive(Serialize)]
pub(super) struct BundleStatus {
    db: u8,
    keys: u64,
    bytes: u64,
    bytes_max: u64,
    owners: Vec<String>,
}

/// The bundles that are in use. Servers without a status have just failed to answer, and are not queried again.
pub(super) async fn ask_all(
    client: &Client,
    ring: &Ring,
    statuses: &[Option<RegisterStatus>],
) -> Vec<BundleStatus> {
    if !ring.features().has_met() {
        return Vec::new();
    }
    join_all(BUNDLES.map(|db| ask(client, ring, statuses, db))).await.into_iter().flatten().collect()
}

async fn ask(
    client: &Client,
    ring: &Ring,
    statuses: &[Option<RegisterStatus>],
    db: u8,
) -> Option<BundleStatus> {
    let owners = client.driver().bundle_owners(db);
    let voter = owners.iter().copied().find(
        |owner| matches!(statuses.get(owner.as_usize()), Some(Some(status)) if status.voting == Voting::Yes),
    )?;
    let report = client.explain_register(voter, db, "").await.ok()?;
    let bytes = report.state.filter(|state| state.kind.is_some())?.len;
    let keys = client.driver().key_counts(voter).await?.of(db);
    let owners = owners.into_iter().filter_map(|owner| ring.servers().get(owner));
    let owners = owners.map(|entry| entry.name.to_string()).collect();
    Some(BundleStatus { db, keys, bytes, bytes_max: BUNDLE_LEN_MAX, owners })
}

pub(super) fn write_table(bundles: &[BundleStatus], out: &mut Output<impl Write>) -> Result<(), Failure> {
    if bundles.is_empty() {
        return Ok(());
    }
    let mut table = vec![["BUNDLE", "KEYS", "BYTES", "FULL", "OWNERS"].map(String::from).to_vec()];
    for BundleStatus { db, keys, bytes, bytes_max, owners } in bundles {
        let percent = bytes.saturating_mul(100) / bytes_max;
        table.push(vec![
            db.to_string(),
            grouped(*keys),
            grouped(*bytes),
            format!("{percent}%"),
            owners.join(", "),
        ]);
    }
    out.bytes(b"\n")?;
    out.table(&table, &[1, 2, 3])
}
