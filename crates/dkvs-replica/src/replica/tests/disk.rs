//! A disk in memory that fails, delays and crashes as a test asks.
//!
//! ```text
//!   log of batches    synced ───────── answered ─────── in flight
//!                     a power cut      a crash of the   a crash may
//!                     leaves these     process leaves   leave this one
//!                     and some more    these as well    or not
//! ```
//! A [`Disk`] outlives its server. Each start opens a new [`DiskStore`] on it, and ends the one before.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dkvs_storage::{Batch, Contents, Durability, Keyspace, MemoryStore, ScanLimit, Start, Store, StoreError};
use futures::FutureExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::disk::place_of;

const FROZEN_PAUSE: Duration = Duration::from_millis(1);

/// How the disk behaves now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    /// The longest time that a commit takes, in milliseconds. It is drawn for each one.
    pub(crate) commit_ms_max: u64,
    /// Probabilities that a read fails, and that a commit fails and poisons the store.
    pub(crate) read_fault: f64,
    pub(crate) commit_fault: f64,
    /// Free bytes. Without any, all commits fail.
    pub(crate) free: u64,
    /// Reads and commits hang.
    pub(crate) is_frozen: bool,
}

impl Conditions {
    pub(crate) const GOOD: Self =
        Self { commit_ms_max: 4, read_fault: 0.0, commit_fault: 0.0, free: u64::MAX, is_frozen: false };
}

struct State {
    conditions: Conditions,
    log: Vec<Batch>,
    synced: usize,
    answered: usize,
    /// The sum of all answered batches.
    contents: Arc<MemoryStore>,
    /// An entry that cannot be read.
    unreadable: Option<(Keyspace, Bytes)>,
    /// The number of the start that may use the disk; 0 before the first.
    life: u64,
    is_clean: bool,
    poison: Option<Arc<str>>,
    random: StdRng,
}

/// A server's disk. Clones are the same disk.
#[derive(Clone)]
pub(crate) struct Disk(Arc<Mutex<State>>);

impl Disk {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            conditions: Conditions::GOOD,
            log: Vec::new(),
            synced: 0,
            answered: 0,
            contents: Arc::new(MemoryStore::new()),
            unreadable: None,
            life: 0,
            is_clean: false,
            poison: None,
            random: StdRng::seed_from_u64(seed),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no test panics with the disk in its hands")
    }

    pub(crate) fn set(&self, change: impl FnOnce(&mut Conditions)) {
        change(&mut self.lock().conditions);
    }

    /// Starts a new life of the server. If the last one did not close its store, its process has crashed.
    pub(crate) fn open(&self) -> (DiskStore, Start) {
        let state = &mut *self.lock();
        let kept = if state.random.random() { state.log.len() } else { state.answered };
        state.keep(kept);
        let start = match (state.life, state.is_clean) {
            (0, _) => Start::New,
            (_, true) => Start::Clean,
            (_, false) => Start::Unclean,
        };
        state.life += 1;
        (state.is_clean, state.poison) = (false, None);
        (DiskStore { disk: self.clone(), life: state.life, turn: tokio::sync::Mutex::new(()) }, start)
    }

    /// Cuts the power of a server that has ended.
    pub(crate) fn cut_power(&self) {
        let state = &mut *self.lock();
        let kept = state.random.random_range(state.synced..=state.log.len());
        state.keep(kept);
        state.synced = kept;
    }

    /// Whether a power cut could undo a batch that was answered.
    pub(crate) fn has_unsynced(&self) -> bool {
        let state = self.lock();
        state.synced < state.answered
    }

    /// Makes reads of an entry fail as corrupt.
    pub(crate) fn spoil(&self, keyspace: Keyspace, place: Bytes) {
        self.lock().unreadable = Some((keyspace, place));
    }

    /// Flips a bit of a key's record. Returns whether there is one.
    pub(crate) fn flip(&self, key: &[u8]) -> bool {
        let state = &mut *self.lock();
        let place = place_of(key);
        let Ok(Some(bytes)) = state.contents.get(Keyspace::Records, &place) else { return false };
        let (mut bytes, bit) = (bytes.to_vec(), state.random.random_range(0..bytes.len() * 8));
        bytes[bit / 8] ^= 1 << (bit % 8);
        let mut batch = Batch::new();
        batch.put(Keyspace::Records, place, Bytes::from(bytes));
        state.synced += usize::from(state.synced == state.answered);
        state.log.insert(state.answered, batch);
        state.answer();
        true
    }
}

impl State {
    /// Cuts the log after so many batches, all of which count as answered.
    fn keep(&mut self, batches: usize) {
        self.log.truncate(batches);
        if batches < self.answered {
            (self.answered, self.contents) = (0, Arc::new(MemoryStore::new()));
        }
        while self.answered < batches {
            self.answer();
        }
    }

    /// Applies the first batch that was not answered.
    fn answer(&mut self) {
        let batch = self.log[self.answered].clone();
        let applied = self.contents.commit(batch, Durability::Memory).now_or_never();
        applied.expect("memory does not wait").expect("a batch that was checked");
        self.answered += 1;
    }

    fn poison(&mut self, reason: &str) -> StoreError {
        let reason: Arc<str> = reason.into();
        self.poison = Some(reason.clone());
        StoreError::Unknown { reason }
    }
}

/// All entries, and the one among them that cannot be read.
pub(crate) struct Entries {
    all: Arc<MemoryStore>,
    unreadable: Option<(Keyspace, Bytes)>,
}

impl Entries {
    fn checked<A>(&self, found: A, has: impl Fn(Keyspace, &Bytes) -> bool) -> Result<A, StoreError> {
        match &self.unreadable {
            Some((keyspace, place)) if has(*keyspace, place) => Err(StoreError::Corrupt {
                what: "read",
                path: "disk".into(),
                detail: "a spoiled block".into(),
            }),
            Some(_) | None => Ok(found),
        }
    }
}

impl Contents for Entries {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let found = self.all.get(keyspace, key)?;
        self.checked(found, |spoiled, place| (spoiled, &place[..]) == (keyspace, key))
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let found = self.all.scan(keyspace, after, limit)?;
        let places: Vec<Bytes> = found.iter().map(|(place, _)| place.clone()).collect();
        self.checked(found, |spoiled, place| spoiled == keyspace && places.contains(place))
    }
}

/// The disk during one life of its server.
pub(crate) struct DiskStore {
    disk: Disk,
    life: u64,
    /// Commits happen one after the other.
    turn: tokio::sync::Mutex<()>,
}

impl DiskStore {
    fn state(&self) -> Result<MutexGuard<'_, State>, StoreError> {
        let state = self.disk.lock();
        if state.life == self.life && !state.is_clean { Ok(state) } else { Err(StoreError::Closed) }
    }

    fn writable(&self) -> Result<MutexGuard<'_, State>, StoreError> {
        let state = self.state()?;
        match state.poison.clone() {
            Some(reason) => Err(StoreError::Poisoned { reason }),
            None => Ok(state),
        }
    }

    fn contents(&self) -> Result<Entries, StoreError> {
        let mut state = self.state()?;
        let fault = state.conditions.read_fault;
        if state.random.random_bool(fault) {
            let source = Arc::new(std::io::Error::other("a bad sector, this time"));
            return Err(StoreError::Io { what: "read", path: "disk".into(), source });
        }
        Ok(Entries { all: state.contents.clone(), unreadable: state.unreadable.clone() })
    }

    fn begin(&self, batch: Batch) -> Result<Duration, StoreError> {
        let mut state = self.writable()?;
        if state.conditions.free == 0 {
            return Err(state.poison("no space left on device"));
        }
        state.log.push(batch);
        let ms_max = state.conditions.commit_ms_max;
        Ok(Duration::from_millis(state.random.random_range(0..=ms_max)))
    }

    fn finish(&self, durability: Durability) -> Result<(), StoreError> {
        let mut state = self.state()?;
        let fault = state.conditions.commit_fault;
        if state.random.random_bool(fault) {
            // The batch stays in the log: after a restart it may be there.
            return Err(state.poison("input/output error"));
        }
        state.answer();
        if durability == Durability::Fsync {
            state.synced = state.answered;
        }
        Ok(())
    }

    async fn takes(&self, duration: Duration) {
        sleep(duration).await;
        while self.disk.lock().conditions.is_frozen {
            sleep(FROZEN_PAUSE).await;
        }
    }
}

impl Store for DiskStore {
    async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        let read = self.contents().and_then(|contents| reading(&contents));
        self.takes(Duration::from_millis(1)).await;
        read
    }

    async fn commit(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        batch.check()?;
        let _turn = self.turn.lock().await;
        let duration = self.begin(batch)?;
        self.takes(duration).await;
        self.finish(durability)
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        self.disk.lock().poison.clone()
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.disk.lock().conditions.free)
    }

    async fn close(&self) -> Result<(), StoreError> {
        let _turn = self.turn.lock().await;
        let mut state = self.writable()?;
        (state.synced, state.is_clean) = (state.answered, true);
        Ok(())
    }
}
