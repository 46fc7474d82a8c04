//! Replaced and deleted values never return (G2, and the rules for puts).
//!
//! There are six claims. The first needs the fewest conditions.
//!
//! 1. *In one sight.* No get, and no disk at the end, shows a value beside a write whose context covers it.
//!    This holds after any damage.
//! 2. *Between gets.* A value is gone for a get if the context covers its event and the siblings do not
//!    include it. No later get shows it, if the quorums overlap as in `gets_never_go_back`. The excuses after
//!    damage are the same.
//! 3. *After a put with a context.* No later get with R + W > N shows a value that the context of an
//!    acknowledged write covers.
//! 4. *After a blind write.* If 2W > N, a put without a context replaces all values that were acknowledged
//!    before it began. After its own acknowledgement, no later get with R + W > N shows them. This is checked
//!    only if no other write can have replaced the blind write meanwhile, and only for values of writes that
//!    no second server had begun. It is not checked for a deletion that some owner had already forgotten.
//! 5. *At the end.* When all owners have exchanged their records, every value is gone that was gone for any
//!    get, whatever its R. The same holds for values that claims 3 and 4 call replaced. The excuse is that as
//!    many owners were damaged before a repair as had to hold the state of the get or write.
//! 6. *Initial values* are older than any put. A get that covers a put or delete shows none of them, and
//!    neither does such a disk at the end. This holds after any damage.
//!
//! A value that a get hides because it may have expired is not gone.
//!
//! Every execution of a write is a separate event, and so is the second round of a blind put. A value may
//! return through an event that the replacing write had not seen.
//!
//! Not checked: gets whose quorums need not overlap, such as sloppy ones, before the owners have exchanged
//! their records. A get does not say which deletion it shows, so a deletion has returned only if the get can
//! mean no other one.

use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::{Dot, VersionVector};

use super::Findings;
use crate::checkers::causality::Sight;
use crate::checkers::convergence;
use crate::checkers::evidence::{Evidence, Key, Read, Write, in_words, knows_a_write};
use crate::history::{Micros, ValueId};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for key in evidence.keys.values() {
        let lone: Vec<&Write<'_>> = key.writes.iter().filter(|write| is_lone_blind(key, write)).collect();
        for read in &key.reads {
            in_one_sight(&Sight::of_read(key, read), &in_words(read.op), findings);
            let given = read.values.iter().any(|&value| key.is_given(value));
            given_before_puts(given, read.context, &in_words(read.op), findings);
            for &value in read.values {
                between_gets(key, read, value, findings);
                after_contexts(key, read, value, findings);
                after_blind_writes(key, &lone, read, value, findings);
            }
        }
        for (server, disk) in &evidence.history.disks {
            if let Some(record) = disk.get(key.name) {
                let holder = format!("the disk of server {server} (key {:?})", key.name);
                in_one_sight(&Sight::of_record(key, record), &holder, findings);
                let given = record.siblings().iter().any(|sibling| sibling.dot.actor.is_initial());
                given_before_puts(given, record.vv(), &holder, findings);
            }
        }
        if let Some(last) = convergence::merged(evidence.history, key.name) {
            in_the_end(key, &lone, &last, findings);
        }
    }
}

fn given_before_puts(shows_given: bool, seen: &VersionVector, whose: &str, findings: &mut Findings) {
    findings.claim(!shows_given || !knows_a_write(seen), || {
        format!("{whose} has heard of a put, and shows what a server was given at its start: {seen:?}")
    });
}

fn in_one_sight(sight: &Sight<'_>, whose: &str, findings: &mut Findings) {
    let returned = sight.returned();
    findings.claim(returned.is_empty(), || {
        let pairs: Vec<String> = returned
            .iter()
            .map(|(old, by)| format!("{}, replaced by {}", in_words(old.op), in_words(by.op)))
            .collect();
        format!("{whose} shows a write and what it had replaced: {}", pairs.join("; "))
    });
}

fn between_gets(key: &Key<'_>, read: &Read<'_>, value: Option<ValueId>, findings: &mut Findings) {
    let bearers = key.bearers(value, read.context);
    if bearers.is_empty() {
        return;
    }
    let earlier = key.reads.iter().filter(|earlier| key.keeps(earlier.op, read.op));
    for earlier in earlier {
        let saw_gone =
            |&(old, dot): &(&Write<'_>, Dot)| earlier.context.covers(dot) && !earlier.may_hide(old);
        let gone = !earlier.shows(value) && bearers.iter().all(saw_gone);
        findings.claim(!gone, || {
            let (before, after) = (in_words(earlier.op), in_words(read.op));
            format!("{before} had seen that {} was gone; {after} shows it again", in_words(bearers[0].0.op))
        });
    }
}

fn after_contexts(key: &Key<'_>, read: &Read<'_>, value: Option<ValueId>, findings: &mut Findings) {
    let bearers = key.bearers(value, read.context);
    let Some(&(old, _)) = bearers.first() else { return };
    for by in key.writes.iter().filter(|by| by.is_acknowledged() && key.keeps(by.op, read.op)) {
        let Some(context) = by.context else { continue };
        findings.claim(!bearers.iter().all(|&(_, dot)| context.covers(dot)), || {
            let (get, put, old) = (in_words(read.op), in_words(by.op), in_words(old.op));
            format!("{get} shows {old}, which the context of {put} covers")
        });
    }
}

/// Whether the write is blind and acknowledged, and no concurrent write may have replaced it.
fn is_lone_blind(key: &Key<'_>, write: &Write<'_>) -> bool {
    let disturbs =
        |other: &Write<'_>| other.may_replace(write) && other.may_have_happened(key) && other.overlaps(write);
    let alone = || !key.writes.iter().any(disturbs);
    write.is_blind() && write.is_acknowledged() && alone()
}

/// Whether `blind` must have removed the value of `old`.
fn must_have_replaced(key: &Key<'_>, blind: &Write<'_>, old: &Write<'_>) -> bool {
    old.number != blind.number
        && old.is_acknowledged()
        && !old.may_surface()
        && key.keeps(old.op, blind.op)
        && !key.is_forgotten(old, blind.op.returned.unwrap_or(Micros::MAX))
}

fn after_blind_writes(
    key: &Key<'_>,
    lone: &[&Write<'_>],
    read: &Read<'_>,
    value: Option<ValueId>,
    findings: &mut Findings,
) {
    let bearers = key.bearers(value, read.context);
    let Some(&(old, _)) = bearers.first() else { return };
    for blind in lone.iter().filter(|blind| key.keeps(blind.op, read.op)) {
        let gone = bearers.iter().all(|&(old, _)| must_have_replaced(key, blind, old));
        findings.claim(!gone, || {
            let (get, put, old) = (in_words(read.op), in_words(blind.op), in_words(old.op));
            format!("{get} shows {old}, which {put} had replaced")
        });
    }
}

fn in_the_end(key: &Key<'_>, lone: &[&Write<'_>], last: &Record, findings: &mut Findings) {
    for sibling in last.siblings() {
        let Some(old) = key.writes.iter().find(|write| write.dots.contains(&sibling.dot)) else { continue };
        let mut claim = |gone: bool, by: &crate::history::Operation| {
            findings.claim(!gone, || {
                let (old, by) = (in_words(old.op), in_words(by));
                format!("in the end {old} is there, which {by} had replaced or seen replaced")
            });
        };
        for read in key.reads.iter().filter(|read| !key.at_risk(read.op, Micros::MAX)) {
            let is_there = read.shows(old.value) || read.may_hide(old);
            claim(read.context.covers(sibling.dot) && !is_there, read.op);
        }
        let acknowledged = key.writes.iter().filter(|by| by.is_acknowledged() && by.number != old.number);
        for by in acknowledged.filter(|by| !key.at_risk(by.op, Micros::MAX)) {
            claim(by.context.is_some_and(|context| context.covers(sibling.dot)), by.op);
        }
        for blind in lone.iter().filter(|blind| !key.at_risk(blind.op, Micros::MAX)) {
            claim(must_have_replaced(key, blind, old), blind.op);
        }
    }
}
