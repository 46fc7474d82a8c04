//! The task that writes commits to the store and releases their replies.

use std::rc::{Rc, Weak};

use bytes::Bytes;
use dkvs_net::others_first;
use dkvs_storage::{Batch, Durability, Keyspace, Store, StoreError};
use tokio::sync::oneshot;
use tokio::task::yield_now;

use super::{CommitObserver, Release};
use crate::disk::entry::Stored;
use crate::disk::{PARTITION_LEN, StorageKeys, expiry};
use crate::replica::cache::{CacheKey, Change};
use crate::replica::merkle::LeafChange;
use crate::replica::metadata::totals::Totals;
use crate::replica::{CommitEffects, Replica};

impl<T: Store> Replica<T> {
    /// Calls `release` when `commit` is done or has failed, which may be at once.
    pub fn after(&self, commit: u64, release: impl FnOnce(Result<(), StoreError>) + 'static) {
        let release: Release = Box::new(release);
        let (now, failure) = {
            let commits = &mut self.state.borrow_mut().commits;
            (commits.hold(commit, release), commits.failure().cloned())
        };
        if let Some(release) = now {
            // The store may have failed in the background after this commit, before it was on the disk.
            let poisoned = || self.store.poisoned().map(|reason| StoreError::Poisoned { reason });
            release(failure.or_else(poisoned).map_or(Ok(()), Err));
        }
    }

    /// Waits until a commit is done.
    pub async fn done(&self, commit: u64) -> Result<(), StoreError> {
        let (done, waits) = oneshot::channel();
        self.after(commit, move |result| drop(done.send(result)));
        waits.await.unwrap_or(Err(StoreError::Closed))
    }

    /// Tells `observer` of all later commits, in place of the one before.
    pub fn observe(&self, observer: Weak<dyn CommitObserver>) {
        self.observer.replace(Some(observer));
    }

    fn tell_observer(&self, keyspace: Keyspace, changes: &[LeafChange]) {
        if let Some(observer) = self.observer.borrow().as_ref().and_then(Weak::upgrade) {
            changes
                .iter()
                .for_each(|change| observer.committed(keyspace, &change.storage_key[PARTITION_LEN..]));
        }
    }

    /// Commits changes whenever there are some, until dropped.
    pub async fn commit_changes(self: Rc<Self>) {
        loop {
            let Some((batch, durability)) = self.begin_commit() else {
                self.news.notified().await;
                // Tasks that are ready now may have more to add.
                others_first().await;
                continue;
            };
            let began = self.commit_times.begin(self.state.borrow().under_way.leaves.len());
            let result = self.store.commit(batch, durability).await;
            self.commit_times.end(began);
            self.end_commit(&result);
            if self.state.borrow().registers.has_staged() {
                // Votes that have arrived meanwhile join the next commit. Fewer syncs are worth these two ticks.
                yield_now().await;
                yield_now().await;
            }
        }
    }

    fn begin_commit(&self) -> Option<(Batch, Durability)> {
        let state = &mut *self.state.borrow_mut();
        if !state.has_staged() && !state.commits.is_asked_for() {
            return None;
        }
        let durability = state.commits.begin()?;
        let changes = state.records.take_staged();
        let mut batch = Batch::new();
        let leaves = Vec::with_capacity(changes.len());
        let mut under_way = CommitEffects { totals: state.totals, leaves, ..CommitEffects::default() };
        let mut storage_keys = StorageKeys::with_capacity(changes.iter().map(|change| change.key.len()));
        for Change { key, partition, before, after } in changes {
            let storage_key = storage_keys.make(partition, &key);
            if let Some(live_bytes) = &mut state.live_bytes {
                live_bytes.replace(&storage_key, &before, &after);
            }
            let before = Stored::trusted(before);
            let after = Stored::trusted(after);
            under_way.totals.replace(Totals::of(&storage_key, &before), Totals::of(&storage_key, &after));
            let is_fresh = state.corruption.is_fresh(&storage_key);
            let change = (!is_fresh).then(|| before.fingerprint() ^ after.fingerprint());
            under_way.leaves.push(LeafChange { storage_key: storage_key.clone(), change });
            under_way.expiries.extend(expiry::stage(&mut batch, &storage_key, &before, &after));
            if after.is_deleted() {
                batch.put(Keyspace::Tombstones, storage_key.clone(), Bytes::new());
            } else if before.is_deleted() || is_fresh {
                batch.delete(Keyspace::Tombstones, storage_key.clone());
            }
            if after.is_nothing() {
                under_way.reaped += u64::from(!before.is_nothing());
                batch.delete(Keyspace::Records, storage_key);
            } else {
                batch.put(Keyspace::Records, storage_key, after.bytes().clone());
            }
        }
        state.hints.stage(&mut batch);
        state.registers.stage(&mut batch);
        state.corruption.stage(&mut batch);
        batch.append(std::mem::take(&mut state.notes));
        if !batch.is_empty() {
            under_way.totals.stage(&mut batch);
        }
        under_way.change_bytes = std::mem::take(&mut state.change_bytes);
        state.under_way = under_way;
        if let Some(mut space) = self.space.get() {
            space.written += batch.byte_len();
            self.space.set(Some(space));
        }
        Some((batch, durability))
    }

    fn end_commit(&self, result: &Result<(), StoreError>) {
        let (released, has_corruption, is_tree_known) = {
            let state = &mut *self.state.borrow_mut();
            let under_way = std::mem::take(&mut state.under_way);
            match result {
                Ok(()) => {
                    self.tell_observer(Keyspace::Records, &under_way.leaves);
                    self.tell_observer(Keyspace::Registers, state.registers.changes_under_way());
                    state.records.committed_all();
                    state.hints.committed();
                    state.totals = under_way.totals;
                    for time in under_way.expiries {
                        self.expires_at(time);
                    }
                    state.reaped += under_way.reaped;
                    state.tree.committed(under_way.leaves);
                    state.registers.committed();
                    self.balance(state);
                    self.table_bytes.set(
                        state.records.len() + state.registers.cache.len() + state.registers.pages.cache.len(),
                    );
                }
                Err(error) => {
                    tracing::error!(%error, "a write to disk failed: this server takes no more writes until a restart");
                    state.records.forget_newer();
                    state.hints.failed();
                    state.registers.failed();
                    state.change_bytes = 0;
                    let unknown = |leaf| LeafChange { change: None, ..leaf };
                    state.tree.committed(under_way.leaves.into_iter().map(unknown));
                }
            }
            let findings = state.corruption.committed();
            for CacheKey { keyspace, key } in &findings.held {
                state.cache(*keyspace).release(key);
            }
            let has_corruption = !findings.fresh.is_empty();
            (
                state.commits.end(result),
                has_corruption,
                state.tree.is_known() && state.registers.tree.is_known(),
            )
        };
        for release in released {
            release(result.clone());
        }
        if has_corruption {
            self.damage_news.notify_one();
        }
        if !is_tree_known {
            self.tree_news.notify_one();
        }
    }

    /// Commits all writes, saves the Merkle leaves and the identity, and closes the store. No writes may follow.
    ///
    /// # Errors
    /// When the store cannot promise that everything is on disk.
    pub async fn close(&self) -> Result<(), StoreError> {
        let mut batch = Batch::new();
        loop {
            let newest = self.state.borrow().newest_commit();
            self.done(newest).await?;
            let state = &mut *self.state.borrow_mut();
            // A read in flight may have found corruption and staged a write. No commit begins after this one.
            if !state.has_staged() && state.commits.begin().is_some() {
                state.tree.stage(&mut batch);
                state.registers.close(&mut batch);
                state.identity.stage(&mut batch);
                for (name, note) in std::mem::take(&mut state.closing_notes) {
                    batch.put(Keyspace::Meta, name, note);
                }
                break;
            }
        }
        self.store.commit(batch, Durability::Fsync).await?;
        self.store.close().await
    }
}
