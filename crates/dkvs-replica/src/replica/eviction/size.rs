//! Counts the live bytes of the quorum keys and of each database, for eviction's budget. Tombstones do not count, since
//! eviction creates them.
//!
//! The counts are kept in memory, and only if some of the server's data may be evicted. One scan after startup counts
//! what is stored. Each commit then adds its changes to the keys that the scan has passed. A change within the page
//! that is being scanned may be missed, which does not matter for a budget.

use bytes::Bytes;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::register::DATABASES;
use dkvs_core::ring::position::Partition;
use dkvs_storage::{Contents, ScanLimit, StoreError};

use crate::disk::scan::{self, EntryPage};
use crate::disk::start_of;
use crate::kind::RecordKind;
use crate::replica::{Replica, ReplicaError, ReplicaState};

const PAGE: ScanLimit = ScanLimit { entries_max: 1_024, bytes_max: 256 << 10 };

/// The live bytes of one kind of record.
pub(in crate::replica) struct LiveBytes {
    kind: RecordKind,
    /// The bytes by database. Quorum keys use only the first element.
    by_database: [u64; DATABASES as usize],
    /// The position of the initial scan; `None` once it has ended.
    position: Option<Bytes>,
}

impl Replica {
    /// The live bytes of these caches. The first call scans them. If it is cancelled, a later call resumes the scan.
    pub async fn cache_bytes(&self, caches: &[Keyspace]) -> Result<u64, ReplicaError> {
        let mut sum = 0;
        if caches.contains(&Keyspace::Quorum) {
            sum += self.live_bytes(RecordKind::QuorumKey).await?[0];
        }
        for db in (0..DATABASES).filter(|db| caches.contains(&Keyspace::Registers(*db))) {
            sum += self.live_bytes(RecordKind::Register).await?[usize::from(db)];
        }
        Ok(sum)
    }

    async fn live_bytes(&self, kind: RecordKind) -> Result<[u64; DATABASES as usize], ReplicaError> {
        loop {
            let position = LiveBytes::of(&mut self.state.borrow_mut(), kind).position.clone();
            let Some(after) = position else {
                return Ok(LiveBytes::of(&mut self.state.borrow_mut(), kind).by_database);
            };
            let page = self.read(move |contents| live_lengths(contents, kind, &after)).await?;
            LiveBytes::of(&mut self.state.borrow_mut(), kind).add_page(&page);
        }
    }
}

impl LiveBytes {
    fn of(state: &mut ReplicaState, kind: RecordKind) -> &mut Self {
        state.of_mut(kind).live_bytes.get_or_insert_with(|| Self {
            kind,
            by_database: Default::default(),
            position: Some(start_of(Partition::new(0))),
        })
    }

    /// Notes that a commit replaces an entry.
    pub(in crate::replica) fn replace(&mut self, storage_key: &Bytes, before: &Bytes, after: &Bytes) {
        if self.position.as_ref().is_none_or(|position| storage_key <= position) {
            let schema = self.kind.schema();
            self.count(storage_key, schema.live_len(before), schema.live_len(after));
        }
    }

    fn add_page(&mut self, page: &EntryPage<usize>) {
        for (storage_key, len) in &page.entries {
            self.count(storage_key, 0, *len);
        }
        self.position = page.next_position(self.position.as_deref().unwrap_or_default());
    }

    fn count(&mut self, storage_key: &[u8], len_before: usize, len_after: usize) {
        let db = self.kind.schema().database(storage_key);
        let with_key = |len| if len == 0 { 0 } else { (storage_key.len() + len) as u64 };
        if let Some(sum) = self.by_database.get_mut(db) {
            *sum = (*sum + with_key(len_after)).saturating_sub(with_key(len_before));
        }
    }
}

/// The live bytes of the next entries.
fn live_lengths(
    contents: &dyn Contents,
    kind: RecordKind,
    after: &[u8],
) -> Result<EntryPage<usize>, StoreError> {
    let EntryPage { entries: heads, corruption } = scan::heads(contents, kind.keyspace(), Some(after), PAGE)?;
    let mut entries = Vec::with_capacity(heads.len());
    for (storage_key, head) in heads {
        let len = kind.schema().scanned_live_len(contents, &storage_key, &head)?;
        entries.push((storage_key, len));
    }
    Ok(EntryPage { entries, corruption })
}
