//! The task that writes commits to the store and releases their replies.

use std::rc::{Rc, Weak};

use dkvs_net::others_first;
use dkvs_storage::{Batch, Durability, Keyspace, StoreError};
use tokio::sync::oneshot;
use tokio::task::yield_now;

use super::{CommitObserver, Release};
use crate::disk::PARTITION_LEN;
use crate::kind::RecordKind;
use crate::replica::cache::CacheKey;
use crate::replica::change_log::ChangeLog;
use crate::replica::merkle::LeafChange;
use crate::replica::{Replica, ReplicaState};

impl Replica {
    /// Calls `release` when `commit` is done or has failed, which may be at once.
    pub fn after(&self, commit: u64, release: impl FnOnce(Result<(), StoreError>) + 'static) {
        let release: Release = Box::new(release);
        let (now, failure) = {
            let commits = &mut self.state.borrow_mut().commits;
            (commits.hold(commit, release), commits.failure().cloned())
        };
        if let Some(release) = now {
            // The store may have failed in the background after this commit, before it was synced.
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

    /// Registers `observer` for all later commits, replacing any previous observer.
    pub fn observe(&self, observer: Weak<dyn CommitObserver>) {
        self.observer.replace(Some(observer));
    }

    /// Reports the keys that a commit has changed to the change log and the observer.
    fn announce(&self, kind: RecordKind, changes: &[LeafChange], log: &mut ChangeLog) {
        let observer = self.observer.borrow().as_ref().and_then(Weak::upgrade);
        for change in changes {
            let key = &change.storage_key[PARTITION_LEN..];
            log.push(kind, key);
            if let Some(observer) = &observer {
                observer.committed(kind, key);
            }
        }
    }

    /// Commits changes whenever there are some, until dropped.
    pub async fn commit_changes(self: Rc<Self>) {
        loop {
            let Some((batch, durability)) = self.begin_commit() else {
                self.news.notified().await;
                // Let the tasks that are ready run first, because they may have more writes to add.
                others_first().await;
                continue;
            };
            let began = self.commit_times.begin(self.state.borrow().quorum_keys.changes_under_way().len());
            let result = self.store.commit(batch, durability).await;
            self.commit_times.end(began);
            self.end_commit(&result);
            if self.state.borrow().registers.has_staged() {
                // Yield twice, so that votes which have arrived in the meantime join the next commit. The saved syncs
                // are worth two ticks.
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
        let mut batch = Batch::new();
        let has_space = !self.was_full.get();
        state.quorum_keys.stage(&state.corruption, has_space, &mut batch);
        state.hints.stage(&mut batch);
        state.registers.stage(has_space, &mut batch);
        state.corruption.stage(&mut batch);
        batch.append(std::mem::take(&mut state.notes));
        if !batch.is_empty() {
            state.quorum_keys.under_way.totals.stage(&mut batch);
        }
        state.change_bytes_under_way = std::mem::take(&mut state.change_bytes);
        if let Some(mut space) = self.space.get() {
            space.written += batch.byte_len();
            self.space.set(Some(space));
        }
        Some((batch, durability))
    }

    fn end_commit(&self, result: &Result<(), StoreError>) {
        let (released, has_corruption, is_tree_known) = {
            let state = &mut *self.state.borrow_mut();
            state.change_bytes_under_way = 0;
            match result {
                Ok(()) => self.finish_commit(state),
                Err(error) => {
                    tracing::error!(%error, "a write to disk failed: this server takes no more writes until a restart");
                    state.quorum_keys.abandon_commit();
                    state.hints.abandon_commit();
                    state.registers.abandon_commit();
                    state.change_bytes = 0;
                }
            }
            let findings = state.corruption.finish_commit();
            for CacheKey { cache, key } in &findings.held {
                state.cache(*cache).release(key);
            }
            let has_corruption = !findings.fresh.is_empty();
            let is_tree_known = RecordKind::ALL.into_iter().all(|kind| state.of(kind).tree.is_known());
            (state.commits.end(result), has_corruption, is_tree_known)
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

    /// Makes the changes of a successful commit visible.
    fn finish_commit(&self, state: &mut ReplicaState) {
        self.announce(RecordKind::QuorumKey, state.quorum_keys.changes_under_way(), &mut state.change_log);
        self.announce(RecordKind::Register, state.registers.changes_under_way(), &mut state.change_log);
        state.registers.has_uncounted_writes |= !state.quorum_keys.changes_under_way().is_empty()
            || !state.registers.changes_under_way().is_empty();
        for time in state.quorum_keys.finish_commit() {
            self.note_expiry(time);
        }
        state.hints.finish_commit();
        state.registers.finish_commit();
        self.balance(state);
        let entry_bytes: usize = RecordKind::ALL.into_iter().map(|kind| state.of(kind).cache.len()).sum();
        self.table_bytes.set(entry_bytes + state.registers.pages.cache.used_len());
    }

    /// Commits all writes, saves the Merkle leaves, and closes the store. No writes may follow.
    ///
    /// # Errors
    /// When the store cannot promise that everything is synced.
    pub async fn close(&self) -> Result<(), StoreError> {
        let mut batch = Batch::new();
        loop {
            let newest = self.state.borrow().newest_commit();
            self.done(newest).await?;
            let state = &mut *self.state.borrow_mut();
            // A read in flight may have found corruption and staged a write. No commit begins after this one.
            if !state.has_staged() && state.commits.begin().is_some() {
                state.quorum_keys.close(&mut batch);
                state.registers.close(&mut batch);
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
