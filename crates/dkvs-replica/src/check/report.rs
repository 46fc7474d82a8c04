//! What the offline check counts, and the problems that it can find.

use std::fmt;

use bytes::Bytes;
use dkvs_core::numbering;
use dkvs_storage::Keyspace;

/// A check that is under way.
pub(crate) struct Report<'a> {
    pub(crate) summary: Summary,
    last_partition: Option<u16>,
    tell: &'a mut dyn FnMut(Finding),
}

impl<'a> Report<'a> {
    pub(super) fn new(tell: &'a mut dyn FnMut(Finding)) -> Self {
        Self { summary: Summary::default(), last_partition: None, tell }
    }

    pub(crate) fn found(&mut self, finding: Finding) {
        self.summary.findings += 1;
        (self.tell)(finding);
    }

    /// Counts each partition once. This relies on the entries of a partition being consecutive.
    pub(crate) fn count_partition(&mut self, partition: u16) {
        self.summary.partitions += u64::from(self.last_partition != Some(partition));
        self.last_partition = Some(partition);
    }
}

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
    /// Deleted registers.
    pub register_tombstones: u64,
    /// Hints for other servers.
    pub hints: u64,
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
        /// The key's partition.
        partition: u16,
        /// A description of the corruption.
        reason: String,
    },
    /// The server has found the record corrupt, and has not repaired it yet.
    Incomplete {
        /// The key.
        key: Bytes,
        /// The key's partition.
        partition: u16,
    },
    /// A key is stored in the wrong partition.
    Misplaced {
        /// The key.
        key: Bytes,
        /// The partition that holds the entry.
        partition: u16,
    },
    /// A hint is corrupt. The server drops it, and runs anti-entropy with its target instead.
    DamagedHint {
        /// The key.
        key: Bytes,
        /// The key's partition.
        partition: u16,
    },
    /// An entry in the hints keyspace has a malformed storage key.
    NoHint {
        /// The storage key.
        place: Bytes,
    },
    /// A range of hints is unreadable. Later hints are not delivered.
    HintsUnreadable {
        /// A description of the corruption.
        reason: String,
    },
    /// A range of the server's metadata is unreadable. The server may refuse to start.
    MetaUnreadable {
        /// A description of the corruption.
        reason: String,
    },
    /// A range of the tombstone index is unreadable. GC may never collect these tombstones.
    TombstonesUnreadable {
        /// A description of the corruption.
        reason: String,
    },
    /// A range of the expiry index is unreadable. Only the scrub, the slow scan of all records, frees the space of
    /// these values.
    ExpiriesUnreadable {
        /// A description of the corruption.
        reason: String,
    },
    /// A register is corrupt, or was found so and is not repaired yet.
    DamagedRegister {
        /// The register's name: its database, then its key.
        name: Bytes,
    },
    /// A range of registers, or of their index, is unreadable.
    RegistersUnreadable {
        /// The keyspace that is unreadable.
        keyspace: Keyspace,
        /// A description of the corruption.
        reason: String,
    },
    /// The promises for registers cannot be read. The server will not vote.
    NoPromises,
    /// A range of records is unreadable.
    Unreadable {
        /// The partition in which the range begins. Some of its records may have been read.
        first: u16,
        /// The partition in which the range ends.
        last: u16,
        /// A description of the corruption.
        reason: String,
    },
}

impl Finding {
    /// A range of a keyspace cannot be read. It begins in the partition `first`, and ends in `last`.
    pub(super) fn unreadable(keyspace: Keyspace, first: u16, last: u16, reason: String) -> Self {
        match keyspace {
            Keyspace::Records => Self::Unreadable { first, last, reason },
            Keyspace::Meta => Self::MetaUnreadable { reason },
            Keyspace::Hints => Self::HintsUnreadable { reason },
            Keyspace::Tombstones => Self::TombstonesUnreadable { reason },
            Keyspace::Expiries => Self::ExpiriesUnreadable { reason },
            Keyspace::Registers | Keyspace::RegistersDue | Keyspace::Pages => {
                Self::RegistersUnreadable { keyspace, reason }
            }
        }
    }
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
                let (db, key) = numbering::shown(name);
                write!(f, "database {db}, register {}: corrupt", text(&name.slice_ref(key)))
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
