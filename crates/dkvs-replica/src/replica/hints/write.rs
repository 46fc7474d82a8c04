//! Changes the hints of this server: the records that it keeps for others.
//!
//! A hint for an owner that has missed a write only has to reach it. A hint of a stand-in also counts in a
//! quorum, so it is as durable as the write asks.

use bytes::Bytes;
use dkvs_core::causal::entry::{Entry, Event};
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::VersionVector;
use dkvs_core::merkle::EntryHash;
use dkvs_net::Lease;
use dkvs_proto::message;
use dkvs_proto::message::replica::Cause;
use dkvs_proto::record;
use dkvs_storage::{Durability, Store};

use super::Keeping;
use crate::disk::hint::{Hint, Target};
use crate::replica::write::{ClientWrite, Made, Merged, Terms, level, refusal, too_many_versions};
use crate::replica::{Replica, ReplicaError, State};

impl<T: Store> Replica<T> {
    /// Makes the event of a put in the hint for a server for which this one stands in, on top of all hints
    /// for the key. This server's own record is not touched.
    pub fn put_in_hint(
        &self,
        target: Target,
        key: &Bytes,
        write: ClientWrite,
        terms: Terms,
        valid: &Lease,
    ) -> Result<Made, ReplicaError> {
        self.admit_client()?;
        self.admit(valid, terms.cause)?;
        let state = &mut *self.state.borrow_mut();
        let (record, own) = state.hints.merged(target, key);
        let mut entry = Entry { record, own, ..Entry::default() };
        let event = self.event(state, key, &mut entry, write)?;
        self.made_in_hint(state, target, key, event, entry, terms)
    }

    /// [`Replica::supersede`] in a hint. The hint of the first event may have been delivered, and is gone
    /// then.
    pub fn supersede_in_hint(
        &self,
        target: Target,
        key: &Bytes,
        (first, first_record): (&Event, &Record),
        missed: &VersionVector,
        terms: Terms,
        valid: &Lease,
    ) -> Result<Made, ReplicaError> {
        self.admit(valid, Cause::Background)?;
        let state = &mut *self.state.borrow_mut();
        let (record, own) = state.hints.merged(target, key);
        let mut entry = Entry { record, own, ..Entry::default() };
        let identity = &mut state.identity;
        let event = entry
            .merge(first_record)
            .and_then(|_| entry.supersede(first, missed, |known, own| identity.next_dot(known, own)));
        let event = event.map_err(|refused| refusal(refused, key, &entry, &self.config))?;
        self.made_in_hint(state, target, key, event, entry, terms)
    }

    fn made_in_hint(
        &self,
        state: &mut State,
        target: Target,
        key: &Bytes,
        event: Event,
        Entry { record, own, .. }: Entry,
        terms: Terms,
    ) -> Result<Made, ReplicaError> {
        let bytes = record::to_vec(&record).into();
        let commit =
            self.hold(state, target, key, Hint { record, own, durability: terms.durability }, terms)?;
        Ok(Made { event, record: bytes, commit })
    }

    /// Keeps a record for a server for which this one stands in. Its `missed` events are those that this
    /// server keeps for others.
    pub fn stand_in(
        &self,
        target: Target,
        key: &Bytes,
        theirs: &Record,
        terms: Terms,
        valid: &Lease,
    ) -> Result<Merged, ReplicaError> {
        self.admit(valid, terms.cause)?;
        let state = &mut *self.state.borrow_mut();
        let (mut record, own) = state.hints.merged(target, key);
        let missed = record.missed_by(theirs);
        record.merge(theirs);
        let commit =
            self.hold(state, target, key, Hint { record, own, durability: terms.durability }, terms)?;
        Ok(Merged { missed, commit })
    }

    /// Keeps a hint that counts in a quorum. It is written even if nothing in it is new: the hint that is
    /// there may be less durable.
    fn hold(
        &self,
        state: &mut State,
        target: Target,
        key: &Bytes,
        mut hint: Hint,
        terms: Terms,
    ) -> Result<u64, ReplicaError> {
        hint.durability = self.delivered_as(terms.durability);
        let commit = state.commits.next();
        state.hints.keep(target, key, hint, true, commit).ok_or_else(too_many_versions)?;
        self.in_use.changed(key);
        self.changed();
        Ok(self.needed(state, commit, terms))
    }

    /// How durable an owner has to make a hint, before it is deleted here: its copy takes the place of one
    /// that may be on the disk by then.
    fn delivered_as(&self, asked: message::Durability) -> message::Durability {
        match self.config.durability.max(level(asked)) {
            Durability::Memory => message::Durability::Memory,
            Durability::Interval | Durability::Fsync => message::Durability::Fsync,
        }
    }

    /// Keeps a record for an owner that has missed it. Returns the commit, and whether the two servers have
    /// to be compared.
    pub fn keep_hint(
        &self,
        target: Target,
        key: &Bytes,
        record: Record,
        durability: message::Durability,
    ) -> Result<(u64, bool), ReplicaError> {
        self.admit(&Lease::unlimited(), Cause::Background)?;
        let state = &mut *self.state.borrow_mut();
        let commit = state.commits.next();
        let hint = Hint { record, own: None, durability: message::Durability::default() };
        let keeping = state.hints.keep(target, key, hint, false, commit);
        self.in_use.changed(key);
        self.changed();
        let terms = Terms { durability, ..Terms::BACKGROUND };
        let commit = if state.hints.cache.has_staged() { self.needed(state, commit, terms) } else { 0 };
        Ok((commit, keeping != Some(Keeping::Kept)))
    }

    /// An owner has acknowledged the record with this fingerprint that was kept for it. `None` stands for a
    /// damaged hint. Returns the commit after which the hint is gone.
    pub fn hint_delivered(
        &self,
        target: Target,
        key: &Bytes,
        fingerprint: Option<EntryHash>,
        durability: message::Durability,
    ) -> Result<u64, ReplicaError> {
        self.admit(&Lease::unlimited(), Cause::Background)?;
        let state = &mut *self.state.borrow_mut();
        let commit = state.commits.next();
        match fingerprint {
            Some(fingerprint) => state.hints.delivered(target, key, fingerprint, durability, commit),
            None => state.hints.drop_damaged(target, key, commit),
        }
        self.in_use.changed(key);
        self.changed();
        Ok(if state.hints.cache.has_staged() { commit } else { commit - 1 })
    }

    /// A record could not be kept for an owner that has missed it. Returns how many there were.
    pub fn hint_not_kept(&self) -> u64 {
        let unkept = &mut self.state.borrow_mut().hints.unkept;
        *unkept += 1;
        *unkept
    }
}
