//! The free disk space, which decides what may be written.
//!
//! Each kind of write, a [`Need`], is refused when the free space is below that need's threshold, its *level*. That
//! leaves the remaining space to writes that free more. So whatever clients do, they can still delete, and the engine
//! keeps the reserve that it needs to reclaim the space.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs_core::causal::entry::Entry;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::replica::Cause;
use dkvs_storage::Usage;
use tokio::time::Instant;

use super::{Replica, ReplicaError, ReplicaState};

/// A measurement of free space is valid for this time and this many written bytes. The byte limit is smaller than the
/// gap between the levels of any two needs.
pub(super) const SPACE_KNOWN_FOR: Duration = Duration::from_secs(1);
const SPACE_KNOWN_BYTES: usize = 4 << 20;

/// The engine keeps a value of this length in a blob file, whose space returns without a compaction.
const LONG_LEN_MIN: usize = 1 << 10;

/// What a write does to the disk. The variants are in the order in which a filling disk refuses them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// A client's new value.
    Put,
    /// A lock or heartbeat: a few bytes that expire, without which no queue worker can take a job.
    Lock,
    /// A queue worker's change to a job, which often grows before it ends.
    Job,
    /// Anything else that adds data: a repair, a hint, the new pages of a collection that shrinks, or a tombstone for a
    /// key that is not here.
    Repair,
    /// A register's state, without which a read would fail.
    Read,
    /// The deletion of a short value, whose tombstone takes about as much space.
    Delete,
    /// A write that frees more than it adds: the deletion of a long value, the sweep of a collection's unused pages,
    /// expiry and tombstone GC.
    Reclaim,
}

/// The last measurement of free space.
#[derive(Clone, Copy)]
pub(super) struct Space {
    free: Option<u64>,
    measured: Instant,
    pub(super) written: usize,
}

impl Need {
    /// The need with the lowest level that a write with this cause can have. The actual need depends on the resulting
    /// entry: see [`Replica::admit_entry`].
    pub(super) fn at_least(cause: Cause) -> Self {
        match cause {
            Cause::Put => Self::Put,
            Cause::Background | Cause::CatchUp => Self::Reclaim,
        }
    }

    /// The need of a tombstone that replaces `len` bytes. `key_len` matters because the tombstone index stores the key
    /// again.
    pub(super) fn to_delete(len: usize, key_len: usize) -> Self {
        if len >= LONG_LEN_MIN + 2 * key_len { Self::Reclaim } else { Self::Delete }
    }

    /// The free space below which this need is refused, given `disk_free_bytes_min` and the engine's reserve. The
    /// fractions of the minimum fall in the order of the variants.
    fn level(self, min: u64, reserved: u64) -> u64 {
        match self {
            _ if min == 0 => 0,
            Self::Put => min.saturating_add(reserved),
            Self::Lock => min / 2 + reserved,
            Self::Job => min / 16 * 5 + reserved,
            Self::Repair => min / 4 + reserved,
            Self::Read => min / 8 + reserved,
            Self::Delete => min / 16 + reserved,
            // Reclaiming must work even if other files have taken the reserve, so it leaves only enough to flush the
            // WAL.
            Self::Reclaim => min / 32 + reserved.min(min / 8),
        }
    }
}

impl From<Cause> for Need {
    fn from(cause: Cause) -> Self {
        match cause {
            Cause::Put => Self::Put,
            Cause::Background | Cause::CatchUp => Self::Repair,
        }
    }
}

impl Replica {
    /// Bytes that can be stored before puts are refused.
    pub fn usable_bytes(&self) -> Option<u64> {
        Some(self.free_space()?.saturating_sub(self.free_space_needed()))
    }

    /// The free space that puts need: the configured minimum, and what flushes and compactions may take.
    pub fn free_space_needed(&self) -> u64 {
        self.level_of(Need::Put)
    }

    /// The store's disk metrics, if it has a disk.
    pub fn usage(&self) -> Option<Arc<Usage>> {
        self.store.usage().cloned()
    }

    /// The size of the disk, if there is one.
    pub fn disk_capacity(&self) -> Option<u64> {
        self.store.capacity_bytes()
    }

    /// The free disk space. The measurement is cached.
    pub fn free_space(&self) -> Option<u64> {
        let space = self.space();
        self.space.set(Some(space));
        space.free
    }

    /// Like [`Replica::free_space`], but does not cache the measurement for later writes.
    pub fn peek_free_space(&self) -> Option<u64> {
        self.space().free
    }

    /// The free space below which writes with this need are refused.
    pub(super) fn level_of(&self, need: Need) -> u64 {
        let reserved = self.store.usage().map_or(0, |usage| usage.reserved_bytes.load(Ordering::Relaxed));
        need.level(self.config.disk_free_bytes_min, reserved)
    }

    /// Refuses a write if the disk is nearly full: a commit that hits `ENOSPC` stops all writes until a restart.
    pub(super) fn admit_space(&self, state: &ReplicaState, need: Need) -> Result<(), ReplicaError> {
        let needed = self.free_space_needed();
        let free = self.free_space().unwrap_or(u64::MAX);
        let path = &self.config.data_dir;
        let is_full = free < needed;
        if is_full != self.was_full.replace(is_full) {
            if is_full {
                tracing::error!(path, free, needed, "disk full: puts are refused until there is space");
            } else {
                tracing::warn!(path, "there is space again: puts are accepted");
            }
        }
        let mut needed = self.level_of(need);
        if needed > 0 && matches!(need, Need::Put | Need::Lock | Need::Job | Need::Repair) {
            // On a slow disk, the writes that wait for their commit could take all that is left for deletes.
            let unwritten = state.uncommitted_bytes();
            needed = needed.max(self.level_of(Need::Repair) + unwritten as u64);
        }
        if free >= needed {
            return Ok(());
        }
        Err(ReplicaError::Refused(Refusal::DiskFull { path: path.clone(), free, needed }))
    }

    /// Refuses to replace a key's entry with `after`, unless there is space for the effect that this has here. The
    /// sender of a record cannot know that effect: a deletion adds data to a server that lacks the key.
    pub(super) fn admit_entry(
        &self,
        state: &mut ReplicaState,
        key: &[u8],
        after: &Entry,
        cause: Cause,
    ) -> Result<(), ReplicaError> {
        // A put has already passed the check for a higher level.
        if cause == Cause::Put {
            return Ok(());
        }
        let before = state.quorum_keys.newest(key);
        if after.is_deleted() && !before.is_nothing() {
            self.admit_space(state, Need::to_delete(before.len(), key.len()))
        } else {
            self.admit_space(state, Need::Repair)
        }
    }

    fn space(&self) -> Space {
        // A file system that stalls a commit may block this call too, and with it the event loop.
        let is_slow = || self.commit_times.age() >= SPACE_KNOWN_FOR;
        let known = self.space.get().filter(|space| {
            space.measured.elapsed() < SPACE_KNOWN_FOR && space.written < SPACE_KNOWN_BYTES || is_slow()
        });
        known.unwrap_or_else(|| Space { free: self.store.free_bytes(), measured: Instant::now(), written: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_need_leaves_space_to_the_next_and_only_the_last_takes_the_reserve() {
        let min = 128 << 20;
        for reserved in [0, 16 << 20, 10 << 30] {
            let needs =
                [Need::Put, Need::Lock, Need::Job, Need::Repair, Need::Read, Need::Delete, Need::Reclaim];
            let levels = needs.map(|need| need.level(min, reserved));
            assert!(levels.is_sorted_by(|higher, lower| *higher >= lower + SPACE_KNOWN_BYTES as u64));
            assert!(levels[5] > reserved && levels[6] < min / 4, "{levels:?}");
        }
    }
}
