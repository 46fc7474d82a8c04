//! The caches of reads, and the change logs that confirm them.

use dkvs_driver::read::cache::ReadCacheConfig;
use rand::RngExt;

use crate::seed::{self, pick};

/// Part of the runs in which the workers' clients have a cache although nobody has wished for it.
const CACHING_CLIENTS: f64 = 0.2;

/// The caches of a run. Redis front ends always have one.
#[derive(Clone, Copy, Debug)]
pub struct ReadCachePlan {
    /// Readers on each machine. If there are any, the client that they share with its workers has a cache.
    pub readers_per_host: u16,
    /// The changes that a server remembers.
    pub change_log_len_max: usize,
    len_max: usize,
    is_eager: bool,
}

impl ReadCachePlan {
    pub(super) fn of(seed: u64, is_wished: bool) -> Self {
        let random = &mut seed::random(seed, "read cache", 0);
        let has_readers = random.random_bool(CACHING_CLIENTS) || is_wished;
        Self {
            readers_per_host: if has_readers { 3 } else { 0 },
            change_log_len_max: *pick(&[1, 3, 16, 4_096], random),
            len_max: *pick(&[2 << 10, 16 << 10, 4 << 20, 4 << 20], random),
            is_eager: random.random_bool(0.8),
        }
    }

    pub(crate) fn config(self) -> ReadCacheConfig {
        ReadCacheConfig { len_max: self.len_max, is_eager: self.is_eager }
    }
}
