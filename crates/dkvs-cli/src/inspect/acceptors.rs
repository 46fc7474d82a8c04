//! `explain --db`: the votes of a register's acceptors side by side. The *acceptors* are the register's owners, and a
//! *vote* is the state that one of them has accepted in Paxos. Reading the votes changes none.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs::register::{BUNDLES, Ballot, RegisterReport, StateReport, Voting};
use dkvs::{Client, Partition, Position, Ring, ServerName};
use dkvs_browse::Space;
use dkvs_bulk::terminal::{escaped, note, one_line};
use dkvs_core::register::bundle::bundle_key;
use dkvs_core::utc;
use dkvs_json::AcceptorJson;
use futures::future::join_all;
use serde::Serialize;

use super::datacenters::with_datacenter;
use super::kinds::{Kinds, KindsJson};
use crate::args::Common;
use crate::failure::Failure;
use crate::output::{Format, OutcomeJson, Output};

type Acceptor = (ServerName, Result<RegisterReport, dkvs::Error>);

#[derive(Serialize)]
struct ExplainedJson {
    #[serde(flatten)]
    outcome: OutcomeJson,
    db: u8,
    position: String,
    partition: String,
    /// Whether the newest state is decided. `null` if the answers do not settle that.
    decided: Option<bool>,
    acceptors: Vec<AcceptorJson<u64>>,
    #[serde(flatten)]
    kinds: KindsJson,
}

/// Asks each acceptor for its vote, and prints the answers. In a bundle, the register is the bundle's, whatever `key`
/// is. The cluster stores the database `db` under the number `stored`.
pub(super) async fn run(
    client: &Client,
    db: u8,
    stored: u8,
    key: &Bytes,
    common: &Common,
    out: &mut Output,
) -> Result<(), Failure> {
    let is_bundle = BUNDLES.contains(&stored);
    let register = if is_bundle { &Bytes::copy_from_slice(&bundle_key(stored)) } else { key };
    let ring = client.ring();
    let asked = client.register_owners(register).into_iter().filter_map(|server| {
        let name = ring.servers().get(server)?.name.clone();
        Some(async move { (name, client.explain_register(server, db, register.clone()).await) })
    });
    let acceptors: Vec<Acceptor> = join_all(asked).await;
    let errors = || acceptors.iter().filter_map(|(_, report)| report.as_ref().err());
    let has_answer = errors().count() < acceptors.len();
    // A cluster without registers refuses the request, and must not be reported as down.
    let is_refusal =
        |error: &&dkvs::Error| error.kind() == dkvs::ErrorKind::Invalid || !client.has_registers();
    if !has_answer && let Some(refusal) = errors().find(is_refusal) {
        return Err(refusal.clone().into());
    }
    let failure = if has_answer { None } else { Some(Failure::NobodyAnswered) };
    let votes: Vec<_> = acceptors.iter().map(vote).collect();
    let decided = is_decided(&votes, ring.is_changing());
    let position = Position::of_key(register).to_string();
    let partition = Partition::of_key(register).to_string();
    let kinds = if has_answer {
        Kinds::ask(client, Space::Database(stored), key, are_equal(&acceptors)).await
    } else {
        Kinds::default()
    };
    match out.format() {
        Format::Text | Format::Raw => {
            out.text(format_args!("database {db}, position {position}, partition {partition}\n"))?;
            // The column VOTES says whether the acceptor takes part in Paxos. The last three columns are its vote.
            let heading =
                ["ACCEPTOR", "VOTES", "PROMISE", "BALLOT", "VERSION", "HOLDS"].map(str::to_owned).to_vec();
            let rows = acceptors.iter().map(|acceptor| row(&ring, acceptor));
            out.table(&std::iter::once(heading).chain(rows).collect::<Vec<_>>(), &[])?;
            out.text(format_args!("{}\n", verdict(decided, votes.iter().flatten().any(Option::is_some))))?;
            out.finish()?;
            if is_bundle {
                note(&format!("database {db} is a bundle: this one register holds all its keys"));
                if kinds.is_missing_in(Space::Database(stored)) {
                    note(&format!("database {db} has no key \"{}\"", escaped(key)));
                }
            }
            for error in errors() {
                note(&one_line(&error.to_string()));
            }
            kinds.note(common);
        }
        Format::Json => {
            let outcome = OutcomeJson::of(failure.as_ref());
            let acceptors = acceptors
                .iter()
                .map(|(name, report)| AcceptorJson::of(name, report, |version| version))
                .collect();
            let kinds = kinds.json(common);
            out.json(&ExplainedJson { outcome, db, position, partition, decided, acceptors, kinds })?;
            out.finish()?;
        }
    }
    failure.map_or(Ok(()), Err)
}

/// Whether the acceptors that have answered hold the same state.
fn are_equal(acceptors: &[Acceptor]) -> bool {
    let reports = acceptors.iter().filter_map(|(_, report)| report.as_ref().ok());
    let states = reports.map(|report| (report.is_damaged, report.state.as_ref().map(|state| state.ballot)));
    states.collect::<BTreeSet<_>>().len() == 1
}

/// The ballot of the acceptor's state, if it has one. The outer `None` means no valid vote: the acceptor is down,
/// corrupt or not voting.
fn vote((_, report): &Acceptor) -> Option<Option<Ballot>> {
    let report = report.as_ref().ok().filter(|report| report.voting == Voting::Yes && !report.is_damaged)?;
    Some(report.state.as_ref().map(|state| state.ballot))
}

/// Whether a majority holds the newest of these ballots. `None` if that depends on missing votes.
///
/// During a membership change each layout needs a majority. The votes come from both layouts, so only unanimity is
/// proof.
fn is_decided<B: Ord>(votes: &[Option<B>], is_changing: bool) -> Option<bool> {
    let newest = votes.iter().flatten().max()?;
    let holding = votes.iter().flatten().filter(|ballot| *ballot == newest).count();
    let missing = votes.iter().filter(|vote| vote.is_none()).count();
    if is_changing {
        // A majority of all these votes need not include a majority of each layout.
        if holding == votes.len() { Some(true) } else { None }
    } else if 2 * holding > votes.len() {
        Some(true)
    } else if 2 * (holding + missing) <= votes.len() {
        Some(false)
    } else {
        None // The missing votes could complete a majority.
    }
}

fn verdict(decided: Option<bool>, has_state: bool) -> &'static str {
    match (decided, has_state) {
        (Some(true), true) => "decided: a majority holds the newest ballot",
        (Some(true), false) => "decided: a majority holds nothing",
        (Some(false), _) => "not decided: only a minority holds the newest ballot; the next read settles it",
        (None, _) => "perhaps not decided: votes are missing, or the servers are changing",
    }
}

fn row(ring: &Ring, (name, report): &Acceptor) -> Vec<String> {
    let name = with_datacenter(ring, name);
    let Ok(report) = report else { return vec![name, "down".into()] };
    let mut row = vec![name, report.voting.name().into(), report.promise.to_string()];
    row.extend(match &report.state {
        _ if report.is_damaged => ["-", "-", "corrupt, not repaired yet"].map(str::to_owned),
        None => ["-", "-", "nothing"].map(str::to_owned),
        Some(state) => [state.ballot.to_string(), state.version.to_string(), content(state)],
    });
    row
}

fn content(state: &StateReport) -> String {
    let Some(kind) = state.kind else { return "deletion".into() };
    let expiry = state.expires.map(|at| format!(", until {}", utc::format(at))).unwrap_or_default();
    format!("{}, {} B{expiry}", kind.name(), state.len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_decided_if_a_majority_holds_the_newest_ballot() {
        for (ballots, is_changing, expected) in [
            ("221", false, Some(true)),
            ("22-", false, Some(true)),
            ("211", false, Some(false)),
            ("2211", false, Some(false)),
            ("21-", false, None),
            ("---", false, None),
            ("2221", true, None),
            ("2222", true, Some(true)),
        ] {
            let votes: Vec<_> = ballots.chars().map(|ballot| ballot.to_digit(10)).collect();
            assert_eq!(is_decided(&votes, is_changing), expected, "{ballots}");
        }
    }
}
