//! Rewrites a history as if no server had forgotten a deletion.
//!
//! A server may remove a tombstone when no copy of the replaced values is left. Afterwards the server knows
//! less about the key than before, but shows none of the replaced values. So checkers may assume that every
//! server still knows the removed events. Then all other promises can be checked word for word. The
//! tombstones themselves may be shown or not, like expired values: a later put does not know them, and need
//! not replace them.
//!
//! ```text
//!   a disk with the deletion A2          vector {A2}   shows a deletion
//!   a get after A2 was forgotten         vector {}     shows nothing
//!   the same get, as checkers see it     vector {A2}   shows nothing, and may
//! ```
//!
//! Values that return stay in the history, so checkers still find them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use dkvs_core::causal::record::Record;
use dkvs_core::ring::servers::ServerIndex;

use crate::history::{DiskCensus, History, Micros, Outcome};

/// Returns the history as if every server still knew its forgotten deletions.
#[must_use]
pub fn remembered(history: &History) -> Cow<'_, History> {
    if history.reaped.is_empty() {
        return Cow::Borrowed(history);
    }
    let mut remembered = history.clone();
    for operation in &mut remembered.operations {
        let ended = operation.returned.unwrap_or(Micros::MAX);
        if let Outcome::Read { context, .. } = &mut operation.outcome {
            context.merge(forgotten(history, &operation.key, ended).vv());
        }
    }
    remember(history, &mut remembered.quiet_disks, history.quiet_at);
    remember(history, &mut remembered.disks, Micros::MAX);
    Cow::Owned(remembered)
}

/// Adds to each disk all deletions that were forgotten by this time.
fn remember(history: &History, disks: &mut BTreeMap<ServerIndex, DiskCensus>, at: Micros) {
    let keys: BTreeSet<&str> = history.reaped.iter().map(|reaped| reaped.key.as_str()).collect();
    for key in keys {
        let forgotten = forgotten(history, key, at);
        if forgotten.vv().is_empty() {
            continue;
        }
        for (server, disk) in &mut *disks {
            let mut owners = history.owners.iter().filter(|((name, _), _)| name == key);
            if disk.contains_key(key) || owners.any(|(_, owners)| owners.contains(server)) {
                remember_one(disk, key, &forgotten);
            }
        }
    }
}

/// Adds forgotten deletions to one disk, even if its server has not forgotten them yet.
fn remember_one(disk: &mut DiskCensus, key: &str, forgotten: &Record) {
    let held = disk.entry(key.to_owned()).or_default();
    let mut vv = held.vv().clone();
    vv.merge(forgotten.vv());
    let stays = held.siblings().iter().filter(|sibling| !forgotten.holds(sibling.dot)).cloned();
    if let Some(mut record) = Record::from_siblings(vv, stays) {
        for part in held.parts().iter().filter(|part| !forgotten.holds(part.dot)) {
            assert!(record.push_part(part.clone()), "they come in order, from a record");
        }
        *held = record;
    }
}

/// Returns everything that servers had forgotten about a key by this time.
#[must_use]
pub fn forgotten(history: &History, key: &str, by: Micros) -> Record {
    let mut all = Record::new();
    let reaped = history.reaped.iter().filter(|reaped| reaped.key == key && reaped.at <= by);
    reaped.for_each(|reaped| all.merge(&reaped.record));
    all
}
