//! Compares the disks at the end: the record of each owner, and the merge of all of them.

use std::collections::BTreeMap;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::Record;
use dkvs_core::ring::servers::ServerIndex;

use crate::history::History;

/// Returns the owners of a key for the largest n of any request. The owners for a smaller n are the first of
/// them.
#[must_use]
pub fn owners<'a>(history: &'a History, key: &str) -> &'a [ServerIndex] {
    let asked = history.owners.iter().filter(|((name, _), _)| name == key);
    asked.max_by_key(|((_, n), _)| n).map_or(&[], |(_, owners)| owners)
}

/// Returns the record on each owner's disk, or an empty record if there is none. Leaves out corrupt copies.
#[must_use]
pub fn copies(history: &History, key: &str) -> BTreeMap<ServerIndex, Record> {
    let copy = |server| history.disks.get(server).and_then(|disk| disk.get(key)).cloned();
    let is_whole = |server: &&ServerIndex| !history.damaged.contains(&(**server, key.to_owned()));
    let owners = owners(history, key).iter().filter(is_whole);
    owners.map(|server| (*server, copy(server).unwrap_or_default())).collect()
}

/// Returns the record that a read from all owners would find, or `None` if the history has no disks.
#[must_use]
pub fn merged(history: &History, key: &str) -> Option<Record> {
    if history.disks.is_empty() {
        return None;
    }
    let mut copies = copies(history, key).into_values();
    let first = copies.next()?;
    Some(copies.fold(first, |mut all, copy| {
        all.merge(&copy);
        all
    }))
}

/// Returns two owners with different records of a key, and these records. Ignores the bytes of expiring
/// values, because each server drops them at a different time.
#[must_use]
pub fn disagreement(history: &History, key: &str) -> Option<[(ServerIndex, Record); 2]> {
    let mut copies = copies(history, key).into_iter();
    let first = copies.next()?;
    let without_expiring = |record: &Record| {
        let mut record = record.clone();
        record.drop_expired(WallMs::MAX);
        record
    };
    let ours = without_expiring(&first.1);
    let other = copies.find(|(_, record)| without_expiring(record) != ours)?;
    Some([first, other])
}
