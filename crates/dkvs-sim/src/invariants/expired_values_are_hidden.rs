//! Expired values are hidden, and every server knows the same expiry (G12 for expiry: on time, as far as
//! clocks agree).
//!
//! 1. *Hidden.* A get shows a value only if one of its events had not expired by the earliest time that a server
//!    can have taken for the cluster's time during the get. The run knows exactly how wrong the clocks were.
//! 2. *One expiry.* No two records that were ever on a disk show one event with different expiries, or with
//!    and without one. The expiry is chosen once. Repairs, hints and the second round of a put keep it.
//! 3. *The requested time.* An event expires only if its put has a time to live. The expiry is this time
//!    after a moment that a server can have taken for the time between the put's call and its deadline. It
//!    may be later if the put got no answer in time.
//!
//! Damage is no excuse.
//!
//! Not checked: that a value is shown until it expires, which other invariants check with the latest clock;
//! when bytes are dropped; keys of a byzantine peer.

use std::collections::BTreeSet;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::version::Dot;

use super::Findings;
use crate::checkers::clocks;
use crate::checkers::evidence::{Evidence, Key, Read, Write, in_words};
use crate::history::{History, Micros, ValueId};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    for key in evidence.keys.values() {
        for read in &key.reads {
            read.values.iter().flatten().for_each(|&value| hidden(history, key, read, value, findings));
        }
        for write in &key.writes {
            write.dots.iter().for_each(|&dot| as_asked(history, key, write, dot, findings));
        }
    }
    for (name, dots) in history.expiries.iter().filter(|(name, _)| evidence.is_promised(name)) {
        for (dot, expiries) in dots.iter().filter(|(_, expiries)| expiries.iter().any(Option::is_some)) {
            findings.claim(expiries.len() == 1, || {
                format!("{dot:?} on key {name:?} has several expiries: {expiries:?}")
            });
        }
    }
}

fn expiries(history: &History, key: &Key<'_>, dot: Dot) -> BTreeSet<Option<WallMs>> {
    history.expiries.get(key.name).and_then(|dots| dots.get(&dot)).cloned().unwrap_or_default()
}

fn hidden(history: &History, key: &Key<'_>, read: &Read<'_>, value: ValueId, findings: &mut Findings) {
    let bearers = key.bearers(Some(value), read.context);
    let Some(&(write, _)) = bearers.first().filter(|(write, _)| write.ttl_ms.is_some()) else { return };
    let (now, _) = clocks::of_read(history, read.op.called, read.op.returned.unwrap_or(read.op.deadline));
    let has_expired = |dot| {
        let seen = expiries(history, key, dot);
        !seen.is_empty() && seen.iter().all(|at| at.is_some_and(|at| at <= now))
    };
    findings.claim(!bearers.iter().all(|&(_, dot)| has_expired(dot)), || {
        let (get, put) = (in_words(read.op), in_words(write.op));
        format!("{get} shows {put}, which had expired by every clock, at {now} ms")
    });
}

fn as_asked(history: &History, key: &Key<'_>, write: &Write<'_>, dot: Dot, findings: &mut Findings) {
    // A request without an answer may wait in a TCP connection, and be executed when it arrives.
    let called = write.op.called;
    let deadline = if write.is_acknowledged() { write.op.deadline } else { Micros::MAX };
    let within = |ttl_ms: u64| {
        let (earliest, latest) = clocks::of_write(history, called, deadline);
        earliest + ttl_ms..=latest + ttl_ms
    };
    for expires in expiries(history, key, dot) {
        let is_as_asked = match (write.ttl_ms, expires) {
            (None, None) => continue,
            (Some(ttl_ms), Some(at)) => within(ttl_ms).contains(&at),
            (None, Some(_)) | (Some(_), None) => false,
        };
        findings.claim(is_as_asked, || {
            let (put, asked) = (in_words(write.op), write.ttl_ms);
            format!(
                "{put} asked for a time of {asked:?} ms, and its event {dot:?} has the expiry {expires:?}"
            )
        });
    }
}
