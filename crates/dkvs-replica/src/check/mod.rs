//! Offline check of a store: is each entry intact and in the right partition?
//!
//! Operators run it on a stopped server: after disk errors, after a restore, or before an upgrade. It changes no entry.
//! But opening the store recovers the WAL and truncates a torn tail, as the next start would.

pub(crate) mod report;

mod scan;

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use dkvs_storage::{Contents, Keyspace, StoreError};

use self::report::Report;
pub use self::report::{Finding, Summary};
use self::scan::{ScanItem, read_all};
use crate::disk::hint::{Kept, decode_kept};
use crate::disk::register::VoteNote;
use crate::disk::scan::or_corrupt;
use crate::disk::{key_at, partition_at, storage_key_of};
use crate::kind::RecordKind;
use crate::replica::corruption;

/// Reads all data, and reports each problem.
///
/// # Errors
/// When a read fails for a reason other than corruption.
pub fn check(contents: &dyn Contents, mut tell: impl FnMut(Finding)) -> Result<Summary, StoreError> {
    let mut report = Report::new(&mut tell);
    if or_corrupt(VoteNote::read(contents))?.is_err() {
        report.found(Finding::NoPromises);
    }
    for keyspace in Keyspace::ALL {
        read_all(contents, keyspace, |read| match read {
            ScanItem::Gap { first, last, reason } => {
                report.found(Finding::Unreadable { keyspace, first, last, reason });
            }
            ScanItem::Entry(storage_key, value) => match keyspace {
                Keyspace::Records => {
                    RecordKind::QuorumKey.schema().check(contents, &storage_key, value, &mut report);
                }
                Keyspace::Registers => {
                    RecordKind::Register.schema().check(contents, &storage_key, value, &mut report);
                }
                Keyspace::Hints => check_hint(storage_key, &value, &mut report),
                Keyspace::Meta => check_repair_list(contents, &storage_key, &mut report),
                // An index only has to be readable. Pages are checked with their registers.
                Keyspace::Tombstones | Keyspace::Expiries | Keyspace::RegistersDue | Keyspace::Pages => {}
            },
        })?;
    }
    Ok(report.summary)
}

/// Reports a record that is listed for repair and has no entry, which the scan of the records could not see.
fn check_repair_list(contents: &dyn Contents, meta_key: &Bytes, report: &mut Report<'_>) {
    let Some(storage_key) = corruption::listed_storage_key(meta_key) else { return };
    let key = key_at(&storage_key).unwrap_or_default();
    if contents.get(Keyspace::Records, &storage_key_of(&key)).is_ok_and(|entry| entry.is_none()) {
        let reason = "it was found corrupt, and its entry is gone".into();
        report.found(Finding::Damaged { key, partition: partition_at(&storage_key).number(), reason });
    }
}

fn check_hint(storage_key: Bytes, value: &Bytes, report: &mut Report<'_>) {
    match decode_kept(&storage_key, value) {
        Some(Kept { record: Some(_), .. }) => report.summary.hints += 1,
        Some(Kept { key, record: None, .. }) => {
            let partition = Partition::of_key(&key).number();
            report.found(Finding::DamagedHint { key, partition });
        }
        None => report.found(Finding::NoHint { place: storage_key }),
    }
}

#[cfg(test)]
mod tests;
