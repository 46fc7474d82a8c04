//! Point reads through the cache.
//!
//! An entry must be cached (*at hand*) before it is read or written; [`Replica::load`] ensures that. Concurrent misses
//! on a key coalesce into one read, so a stale read cannot replace a newer entry. This file also reads hints, and
//! serves the [change log](super::change_log) to read barriers.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_metrics::Permit;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::barrier::{ChangeCursor, KeyHash};
use dkvs_storage::{Contents, StoreError};
use tokio::sync::oneshot;

use super::cache::CacheKey;
use super::loading::{Loaded, Read};
use super::{Replica, ReplicaError, ReplicaState};
use crate::disk::entry::Stored;
use crate::disk::hint::{self, Hint, Target};
use crate::kind::RecordKind;

const LOADS_AT_ONCE_MAX: usize = 32;

/// Pins an entry, so that it is not evicted between its load and its use. The caller must use the entry right after
/// dropping this, before any await.
struct Hold<'a> {
    state: &'a RefCell<ReplicaState>,
    held: CacheKey,
}

impl<'a> Hold<'a> {
    fn new(state: &'a RefCell<ReplicaState>, held: CacheKey) -> Self {
        state.borrow_mut().cache(held.cache).hold(&held.key);
        Self { state, held }
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.state.borrow_mut().cache(self.held.cache).release(&self.held.key);
    }
}

impl Replica {
    /// Whether a key's entry is cached.
    pub fn is_at_hand(&self, key: &[u8]) -> bool {
        self.state.borrow().quorum_keys.common.cache.has(key)
    }

    /// Whether recent loads took about as long as a message between servers, or less.
    pub fn loads_quickly(&self) -> bool {
        self.state.borrow().loading.is_quick(self.store.gets_per_disk_read())
    }

    /// How many entries bulk work should load at a time: enough to share a read, but few if they are long.
    pub(super) fn loads_at_once(&self) -> usize {
        self.state.borrow().loading.fitting().min(LOADS_AT_ONCE_MAX)
    }

    /// Loads a key's entry into the cache. The caller must use it before its next await.
    pub async fn load(self: &Rc<Self>, key: &Bytes) -> Result<(), ReplicaError> {
        self.load_kind(RecordKind::QuorumKey, key).await
    }

    /// Like [`Replica::load`], but for the register with this name.
    pub async fn load_register(self: &Rc<Self>, name: &Bytes) -> Result<(), ReplicaError> {
        self.load_kind(RecordKind::Register, name).await
    }

    pub(super) async fn load_kind(
        self: &Rc<Self>,
        kind: RecordKind,
        key: &Bytes,
    ) -> Result<(), ReplicaError> {
        if self.load_all_now(kind, [key]) {
            return Ok(());
        }
        let target = CacheKey::record(kind, key);
        let is_at_hand = || self.state.borrow().of(kind).cache.has(key);
        let _hold = Hold::new(&self.state, target.clone());
        while !is_at_hand() {
            self.read_once(target.clone()).await?;
        }
        Ok(())
    }

    /// Loads an entry. If the cache has a [placeholder](super::corruption) for it, because it was found corrupt, reads
    /// the entry from the disk again.
    pub(super) async fn reload_placeholder(
        self: &Rc<Self>,
        kind: RecordKind,
        key: &Bytes,
    ) -> Result<(), ReplicaError> {
        let is_placeholder = || {
            let mut state = self.state.borrow_mut();
            let cache = &mut state.of_mut(kind).cache;
            let newest = cache.newest(key);
            cache.is_clean(key) && kind.schema().is_placeholder(&newest)
        };
        let target = CacheKey::record(kind, key);
        // While it is pinned, an entry that a write has replaced cannot turn into a placeholder again.
        let _hold = Hold::new(&self.state, target.clone());
        self.load_kind(kind, key).await?;
        if !is_placeholder() {
            return Ok(());
        }
        let loaded = self.store.read(move |contents| Loaded::look_up(contents, &target, usize::MAX)).await?;
        if let Loaded::Entry(bytes) = loaded
            && is_placeholder()
        {
            self.state.borrow_mut().of_mut(kind).cache.correct(key, bytes);
        }
        Ok(())
    }

    /// Loads all hints for a key, including a possible one for `target`.
    pub async fn load_hints(self: &Rc<Self>, target: Option<Target>, key: &[u8]) -> Result<(), ReplicaError> {
        let mut holds = Vec::new();
        loop {
            let missing = {
                let state = self.state.borrow();
                let mut storage_keys = state.hints.storage_keys(key);
                storage_keys.extend(target.map(|target| hint::storage_key_of(target, key)));
                storage_keys.into_iter().find(|storage_key| !state.hints.cache.has(storage_key))
            };
            let Some(storage_key) = missing else { return Ok(()) };
            holds.push(Hold::new(&self.state, CacheKey::hint(&storage_key)));
            self.read_once(CacheKey::hint(&storage_key)).await?;
        }
    }

    /// Loads a key's entry and all its hints.
    pub(crate) async fn load_with_hints(self: &Rc<Self>, key: &Bytes) -> Result<(), ReplicaError> {
        let _hold = Hold::new(&self.state, CacheKey::record(RecordKind::QuorumKey, key));
        loop {
            self.load(key).await?;
            self.load_hints(None, key).await?;
            // A key without an entry has nothing to pin. It is at hand only while the cache is complete, which may have
            // ended while the hints were loaded.
            if self.is_at_hand(key) {
                return Ok(());
            }
        }
    }

    /// Reads an entry, or joins the read in flight for it.
    async fn read_once(self: &Rc<Self>, target: CacheKey) -> Result<(), ReplicaError> {
        let (done, read) = oneshot::channel();
        let must_begin = {
            let loading = &mut self.state.borrow_mut().loading;
            let waiting = loading.waiting.entry(target.clone()).or_default();
            waiting.push(done);
            if waiting.len() == 1 {
                loading.next.push_back(target);
            }
            !std::mem::replace(&mut loading.is_scheduled, true)
        };
        if must_begin {
            // The task runs after the others of this tick, whose misses share its reads.
            let replica = self.clone();
            tokio::task::spawn_local(async move { replica.begin_reads() });
        }
        read.await.unwrap_or(Err(ReplicaError::Refused(Refusal::Stopping)))
    }

    /// Begins as many reads as may run.
    fn begin_reads(self: &Rc<Self>) {
        let loading = &mut self.state.borrow_mut().loading;
        loading.is_scheduled = false;
        while let Some(read) = loading.begin_read(self.store.gets_per_disk_read()) {
            tokio::task::spawn_local(self.clone().read_batch(read));
        }
    }

    async fn read_batch(self: Rc<Self>, read: Read) {
        let on_thread = read.clone();
        let loaded = match self.store.read(move |contents| Ok(on_thread.look_up_all(contents))).await {
            Ok(loaded) => loaded,
            Err(error) => read.targets.iter().map(|_| Err(error.clone())).collect(),
        };
        {
            let loading = &mut self.state.borrow_mut().loading;
            loading.end_read(&read);
            loading.len.saw(loaded.iter().flatten().map(Loaded::len).sum::<usize>() / loaded.len());
            // A read that has ended early has left out these entries.
            for target in read.targets[loaded.len()..].iter().rev() {
                loading.next.push_front(target.clone());
            }
        }
        for (target, loaded) in read.targets.into_iter().zip(loaded) {
            self.take_loaded(target, loaded);
        }
        self.begin_reads();
    }

    /// Caches an entry and wakes those who wait for it, or queues it again if it is long.
    fn take_loaded(&self, target: CacheKey, loaded: Result<Loaded, StoreError>) {
        let outcome = loaded.as_ref().map(drop).map_err(|error| ReplicaError::from(error.clone()));
        match loaded {
            Ok(Loaded::Long(len)) => return self.state.borrow_mut().loading.long.push_back((target, len)),
            Ok(Loaded::Entry(bytes)) => {
                self.state.borrow_mut().cache(target.cache).insert(&target.key, bytes);
            }
            Ok(Loaded::Corrupt(corrupt)) => self.list_for_repair(&target.key, corrupt),
            Err(_) => {}
        }
        let state = &mut *self.state.borrow_mut();
        self.balance(state);
        for done in state.loading.waiting.remove(&target).into_iter().flatten() {
            // The caller may have stopped waiting.
            let _ = done.send(outcome.clone());
        }
    }

    /// The committed entry of a cached key.
    pub fn committed(&self, key: &[u8]) -> Stored {
        Stored::trusted(self.state.borrow_mut().quorum_keys.common.cache.committed(key))
    }

    /// The entry of a cached key that the next write builds on. It may not be committed yet.
    pub fn newest(&self, key: &[u8]) -> Stored {
        self.state.borrow_mut().quorum_keys.newest(key)
    }

    /// The committed entry of a key, if it is cached.
    pub fn committed_at_hand(&self, key: &[u8]) -> Option<Stored> {
        self.state.borrow_mut().quorum_keys.common.cache.committed_if_here(key).map(Stored::trusted)
    }

    /// Like [`Replica::committed_at_hand`], but for many keys. It is faster than asking for each.
    pub fn all_committed_at_hand(&self, keys: &[Bytes]) -> impl Iterator<Item = Option<Stored>> + use<> {
        let found = self.state.borrow_mut().quorum_keys.common.cache.all_committed_if_here(keys);
        found.into_iter().map(|bytes| bytes.map(Stored::trusted))
    }

    /// The committed record of a key.
    ///
    /// # Errors
    /// When it cannot be read: others have to be asked.
    pub async fn fetch(self: &Rc<Self>, key: &Bytes) -> Result<Stored, ReplicaError> {
        self.load(key).await?;
        Ok(self.committed(key))
    }

    /// Like [`Replica::fetch`], for background work on many keys at a time. A long record waits until its bytes fit a
    /// budget, and counts there until the permit is dropped.
    pub async fn fetch_in_turn(self: &Rc<Self>, key: &Bytes) -> Result<(Stored, Permit), ReplicaError> {
        let stored = self.fetch(key).await?;
        let len = stored.len();
        if let Some(permit) = self.fetched_bytes.try_take(len) {
            return Ok((stored, permit));
        }
        drop(stored);
        let permit = self.fetched_bytes.take(len).await;
        Ok((self.fetch(key).await?, permit))
    }

    /// The end of the change log, and the keys whose answers to a client's read have changed since a cursor. `None`
    /// means that any key may have changed.
    ///
    /// # Errors
    /// When the store has failed.
    pub fn changes_since(
        &self,
        cursor: Option<ChangeCursor>,
    ) -> Result<(ChangeCursor, Option<Vec<KeyHash>>), ReplicaError> {
        let state = &mut *self.state.borrow_mut();
        if let Some(error) = state.commits.failure() {
            return Err(error.for_later_writes().into());
        }
        if let Some(reason) = self.store.poisoned() {
            return Err(StoreError::Poisoned { reason }.into());
        }
        let log = &mut state.change_log;
        log.follow_secrets(self.config.keys.contexts());
        Ok((log.end(), cursor.and_then(|cursor| log.since(cursor))))
    }

    /// The merge of all hints for a key; empty when there is none.
    ///
    /// # Errors
    /// When one of them is corrupt: the caller must ask other servers.
    pub async fn fetch_hints(self: &Rc<Self>, key: &[u8]) -> Result<Record, ReplicaError> {
        self.load_hints(None, key).await?;
        let hints = &mut self.state.borrow_mut().hints;
        let mut all = Record::new();
        for storage_key in hints.storage_keys(key) {
            let value = hints.cache.committed(&storage_key);
            if !value.is_empty() {
                all.merge(&Hint::decode(&value).map_err(|_| ReplicaError::Damaged)?.record);
            }
        }
        Ok(all)
    }

    /// The committed hint for a target and key, with its size in bytes. The inner `None` is a corrupt hint.
    pub async fn hint_for(
        self: &Rc<Self>,
        target: Target,
        key: &[u8],
    ) -> Result<Option<(Option<Hint>, u64)>, ReplicaError> {
        self.load_hints(Some(target), key).await?;
        let storage_key = hint::storage_key_of(target, key);
        let value = self.state.borrow_mut().hints.cache.committed(&storage_key);
        if value.is_empty() {
            return Ok(None);
        }
        let len = (storage_key.len() + value.len()) as u64;
        Ok(Some((Hint::decode(&value).ok(), len)))
    }

    /// Runs `reading` on one of the store's read threads.
    pub(crate) async fn read<A: Send + 'static>(
        &self,
        reading: impl FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    ) -> Result<A, StoreError> {
        self.store.read(reading).await
    }
}
