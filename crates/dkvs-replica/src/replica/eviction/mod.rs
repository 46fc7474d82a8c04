//! What eviction needs to know of this server's copies: the [`size`] of the caches, and which values expire first.

pub(super) mod size;

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::Record;
use dkvs_core::eviction::Cache;
use dkvs_core::merging::Reading;
use dkvs_storage::{Keyspace, ScanLimit, Store};
use futures::{StreamExt, stream};

use self::size::register_len;
use super::{Replica, ReplicaError};
use crate::disk::register::{DUE_LEN, Due};
use crate::disk::{PARTITION_LEN, key_at, pages};

const PAGE: ScanLimit = ScanLimit { entries_max: 512, bytes_max: 128 << 10 };

const LOADS_AT_ONCE: usize = 16;

/// A value that eviction may delete.
#[derive(Clone, Debug)]
pub struct Victim {
    /// The key, or the name of a register.
    pub name: Bytes,
    /// When it would expire.
    pub expires: WallMs,
    /// Its live bytes.
    pub len: u64,
    /// What a deletion must replace, and nothing else.
    pub seen: Seen,
}

/// The state of a [`Victim`].
#[derive(Clone, Debug)]
pub enum Seen {
    /// That of a quorum key.
    Record {
        /// This server's record.
        record: Box<Record>,
        /// As in [`Entry`](dkvs_core::causal::entry::Entry).
        copies: u16,
    },
    /// That of a register.
    Version(u64),
}

/// An index whose rows are a prefix, a time and a storage key.
struct ExpiryIndex {
    keyspace: Keyspace,
    prefix: &'static [u8],
    storage_key_at: usize,
}

const OF_QUORUM_KEYS: ExpiryIndex =
    ExpiryIndex { keyspace: Keyspace::Expiries, prefix: &[], storage_key_at: size_of::<WallMs>() };
const OF_REGISTERS: ExpiryIndex =
    ExpiryIndex { keyspace: Keyspace::RegistersDue, prefix: &[Due::Expiring as u8], storage_key_at: DUE_LEN };

impl<T: Store> Replica<T> {
    /// The values of these caches that expire first, until they have `len` bytes, or all that expire. Registers
    /// without a majority are left out. They cannot be deleted, and would keep all later values from being chosen.
    pub async fn victims(
        self: &Rc<Self>,
        caches: &[Cache],
        len: u64,
        has_majority: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Vec<Victim>, ReplicaError> {
        let mut victims = Vec::new();
        if caches.contains(&Cache::QuorumKeys) {
            victims = self.first_in(OF_QUORUM_KEYS, len, async |key| self.key_as_victim(key).await).await?;
        }
        if caches.iter().any(|cache| *cache != Cache::QuorumKeys) {
            let read = async |name: Bytes| {
                let is_cached = caches.contains(&Cache::Database(*name.first()?));
                if is_cached && has_majority(&name) { self.register_as_victim(name).await } else { None }
            };
            victims.extend(self.first_in(OF_REGISTERS, len, read).await?);
        }
        victims.sort_by_key(|victim| victim.expires);
        let mut sum = 0;
        victims.retain(|victim| {
            sum += victim.len;
            sum - victim.len < len
        });
        Ok(victims)
    }

    async fn first_in(
        &self,
        ExpiryIndex { keyspace, prefix, storage_key_at }: ExpiryIndex,
        len: u64,
        read: impl AsyncFn(Bytes) -> Option<Victim>,
    ) -> Result<Vec<Victim>, ReplicaError> {
        let mut victims = Vec::new();
        let mut sum = 0;
        let mut next = Some(Bytes::from([prefix, &[0]].concat()));
        while let Some(after) = next {
            let page = self.read(move |contents| pages::page(contents, keyspace, Some(&after), PAGE)).await?;
            next = page.last().filter(|last| last.starts_with(prefix)).cloned();
            let rows = page.entries.iter().map(|(row, _)| row).filter(|row| row.starts_with(prefix));
            let names = rows.filter_map(|row| key_at(&Bytes::copy_from_slice(row.get(storage_key_at..)?)));
            let mut found = stream::iter(names).map(|name| read(name)).buffered(LOADS_AT_ONCE);
            while let Some(victim) = found.next().await {
                sum += victim.as_ref().map_or(0, |victim| victim.len);
                victims.extend(victim);
                if sum >= len {
                    return Ok(victims);
                }
            }
        }
        Ok(victims)
    }

    /// `None` if some value of the key does not expire, or it cannot be read.
    async fn key_as_victim(self: &Rc<Self>, name: Bytes) -> Option<Victim> {
        let stored =
            self.fetch(&name).await.ok().filter(|stored| !stored.is_incomplete() && !stored.is_deleted())?;
        let entry = stored.entry();
        let expires = last_expiry(&entry.record)?;
        let len = (PARTITION_LEN + name.len() + stored.len()) as u64;
        Some(Victim {
            name,
            expires,
            len,
            seen: Seen::Record { record: entry.record.into(), copies: entry.copies },
        })
    }

    async fn register_as_victim(self: &Rc<Self>, name: Bytes) -> Option<Victim> {
        self.load_register(&name).await.ok()?;
        let state = self.synced_register(&name)?.ok()??;
        let len = (PARTITION_LEN + name.len() + register_len(state.bytes())) as u64;
        Some(Victim { name, expires: state.head().expires?, len, seen: Seen::Version(state.head().version) })
    }
}

/// When the last value of a record expires. `None` for never.
fn last_expiry(record: &Record) -> Option<WallMs> {
    if let Some(reading) = Reading::of(record, 0) {
        return reading.expires();
    }
    let mut values = record.siblings().iter().filter(|sibling| sibling.write.body.value().is_some());
    values.try_fold(0, |last, sibling| Some(sibling.write.expires?.max(last)))
}
