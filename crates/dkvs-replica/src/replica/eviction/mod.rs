//! What eviction needs to know of this server's copies: the [`size`] of the caches, and which values expire first. Here
//! a *cache* is stored data that may be deleted early: a Redis database, or all quorum keys.
//!
//! The expiry indexes only supply candidates. A *row* of such an index may be older than its value, and the row of a
//! key with siblings has the earliest of their times. So the [`choice`] uses the expiry of the value itself.

pub(super) mod size;

mod choice;

pub(super) mod cached_rows;

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::Record;
use dkvs_core::keyspace;
use dkvs_core::merging::MergedValue;
use dkvs_storage::{Keyspace, ScanLimit};
use futures::{StreamExt, stream};

use self::choice::VictimChoice;
use super::{Replica, ReplicaError};
use crate::disk::{PARTITION_LEN, key_at, scan};
use crate::kind::RecordKind;

const PAGE: ScanLimit = ScanLimit { entries_max: 512, bytes_max: 128 << 10 };

const LOADS_AT_ONCE: usize = 16;

/// A value that eviction may delete.
#[derive(Clone, Debug)]
pub struct Victim {
    /// The key, or the name of a register.
    pub name: Bytes,
    /// When it would expire.
    pub expires: WallMs,
    /// The bytes that deleting it frees.
    pub len: u64,
    /// What a deletion must replace, and nothing else.
    pub seen: Seen,
}

/// The state in which a [`Victim`] was chosen.
#[derive(Clone, Debug)]
pub enum Seen {
    /// The state of a quorum key.
    Record {
        /// This server's record.
        record: Box<Record>,
        /// The number of copies that a request has asked for, if above N; otherwise 0.
        copies: u16,
    },
    /// The version of a register.
    Version(u64),
}

/// Some rows of an index of expiries. Each is a time and a storage key.
struct RowPage {
    rows: Vec<Bytes>,
    /// Where the next page begins. `None` at the end of the index.
    next: Option<Bytes>,
}

impl Replica {
    /// Chooses the values of these caches that expire first, up to a total of `len` bytes, or all values that expire if
    /// they are fewer. Registers whose owners have no working majority are left out: they cannot be deleted, and would
    /// keep all later values from being chosen.
    pub async fn victims(
        self: &Rc<Self>,
        caches: &[keyspace::Keyspace],
        len: u64,
        has_majority: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Vec<Victim>, ReplicaError> {
        let mut choice = VictimChoice::new(len);
        if caches.contains(&keyspace::Keyspace::Quorum) {
            let read = async |_, key| self.key_as_victim(key).await;
            choose(&mut choice, async |after| self.rows_of_keys(after).await, read).await?;
        }
        if caches.iter().any(|cache| *cache != keyspace::Keyspace::Quorum) {
            let read = async |row: Bytes, name: Bytes| {
                if has_majority(&name) { self.register_as_victim(&row, name).await } else { None }
            };
            choose(&mut choice, async |after| self.rows_of_registers(caches, after).await, read).await?;
        }
        Ok(choice.into_victims())
    }

    async fn rows_of_keys(&self, after: Bytes) -> Result<RowPage, ReplicaError> {
        let page =
            self.read(move |contents| scan::page(contents, Keyspace::Expiries, Some(&after), PAGE)).await?;
        let next = page.last().cloned();
        Ok(RowPage { rows: page.entries.into_iter().map(|(row, _)| row).collect(), next })
    }

    /// Reads a quorum key as a victim. `None` if some value of the key does not expire, or the key cannot be read.
    async fn key_as_victim(self: &Rc<Self>, name: Bytes) -> Option<Victim> {
        let stored = self.fetch(&name).await.ok()?;
        // An incomplete record may lack a value that never expires, and a deleted one has no live bytes to free.
        if stored.is_incomplete() || stored.is_deleted() {
            return None;
        }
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

    async fn register_as_victim(self: &Rc<Self>, row: &Bytes, name: Bytes) -> Option<Victim> {
        self.load_register(&name).await.ok()?;
        self.forget_row_if_stale(row, &name);
        let state = self.synced_register(&name)?.ok()??;
        let live_len = RecordKind::Register.schema().live_len(state.bytes());
        let len = (PARTITION_LEN + name.len() + live_len) as u64;
        Some(Victim { name, expires: state.head().expires?, len, seen: Seen::Version(state.head().version) })
    }
}

/// Offers the values of an index to `choice`, until no later row can displace a chosen one.
async fn choose(
    choice: &mut VictimChoice,
    rows_after: impl AsyncFn(Bytes) -> Result<RowPage, ReplicaError>,
    read: impl AsyncFn(Bytes, Bytes) -> Option<Victim>,
) -> Result<(), ReplicaError> {
    let read_row = async |row: Bytes| {
        let (time, storage_key) = row.split_first_chunk()?;
        let time = WallMs::from_be_bytes(*time);
        // Copy the key, because a slice would keep its whole page in memory.
        let name = key_at(&Bytes::copy_from_slice(storage_key))?;
        Some((time, read(row, name).await?))
    };
    let mut next = Some(first_position());
    while let Some(after) = next {
        let page = rows_after(after).await?;
        next = page.next;
        let mut found = stream::iter(page.rows).map(&read_row).buffered(LOADS_AT_ONCE);
        while let Some(candidate) = found.next().await {
            let Some((time, victim)) = candidate else { continue };
            choice.offer(victim);
            if choice.is_complete_at(time) {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// The position before all rows.
fn first_position() -> Bytes {
    Bytes::from_static(&[0])
}

/// When the last value of a record expires. `None` for never.
fn last_expiry(record: &Record) -> Option<WallMs> {
    if let Some(reading) = MergedValue::of(record, 0) {
        return reading.expires();
    }
    let mut values = record.siblings().iter().filter(|sibling| sibling.write.body.value().is_some());
    values.try_fold(0, |last, sibling| Some(sibling.write.expires?.max(last)))
}
