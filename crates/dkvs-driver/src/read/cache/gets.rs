//! Gets that the [cache](super) may answer. A cached result is used only after its *barriers*, which ask the owners
//! whether the key has changed.

use std::future::poll_fn;

use bytes::Bytes;
use futures::future::join;
use parking_lot::Mutex;
use tokio::time::timeout_at;

use super::ReadCache;
use super::entry::{CacheKey, Hit};
use crate::driver::Driver;
use crate::quorum_keys::got::Got;
use crate::read::options::{ReadOptions, ReadOutcome};
use crate::routing::snapshot::{Chosen, Snapshot};

impl Driver {
    /// Answers a get from the cache. `None` if the key needs an ordinary read.
    pub(crate) async fn get_cached(&self, key: &[u8], options: &ReadOptions) -> Option<Got> {
        let hit = self.find_get(key, &options.chosen)?;
        if self.passes(&hit, options.deadline).await { hit.got().cloned() } else { None }
    }

    /// Like [`Driver::read`]. The keys that miss the cache are read while the others wait for their barriers.
    pub(crate) async fn read_with_cache(
        &self,
        snapshot: &Snapshot,
        keys: &[Bytes],
        options: ReadOptions,
        done: impl FnMut(usize, ReadOutcome),
    ) {
        let find_all = |cache: &mut ReadCache| {
            Vec::from_iter(keys.iter().map(|key| cache.find(CacheKey::QuorumKey(key, &options.chosen))))
        };
        let hits = self.with_cache(find_all).unwrap_or_default();
        if hits.iter().all(Option::is_none) {
            return self.read(snapshot, keys, options, done).await;
        }
        let done = Mutex::new(done);
        let cached = async {
            let barriers = poll_fn(|cx| self.poll_barriers(hits.iter().flatten(), cx));
            // A hit whose barrier is still under way is not confirmed.
            let _ = timeout_at(options.deadline, barriers).await;
            let mut stale = Vec::new();
            for (index, hit) in hits.iter().enumerate() {
                let Some(hit) = hit else { continue };
                match hit.got() {
                    Some(got) if self.confirm(hit) => done.lock()(index, ReadOutcome::Agreed(got.clone())),
                    Some(_) | None => stale.push(index),
                }
            }
            self.read_some(snapshot, keys, stale, options, &done).await;
        };
        let missed = (0..keys.len()).filter(|&index| hits[index].is_none()).collect();
        join(self.read_some(snapshot, keys, missed, options, &done), cached).await;
    }

    async fn read_some(
        &self,
        snapshot: &Snapshot,
        keys: &[Bytes],
        indices: Vec<usize>,
        options: ReadOptions,
        done: &Mutex<impl FnMut(usize, ReadOutcome)>,
    ) {
        if indices.is_empty() {
            return;
        }
        let keys: Vec<_> = indices.iter().map(|&index| keys[index].clone()).collect();
        let done = |position: usize, outcome| done.lock()(indices[position], outcome);
        // Even a single key is read as a batch. Its owners then leave out a long value, for which the caller has no
        // memory budget.
        Box::pin(self.read_keys(snapshot, &keys, true, options, done)).await;
    }

    pub(crate) fn find_get(&self, key: &[u8], chosen: &Chosen) -> Option<Hit> {
        self.with_cache(|cache| cache.find(CacheKey::QuorumKey(key, chosen)))?
    }
}
