//! The free disk space, which decides whether puts are taken.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs_storage::{Store, Usage};
use tokio::time::Instant;

use super::Replica;

/// A measurement of free space is valid for this time and this many written bytes.
pub(super) const SPACE_KNOWN_FOR: Duration = Duration::from_secs(1);
const SPACE_KNOWN_BYTES: usize = 16 << 20;

/// The last measurement of free space.
#[derive(Clone, Copy)]
pub(super) struct Space {
    free: Option<u64>,
    measured: Instant,
    pub(super) written: usize,
}

impl<T: Store> Replica<T> {
    /// Bytes that can be stored before puts are refused.
    pub fn usable_bytes(&self) -> Option<u64> {
        Some(self.free_space()?.saturating_sub(self.free_space_needed()))
    }

    /// The free space that puts need: the configured minimum, and what flushes and compactions may take.
    pub fn free_space_needed(&self) -> u64 {
        let reserved = self.store.usage().map_or(0, |usage| usage.reserved_bytes.load(Ordering::Relaxed));
        match self.config.disk_free_bytes_min {
            0 => 0,
            min => min.saturating_add(reserved),
        }
    }

    /// The store's disk metrics, if it has a disk.
    pub fn usage(&self) -> Option<Arc<Usage>> {
        self.store.usage().cloned()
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

    fn space(&self) -> Space {
        // A file system that stalls a commit may block this call too, and with it the event loop.
        let is_slow = || self.commit_times.age() >= SPACE_KNOWN_FOR;
        let known = self.space.get().filter(|space| {
            space.measured.elapsed() < SPACE_KNOWN_FOR && space.written < SPACE_KNOWN_BYTES || is_slow()
        });
        known.unwrap_or_else(|| Space { free: self.store.free_bytes(), measured: Instant::now(), written: 0 })
    }
}
