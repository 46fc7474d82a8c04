//! The live bytes of the quorum keys and of each database. Tombstones do not count, since eviction makes them.
//!
//! They are kept in memory, and only if a server has caches. One scan after its start counts what is stored. Each
//! commit adds its changes to the keys that the scan has passed. A change that meets the scan's present page may be
//! missed, which does not matter to a budget.

use bytes::Bytes;
use dkvs_core::eviction::Cache;
use dkvs_core::register::{DATABASES, Kind as ValueKind};
use dkvs_core::ring::position::Partition;
use dkvs_proto::register::{Accepted, Head};
use dkvs_storage::{Contents, Keyspace, ScanLimit, Store, StoreError};

use crate::disk::scan::{self, EntryPage, beyond, or_corrupt};
use crate::disk::{PARTITION_LEN, entry, start_of};
use crate::replica::{Replica, ReplicaError, ReplicaState};

const PAGE: ScanLimit = ScanLimit { entries_max: 1_024, bytes_max: 256 << 10 };

/// The live bytes in one keyspace.
pub(in crate::replica) struct LiveBytes {
    keyspace: Keyspace,
    /// Quorum keys have only the first.
    by_database: [u64; DATABASES as usize],
    /// `None` once the scan has ended.
    position: Option<Bytes>,
}

impl<T: Store> Replica<T> {
    /// The live bytes of these caches. The first call scans them, and a later one goes on if that is cancelled.
    pub async fn cache_bytes(&self, caches: &[Cache]) -> Result<u64, ReplicaError> {
        let mut sum = 0;
        if caches.contains(&Cache::QuorumKeys) {
            sum += self.live_bytes(Keyspace::Records).await?[0];
        }
        for db in (0..DATABASES).filter(|db| caches.contains(&Cache::Database(*db))) {
            sum += self.live_bytes(Keyspace::Registers).await?[usize::from(db)];
        }
        Ok(sum)
    }

    async fn live_bytes(&self, keyspace: Keyspace) -> Result<[u64; DATABASES as usize], ReplicaError> {
        loop {
            let position = LiveBytes::of(&mut self.state.borrow_mut(), keyspace).position.clone();
            let Some(after) = position else {
                return Ok(LiveBytes::of(&mut self.state.borrow_mut(), keyspace).by_database);
            };
            let page = self.read(move |contents| live_lengths(contents, keyspace, &after)).await?;
            LiveBytes::of(&mut self.state.borrow_mut(), keyspace).add_page(&page);
        }
    }
}

impl LiveBytes {
    fn of(state: &mut ReplicaState, keyspace: Keyspace) -> &mut Self {
        let own = if keyspace == Keyspace::Records {
            &mut state.live_bytes
        } else {
            &mut state.registers.live_bytes
        };
        own.get_or_insert_with(|| Self {
            keyspace,
            by_database: Default::default(),
            position: Some(start_of(Partition::new(0))),
        })
    }

    /// Notes that a commit replaces an entry.
    pub(in crate::replica) fn replace(&mut self, storage_key: &Bytes, before: &Bytes, after: &Bytes) {
        if self.position.as_ref().is_none_or(|position| storage_key <= position) {
            let len_of = if self.keyspace == Keyspace::Records { entry_len } else { register_len };
            self.count(storage_key, len_of(before), len_of(after));
        }
    }

    fn add_page(&mut self, page: &EntryPage<usize>) {
        for (storage_key, len) in &page.entries {
            self.count(storage_key, 0, *len);
        }
        self.position = match page.corruption {
            Some(_) => beyond(page.last().or(self.position.as_ref()).map(|last| &last[..])),
            None => page.last().cloned(),
        };
    }

    fn count(&mut self, storage_key: &[u8], len_before: usize, len_after: usize) {
        let db = storage_key.get(PARTITION_LEN).filter(|_| self.keyspace == Keyspace::Registers);
        let with_key = |len| if len == 0 { 0 } else { (storage_key.len() + len) as u64 };
        if let Some(sum) = self.by_database.get_mut(db.map_or(0, |db| usize::from(*db))) {
            *sum = (*sum + with_key(len_after)).saturating_sub(with_key(len_before));
        }
    }
}

/// The live bytes of a verified state, with its pages.
pub(super) fn register_len(state: &Bytes) -> usize {
    match Head::trusted(state).and_then(|head| head.kind) {
        Some(_) => state.len() + Accepted::descriptor_in(state).map_or(0, |descriptor| descriptor.flat_len),
        None => 0,
    }
}

fn entry_len(bytes: &Bytes) -> usize {
    if entry::is_deleted(bytes) { 0 } else { bytes.len() }
}

/// The live bytes of the next entries. It reads no long strings.
fn live_lengths(
    contents: &dyn Contents,
    keyspace: Keyspace,
    after: &[u8],
) -> Result<EntryPage<usize>, StoreError> {
    let EntryPage { entries: heads, corruption } = scan::heads(contents, keyspace, Some(after), PAGE)?;
    let mut entries = Vec::with_capacity(heads.len());
    for (storage_key, head) in heads {
        let kind = if keyspace == Keyspace::Records {
            (!entry::is_deleted(&head.bytes)).then_some(ValueKind::STRING)
        } else {
            Head::read(&head.bytes).ok().and_then(|head| head.kind)
        };
        let len = match kind {
            None => 0,
            Some(ValueKind::STRING) => head.len,
            Some(_) => {
                let whole = or_corrupt(contents.get(keyspace, &storage_key))?.ok().flatten();
                whole
                    .and_then(|state| Accepted::read(state).ok())
                    .map_or(0, |state| register_len(state.bytes()))
            }
        };
        entries.push((storage_key, len));
    }
    Ok(EntryPage { entries, corruption })
}
