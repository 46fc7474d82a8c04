//! Offline check of a store: is each entry intact and in the right partition?
//!
//! Operators run it on a stopped server: after disk errors, after a restore, or before an upgrade. It changes no entry.
//! But opening the store recovers the WAL and truncates a torn tail, as the next start would.

use std::fmt;

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use dkvs_storage::{Contents, Keyspace, ScanLimit, StoreError};

use crate::disk::entry::Stored;
use crate::disk::hint::{Kept, decode_kept};
use crate::disk::pages::{self, Damaged, or_damaged};
use crate::disk::{key_at, place_of};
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
                write!(f, "partition {partition}, key {}: damaged: {reason}", text(key))
            }
            Self::Incomplete { key, partition } => {
                write!(f, "partition {partition}, key {}: was damaged, not repaired yet", text(key))
            }
            Self::Misplaced { key, partition } => {
                write!(f, "partition {partition}, key {}: belongs to another partition", text(key))
            }
            Self::DamagedHint { key, partition } => {
                write!(f, "partition {partition}, key {}: a hint for another server is damaged", text(key))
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
    summary.findings = findings;
    Ok(summary)
}

/// Whether the store has any metadata, corrupt or not.
fn has_meta(contents: &dyn Contents) -> Result<bool, StoreError> {
    let one = ScanLimit { entries_max: 1, ..PAGE };
    Ok(or_damaged(contents.scan(Keyspace::Meta, None, one))?.map_or(true, |page| !page.is_empty()))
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
        if (page.last().is_some() || page.damage.is_none())
            && let Some((first, reason)) = gap.take()
        {
            met(Read::Gap { first, last: after.as_ref().map_or(0, partition_of).saturating_sub(1), reason });
        }
        let is_end = page.last().is_none();
        after = page.last().cloned().or(after);
        page.entries.into_iter().for_each(|(place, value)| met(Read::Entry(place, value)));
        match page.damage {
            None if is_end => return Ok(()),
            None => {}
            Some(Damaged(reason)) => {
                let (first, reason) = gap.take().unwrap_or((after.as_ref().map_or(0, partition_of), reason));
                after = pages::beyond(after.as_deref());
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
        Read::Entry(place, bytes) => {
            let partition = partition_of(&place);
            if last_partition != Some(partition) {
                last_partition = Some(partition);
                summary.partitions += 1;
            }
            summary.bytes += (place.len() + bytes.len()) as u64;
            check_entry(&place, &bytes, summary, found);
        }
        Read::Gap { first, last, reason } => found(Finding::Unreadable { first, last, reason }),
    })
}

fn check_entry(place: &Bytes, bytes: &Bytes, summary: &mut Summary, found: &mut impl FnMut(Finding)) {
    let partition = partition_of(place);
    let key = key_at(place).unwrap_or_default();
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
        Read::Entry(place, _) => {
            let Some(place) = corruption::place_on_list(&place) else { return };
            let key = key_at(&place).unwrap_or_default();
            if contents.get(Keyspace::Records, &place_of(&key)).is_ok_and(|entry| entry.is_none()) {
                let reason = "it was found damaged, and its entry is gone".into();
                found(Finding::Damaged { key, partition: partition_of(&place), reason });
            }
        }
        Read::Gap { reason, .. } => found(Finding::MetaUnreadable { reason }),
    })
}

fn check_hints(
    contents: &dyn Contents,
    summary: &mut Summary,
    found: &mut impl FnMut(Finding),
) -> Result<(), StoreError> {
    read_all(contents, Keyspace::Hints, |read| {
        let (place, value) = match read {
            Read::Entry(place, value) => (place, value),
            Read::Gap { reason, .. } => return found(Finding::HintsUnreadable { reason }),
        };
        match decode_kept(&place, &value) {
            Some(Kept { record: Some(_), .. }) => summary.hints += 1,
            Some(Kept { key, record: None, .. }) => {
                let partition = Partition::of_key(&key).number();
                found(Finding::DamagedHint { key, partition });
            }
            None => found(Finding::NoHint { place }),
        }
    })
}

fn partition_of(place: &Bytes) -> u16 {
    place.first_chunk().map_or(0, |number| u16::from_be_bytes(*number))
}

#[cfg(test)]
mod tests {
    use dkvs_core::causal::entry::Entry;
    use dkvs_core::causal::record::Record;
    use dkvs_core::merkle::EntryHash;
    use dkvs_core::ring::servers::ServerName;
    use dkvs_storage::{Batch, DiskConfig, DiskStore, Durability, MemoryStore, Start, Store};
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::disk::hint::{self, Hint, Target};
    use crate::replica::metadata::identity::Identity;

    async fn put(store: &MemoryStore, keyspace: Keyspace, place: Bytes, bytes: Vec<u8>) {
        let mut batch = Batch::new();
        batch.put(keyspace, place, bytes);
        store.commit(batch, Durability::Memory).await.unwrap();
    }

    fn entry(key: &[u8], is_incomplete: bool) -> Vec<u8> {
        let record = Record::initial(key, Bytes::from_static(b"v"));
        Stored::new(key, &Entry { record, is_incomplete, ..Entry::default() }, EntryHash::ZERO)
            .bytes()
            .to_vec()
    }

    fn hint_entry(key: &[u8]) -> (Bytes, Bytes) {
        let target = Target::of(&ServerName::new("127.0.0.1", 1234).unwrap());
        let hint = Hint { record: Record::initial(key, Bytes::from_static(b"v")), ..Hint::default() };
        (hint::place_of(target, key), hint.encode())
    }

    fn findings(store: &MemoryStore) -> (Vec<Finding>, Summary) {
        let mut findings = Vec::new();
        let summary = check(store, |finding| findings.push(finding)).unwrap();
        (findings, summary)
    }

    #[tokio::test]
    async fn everything_that_is_wrong_is_found_and_nothing_else() {
        let store = MemoryStore::new();
        assert_eq!(findings(&store), (vec![], Summary::default()));
        let mut batch = Batch::new();
        Identity::new(None, Start::New, StdRng::seed_from_u64(1)).stage(&mut batch);
        store.commit(batch, Durability::Memory).await.unwrap();
        put(&store, Keyspace::Records, place_of(b"whole"), entry(b"whole", false)).await;
        let (none, summary) = findings(&store);
        assert_eq!((none, summary.records, summary.keys, summary.partitions), (vec![], 1, 1, 1));

        let mut damaged = entry(b"damaged", false);
        damaged[20] ^= 1;
        put(&store, Keyspace::Records, place_of(b"damaged"), damaged).await;
        put(&store, Keyspace::Records, place_of(b"incomplete"), entry(b"incomplete", true)).await;
        let mut elsewhere = place_of(b"misplaced").to_vec();
        elsewhere[0] ^= 1;
        put(&store, Keyspace::Records, elsewhere.into(), entry(b"misplaced", false)).await;
        let (found, summary) = findings(&store);
        assert_eq!(summary.findings, 3);
        let has =
            |wanted: &dyn Fn(&Finding) -> bool| found.iter().filter(|finding| wanted(finding)).count() == 1;
        assert!(has(&|finding| matches!(finding, Finding::Damaged { key, .. } if key == "damaged")));
        assert!(has(&|finding| matches!(finding, Finding::Incomplete { key, .. } if key == "incomplete")));
        assert!(has(&|finding| matches!(finding, Finding::Misplaced { key, .. } if key == "misplaced")));
    }

    #[tokio::test]
    async fn hints_are_counted_and_those_that_cannot_be_read_are_found() {
        let store = MemoryStore::new();
        let (whole, damaged) = (hint_entry(b"whole"), hint_entry(b"damaged"));
        put(&store, Keyspace::Hints, whole.0, whole.1.to_vec()).await;
        let mut bytes = damaged.1.to_vec();
        bytes[20] ^= 1;
        put(&store, Keyspace::Hints, damaged.0, bytes).await;
        put(&store, Keyspace::Hints, Bytes::from_static(b"?"), vec![1]).await;
        let (found, summary) = findings(&store);
        let key = Bytes::from_static(b"damaged");
        let partition = Partition::of_key(&key).number();
        let stray = Finding::NoHint { place: Bytes::from_static(b"?") };
        assert!(
            found.contains(&Finding::DamagedHint { key, partition }) && found.contains(&stray),
            "{found:?}"
        );
        assert_eq!((summary.hints, summary.findings), (1, 2));
    }

    #[tokio::test]
    async fn an_unreadable_identity_and_a_lost_entry_are_found() {
        let store = MemoryStore::new();
        put(&store, Keyspace::Meta, Bytes::from_static(b"identity"), vec![2; 17]).await;
        let place = [b"damaged/", &place_of(b"lost")[..]].concat();
        put(&store, Keyspace::Meta, place.into(), Vec::new()).await;
        let (found, _) = findings(&store);
        assert_eq!(found.len(), 2, "{found:?}");
        assert_eq!(found[0], Finding::NoIdentity);
        assert!(matches!(&found[1], Finding::Damaged { key, .. } if key == "lost"));
    }

    /// Creates a store whose only SSTable holds these entries, and corrupts one of its data blocks.
    async fn damaged_store(
        dir: &std::path::Path,
        damaged: Keyspace,
        entries: &[(Bytes, Vec<u8>)],
    ) -> DiskStore {
        // The second commit finds the WAL segment full, and causes a flush.
        let config = DiskConfig { log_bytes_max: 100, ..DiskConfig::default() };
        let store = DiskStore::open(dir, &config).unwrap();
        let mut batch = Batch::new();
        for (place, value) in entries {
            batch.put(damaged, place.clone(), value.clone());
        }
        store.commit(batch, Durability::Memory).await.unwrap();
        store.commit(Batch::new(), Durability::Memory).await.unwrap();
        store.close().await.unwrap();

        let tree = if damaged == Keyspace::Records { "records-3" } else { damaged.name() };
        let tables = dir.join("trees").join(tree).join("tables");
        let tables: Vec<_> = std::fs::read_dir(tables).unwrap().map(|table| table.unwrap().path()).collect();
        assert_eq!(tables.len(), 1, "{tables:?}");
        let mut bytes = std::fs::read(&tables[0]).unwrap();
        // Data comes first in a table, and is most of it.
        let at = bytes.len() / 2;
        bytes[at] ^= 1;
        std::fs::write(&tables[0], bytes).unwrap();
        DiskStore::open(dir, &DiskConfig::default()).unwrap()
    }

    #[tokio::test]
    async fn of_records_only_those_in_a_damaged_block_are_not_looked_at() {
        let dir = tempfile::tempdir().unwrap();
        let keys: Vec<String> = (0..400).map(|i| format!("key {i}")).collect();
        let entry = |key: &String| {
            let mut bytes = entry(key.as_bytes(), false);
            if key == "key 7" || key == "key 9" {
                bytes[20] ^= 1;
            }
            (place_of(key.as_bytes()), bytes)
        };
        let store =
            damaged_store(dir.path(), Keyspace::Records, &keys.iter().map(entry).collect::<Vec<_>>()).await;
        let contents = store.contents().unwrap();
        let can_be_read = |key: &&String| contents.get(Keyspace::Records, &place_of(key.as_bytes())).is_ok();
        let readable = keys.iter().filter(can_be_read).count() as u64;
        assert!((300..400).contains(&readable), "{readable} keys are beside the damaged block");
        assert!(keys[7..10].iter().all(|key| can_be_read(&key)), "two of them have damage of their own");

        let mut findings = Vec::new();
        let summary = check(&contents, |finding| findings.push(finding)).unwrap();
        // The engine reads two entries ahead.
        assert!((readable - 4..=readable - 2).contains(&summary.records), "{summary:?} {findings:?}");
        assert_eq!((summary.findings, findings.len()), (3, 3), "{findings:?}");
        let is_own = |finding: &&Finding| matches!(finding, Finding::Damaged { key, .. } if key.len() == 5);
        assert_eq!(findings.iter().filter(is_own).count(), 2, "{findings:?}");
        let gap = findings.iter().find_map(|finding| {
            if let Finding::Unreadable { first, last, .. } = finding { Some(*first..=*last) } else { None }
        });
        let gap = gap.unwrap();
        for key in keys.iter().filter(|key| !can_be_read(key)) {
            assert!(gap.contains(&Partition::of_key(key.as_bytes()).number()), "{key}: {findings:?}");
        }
        drop(contents);
        store.close().await.unwrap();
    }

    /// The keyspace that has a gap.
    fn unreadable(finding: &Finding) -> Option<Keyspace> {
        match finding {
            Finding::Unreadable { .. } => Some(Keyspace::Records),
            Finding::MetaUnreadable { .. } => Some(Keyspace::Meta),
            Finding::HintsUnreadable { .. } => Some(Keyspace::Hints),
            Finding::TombstonesUnreadable { .. } => Some(Keyspace::Tombstones),
            Finding::ExpiriesUnreadable { .. } => Some(Keyspace::Expiries),
            Finding::Damaged { .. }
            | Finding::Incomplete { .. }
            | Finding::Misplaced { .. }
            | Finding::NoIdentity
            | Finding::DamagedHint { .. }
            | Finding::NoHint { .. } => None,
        }
    }

    #[tokio::test]
    async fn a_damaged_block_is_found_in_every_keyspace() {
        for keyspace in Keyspace::ALL {
            let dir = tempfile::tempdir().unwrap();
            let place = |i| place_of(format!("key {i}").as_bytes());
            let entries: Vec<_> = (0..400).map(|i| (place(i), vec![b'v'; 100])).collect();
            let store = damaged_store(dir.path(), keyspace, &entries).await;
            let mut findings = Vec::new();
            check(&store.contents().unwrap(), |finding| findings.push(finding)).unwrap();
            let gaps: Vec<_> = findings.iter().filter_map(unreadable).collect();
            assert_eq!(gaps, [keyspace]);
            store.close().await.unwrap();
        }
    }
}
