//! The store of a server, on a fake disk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dkvs_storage::{
    Batch, Contents, Durability, Head, KeyRange, Keyspace, ScanLimit, Start, Store, StoreError,
};
use rand::RngExt;
use tokio::time::sleep;

use crate::contents::Entries;
use crate::platter::{Disk, Platter};

/// The interval at which a frozen or held disk is polled.
const HELD_PAUSE: Duration = Duration::from_millis(5);

/// The store on a fake disk, for one life of its server.
#[derive(Debug)]
pub struct FakeStore {
    disk: Disk,
    life: u64,
    /// Held by the current commit. Commits run one after the other, in the order of their calls.
    commit_lock: tokio::sync::Mutex<()>,
    /// Whether the current read has touched the keyspace whose reads the script blocks.
    is_read_held: AtomicBool,
}

impl FakeStore {
    /// Starts a new life on a disk. Also reports how the last one ended.
    #[must_use]
    pub fn open(disk: &Disk) -> (Self, Start) {
        let mut platter = disk.lock();
        let start = match (platter.is_used, platter.is_clean) {
            (false, _) => Start::New,
            (true, true) => Start::Clean,
            (true, false) => Start::Unclean,
        };
        platter.life += 1;
        platter.poison = None;
        platter.is_used = true;
        platter.is_clean = false;
        platter.is_closed = false;
        (
            Self {
                disk: disk.clone(),
                life: platter.life,
                commit_lock: Default::default(),
                is_read_held: false.into(),
            },
            start,
        )
    }

    fn platter(&self) -> Result<MutexGuard<'_, Platter>, StoreError> {
        Some(self.disk.lock())
            .filter(|platter| platter.life == self.life && !platter.is_closed)
            .ok_or(StoreError::Closed)
    }

    fn readable(&self, keyspace: Keyspace, is_by_key: bool) -> Result<MutexGuard<'_, Platter>, StoreError> {
        let mut platter = self.platter()?;
        let fault = platter.conditions.read_fault;
        platter.script.records_read += usize::from(is_by_key && keyspace == Keyspace::Records);
        platter.script.page_reads += usize::from(keyspace == Keyspace::Pages);
        let is_scripted =
            platter.script.unreadable.take_if(|failing| is_by_key && *failing == keyspace).is_some();
        if platter.random.random_bool(fault) || is_scripted {
            let source = Arc::new(std::io::Error::other("a bad sector, this once"));
            return Err(StoreError::Io { what: "cannot read", path: "disk".into(), source });
        }
        self.is_read_held.fetch_or(platter.script.held_reads == Some(keyspace), Ordering::Relaxed);
        Ok(platter)
    }

    /// Counts a commit against the script's limit, and returns whether this commit must hang forever.
    fn is_hanging(&self) -> bool {
        let left = &mut self.disk.lock().script.commits_left;
        let is_hanging = *left == Some(0);
        *left = left.map(|left| left.saturating_sub(1));
        is_hanging
    }

    /// Puts the batch into the journal. Returns the longest time that the commit may take.
    fn begin(&self, batch: &Batch, durability: Durability) -> Result<Duration, StoreError> {
        let now = self.disk.observer.now_us();
        let mut platter = self.platter()?;
        platter.check_poison()?;
        if let Some(reason) = platter.script.failing.take() {
            return Err(platter.fail(reason, now));
        }
        if platter.conditions.free == 0 {
            return Err(platter.fail("no space left on device".into(), now));
        }
        // The caller of the last commit may not have waited for its end.
        platter.answer(now);
        self.disk.observer.begins(&platter.visible, batch);
        platter.begin_commit(batch.clone());
        Ok(if durability == Durability::Fsync {
            platter.conditions.flush_max
        } else {
            platter.conditions.write_max
        })
    }

    /// Completes the last commit after its time has passed.
    fn finish(&self, batch: &Batch, durability: Durability) -> Result<(), StoreError> {
        let now = self.disk.observer.now_us();
        let mut platter = self.platter()?;
        let fault = platter.conditions.write_fault;
        if platter.random.random_bool(fault) {
            // The batch stays in the journal, so it may be there after a restart.
            return Err(platter.fail("input/output error".into(), now));
        }
        platter.answer(now);
        match durability {
            Durability::Fsync => platter.flush(),
            Durability::Memory | Durability::Interval => platter.flush_due(now),
        }
        self.disk.observer.ends(batch, durability);
        Ok(())
    }

    async fn take_up_to(&self, longest: Duration) {
        let time = longest.mul_f64(self.disk.lock().random.random_range(0.0..1.0));
        if !longest.is_zero() {
            sleep(time).await;
        }
        self.wait_while(|platter| platter.conditions.frozen).await;
    }

    async fn wait_while(&self, is_held: impl Fn(&Platter) -> bool) {
        while is_held(&self.disk.lock()) {
            sleep(HELD_PAUSE).await;
        }
    }
}

impl Contents for FakeStore {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Entries(&self.readable(keyspace, true)?.visible).get(keyspace, key)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        Entries(&self.readable(keyspace, false)?.visible).scan(keyspace, after, limit)
    }

    fn scan_heads(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        Entries(&self.readable(keyspace, false)?.visible).scan_heads(keyspace, after, limit)
    }

    fn scan_range(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        Entries(&self.readable(keyspace, false)?.visible).scan_range(keyspace, range, limit)
    }
}

impl Store for FakeStore {
    async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        let read = reading(self);
        let is_held = self.is_read_held.swap(false, Ordering::Relaxed);
        let longest = self.disk.lock().conditions.read_max;
        self.take_up_to(longest).await;
        self.wait_while(|platter| is_held && platter.script.held_reads.is_some()).await;
        read
    }

    fn get_now(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<Bytes>> {
        let mut platter = self.platter().ok()?;
        let hits = platter.page_cache_hits;
        let is_hit = hits > 0.0 && platter.random.random_bool(hits);
        if !is_hit {
            return None;
        }
        Entries(&platter.visible).get(keyspace, key).ok()
    }

    async fn commit(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        batch.check()?;
        if self.is_hanging() {
            std::future::pending::<()>().await;
        }
        self.wait_while(|platter| platter.script.are_commits_held).await;
        let _guard = self.commit_lock.lock().await;
        let longest = self.begin(&batch, durability)?;
        self.take_up_to(longest).await;
        self.finish(&batch, durability)
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        self.disk.lock().poison.clone().map(|(reason, _)| reason)
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.disk.lock().conditions.free)
    }

    async fn close(&self) -> Result<(), StoreError> {
        let _guard = self.commit_lock.lock().await;
        let Ok(mut platter) = self.platter() else { return Ok(()) };
        platter.check_poison()?;
        platter.flush();
        platter.is_closed = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    const LIVES: u64 = 200;

    fn disk(seed: u64) -> Disk {
        let random = StdRng::seed_from_u64(seed);
        Disk::observed(Duration::from_secs(1), random, Arc::new(()))
    }

    fn batch(key: &'static str) -> Batch {
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, key, key);
        batch
    }

    fn has(store: &FakeStore, key: &str) -> bool {
        store.get(Keyspace::Meta, key.as_bytes()).unwrap().is_some()
    }

    /// Begins a commit and abandons it.
    async fn interrupted(store: &FakeStore, key: &'static str, durability: Durability) {
        let commit = store.commit(batch(key), durability);
        let _ = tokio::time::timeout(Duration::ZERO, commit).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_killed_process_loses_nothing_that_was_answered_and_maybe_what_was_not() {
        let mut kept = 0;
        for seed in 0..LIVES {
            let disk = disk(seed);
            let (store, start) = FakeStore::open(&disk);
            assert_eq!(start, Start::New);
            store.commit(batch("answered"), Durability::Memory).await.unwrap();
            disk.set(|disk| disk.frozen = true);
            interrupted(&store, "not", Durability::Memory).await;
            assert!(!has(&store, "not"), "nothing is visible before it is answered");
            disk.kill();
            assert!(matches!(store.get(Keyspace::Meta, b"answered"), Err(StoreError::Closed)));
            let (store, start) = FakeStore::open(&disk);
            assert_eq!(start, Start::Unclean);
            assert!(has(&store, "answered"));
            kept += u64::from(has(&store, "not"));
        }
        assert!((LIVES / 4..LIVES * 3 / 4).contains(&kept), "{kept}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_power_cut_leaves_what_was_flushed_and_a_first_part_of_the_rest() {
        let mut kept = [0; 2];
        for seed in 0..LIVES {
            let disk = disk(seed);
            let (store, _) = FakeStore::open(&disk);
            store.commit(batch("before"), Durability::Memory).await.unwrap();
            store.commit(batch("flushed"), Durability::Fsync).await.unwrap();
            store.commit(batch("first"), Durability::Memory).await.unwrap();
            store.commit(batch("second"), Durability::Memory).await.unwrap();
            let lost = disk.cut_power(0, true);
            let (store, _) = FakeStore::open(&disk);
            assert!(has(&store, "before") && has(&store, "flushed"));
            let [first, second] = ["first", "second"].map(|key| has(&store, key));
            assert!(first || !second, "the rest is kept from its beginning");
            assert_eq!(lost, !first || !second);
            kept[0] += u64::from(first);
            kept[1] += u64::from(second);
        }
        assert!(kept[1] > 0 && kept[0] > kept[1] && kept[0] < LIVES, "{kept:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn with_interval_a_power_cut_takes_the_last_interval_only() {
        for seed in 0..LIVES {
            let disk = disk(seed);
            let (store, _) = FakeStore::open(&disk);
            store.commit(batch("old"), Durability::Interval).await.unwrap();
            disk.cut_power(3_000_000, true);
            assert!(has(&FakeStore::open(&disk).0, "old"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_untouched_disk_after_a_clean_stop_starts_clean() {
        let disk = disk(1);
        let (store, _) = FakeStore::open(&disk);
        store.commit(batch("a"), Durability::Memory).await.unwrap();
        let copy = disk.lock().visible.clone();
        store.close().await.unwrap();
        disk.lock().is_clean = true;
        assert_eq!(FakeStore::open(&disk).1, Start::Clean);
        assert_eq!(FakeStore::open(&disk).1, Start::Unclean, "the mark is good for one start");
        disk.lock().is_clean = true;
        disk.restore(copy);
        let (store, start) = FakeStore::open(&disk);
        assert_eq!((start, has(&store, "a")), (Start::Unclean, true));
        disk.wipe();
        let (store, start) = FakeStore::open(&disk);
        assert_eq!((start, has(&store, "a")), (Start::New, false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_that_fails_is_not_visible_and_poisons_until_the_next_life() {
        let disk = disk(1);
        let (store, _) = FakeStore::open(&disk);
        disk.set(|disk| disk.write_fault = 1.0);
        let error = store.commit(batch("a"), Durability::Fsync).await.unwrap_err();
        assert!(matches!(error, StoreError::Unknown { .. }));
        disk.set(|disk| disk.write_fault = 0.0);
        let error = store.commit(batch("b"), Durability::Fsync).await.unwrap_err();
        assert!(matches!(error, StoreError::Poisoned { .. }) && store.poisoned().is_some());
        assert!(!has(&store, "a"));
        assert!(store.close().await.is_err());
        disk.kill();
        let (store, _) = FakeStore::open(&disk);
        store.commit(batch("b"), Durability::Fsync).await.unwrap();
    }
}
