//! The part of `status` that is about bundles: their keys, how full each one is, and who writes it.

use std::collections::BTreeMap;
use std::time::Duration;

use dkvs::register::{BUNDLES, RegisterStatus, Voting};
use dkvs::{Client, Ring};
use dkvs_browse::writer_of;
use dkvs_bulk::terminal::{grouped, one_line};
use dkvs_core::keyspace::Keyspace;
use dkvs_core::register::bundle::BUNDLE_LEN_MAX;
use futures::future::{join, join_all};
use serde::Serialize;

use crate::failure::Failure;
use crate::output::Output;

/// Reading a bundle's writer needs a majority of its owners, for which `status` waits only this long.
const WRITER_TIME_MAX: Duration = Duration::from_secs(1);

/// The size of a bundle, as reported by the first of its owners that takes part in Paxos.
#[derive(Serialize)]
pub(super) struct BundleStatus {
    db: u8,
    keys: u64,
    bytes: u64,
    bytes_max: u64,
    /// The server whose front end runs the bundle's commands; `None` if there is none, or it is unknown.
    writer: Option<String>,
    owners: Vec<String>,
}

/// The numbers of keys in one server's bundles, by their stored numbers. Empty bundles are left out.
#[derive(Default)]
pub(super) struct BundleKeys(BTreeMap<u8, u64>);

impl BundleKeys {
    pub(super) fn total(&self) -> u64 {
        self.0.values().sum()
    }

    /// The server's registers without its bundles, which count as their keys.
    pub(super) fn other_registers(&self, status: &RegisterStatus) -> u64 {
        status.registers.saturating_sub(self.0.len() as u64)
    }
}

/// Asks each server that votes for its counts, in the ring's order. The copies of the others may be stale.
pub(super) async fn count_keys(
    client: &Client,
    ring: &Ring,
    statuses: &[Option<RegisterStatus>],
) -> Vec<BundleKeys> {
    let ask = async |(server, status): (_, &Option<RegisterStatus>)| {
        status.as_ref().filter(|status| status.voting == Voting::Yes)?;
        let counts = client.driver().key_counts(server).await?;
        Some(BundleKeys(BUNDLES.map(|db| (db, counts.of(db))).filter(|(_, keys)| *keys > 0).collect()))
    };
    let answers = join_all(ring.servers().indices().zip(statuses).map(ask)).await;
    answers.into_iter().map(Option::unwrap_or_default).collect()
}

/// The bundles that have keys. The others cost no request.
pub(super) async fn ask_all(client: &Client, ring: &Ring, counts: &[BundleKeys]) -> Vec<BundleStatus> {
    let asked = client.numbering().databases().map(|(db, keyspace)| ask(client, ring, counts, db, keyspace));
    join_all(asked).await.into_iter().flatten().collect()
}

async fn ask(
    client: &Client,
    ring: &Ring,
    counts: &[BundleKeys],
    db: u8,
    keyspace: Keyspace,
) -> Option<BundleStatus> {
    let stored = keyspace.shared_register()?.db;
    let owners = client.driver().bundle_owners(stored);
    let (voter, keys) =
        owners.iter().find_map(|owner| Some((*owner, *counts.get(owner.as_usize())?.0.get(&stored)?)))?;
    let report = client.explain_register(voter, db, "");
    let (report, writer) = join(report, writer_of(client, stored, WRITER_TIME_MAX)).await;
    let bytes = report.ok()?.state.filter(|state| state.kind.is_some())?.len;
    let owners = owners.into_iter().filter_map(|owner| ring.servers().get(owner));
    let owners = owners.map(|entry| entry.name.to_string()).collect();
    Some(BundleStatus { db, keys, bytes, bytes_max: BUNDLE_LEN_MAX, writer, owners })
}

pub(super) fn write_table(bundles: &[BundleStatus], out: &mut Output) -> Result<(), Failure> {
    if bundles.is_empty() {
        return Ok(());
    }
    let mut table = vec![["BUNDLE", "KEYS", "BYTES", "FULL", "WRITER", "OWNERS"].map(String::from).to_vec()];
    for BundleStatus { db, keys, bytes, bytes_max, writer, owners } in bundles {
        let percent = bytes.saturating_mul(100) / bytes_max;
        table.push(vec![
            db.to_string(),
            grouped(*keys),
            grouped(*bytes),
            format!("{percent}%"),
            one_line(writer.as_deref().unwrap_or("-")),
            owners.join(", "),
        ]);
    }
    out.bytes(b"\n")?;
    out.table(&table, &[1, 2, 3])
}
