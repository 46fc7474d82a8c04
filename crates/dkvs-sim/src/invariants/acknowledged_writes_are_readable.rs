//! Every acknowledged write is readable until another write replaces it (G3, and the part of G1 that gets can
//! show).
//!
//! If R + W > N and both requests have the same N, a get that begins after the acknowledgement of a write
//! covers that write: the context that the write returned, and an event of the write. If the value is not
//! among the siblings, another write replaced it. The context of that write covers the value, or it has no
//! context and was called before the get returned. An expired value may be hidden, but the get must still
//! cover it.
//!
//! After a disk was emptied, restored unnoticed or cut off before a flush, the claim holds again from the first read
//! with R = N that was called after the damage. Until then a get may meet the damaged owner, and another one
//! that the write had not reached. A flipped bit is no excuse for earlier writes, because the owner notices
//! it. A write is excused for good if W or more owners were damaged since its call, with no read from all
//! owners in between.
//!
//! An initial value on more than N − R owners is readable from the start. Every get shows it, or covers a put
//! or delete. Only a flipped bit in one of these records is an excuse: if no other owner has the value, it is
//! lost until the next start.
//!
//! Not checked: sloppy requests; gets that overlap the write; R + W ≤ N; writes without a known event.
//! Whether the replacing write may itself be gone is checked by `concurrent_writes_are_never_lost`.

use std::collections::BTreeSet;

use super::Findings;
use crate::checkers::evidence::{Evidence, Fate, Key, Read, Write, in_words, knows_a_write};
use crate::history::{Damage, Given, ValueId};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for key in evidence.keys.values() {
        for read in key.reads.iter().filter(|read| !read.op.sloppy) {
            shows_what_was_given(evidence, key, read, findings);
        }
        for write in key.writes.iter().filter(|write| write.is_acknowledged()) {
            findings.claim(write.may_have_happened(key), || {
                format!("{} was acknowledged, but no disk ever held it", in_words(write.op))
            });
            if write.dots.is_empty() {
                continue;
            }
            for read in key.reads.iter().filter(|read| key.keeps(write.op, read.op)) {
                findings.claim(knows(key, read, write), || {
                    let (get, put) = (in_words(read.op), in_words(write.op));
                    format!("{get} has not heard of {put}, only of {:?}", read.context)
                });
                let is_shown = read.shows(write.value) || read.may_hide(write);
                findings.claim(is_shown || was_replaced(key, read, write), || {
                    let (get, put) = (in_words(read.op), in_words(write.op));
                    format!("{get} does not show {put}, and nobody replaced it: {:?}", read.values)
                });
            }
        }
    }
}

fn shows_what_was_given(evidence: &Evidence<'_>, key: &Key<'_>, read: &Read<'_>, findings: &mut Findings) {
    let Some(owners) = evidence.history.owners.get(&(key.name.to_owned(), read.op.n)) else { return };
    let values: BTreeSet<ValueId> = key.given.iter().map(|given| given.value).collect();
    for value in values {
        let is_lost = |server| {
            evidence.history.damage.iter().any(|damage| match damage {
                Damage::Flipped { server: flipped, key: name, .. } => *flipped == server && name == key.name,
                Damage::Wiped { .. } | Damage::Restored { .. } | Damage::Unflushed { .. } => false,
            })
        };
        let has_it = |given: &&&Given| {
            given.value == value && owners.contains(&given.server) && !is_lost(given.server)
        };
        if key.given.iter().filter(has_it).count() + read.op.quorum > read.op.n {
            findings.claim(read.shows(Some(value)) || knows_a_write(read.context), || {
                let get = in_words(read.op);
                format!(
                    "{get} neither shows value {value}, given to servers at their start, nor knows of a put"
                )
            });
        }
    }
}

/// Whether the get covers the write: the context that the write returned, and one of its events.
fn knows(key: &Key<'_>, read: &Read<'_>, write: &Write<'_>) -> bool {
    let returned = match write.fate {
        Fate::Acknowledged(returned) => returned,
        Fate::Open | Fate::Failed => return true,
    };
    let seen = || write.dots.iter().any(|&dot| read.context.covers(dot));
    let unseen = || key.covers_unseen_events(read.context) && write.may_have_unseen_events(key);
    read.context.descends_from(returned) && (seen() || unseen())
}

fn was_replaced(key: &Key<'_>, read: &Read<'_>, write: &Write<'_>) -> bool {
    let in_time = |by: &&Write<'_>| read.op.returned.is_none_or(|returned| by.op.called <= returned);
    key.writes.iter().filter(in_time).any(|by| by.may_replace(write))
}
