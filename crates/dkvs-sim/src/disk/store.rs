//! The store of a server, on a simulated disk.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_replica::{Kept, StoredRecord};
use dkvs_storage::{Batch, Contents, Durability, Keyspace, ScanLimit, Start, Store, StoreError};
use rand::RngExt;
use tokio::time::sleep;

use super::contents::Entries;
use super::{Disk, Pending, Platter, apply, registers};
use crate::history::{Micros, Reaped, Stored};
use crate::trace::now;

/// Pause between two looks at a frozen disk.
const FROZEN_PAUSE: Duration = Duration::from_millis(5);

/// A disk, for one life of its server.
#[derive(Debug)]
pub struct SimStore {
    disk: Disk,
    life: u64,
    /// Held by the current commit. Commits run one after the other, in the order of their calls.
    turn: tokio::sync::Mutex<()>,
    closed: Mutex<bool>,
}

impl SimStore {
    /// Starts a new life on a disk. Also reports how the last one ended.
    #[must_use]
    pub fn open(disk: &Disk) -> (Self, Start) {
        let mut platter = disk.lock();
        platter.life += 1;
        (platter.poison, platter.poisoned_at) = (None, None);
        let start = match (platter.used, platter.clean) {
            (false, _) => Start::New,
            (true, true) => Start::Clean,
            (true, false) => Start::Unclean,
        };
        (platter.used, platter.clean) = (true, false);
        let turn = tokio::sync::Mutex::new(());
        (Self { disk: disk.clone(), life: platter.life, turn, closed: Mutex::new(false) }, start)
    }

    fn platter(&self) -> Result<MutexGuard<'_, Platter>, StoreError> {
        let platter = self.disk.lock();
        if platter.life != self.life || *self.closed.lock().unwrap_or_else(PoisonError::into_inner) {
            return Err(StoreError::Closed);
        }
        Ok(platter)
    }

    fn readable(&self) -> Result<MutexGuard<'_, Platter>, StoreError> {
        let mut platter = self.platter()?;
        let fault = platter.conditions.read_fault;
        if platter.random.random_bool(fault) {
            return Err(StoreError::Io {
                what: "read",
                path: "disk".into(),
                source: Arc::new(std::io::Error::other("a bad sector, this once")),
            });
        }
        Ok(platter)
    }

    /// Puts the batch into the journal. Returns the duration of the commit.
    fn begin(&self, batch: &Batch, durability: Durability) -> Result<Duration, StoreError> {
        let mut platter = self.platter()?;
        if let Some(reason) = platter.poison.clone() {
            return Err(StoreError::Poisoned { reason });
        }
        if platter.conditions.free == 0 {
            return Err(platter.poison("no space left on device"));
        }
        platter.finish_abandoned();
        for (keyspace, key, value) in batch.writes() {
            let Some(value) = value else {
                self.replaces(&platter, keyspace, key, &Record::new());
                continue;
            };
            let (hint_for, key, record, own) = match keyspace {
                Keyspace::Records => match dkvs_replica::decode_entry(key, value) {
                    Some(entry) => {
                        self.replaces(&platter, keyspace, key, &entry.record);
                        (None, entry.key, entry.record, entry.own)
                    }
                    None => continue,
                },
                Keyspace::Hints => match dkvs_replica::decode_kept(key, value) {
                    Some(Kept { target, key, record: Some(record), own }) => (Some(target), key, record, own),
                    Some(Kept { record: None, .. }) | None => continue,
                },
                Keyspace::Meta
                | Keyspace::Registers
                | Keyspace::RegistersDue
                | Keyspace::Tombstones
                | Keyspace::Expiries => continue,
            };
            let Disk { recorder, server, .. } = &self.disk;
            recorder.seen(&key, &record);
            if let Some(own) = own {
                recorder.numbers(*server, own.actor.incarnation);
            }
            let vv = record.vv().clone();
            recorder.stores(*server, &key, Stored { at: now(), hint_for, vv });
        }
        platter.journal.push(Pending { batch: batch.clone(), answered: None });
        let longest = match durability {
            Durability::Memory | Durability::Interval => platter.conditions.write_max,
            Durability::Fsync => platter.conditions.flush_max,
        };
        Ok(longest.mul_f64(platter.random.random_range(0.0..1.0)))
    }

    /// Notes in the history when an entry is forgotten. An entry is forgotten if the one that replaces it
    /// knows none of its events. One batch may forget a key and write it anew.
    fn replaces(&self, platter: &Platter, keyspace: Keyspace, key: &Bytes, by: &Record) {
        let held = platter.visible.get(&(keyspace, key.clone()));
        let entry = held.and_then(|value| dkvs_replica::decode_entry(key, value));
        let is_forgotten = |held: &Record| {
            by.vv().is_empty()
                || held.is_deleted(u64::MAX) && !held.vv().iter().any(|dot| by.vv().covers(dot))
        };
        if let Some(StoredRecord { key, record, .. }) = entry.filter(|entry| is_forgotten(&entry.record))
            && keyspace == Keyspace::Records
        {
            let Disk { recorder, server, .. } = &self.disk;
            let key = String::from_utf8_lossy(&key).into_owned();
            recorder.reaps(Reaped { server: *server, at: now(), key, record });
        }
    }

    /// Completes the last commit after its time has passed.
    fn finish(&self, batch: &Batch, durability: Durability) -> Result<(), StoreError> {
        let at = now();
        let mut platter = self.platter()?;
        let fault = platter.conditions.write_fault;
        if platter.random.random_bool(fault) {
            // The batch stays in the journal, so it may be there after a restart.
            return Err(platter.poison("input/output error"));
        }
        apply(&mut platter.visible, batch);
        if let Some(pending) = platter.journal.iter_mut().rev().find(|pending| pending.answered.is_none()) {
            pending.answered = Some(at);
        }
        match durability {
            Durability::Fsync => platter.flush(),
            Durability::Memory | Durability::Interval => platter.flush_due(at),
        }
        drop(platter);
        self.note(at, batch, durability);
        Ok(())
    }

    fn note(&self, at: Micros, batch: &Batch, durability: Durability) {
        for (keyspace, store_key, value) in batch.writes() {
            let bytes = value.cloned().unwrap_or_default();
            self.disk.trace.note_bytes(at, &bytes, || {
                let what = match dkvs_replica::decode_entry(store_key, &bytes) {
                    Some(StoredRecord { key, record, .. }) => {
                        let siblings: Vec<_> =
                            record.siblings().iter().map(|sibling| (sibling.dot, sibling.write.op)).collect();
                        format!("{key:?} = {siblings:?} of {:?}", record.vv())
                    }
                    None if keyspace == Keyspace::Registers => registers::in_words(store_key, value),
                    None => format!("{keyspace:?} {store_key:?}"),
                };
                format!("disk of server-{} ({durability:?}): {what}", self.disk.server.as_usize())
            });
        }
    }

    async fn while_frozen(&self) {
        while self.disk.lock().conditions.frozen {
            sleep(FROZEN_PAUSE).await;
        }
    }
}

impl Contents for SimStore {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Entries(&self.readable()?.visible).get(keyspace, key)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        Entries(&self.readable()?.visible).scan(keyspace, after, limit)
    }
}

impl Store for SimStore {
    async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        let read = reading(self);
        let delay = {
            let mut platter = self.disk.lock();
            platter.conditions.read_max.mul_f64(platter.random.random_range(0.0..1.0))
        };
        sleep(delay).await;
        self.while_frozen().await;
        read
    }

    async fn commit(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        batch.check()?;
        let _turn = self.turn.lock().await;
        let delay = self.begin(&batch, durability)?;
        sleep(delay).await;
        self.while_frozen().await;
        self.finish(&batch, durability)
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        self.disk.lock().poison.clone()
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.disk.lock().conditions.free)
    }

    async fn close(&self) -> Result<(), StoreError> {
        let _turn = self.turn.lock().await;
        let mut platter = match self.platter() {
            Ok(platter) => platter,
            Err(_) => return Ok(()),
        };
        if let Some(reason) = platter.poison.clone() {
            return Err(StoreError::Poisoned { reason });
        }
        platter.flush();
        *self.closed.lock().unwrap_or_else(PoisonError::into_inner) = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::trace::{Trace, micros};

    const LIVES: u64 = 200;

    fn disk(seed: u64) -> Disk {
        let random = StdRng::seed_from_u64(seed);
        Disk::new(0, Duration::from_secs(1), random, Arc::default(), Arc::new(Trace::new(false)))
    }

    fn batch(key: &'static str) -> Batch {
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, key, key);
        batch
    }

    fn has(store: &SimStore, key: &str) -> bool {
        store.get(Keyspace::Meta, key.as_bytes()).unwrap().is_some()
    }

    /// Begins a commit and abandons it.
    async fn interrupted(store: &SimStore, key: &'static str, durability: Durability) {
        let commit = store.commit(batch(key), durability);
        let _ = tokio::time::timeout(Duration::ZERO, commit).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_killed_process_loses_nothing_that_was_answered_and_maybe_what_was_not() {
        let mut kept = 0;
        for seed in 0..LIVES {
            let disk = disk(seed);
            let (store, start) = SimStore::open(&disk);
            assert_eq!(start, Start::New);
            store.commit(batch("answered"), Durability::Memory).await.unwrap();
            disk.set(|disk| disk.frozen = true);
            interrupted(&store, "not", Durability::Memory).await;
            assert!(!has(&store, "not"), "nothing is visible before it is answered");
            disk.kill();
            assert!(matches!(store.get(Keyspace::Meta, b"answered"), Err(StoreError::Closed)));
            let (store, start) = SimStore::open(&disk);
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
            let (store, _) = SimStore::open(&disk);
            store.commit(batch("before"), Durability::Memory).await.unwrap();
            store.commit(batch("flushed"), Durability::Fsync).await.unwrap();
            store.commit(batch("first"), Durability::Memory).await.unwrap();
            store.commit(batch("second"), Durability::Memory).await.unwrap();
            let lost = disk.cut_power(0, true);
            let (store, _) = SimStore::open(&disk);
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
            let (store, _) = SimStore::open(&disk);
            store.commit(batch("old"), Durability::Interval).await.unwrap();
            disk.cut_power(micros(Duration::from_secs(3)), true);
            assert!(has(&SimStore::open(&disk).0, "old"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_untouched_disk_after_a_clean_stop_starts_clean() {
        let disk = disk(1);
        let (store, _) = SimStore::open(&disk);
        store.commit(batch("a"), Durability::Memory).await.unwrap();
        let copy = disk.copy(0);
        store.close().await.unwrap();
        disk.mark_clean();
        assert_eq!(SimStore::open(&disk).1, Start::Clean);
        assert_eq!(SimStore::open(&disk).1, Start::Unclean, "the mark is good for one start");
        disk.mark_clean();
        disk.restore(&copy);
        let (store, start) = SimStore::open(&disk);
        assert_eq!((start, has(&store, "a")), (Start::Unclean, true));
        disk.wipe();
        let (store, start) = SimStore::open(&disk);
        assert_eq!((start, has(&store, "a")), (Start::New, false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_that_fails_is_not_visible_and_poisons_until_the_next_life() {
        let disk = disk(1);
        let (store, _) = SimStore::open(&disk);
        disk.set(|disk| disk.write_fault = 1.0);
        let error = store.commit(batch("a"), Durability::Fsync).await.unwrap_err();
        assert!(matches!(error, StoreError::Unknown { .. }));
        disk.set(|disk| disk.write_fault = 0.0);
        let error = store.commit(batch("b"), Durability::Fsync).await.unwrap_err();
        assert!(matches!(error, StoreError::Poisoned { .. }) && disk.is_poisoned());
        assert!(!has(&store, "a"));
        assert!(store.close().await.is_err());
        disk.kill();
        let (store, _) = SimStore::open(&disk);
        store.commit(batch("b"), Durability::Fsync).await.unwrap();
    }
}
