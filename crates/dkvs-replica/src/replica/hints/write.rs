//! The replica's operations that store, shrink and delete hints.
//!
//! A coordinator's hint is best effort. A stand-in takes a write in place of the hint's *target*, an owner that is
//! down. Its hint counts towards a quorum, so it is as durable as the write.

use bytes::Bytes;
use dkvs_core::causal::entry::{Entry, Event};
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::{Dot, VersionVector};
use dkvs_core::merkle::EntryHash;
use dkvs_net::Lease;
use dkvs_proto::message::replica::Cause;
use dkvs_proto::record;
use dkvs_storage::Durability;

use super::Keeping;
use crate::disk::hint::{Hint, Target, storage_key_of};
use crate::replica::durability::WriteOptions;
use crate::replica::quorum_keys::merge::Merged;
use crate::replica::quorum_keys::write::{ClientWrite, Made, refusal, too_many_versions};
use crate::replica::{Replica, ReplicaError, ReplicaState};

impl Replica {
    /// Coordinates a put as a stand-in for `target`, on top of all hints for the key. The local record is untouched.
    pub fn put_in_hint(
        &self,
        target: Target,
        key: &Bytes,
        write: ClientWrite,
        options: WriteOptions,
        valid: &Lease,
    ) -> Result<Made, ReplicaError> {
        self.admit_client()?;
        self.admit(valid, options.cause)?;
        let state = &mut *self.state.borrow_mut();
        let (record, own) = state.hints.merged(target, key);
        let mut entry = Entry { record, own, ..Entry::default() };
        let event = self.make_event(state, key, &mut entry, write)?;
        self.made_in_hint(state, target, key, event, entry, options)
    }

    /// Like [`Replica::supersede`], but in a hint. The first event's hint may already be delivered and deleted.
    pub fn supersede_in_hint(
        &self,
        target: Target,
        key: &Bytes,
        (first, first_record): (&Event, &Record),
        missed: &VersionVector,
        options: WriteOptions,
        valid: &Lease,
    ) -> Result<Made, ReplicaError> {
        self.admit(valid, Cause::Background)?;
        let state = &mut *self.state.borrow_mut();
        let (record, own) = state.hints.merged(target, key);
        let mut entry = Entry { record, own, ..Entry::default() };
        let identity = &mut state.identity;
        let event = entry.merge(first_record).and_then(|_| {
            entry.supersede_at(self.clock.tick(), first, missed, |known, own| identity.next_dot(known, own))
        });
        let event = event.map_err(|refused| refusal(refused, key, &entry, &self.config))?;
        self.made_in_hint(state, target, key, event, entry, options)
    }

    fn made_in_hint(
        &self,
        state: &mut ReplicaState,
        target: Target,
        key: &Bytes,
        event: Event,
        Entry { record, own, .. }: Entry,
        options: WriteOptions,
    ) -> Result<Made, ReplicaError> {
        let bytes = record::to_vec(&record).into();
        let commit = self.hold(state, target, key, record, own, options)?;
        Ok(Made { event, record: bytes, commit })
    }

    /// Stores a record as a stand-in for `target`. The `missed` events come from this server's hints.
    pub fn stand_in(
        &self,
        target: Target,
        key: &Bytes,
        theirs: &Record,
        options: WriteOptions,
        valid: &Lease,
    ) -> Result<Merged, ReplicaError> {
        self.admit(valid, options.cause)?;
        let state = &mut *self.state.borrow_mut();
        let (mut record, own) = state.hints.merged(target, key);
        let missed = record.missed_by(theirs);
        record.merge(theirs);
        let commit = self.hold(state, target, key, record, own, options)?;
        Ok(Merged { missed, commit })
    }

    /// Stores a hint that counts towards a quorum. It is always written, as the existing hint may be less durable.
    fn hold(
        &self,
        state: &mut ReplicaState,
        target: Target,
        key: &Bytes,
        record: Record,
        own: Option<Dot>,
        options: WriteOptions,
    ) -> Result<u64, ReplicaError> {
        let hint = Hint { record, own, durability: self.delivered_as(options.durability) };
        let commit = state.commits.next();
        state.hints.keep(target, key, hint, true, commit).ok_or_else(too_many_versions)?;
        self.in_use.note_change(key);
        self.wake_commit_task();
        Ok(self.require_commit(state, commit, options))
    }

    /// The durability that the owner must reach before the hint is deleted. `Interval` is raised to `Fsync`, because
    /// the hint may have been synced by then.
    fn delivered_as(&self, asked: Durability) -> Durability {
        match self.config.durability.max(asked) {
            Durability::Memory => Durability::Memory,
            Durability::Interval | Durability::Fsync => Durability::Fsync,
        }
    }

    /// Stores a hint for an owner that missed a write. Returns the commit, and whether anti-entropy must run.
    pub fn keep_hint(
        &self,
        target: Target,
        key: &Bytes,
        record: Record,
        durability: Durability,
    ) -> Result<(u64, bool), ReplicaError> {
        self.admit(&Lease::unlimited(), Cause::Background)?;
        let state = &mut *self.state.borrow_mut();
        let commit = state.commits.next();
        let hint = Hint { record, own: None, durability: Durability::default() };
        let keeping = state.hints.keep(target, key, hint, false, commit);
        self.in_use.note_change(key);
        self.wake_commit_task();
        let options = WriteOptions { durability, ..WriteOptions::BACKGROUND };
        let commit =
            if state.hints.cache.has_staged() { self.require_commit(state, commit, options) } else { 0 };
        Ok((commit, keeping != Some(Keeping::Kept)))
    }

    /// Frees the bytes of a hint's values that have long expired, or that this server's `own` record has replaced. The
    /// hint must be cached. Returns the commit.
    pub fn shrink_hint(&self, target: Target, key: &Bytes, own: &Record) -> Result<u64, ReplicaError> {
        self.admit(&Lease::unlimited(), Cause::Background)?;
        let state = &mut *self.state.borrow_mut();
        let Ok(mut hint) = Hint::decode(&state.hints.cache.newest(&storage_key_of(target, key))) else {
            return Ok(0);
        };
        let len_before = record::encoded_len(&hint.record);
        hint.record.merge(own);
        hint.record.drop_expired(self.clock.surely_long_ago());
        if record::encoded_len(&hint.record) >= len_before {
            return Ok(0);
        }
        let commit = state.commits.next();
        // `true` exempts the hint from the budget, since it only gets shorter.
        state.hints.keep(target, key, hint, true, commit);
        self.in_use.note_change(key);
        self.wake_commit_task();
        Ok(commit)
    }

    /// Deletes the hint with this digest once its owner has acknowledged it; `None` deletes a corrupt hint. Returns the
    /// commit of the deletion.
    pub fn hint_delivered(
        &self,
        target: Target,
        key: &Bytes,
        fingerprint: Option<EntryHash>,
        durability: Durability,
    ) -> Result<u64, ReplicaError> {
        self.admit_reclaim()?;
        let state = &mut *self.state.borrow_mut();
        let commit = state.commits.next();
        match fingerprint {
            Some(fingerprint) => state.hints.delivered(target, key, fingerprint, durability, commit),
            None => state.hints.drop_corrupt(target, key, commit),
        }
        self.in_use.note_change(key);
        self.wake_commit_task();
        // With nothing staged, the next commit may never begin, so the caller waits for the previous one.
        Ok(if state.hints.cache.has_staged() { commit } else { commit - 1 })
    }

    /// Counts a hint that could not be stored. Returns the total.
    pub fn hint_not_kept(&self) -> u64 {
        let unkept = &mut self.state.borrow_mut().hints.unkept;
        *unkept += 1;
        *unkept
    }
}
