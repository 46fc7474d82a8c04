//! Reads a whole keyspace for the offline check, and continues past unreadable ranges.

use bytes::Bytes;
use dkvs_storage::{Contents, Keyspace, ScanLimit, StoreError};

use crate::disk::partition_at;
use crate::disk::scan::{self, Corrupt, or_corrupt};

const PAGE: ScanLimit = ScanLimit { entries_max: 1_024, bytes_max: 4 << 20 };

pub(super) enum ScanItem {
    Entry(Bytes, Bytes),
    /// An unreadable range, given by the two-byte prefixes of its first and last storage keys.
    Gap {
        first: u16,
        last: u16,
        reason: String,
    },
}

/// Scans a keyspace. After an unreadable entry it resumes at the next two-byte prefix: for records, the next partition.
pub(super) fn read_all(
    contents: &dyn Contents,
    keyspace: Keyspace,
    mut met: impl FnMut(ScanItem),
) -> Result<(), StoreError> {
    let mut after: Option<Bytes> = None;
    // The first partition and the reason of an unreadable range. It is reported once the scan can read again.
    let mut gap: Option<(u16, String)> = None;
    loop {
        let page = scan::page(contents, keyspace, after.as_deref(), PAGE)?;
        if (page.last().is_some() || page.corruption.is_none())
            && let Some((first, reason)) = gap.take()
        {
            met(ScanItem::Gap {
                first,
                last: after.as_ref().map_or(0, partition_of).saturating_sub(1),
                reason,
            });
        }
        // Entries with a check of their own get findings that name the key. In the other keyspaces, only a full scan
        // reveals a corrupt value.
        if !has_own_check(keyspace)
            && page.corruption.is_none()
            && let Err(Corrupt(reason)) = or_corrupt(contents.scan(keyspace, after.as_deref(), PAGE))?
        {
            let [first, last] =
                [after.as_ref(), page.last()].map(|storage_key| storage_key.map_or(0, partition_of));
            met(ScanItem::Gap { first, last, reason });
        }
        let is_end = page.last().is_none();
        let unreadable = page.gap(contents, keyspace, after.as_deref().unwrap_or_default())?;
        after = page.last().cloned().or(after);
        for (storage_key, value) in page.entries {
            met(ScanItem::Entry(storage_key, value));
        }
        match page.corruption.zip(unreadable) {
            None if is_end => return Ok(()),
            None => {}
            Some((Corrupt(reason), unreadable)) => {
                let (first, reason) = gap.take().unwrap_or((after.as_ref().map_or(0, partition_of), reason));
                after = scan::beyond(Some(&unreadable.end().to_be_bytes()));
                if after.is_none() {
                    met(ScanItem::Gap { first, last: u16::MAX, reason });
                    return Ok(());
                }
                gap = Some((first, reason));
            }
        }
    }
}

fn has_own_check(keyspace: Keyspace) -> bool {
    match keyspace {
        Keyspace::Records | Keyspace::Registers | Keyspace::Hints => true,
        Keyspace::Meta
        | Keyspace::Tombstones
        | Keyspace::Expiries
        | Keyspace::RegistersDue
        | Keyspace::Pages => false,
    }
}

fn partition_of(storage_key: &Bytes) -> u16 {
    partition_at(storage_key).number()
}
