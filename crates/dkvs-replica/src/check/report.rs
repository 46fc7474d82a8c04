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
    /// A register is corrupt, or was found so and is not repaired yet.
    DamagedRegister {
        /// The register's name: its database, then its key.
        name: Bytes,
    },
    /// The promises for registers cannot be read. The server will not vote.
    NoPromises,
    /// A range of a keyspace is unreadable. Some keyspaces have effects of their own:
    ///
    /// - hints: later ones are not delivered;
    /// - metadata: the server may refuse to start;
    /// - the tombstone index: GC may never collect these tombstones;
    /// - the expiry index: only the scrub, the slow scan of all records, frees the space of these values.
    Unreadable {
        /// The keyspace that has the range.
        keyspace: Keyspace,
        /// For records, the partition in which the range begins. Some of its records may have been read.
        first: u16,
        /// For records, the partition in which the range ends.
        last: u16,
        /// A description of the corruption.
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
            Self::DamagedRegister { name } => {
                let (db, key) = numbering::shown(name);
                write!(f, "database {db}, register {}: corrupt", text(&name.slice_ref(key)))
            }
            Self::NoPromises => {
                write!(f, "the promises for registers cannot be read; the server will not vote")
            }
            Self::Unreadable { keyspace, first, last, reason } => {
                let part = match keyspace {
                    Keyspace::Records => format!("partitions {first} to {last}: some records"),
                    Keyspace::Meta => "some of the server's notes about itself".into(),
                    Keyspace::Hints => "some hints for other servers".into(),
                    Keyspace::Tombstones => "part of the list of deleted keys".into(),
                    Keyspace::Expiries => "part of the list of values that expire".into(),
                    Keyspace::Registers | Keyspace::RegistersDue | Keyspace::Pages => {
                        format!("part of the keyspace {}", keyspace.name())
                    }
                };
                write!(f, "{part} cannot be read: {reason}")
            }
        }
    }
}
