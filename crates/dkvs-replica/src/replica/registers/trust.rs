//! Tracks whether this disk may vote on registers, and count in reads of quorum keys.
//!
//! A disk that was restored from a copy has its old id, but has lost votes and writes. So each commit with votes raises
//! the disk's vote counter, and changes of any key raise it once a tick. The other servers store the highest value that
//! they have received. A server requests that value from them at startup. A value above its own counter proves a
//! rollback. The server then stops voting, and counts in no read until anti-entropy has repaired it.
//!
//! In a *recovery*, an operator lets all servers vote again with what they hold. It raises every counter above all
//! values that were sent before it, so all disks pass that check again. Their quorum keys still need the repair.

use std::time::Duration;

use dkvs_core::membership::view::{DiskId, View};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{VoteCount, Voting};
use dkvs_storage::Durability;

use crate::disk::register::Trust;
use crate::replica::{Replica, ReplicaError};

/// The number of recoveries is stored in the counter above this many bits.
const COUNTER_BITS: u32 = 48;

/// How much time raises the counter by one. Commits are slower, so votes cannot make up for lost time. The bits of the
/// counter last for 140 years.
const COUNTER_STEP: Duration = Duration::from_micros(16);

const UNREPAIRED: &str =
    "its disk may be an older copy, and counts in no read until all other servers have answered";

impl Replica {
    /// Enters a view: resets the change log, groups the registers anew, and follows a recovery.
    pub fn enter_view(&self, view: &View) {
        let state = &mut *self.state.borrow_mut();
        state.change_log.reset();
        let registers = &mut state.registers;
        let recoveries = view.features().recoveries();
        if registers.epoch.replace(view.epoch) != Some(view.epoch) {
            registers.promises.regroup();
        }
        registers.heard.retain(|disk, _| view.disks.values().any(|member| member == disk));
        match registers.recoveries.replace(recoveries) {
            Some(before) if before == recoveries => return,
            // After a new recovery, a disk that has lost votes is checked again, and may then vote.
            Some(_) if registers.trust == Trust::Lost => {
                registers.owes_repair = !registers.is_repaired;
                registers.trust = Trust::Unproven;
                registers.voting = Voting::Checking;
            }
            Some(_) | None => {}
        }
        registers.counter_min = registers.counter_min.max(u64::from(recoveries) << COUNTER_BITS);
        self.stage_vote_note(state);
    }

    /// Whether this server is an acceptor.
    pub fn voting(&self) -> Voting {
        self.state.borrow().registers.voting
    }

    /// Whether all other servers have to confirm the counter. Otherwise a majority suffices.
    pub fn may_be_copy(&self) -> bool {
        self.state.borrow().registers.trust != Trust::Proven
    }

    /// Fails while this disk may lack writes of quorum keys that it has acknowledged. A read quorum that counted it
    /// could miss them.
    pub fn check_up_to_date(&self) -> Result<(), Refusal> {
        let registers = &self.state.borrow().registers;
        if registers.is_repaired || registers.trust == Trust::Proven && !registers.owes_repair {
            Ok(())
        } else {
            Err(Refusal::Storage(UNREPAIRED.into()))
        }
    }

    /// Notes that this disk has received all quorum keys that the other owners have.
    pub fn note_repaired(&self) {
        let registers = &mut self.state.borrow_mut().registers;
        registers.is_repaired = true;
        registers.owes_repair = false;
    }

    /// Counts a tick of this length, and raises the counter if keys have changed. It rises by all time since its last
    /// such rise, so that a machine that is reverted cannot catch up with its lost counter in a moment. It waits while
    /// the server has no witness, because a reverted machine could catch up while it is cut off.
    ///
    /// The rise needs a sync, which the durability `memory` is meant to avoid.
    pub fn tick_counter(&self, tick: Duration, has_witness: bool) {
        let may_sync = self.config.durability != Durability::Memory && self.admit_reclaim().is_ok();
        let state = &mut *self.state.borrow_mut();
        let registers = &mut state.registers;
        registers.uncounted_time += tick;
        let may_rise = may_sync && has_witness && registers.voting == Voting::Yes;
        if may_rise && std::mem::take(&mut registers.has_uncounted_writes) {
            let steps = std::mem::take(&mut registers.uncounted_time).as_micros() / COUNTER_STEP.as_micros();
            let steps = u64::try_from(steps).unwrap_or(u64::MAX);
            registers.counter_min = registers.counter.max(registers.counter_min).saturating_add(steps);
            self.stage_vote_note(state);
        }
    }

    /// Stops voting until the disk is confirmed again. `is_copy` says that the disk is known to be a copy.
    pub fn check_disk_anew(&self, is_copy: bool) {
        let trust = self.state.borrow().registers.trust;
        if trust != Trust::Lost {
            self.set_trust(if is_copy { Trust::Unproven } else { trust }, Voting::Checking);
        }
    }

    /// Checks the counter that the server with the disk `witness` has stored for this disk. That server must not have
    /// been sent any counter since this server's start.
    pub fn hear_witness(&self, witness: DiskId, heard: u64) {
        let mut state = self.state.borrow_mut();
        let registers = &mut state.registers;
        let recovered = u64::from(registers.recoveries.unwrap_or(0)) << COUNTER_BITS;
        // A new disk cannot lack votes, and a recovery excuses all counters from before it.
        if registers.counter_found.is_none_or(|found| heard <= found.max(recovered)) {
            registers.witnesses.insert(witness);
        } else {
            drop(state);
            self.lose_vote();
        }
    }

    /// Whether the server of the disk `witness` knows of no vote that this disk lacks.
    pub fn is_confirmed_by(&self, witness: DiskId) -> bool {
        let registers = &self.state.borrow().registers;
        registers.counter_found.is_none() || registers.witnesses.contains(&witness)
    }

    /// Ends the check, once enough witnesses have confirmed the counter.
    pub fn confirm_counter(&self) {
        self.set_trust(Trust::Proven, Voting::Yes);
    }

    /// Ends the check of a server that has no witnesses. It raises a counter of 0, so that later starts can tell that
    /// the disk has been confirmed before.
    pub fn confirm_lone_disk(&self) {
        self.set_trust(Trust::Proven, Voting::Yes);
        if self.vote_counter_due() == 0 {
            self.stage_vote_note(&mut self.state.borrow_mut());
        }
    }

    /// Stops voting until a recovery, because the disk lacks votes.
    pub fn lose_vote(&self) {
        self.set_trust(Trust::Lost, Voting::No);
    }

    fn set_trust(&self, trust: Trust, voting: Voting) {
        let state = &mut *self.state.borrow_mut();
        if std::mem::replace(&mut state.registers.voting, voting) != voting {
            state.change_log.reset();
        }
        if std::mem::replace(&mut state.registers.trust, trust) != trust {
            state.registers.is_repaired = false;
            self.stage_vote_note(state);
        }
    }

    /// The vote counter that is synced.
    pub fn vote_counter(&self) -> u64 {
        self.state.borrow().registers.counter
    }

    /// The vote counter, including a rise that is not synced yet.
    pub fn vote_counter_due(&self) -> u64 {
        let registers = &self.state.borrow().registers;
        registers.counter.max(registers.counter_min)
    }

    /// Notes another disk's counter. It is stored with the next commit.
    pub fn hear_counter(&self, VoteCount { disk, count }: VoteCount) {
        let registers = &mut self.state.borrow_mut().registers;
        let heard = registers.heard.entry(disk).or_default();
        registers.has_heard |= count > *heard;
        *heard = count.max(*heard);
    }

    /// Stores the counters received from other disks, without waiting for another commit.
    pub async fn store_counters(&self) -> Result<(), ReplicaError> {
        self.admit_reclaim()?;
        let commit = {
            let state = &mut *self.state.borrow_mut();
            state.registers.must_store_heard = state.registers.has_heard;
            if state.registers.has_heard { self.sync_next(state) } else { state.newest_commit() }
        };
        Ok(self.done(commit).await?)
    }

    /// The highest counter received from a disk.
    pub fn counter_of(&self, disk: DiskId) -> u64 {
        self.state.borrow().registers.heard.get(&disk).copied().unwrap_or_default()
    }
}
