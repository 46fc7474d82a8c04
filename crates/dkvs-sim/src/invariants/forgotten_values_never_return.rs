//! Forgotten values never return (the part of G2 that concerns removed tombstones).
//!
//! A server removes a record without values only when no copy of the replaced values is left: on a disk, in a
//! hint, in a message that may still take effect, or in a server's memory. So after the first removal:
//!
//! 1. No get that is called later shows a value whose events are all covered by the removed record's vector.
//! 2. No disk has such a value at the end.
//!
//! The only excuse is a disk that was put back to an earlier state. Runs that forget deletions have no such
//! damage.
//!
//! Not checked: runs in which servers come and go, since a server also removes copies that it does not own any more,
//! and the history does not tell the two apart; values that had expired when they were removed, which
//! `expired_values_are_hidden` checks; gets that were under way at the first removal; deletions, because gets do not
//! tell them apart.

use dkvs_core::causal::record::{Body, Record};
use dkvs_core::causal::version::Dot;

use super::Findings;
use crate::checkers::evidence::{Evidence, Key, Read, in_words};
use crate::checkers::memory::forgotten;
use crate::history::Micros;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    if history.servers_change {
        return;
    }
    for key in evidence.keys.values() {
        if history.reaped.iter().all(|reaped| reaped.key != key.name) {
            continue;
        }
        for read in &key.reads {
            shows_nothing_forgotten(evidence, key, read, findings);
        }
        let all = forgotten(history, key.name, Micros::MAX);
        for (server, disk) in &history.disks {
            let siblings = disk.get(key.name).into_iter().flat_map(Record::siblings);
            let back = siblings.filter(|sibling| {
                sibling.write.body != Body::Tombstone
                    && all.vv().covers(sibling.dot)
                    && !sibling.dot.actor.is_initial()
            });
            let back: Vec<_> = back.map(|sibling| sibling.dot).collect();
            findings.claim(back.is_empty(), || {
                let key = key.name;
                format!(
                    "the disk of server {server} holds values of key {key:?} that were forgotten: {back:?}"
                )
            });
        }
    }
}

fn shows_nothing_forgotten(evidence: &Evidence<'_>, key: &Key<'_>, read: &Read<'_>, findings: &mut Findings) {
    let before = forgotten(evidence.history, key.name, read.op.called);
    for write in read.values.iter().filter_map(|&value| key.writer_of(value?)) {
        // A server whose clock went back may still show a value that was removed because it had expired.
        let is_gone = |&dot: &Dot| before.vv().covers(dot) && !before.holds(dot);
        let is_back = !write.dots.is_empty() && write.dots.iter().all(is_gone);
        findings.claim(!is_back, || {
            let (get, put) = (in_words(read.op), in_words(write.op));
            format!("{get} shows {put}, which was deleted and forgotten: {:?}", before.vv())
        });
    }
}
