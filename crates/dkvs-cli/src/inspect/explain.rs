//! `explain`: the replicas of a key side by side, each with its version vector, its siblings and its hints.
//!
//! Each owner sends only its own record. There is no read repair, so differences stay visible. Sizes replace values.
//!
//! The other servers are asked too, because they may have stood in for an owner. They are shown if they keep
//! hints of the key, or if they do not answer.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs::{Dot, HintReport, KeyReport, Partition, Position, Ring, SiblingReport, SiblingState};
use dkvs_browse::{KeyKind, Space};
use dkvs_bulk::terminal::note;
use dkvs_core::item::has_mark;
use dkvs_json::{Copies, CopiesJson};
use serde::Serialize;

use super::datacenters::with_datacenter;
use super::kinds::{Kinds, KindsJson};
use crate::args::Common;
use crate::connect::{self, Cluster};
use crate::describe::merges;
use crate::failure::Failure;
use crate::output::{Format, OutcomeJson, Output};

#[derive(Serialize)]
struct ExplainedJson {
    #[serde(flatten)]
    outcome: OutcomeJson,
    #[serde(flatten)]
    copies: CopiesJson,
    #[serde(flatten)]
    kinds: KindsJson,
}

pub(crate) async fn run(
    cluster: &Cluster,
    key: &Bytes,
    common: &Common,
    out: &mut Output,
) -> Result<(), Failure> {
    let copies = Copies::ask(&cluster.client, key, connect::copies(&cluster.client)).await;
    let failure = if copies.has_answer() { None } else { Some(Failure::NobodyAnswered) };
    let space = if has_mark(key) { Space::Items } else { Space::Keys };
    let kinds = if copies.has_answer() {
        Kinds::ask(&cluster.client, space, key, are_equal(&copies)).await
    } else {
        Kinds::default()
    };
    match out.format() {
        Format::Text | Format::Raw => {
            // Servers report a key that merges as one sibling, without its kind.
            let merging = kinds.of_quorum_key().filter(|kind| space == Space::Keys && merges(*kind));
            write_owners(key, &copies, merging.map_or("value", KeyKind::name), out)?;
            kinds.note(common);
        }
        Format::Json => {
            let outcome = OutcomeJson::of(failure.as_ref());
            out.json(&ExplainedJson { outcome, copies: copies.json(), kinds: kinds.json(common) })?;
        }
    }
    out.finish()?;
    failure.map_or(Ok(()), Err)
}

/// Whether the owners that have answered hold the same record.
fn are_equal(copies: &Copies) -> bool {
    let reports = copies.owners.iter().filter_map(|(_, report)| report.as_ref().ok());
    reports.map(|report| (report.is_damaged, report.hash)).collect::<BTreeSet<_>>().len() == 1
}

/// Writes the record and hints of each server. `noun` labels the siblings that hold a value.
fn write_owners(key: &Bytes, copies: &Copies, noun: &str, out: &mut Output) -> Result<(), Failure> {
    let Copies { ring, owners, others, .. } = copies;
    let position = Position::of_key(key);
    let partition = Partition::of_key(key);
    out.text(format_args!("position {position}, partition {partition}\n"))?;
    for (name, report) in owners {
        let name = with_datacenter(ring, name);
        match report {
            Ok(report) if report.is_damaged => {
                out.text(format_args!("{name}: corrupt, not repaired yet\n"))?;
            }
            Ok(report) if report.vv.is_empty() => out.text(format_args!("{name}: nothing\n"))?,
            Ok(report) => {
                let KeyReport { hash, bytes, .. } = report;
                out.text(format_args!("{name}: record {hash:?}, {bytes} bytes\n"))?;
            }
            Err(_) => out.text(format_args!("{name}: down\n"))?,
        }
        if let Ok(report) = report {
            write_record("  ", &report.vv, &report.siblings, report.clock_ms, noun, out)?;
            write_hints(ring, report, noun, out)?;
        }
    }
    for (name, report) in others {
        let name = with_datacenter(ring, name);
        match report {
            Ok(report) => {
                out.text(format_args!("{name}: does not own the key\n"))?;
                write_hints(ring, report, noun, out)?;
            }
            Err(_) => {
                out.text(format_args!("{name}: down; does not own the key, but may keep hints for it\n"))?;
            }
        }
    }
    out.text(format_args!("{}\n", verdict(key, copies)))?;
    out.finish()?;
    let asked = owners.iter().chain(others);
    for error in asked.filter_map(|(_, report)| report.as_ref().err()) {
        note(&error.to_string());
    }
    Ok(())
}

fn verdict(key: &Bytes, copies: &Copies) -> String {
    let first = copies.owners.first().and_then(|(_, report)| report.as_ref().ok());
    match (copies.agree(), first.map_or(0, |report| report.siblings.len())) {
        (Some(true), 0) if has_mark(key) => "no owner has the item".into(),
        (Some(true), 0) => "no owner has a quorum key of this name".into(),
        (Some(true), 1) => "all owners hold the same record".into(),
        (Some(true), siblings) => format!("all owners hold the same record, with {siblings} siblings"),
        (Some(false), _) => "owners hold different records".into(),
        (None, _) => "some owners did not answer, or have a corrupt record".into(),
    }
}

fn write_hints(ring: &Ring, report: &KeyReport, noun: &str, out: &mut Output) -> Result<(), Failure> {
    for hint in &report.hints {
        let Some(target) = ring.servers().get(hint.target).map(|entry| &entry.name) else { continue };
        out.text(format_args!("  hint for {target}: {}, {} bytes\n", hint_hash(hint), hint.bytes))?;
        write_record("    ", &hint.vv, &hint.siblings, report.clock_ms, noun, out)?;
    }
    Ok(())
}

/// Writes a row for each sibling. Their dots and the version vector are details for `--verbose`.
fn write_record(
    indent: &str,
    vv: &[Dot],
    siblings: &[SiblingReport],
    clock_ms: u64,
    noun: &str,
    out: &mut Output,
) -> Result<(), Failure> {
    let mut rows = Vec::new();
    if out.is_verbose() {
        rows.extend(vv.iter().map(|dot| vec![format!("{indent}knows"), format!("{dot:?}")]));
    }
    for sibling in siblings {
        let mut row = sibling_row(indent, sibling, clock_ms, noun);
        if out.is_verbose() {
            row.insert(1, format!("{:?}", sibling.dot));
        }
        rows.push(row);
    }
    out.rows(&rows)
}

fn sibling_row(indent: &str, sibling: &SiblingReport, clock_ms: u64, noun: &str) -> Vec<String> {
    let (kind, size) = match sibling.state {
        SiblingState::Value => (noun, format!("{} B", sibling.len)),
        SiblingState::Tombstone => ("deletion", "-".into()),
        SiblingState::Dropped => ("dropped", "-".into()),
    };
    let expiry = sibling.expires.map(|at| {
        let word = if at <= clock_ms { "expired" } else { "expires" };
        format!("{word} {}", utc(at))
    });
    let row = [format!("{indent}{kind}"), utc(sibling.hlc.wall_ms()), size];
    row.into_iter().chain(expiry).collect()
}

fn hint_hash(hint: &HintReport) -> String {
    hint.hash.map_or_else(|| "corrupt".into(), |hash| format!("record {hash:?}"))
}

/// Formats a time in UTC, to the second. Time 0 marks pairs that a server was given at its start, and is shown as `-`.
fn utc(ms: u64) -> String {
    if ms == 0 { "-".into() } else { dkvs_core::utc::format(ms) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_in_utc() {
        for (s, text) in [
            (0, "-"),
            (1, "1970-01-01T00:00:01Z"),
            (951_782_399, "2000-02-28T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (951_868_800, "2000-03-01T00:00:00Z"),
            (1_700_000_000, "2023-11-14T22:13:20Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(utc(s * 1_000), text);
        }
        assert_eq!(utc(u64::MAX >> 16), "9999-12-31T23:59:59Z");
    }
}
