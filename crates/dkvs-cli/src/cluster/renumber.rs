//! `cluster renumber`: ends the old numbering of the Redis databases, unless something still depends on it.

use std::io::{self, IsTerminal, Write};

use dkvs::{Client, Numbering, OldNumbers};
use dkvs_bulk::terminal::{grouped, note};
use dkvs_core::keyspace::Keyspace;
use dkvs_core::membership::features::NUMBERING_PROTOCOL;
use dkvs_core::numbering::LOW_NUMBERS;
use serde::Serialize;

use super::change::{begun, epoch_or_dry_run};
use crate::bulk::ask;
use crate::failure::Failure;
use crate::output::{Format, Output};

/// A server remembers its Redis clients for a minute, but not across a restart.
const UPTIME_MS_MIN: u64 = 60_000;

/// A database whose keys get another number.
#[derive(Serialize)]
struct Move {
    from: u8,
    to: u8,
    /// An estimate.
    keys: u64,
}

pub(super) async fn run(
    client: &Client,
    is_sure: bool,
    is_dry_run: bool,
    out: &mut Output<impl Write>,
) -> Result<(), Failure> {
    let ring = client.ring();
    let numbering = ring.features().numbering();
    if numbering == Numbering::Bundles {
        let words = "the databases 0 to 31 are bundles already";
        return out.summary(words, &serde_json::json!({"ok": true, "epoch": ring.epoch(), "moves": []}));
    }
    if !ring.features().speaks(NUMBERING_PROTOCOL) {
        let reason = "upgrade and start all servers first: 'dkvs-client status' shows their releases";
        return Err(Failure::NotChanged(reason.into()));
    }
    let moves = moves(client, numbering).await?;
    if out.format() != Format::Json {
        note(&plan(&moves));
    }
    check_unused(client).await?;
    if !is_sure && !is_dry_run {
        if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Err(Failure::NotChanged("add --yes to renumber the databases".into()));
        }
        ask("renumber")?;
        // The answer may have taken long.
        check_unused(client).await?;
    }
    let epoch = if is_dry_run { None } else { Some(renumber(client, ring.epoch()).await?) };
    let verb = if is_dry_run { "would be" } else { "are" };
    let words = format!("{}: the databases 0 to 31 {verb} bundles", epoch_or_dry_run(epoch));
    out.summary(&words, &serde_json::json!({"ok": true, "epoch": epoch, "moves": moves}))
}

/// The databases 0 to 15 that have keys, with their new numbers.
async fn moves(client: &Client, old: Numbering) -> Result<Vec<Move>, Failure> {
    let (counts, (ring, statuses)) =
        tokio::join!(client.driver().register_counts(client.timeout()), client.statuses(client.timeout()));
    let counts =
        counts.ok_or_else(|| Failure::NotChanged("the servers still count their keys: try again".into()))?;
    let copies: u64 = statuses.iter().flatten().map(|status| status.keys).sum();
    let moved = |from| {
        let keyspace = old.keyspace(from)?;
        let keys = match keyspace {
            Keyspace::Quorum => copies.div_ceil(ring.copies() as u64),
            Keyspace::Registers(db) | Keyspace::Bundle(db) => *counts.get(usize::from(db))?,
        };
        Some(Move { from, to: Numbering::Bundles.number(keyspace)?, keys })
    };
    Ok(LOW_NUMBERS.filter_map(moved).filter(|moved| moved.keys > 0).collect())
}

fn plan(moves: &[Move]) -> String {
    let mut text = String::from("the databases 0 to 15 become empty bundles, and no key is deleted");
    for Move { from, to, keys } in moves {
        text += &format!("\n  the keys of database {from} (about {}) stay in database {to}", grouped(*keys));
    }
    text + "\nthe role write may then use FLUSHDB in the databases 0 to 31, unless redis_flush is false\na \
            credential that is limited to some of 0 to 15 then reaches the new bundles"
}

/// Refuses while a program or a setting would get other keys under its number.
async fn check_unused(client: &Client) -> Result<(), Failure> {
    let reports = dkvs_bulk::old_numbers(client).await?;
    let first = |has: fn(&OldNumbers) -> bool| reports.iter().find(|(_, report)| has(report));
    if let Some((name, _)) = first(|report| report.are_caches) {
        return Err(Failure::NotChanged(format!(
            "evict_from of {name} names a database from 0 to 15: give it the new number, and restart the server"
        )));
    }
    if let Some((name, _)) = first(|report| report.are_used) {
        return Err(Failure::NotChanged(format!(
            "a Redis client of {name} uses a database from 0 to 15 or its keyspace events, or did in the last minute: \
             give its URL and its channels the new number or stop it, and wait a minute. CLIENT LIST shows the clients"
        )));
    }
    // Its clients may not have come back yet.
    for (name, _) in reports.iter().filter(|(_, report)| report.followed.is_old()) {
        if client.status(name).await?.uptime_ms < UPTIME_MS_MIN {
            return Err(Failure::NotChanged(format!("{name} has only just started: wait a minute")));
        }
    }
    Ok(())
}

/// Changes the numbering, and waits until a program that starts next finds the new one at each server.
async fn renumber(client: &Client, epoch: u64) -> Result<u64, Failure> {
    let epoch = begun(client.renumber(epoch, Numbering::Bundles).await)?;
    for name in client.await_numbering(Numbering::Bundles).await {
        note(&format!("{name} has not confirmed the new numbers: look at 'dkvs-client status'"));
    }
    Ok(epoch)
}
