//! Offline check of a store: is each entry intact and in the right partition?
//!
//! Operators run it on a stopped server: after disk errors, after a restore, or before an upgrade. It changes no entry.
//! But opening the store recovers the WAL and truncates a torn tail, as the next start would.

use std::fmt;

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use dkvs_proto::register::{Accepted, Head};
use dkvs_storage::{Contents, Keyspace, ScanLimit, StoreError};

use crate::disk::entry::Stored;
use crate::disk::hint::{Kept, decode_kept};
use crate::disk::pages::{self, Corrupt, or_corrupt};
use crate::disk::register::VoteNote;
use crate::disk::{key_at, storage_key_of};
use crate::kind::Kind;
use crate::replica::corruption;
use crate::replica::metadata::identity;

const PAGE: ScanLimit = ScanLimit { entries_max: 1_024, bytes_max: 4 << 20 };

/// The contents of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Intact records.
    pub records: u64,
    /// Records with a value.
    pub keys: u64,
    /// Records with more than one value.
    pub keys_with_siblings: u64,
    /// Records of deletions.
    pub tombstones: u64,
    /// Bytes of all records' entries.
    pub bytes: u64,
    /// Partitions that hold something.
    pub partitions: u64,
    /// Registers with a value.
    pub registers: u64,
    /// Registers without one.
    pub register_tombstones: u64,
    /// Hints for other servers.
    pub hints: u64,
    /// The incarnation, and the first unused epoch at the last clean shutdown; `None` if missing or corrupt.
    pub identity: Option<(u64, u32)>,
    /// The number of problems.
    pub findings: u64,
}

/// A problem in the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// An entry is corrupt.
    Damaged {
        /// The key, as far as it is known.
        key: Bytes,
        /// Its partition.
        partition: u16,
        /// Why.
        reason: String,
    },
    /// The server has found the record corrupt, and has not repaired it yet.
    Incomplete {
        /// The key.
        key: Bytes,
        /// Its partition.
        partition: u16,
    },
    /// A key is stored in the wrong partition.
    Misplaced {
        /// The key.
        key: Bytes,
        /// The partition that holds the entry.
        partition: u16,
    },
    /// The server's identity cannot be read. It will draw a new one.
    NoIdentity,
    /// A hint is corrupt. The server drops it, and runs anti-entropy with its target instead.
    DamagedHint {
        /// The key.
        key: Bytes,
        /// Its partition.
        partition: u16,
    },
    /// An entry in the hints keyspace has a malformed storage key.
    NoHint {
        /// The storage key.
        place: Bytes,
    },
    /// A range of hints is unreadable. Later hints are not delivered.
    HintsUnreadable {
        /// Why.
        reason: String,
    },
    /// A range of the server's metadata is unreadable. The server may refuse to start.
    MetaUnreadable {
        /// Why.
        reason: String,
    },
    /// A range of the tombstone index is unreadable. GC may never collect these tombstones.
    TombstonesUnreadable {
        /// Why.
        reason: String,
    },
    /// A range of the expiry index is unreadable. Only the scrub frees the space of these values.
    ExpiriesUnreadable {
        /// Why.
        reason: String,
    },
    /// A register is corrupt, or was found so and is not repaired yet.
    DamagedRegister {
        /// Its database, then its key.
        name: Bytes,
    },
    /// A range of registers, or of their index, is unreadable.
    RegistersUnreadable {
        /// Which of the two.
        keyspace: Keyspace,
        /// Why.
        reason: String,
    },
    /// The promises for registers cannot be read. The server will not vote.
    NoPromises,
    /// A range of records is unreadable.
    Unreadable {
        /// The partition in which it begins. Some of its records may have been read.
        first: u16,
        /// The partition in which it ends.
        last: u16,
        /// Why.
        reason: String,
    },
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |key: &Bytes| format!("{:?}", String::from_utf8_lossy(key));
        match self {
            Self::Damaged { key, partition, reason } => {
                write!(f, "partition {partition}, key {}: corrupt: {reason}", text(key))
            }
            Self::Incomplete { key, partition } => {
                write!(f, "partition {partition}, key {}: was corrupt, not repaired yet", text(key))
            }
            Self::Misplaced { key, partition } => {
                write!(f, "partition {partition}, key {}: belongs to another partition", text(key))
            }
            Self::DamagedHint { key, partition } => {
                write!(f, "partition {partition}, key {}: a hint for another server is corrupt", text(key))
            }
            Self::NoHint { place } => write!(f, "an entry in the list of hints is not a hint: {place:?}"),
            Self::HintsUnreadable { reason } => {
                write!(f, "some hints for other servers cannot be read: {reason}")
            }
            Self::NoIdentity => write!(f, "the server's identity cannot be read; it will draw a new one"),
            Self::MetaUnreadable { reason } => {
                write!(f, "some of the server's notes about itself cannot be read: {reason}")
            }
            Self::TombstonesUnreadable { reason } => {
                write!(f, "part of the list of deleted keys cannot be read: {reason}")
            }
            Self::ExpiriesUnreadable { reason } => {
                write!(f, "part of the list of values that expire cannot be read: {reason}")
            }
            Self::DamagedRegister { name } => {
                let db = name.first().unwrap_or(&0);
                let key = name.slice(name.len().min(1)..);
                write!(f, "database {db}, register {}: corrupt", text(&key))
            }
            Self::RegistersUnreadable { keyspace, reason } => {
                write!(f, "part of the keyspace {} cannot be read: {reason}", keyspace.name())
            }
            Self::NoPromises => {
                write!(f, "the promises for registers cannot be read; the server will not vote")
            }
            Self::Unreadable { first, last, reason } => {
                write!(f, "partitions {first} to {last}: some records cannot be read: {reason}")
            }
        }
    }
}

/// Reads all data, and reports each problem.
///
/// # Errors
/// When a read fails for a reason other than corruption.
pub fn check(contents: &dyn Contents, mut tell: impl FnMut(Finding)) -> Result<Summary, StoreError> {
    let mut findings = 0;
    let mut found = |finding| {
        findings += 1;
        tell(finding);
    };
    let mut summary = Summary { identity: identity::stored(contents)?, ..Summary::default() };
    if summary.identity.is_none() && has_meta(contents)? {
        found(Finding::NoIdentity);
    }
    check_records(contents, &mut summary, &mut found)?;
    check_meta(contents, &mut found)?;
    check_hints(contents, &mut summary, &mut found)?;
    read_all(contents, Keyspace::Tombstones, |read| {
        if let Read::Gap { reason, .. } = read {
            found(Finding::TombstonesUnreadable { reason });
        }
    })?;
    read_all(contents, Keyspace::Expiries, |read| {
        if let Read::Gap { reason, .. } = read {
            found(Finding::ExpiriesUnreadable { reason });
        }
    })?;
    check_registers(contents, &mut summary, &mut found)?;
    summary.findings = findings;
    Ok(summary)
}

/// Whether the store has any metadata, corrupt or not.
fn has_meta(contents: &dyn Contents) -> Result<bool, StoreError> {
    let one = ScanLimit { entries_max: 1, ..PAGE };
    Ok(or_corrupt(contents.scan(Keyspace::Meta, None, one))?.map_or(true, |page| !page.is_empty()))
}

enum Read {
    Entry(Bytes, Bytes),
    /// An unreadable range, given by the two-byte prefixes of its first and last storage keys.
    Gap {
        first: u16,
        last: u16,
        reason: String,
    },
}

/// Scans a keyspace. After an unreadable entry it resumes at the next two-byte prefix: for records, the next partition.
fn read_all(
    contents: &dyn Contents,
    keyspace: Keyspace,
    mut met: impl FnMut(Read),
) -> Result<(), StoreError> {
    let mut after: Option<Bytes> = None;
    let mut gap: Option<(u16, String)> = None;
    loop {
        let page = pages::page(contents, keyspace, after.as_deref(), PAGE)?;
        if (page.last().is_some() || page.corruption.is_none())
            && let Some((first, reason)) = gap.take()
        {
            met(Read::Gap { first, last: after.as_ref().map_or(0, partition_of).saturating_sub(1), reason });
        }
        // Entries with checksums of their own get findings that name the key. For the others, a scan has to tell.
        let has_checksums = keyspace == Kind::of(keyspace).keyspace() || keyspace == Keyspace::Hints;
        if !has_checksums
            && page.corruption.is_none()
            && let Err(Corrupt(reason)) = or_corrupt(contents.scan(keyspace, after.as_deref(), PAGE))?
        {
            let [first, last] =
                [after.as_ref(), page.last()].map(|storage_key| storage_key.map_or(0, partition_of));
            met(Read::Gap { first, last, reason });
        }
        let is_end = page.last().is_none();
        let unreadable = page.gap(contents, keyspace, after.as_deref().unwrap_or_default())?;
        after = page.last().cloned().or(after);
        for (storage_key, value) in page.entries {
            met(Read::Entry(storage_key, value));
        }
        match page.corruption.zip(unreadable) {
            None if is_end => return Ok(()),
            None => {}
            Some((Corrupt(reason), unreadable)) => {
                let (first, reason) = gap.take().unwrap_or((after.as_ref().map_or(0, partition_of), reason));
                after = pages::beyond(Some(&unreadable.end().to_be_bytes()));
                if after.is_none() {
                    met(Read::Gap { first, last: u16::MAX, reason });
                    return Ok(());
                }
                gap = Some((first, reason));
            }
        }
    }
}

fn check_records(
    contents: &dyn Contents,
    summary: &mut Summary,
    found: &mut impl FnMut(Finding),
) -> Result<(), StoreError> {
    let mut last_partition = None;
    read_all(contents, Keyspace::Records, |read| match read {
        Read::Entry(storage_key, bytes) => {
            let partition = partition_of(&storage_key);
            if last_partition != Some(partition) {
                last_partition = Some(partition);
                summary.partitions += 1;
            }
            summary.bytes += (storage_key.len() + bytes.len()) as u64;
            check_entry(&storage_key, &bytes, summary, found);
        }
        Read::Gap { first, last, reason } => found(Finding::Unreadable { first, last, reason }),
    })
}

fn check_entry(storage_key: &Bytes, bytes: &Bytes, summary: &mut Summary, found: &mut impl FnMut(Finding)) {
    let partition = partition_of(storage_key);
    let key = key_at(storage_key).unwrap_or_default();
    let stored = match Stored::read(bytes.clone()) {
        Ok(stored) => stored,
        Err(error) => return found(Finding::Damaged { key, partition, reason: error.to_string() }),
    };
    if Partition::of_key(&key).number() != partition {
        found(Finding::Misplaced { key: key.clone(), partition });
    }
    if stored.is_incomplete() {
        return found(Finding::Incomplete { key, partition });
    }
    summary.records += 1;
    if stored.is_live() {
        summary.keys += 1;
        summary.keys_with_siblings += u64::from(stored.entry().record.values(0).len() > 1);
    } else {
        summary.tombstones += 1;
    }
}

/// Checks the metadata, including the list of corrupt records.
fn check_meta(contents: &dyn Contents, found: &mut impl FnMut(Finding)) -> Result<(), StoreError> {
    read_all(contents, Keyspace::Meta, |read| match read {
        Read::Entry(storage_key, _) => {
            let Some(storage_key) = corruption::listed_storage_key(&storage_key) else { return };
            let key = key_at(&storage_key).unwrap_or_default();
            if contents.get(Keyspace::Records, &storage_key_of(&key)).is_ok_and(|entry| entry.is_none()) {
                let reason = "it was found corrupt, and its entry is gone".into();
                found(Finding::Damaged { key, partition: partition_of(&storage_key), reason });
            }
        }
        Read::Gap { reason, .. } => found(Finding::MetaUnreadable { reason }),
    })
}

fn check_registers(
    contents: &dyn Contents,
    summary: &mut Summary,
    found: &mut impl FnMut(Finding),
) -> Result<(), StoreError> {
    if or_corrupt(VoteNote::read(contents))?.is_err() {
        found(Finding::NoPromises);
    }
    for keyspace in [Keyspace::Registers, Keyspace::RegistersDue] {
        read_all(contents, keyspace, |read| match read {
            Read::Gap { reason, .. } => found(Finding::RegistersUnreadable { keyspace, reason }),
            Read::Entry(..) if keyspace == Keyspace::RegistersDue => {}
            Read::Entry(storage_key, bytes) => match Accepted::read(bytes).map(|accepted| accepted.head()) {
                Ok(Head { kind: Some(_), .. }) => summary.registers += 1,
                Ok(Head { is_damaged: false, .. }) => summary.register_tombstones += 1,
                Ok(_) | Err(_) => {
                    found(Finding::DamagedRegister { name: key_at(&storage_key).unwrap_or_default() });
                }
            },
        })?;
    }
    Ok(())
}

fn check_hints(
    contents: &dyn Contents,
    summary: &mut Summary,
    found: &mut impl FnMut(Finding),
) -> Result<(), StoreError> {
    read_all(contents, Keyspace::Hints, |read| {
        let (storage_key, value) = match read {
            Read::Entry(storage_key, value) => (storage_key, value),
            Read::Gap { reason, .. } => return found(Finding::HintsUnreadable { reason }),
        };
        match decode_kept(&storage_key, &value) {
            Some(Kept { record: Some(_), .. }) => summary.hints += 1,
            Some(Kept { key, record: None, .. }) => {
                let partition = Partition::of_key(&key).number();
                found(Finding::DamagedHint { key, partition });
            }
            None => found(Finding::NoHint { place: storage_key }),
        }
    })
}

fn partition_of(storage_key: &Bytes) -> u16 {
    storage_key.first_chunk().map_or(0, |number| u16::from_be_bytes(*number))
}

#[cfg(test)]
mod tests;
