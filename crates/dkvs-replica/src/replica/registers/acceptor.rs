//! Casts this server's Paxos votes on registers, and decides which of them a nearly full disk still takes.
//! [`dkvs_core::register::acceptor`] has the rules of voting. One promise covers a *group*: all registers with the same
//! owners.
//!
//! A register must be cached before it is used; see [`Replica::load_register`]. A vote applies at once, and returns the
//! commit that its answer must wait for. The promises are stored in one entry, the *note*.
//!
//! # A nearly full disk
//! Each state has a [`Need`], which follows from what it does and from the [`Purpose`] that its proposer gives. Each
//! need has a *level*: the free space below which it is refused. A filling disk refuses states in this order:
//!
//! 1. new values of clients;
//! 2. locks and heartbeats, and then a queue worker's changes to jobs;
//! 3. repairs, and values that are only accepted again;
//! 4. states that a read has to settle;
//! 5. deletions, and last of all those that free more than they add.

use bytes::Bytes;
use dkvs_core::membership::paxos::TooLate;
use dkvs_core::register::acceptor::{Highest, Promises};
use dkvs_core::register::proposer::Promise;
use dkvs_core::register::{Kind, Round};
use dkvs_core::ring::groups::GroupId;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::pages::Delta;
use dkvs_proto::message::register::{Purpose, RegisterReport, Voted, Voting};
use dkvs_proto::page::total_len;
use dkvs_proto::register::{Accepted, Head};

use super::Registers;
use crate::kind::RecordKind;
use crate::replica::free_space::Need;
use crate::replica::metadata::notes::NOTE_FREE_BYTES_MIN;
use crate::replica::metadata::totals::Totals;
use crate::replica::{Replica, ReplicaError, ReplicaState};

impl Registers {
    /// Decodes a cache entry. A corrupt state is refused, unless an operator has since ordered a *recovery*, which
    /// gives up such states. It then counts as absent.
    fn usable(&self, bytes: Bytes) -> Result<Option<Accepted>, Refusal> {
        let Some(accepted) = Accepted::trusted(bytes) else { return Ok(None) };
        match accepted.head() {
            head if !head.is_damaged => Ok(Some(accepted)),
            // A corrupt state's placeholder has no real ballot. Its `step` is the number of recoveries at the loss.
            mark if self.recoveries.is_some_and(|count| u64::from(count) > mark.ballot.step) => Ok(None),
            _ => Err(Refusal::Damaged),
        }
    }
}

impl Replica {
    /// Fails unless this server is an acceptor whose disk works.
    pub fn check_voting(&self) -> Result<(), Refusal> {
        let state = self.state.borrow();
        match state.commits.failure() {
            Some(error) => Err(ReplicaError::Storage(error.for_later_writes()).into()),
            None if state.registers.voting == Voting::Yes => Ok(()),
            None => Err(Refusal::NoVote),
        }
    }

    /// The round that this server has promised for a group.
    pub fn promised(&self, group: GroupId) -> Round {
        self.state.borrow().registers.promises.promised(group)
    }

    /// The highest promise, and the highest ballot (the *fence*) and time (the *floor*) of any key that tombstone GC
    /// has removed. New owners inherit from these in a membership change.
    pub fn highest_promises(&self) -> Highest {
        self.state.borrow().registers.promises.highest()
    }

    /// The committed counts of registers, tombstones and bytes.
    pub fn register_totals(&self) -> Totals {
        self.state.borrow().registers.common.totals
    }

    /// The synced state of a register, for a client that reads the owners directly. `None` if the register is not
    /// cached.
    pub fn synced_register(&self, name: &[u8]) -> Option<Result<Option<Accepted>, Refusal>> {
        let state = &mut *self.state.borrow_mut();
        let bytes = state.registers.common.cache.committed_if_here(name)?;
        let has_entry = !bytes.is_empty();
        let usable = state.registers.usable(bytes);
        if has_entry && matches!(usable, Ok(None)) {
            // The state is corrupt, and counts as absent. It may be readable at its next load, so no front end may
            // cache this answer.
            state.change_log.push(RecordKind::Register, name);
        }
        Some(usable)
    }

    /// Describes a cached register.
    pub fn explain_register(&self, group: GroupId, name: &[u8]) -> RegisterReport {
        let registers = &mut self.state.borrow_mut().registers;
        let accepted = Accepted::trusted(registers.common.cache.committed(name));
        RegisterReport::new(registers.voting, registers.promises.promised(group), accepted.as_ref())
    }

    /// The first phase of Paxos. Returns the promise, and the commit that has it and the state.
    ///
    /// # Errors
    /// The answer of an acceptor that does not promise.
    pub fn prepare(
        &self,
        group: GroupId,
        name: &[u8],
        round: Round,
    ) -> Result<(Promise<Accepted>, u64), Voted> {
        self.check_voting().map_err(Voted::Refused)?;
        let state = &mut *self.state.borrow_mut();
        let newest = state.registers.common.cache.newest(name);
        let held = state.registers.usable(newest);
        // Promise even if the state is unusable, so that this server's own proposer never begins a round twice.
        let ballot = held.as_ref().ok().and_then(Option::as_ref).map(|held| held.head().ballot);
        self.change_promises(state, |promises| promises.prepare(group, round, ballot)).map_err(too_late)?;
        let held = held.map_err(Voted::Refused)?;
        let registers = &state.registers;
        let commit = registers.note_commit.max(registers.common.cache.commit_of(name));
        Ok((Promise { ballot, state: held, floor: registers.promises.highest().floor }, commit))
    }

    /// Promises a round before its proposer has read any register. Returns the commit.
    ///
    /// # Errors
    /// The same errors as [`Replica::prepare`].
    pub fn promise(&self, group: GroupId, round: Round) -> Result<u64, Voted> {
        self.check_voting().map_err(Voted::Refused)?;
        let state = &mut *self.state.borrow_mut();
        self.change_promises(state, |promises| promises.prepare(group, round, None)).map_err(too_late)?;
        Ok(state.registers.note_commit)
    }

    /// The second phase of Paxos, for a state that may come with new pages. Returns the commit. A state with a
    /// `purpose` may use disk space that is closed to ordinary writes.
    ///
    /// # Errors
    /// The answer of an acceptor that does not accept.
    pub fn accept_with(
        &self,
        purpose: Option<Purpose>,
        group: GroupId,
        name: &Bytes,
        proposed: &Accepted,
        delta: Option<&Delta>,
    ) -> Result<u64, Voted> {
        self.check_voting().map_err(Voted::Refused)?;
        let before = self.state.borrow_mut().registers.common.cache.newest(name);
        let held = Head::trusted(&before).filter(|held| !held.is_damaged);
        let head = proposed.head();
        let need = match head.kind {
            None => need_of_tombstone(purpose, name, &before, proposed),
            // The held value is only accepted again, under another ballot.
            Some(_) if held.is_some_and(|held| held.version == head.version) => Need::Repair,
            Some(_) => need_of_value(purpose),
        };
        match self.admit(&Lease::unlimited(), need) {
            Err(ReplicaError::Refused(Refusal::DiskFull { .. }))
                if self.may_take_last_space(purpose, &before, proposed, delta) => {}
            admitted => admitted.map_err(|error| Voted::Refused(error.into()))?,
        }
        let has_pages = self.has_pages_for(name, proposed, delta);
        let state = &mut *self.state.borrow_mut();
        let held = held.map(|held| held.ballot);
        self.change_promises(state, |promises| promises.accept(group, head.ballot, held))
            .map_err(too_late)?;
        if !has_pages {
            return Err(Voted::Behind);
        }
        // A repeated proposal is stored already, and only has to wait for its commit.
        if held != Some(head.ballot) {
            self.stage_tree(state, name, &before, proposed.bytes(), delta);
            self.stage_register(state, name, proposed.bytes().clone());
            if purpose != Some(Purpose::Background) && (head.kind.is_none() || head.expires.is_some()) {
                // This state will need expiry or tombstone GC. The credit lets that work run unthrottled.
                self.credit.earn();
            }
        }
        Ok(state.registers.note_commit.max(state.registers.common.cache.commit_of(name)))
    }

    /// Stores a state without pages that a majority has decided, unless this server holds it or a newer one. The answer
    /// must wait for all commits so far. After any vote but `Accepted`, the state must be proposed again.
    ///
    /// # Errors
    /// If this server accepts no copies now.
    pub fn take_copy(&self, group: GroupId, name: &Bytes, decided: &Accepted) -> Result<Voted, ReplicaError> {
        self.check_voting()?;
        self.admit(&Lease::unlimited(), Need::Repair)?;
        let Head { ballot, is_damaged, .. } = decided.head();
        if is_damaged || decided.descriptor().is_some() {
            return Ok(Voted::Refused(Refusal::invalid("this state cannot be copied")));
        }
        let state = &mut *self.state.borrow_mut();
        let before = state.registers.common.cache.newest(name);
        match Head::trusted(&before) {
            // The state here is corrupt, and may have been newer than the copy.
            Some(held) if held.is_damaged => return Ok(Voted::Refused(Refusal::Damaged)),
            Some(held) if held.ballot >= ballot => return Ok(Voted::Accepted),
            Some(_) | None => {}
        }
        if let Err(late) = self.change_promises(state, |promises| promises.copy(group, ballot)) {
            return Ok(too_late(late));
        }
        self.stage_tree(state, name, &before, decided.bytes(), None);
        self.stage_register(state, name, decided.bytes().clone());
        Ok(Voted::Accepted)
    }

    /// Fails if the disk is too full for a new value with this purpose.
    pub fn check_space_for(&self, purpose: Option<Purpose>) -> Result<(), ReplicaError> {
        self.admit_space(&self.state.borrow(), need_of_value(purpose))
    }

    /// Whether a disk that refuses repairs can still accept a state: for a read, or for a deletion within a tree.
    /// Little space is left, so the free space is measured afresh. A margin above the need's level is kept, so that the
    /// sweep, which deletes unused pages, can begin.
    fn may_take_last_space(
        &self,
        purpose: Option<Purpose>,
        before: &Bytes,
        proposed: &Accepted,
        delta: Option<&Delta>,
    ) -> bool {
        let kept = match purpose {
            Some(Purpose::Read) if proposed.head().kind.is_none() => 0,
            Some(Purpose::Read) => self.level_of(Need::Read),
            Some(Purpose::Background) => match need_of_removal(before, proposed, delta) {
                Some(need) if self.admit_reclaim().is_ok() => self.level_of(need),
                Some(_) | None => return false,
            },
            Some(Purpose::Job | Purpose::Lock) | None => return false,
        };
        let pages_len = delta.map_or(0, |delta| total_len(&delta.pages));
        let unwritten = self.state.borrow().uncommitted_bytes() + proposed.bytes().len() + pages_len;
        // Count the bytes twice, because a commit also writes the state's index entries.
        let needed = kept + NOTE_FREE_BYTES_MIN + 2 * unwritten as u64;
        self.store.free_bytes().is_none_or(|free| free >= needed)
    }

    /// Raises the promise and the floor to those of a server of the old layout. Returns the commit.
    pub fn inherit(&self, promise: Round, floor: u64) -> u64 {
        let state = &mut *self.state.borrow_mut();
        self.change_promises(state, |promises| promises.inherit(promise, floor));
        state.registers.note_commit
    }

    pub(super) fn change_promises<A>(
        &self,
        state: &mut ReplicaState,
        change: impl FnOnce(&mut Promises) -> A,
    ) -> A {
        let before = state.registers.promises.highest();
        let result = change(&mut state.registers.promises);
        if state.registers.promises.highest() != before {
            self.stage_vote_note(state);
        }
        result
    }

    pub(super) fn stage_vote_note(&self, state: &mut ReplicaState) {
        state.registers.is_note_staged = true;
        state.registers.note_commit = self.sync_next(state);
    }

    /// Stages a state, or its removal if `bytes` are empty.
    pub(super) fn stage_register(&self, state: &mut ReplicaState, name: &Bytes, bytes: Bytes) {
        state.change_bytes += name.len() + bytes.len();
        let commit = self.sync_next(state);
        state.registers.common.cache.stage(name, bytes, commit);
    }
}

fn need_of_value(purpose: Option<Purpose>) -> Need {
    match purpose {
        Some(Purpose::Background | Purpose::Read) => Need::Repair,
        Some(Purpose::Job) => Need::Job,
        Some(Purpose::Lock) => Need::Lock,
        None => Need::Put,
    }
}

/// The [`Need`] of a tombstone that replaces the state `before`.
fn need_of_tombstone(purpose: Option<Purpose>, name: &[u8], before: &Bytes, tombstone: &Accepted) -> Need {
    // Expiry and tombstone GC propose their tombstones in the background.
    if purpose == Some(Purpose::Background) || Accepted::descriptor_in(before).is_some() {
        return Need::Reclaim;
    }
    Need::to_delete(before.len().saturating_sub(tombstone.bytes().len()), name.len())
}

/// The [`Need`] of a tree that replaces the tree of the state `before`. `None` unless the change counts as a deletion:
/// it removes more bytes than its new pages take, or removes keys of a bundle. So does the checkpoint of a bundle's
/// log, which frees what the logged deletions have left, and the claim of a new writer.
fn need_of_removal(before: &Bytes, proposed: &Accepted, delta: Option<&Delta>) -> Option<Need> {
    let was = Accepted::descriptor_in(before)?;
    let is = proposed.descriptor()?;
    if was.root.len.saturating_sub(is.root.len) > total_len(&delta?.pages) {
        return Some(Need::Reclaim);
    }
    let has_fewer_keys = is.key_count() < was.key_count() && is.flat_len <= was.flat_len;
    let is_checkpoint = was.has_head() && is.flat_len == was.flat_len;
    (proposed.head().kind == Some(Kind::BUNDLE) && has_fewer_keys || is_checkpoint).then_some(Need::Delete)
}

fn too_late(TooLate(round): TooLate) -> Voted {
    Voted::TooLate(round)
}
