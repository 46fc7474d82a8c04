//! The acceptor's rules: what one server has promised, for all its registers.
//!
//! A promise covers a whole [group](crate::ring::groups), which is all registers with the same owners. So a proposer's
//! first phase seldom needs a sync. Two more numbers summarize the keys that tombstone GC has removed:
//!
//! - The *fence* is the highest ballot of a removed key. A key without a state accepts only higher ballots, or a late
//!   datagram could resurrect the value.
//! - The *floor* is the latest [time](super::state::State::time) of a removed key, from which its versions were drawn.
//!   New keys begin at that time, so versions grow across deletions, and a late retry is recognized.
//!
//! It is always safe for an acceptor to refuse more than it has to. So only the [`Highest`] numbers are persisted, and
//! after a restart or in a new view every group begins with them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Ballot, Round};
use crate::membership::paxos::TooLate;
use crate::ring::groups::GroupId;

/// The highest numbers of any group. They must be synced to disk before a vote is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Highest {
    /// The highest round promised.
    pub promise: Round,
    /// The highest ballot of a key that tombstone GC has removed.
    pub fence: Ballot,
    /// The latest time of a key that tombstone GC has removed.
    pub floor: u64,
}

/// One server's promises.
#[derive(Clone, Debug)]
pub struct Promises {
    highest: Highest,
    /// The promise of each group that has not voted since the last restart or change of view.
    untouched: Promise,
    groups: BTreeMap<GroupId, Promise>,
}

#[derive(Clone, Copy, Debug)]
struct Promise {
    round: Round,
    fence: Ballot,
}

impl Promises {
    /// The promises after a restart.
    #[must_use]
    pub fn new(highest: Highest) -> Self {
        let untouched = Promise { round: highest.promise, fence: highest.fence };
        Self { highest, untouched, groups: BTreeMap::new() }
    }

    /// The numbers to store.
    #[must_use]
    pub fn highest(&self) -> Highest {
        self.highest
    }

    /// The round that this server has promised for a group.
    #[must_use]
    pub fn promised(&self, group: GroupId) -> Round {
        self.groups.get(&group).unwrap_or(&self.untouched).round
    }

    /// Resets all groups to the highest numbers, as a new view requires: it groups the keys differently.
    pub fn regroup(&mut self) {
        *self = Self::new(self.highest);
    }

    /// The first phase. `held` is the ballot of the key's state.
    ///
    /// # Errors
    /// When a higher round was promised.
    pub fn prepare(&mut self, group: GroupId, round: Round, held: Option<Ballot>) -> Result<(), TooLate> {
        // The round must not be below that of the key's state either. That state can be newer than the promise only
        // after a *recovery*, in which an operator lets servers vote despite a rollback or corruption.
        held.unwrap_or_default().round.raise(round)?;
        self.group(group).round.raise(round)?;
        self.highest.promise = self.highest.promise.max(round);
        Ok(())
    }

    /// The second phase. After `Ok` the caller stores the state.
    ///
    /// # Errors
    /// When a higher round was promised, or the key has seen a later proposal.
    pub fn accept(&mut self, group: GroupId, ballot: Ballot, held: Option<Ballot>) -> Result<(), TooLate> {
        self.prepare(group, ballot.round, held)?;
        let Promise { round, fence } = *self.group(group);
        match held {
            Some(held) if ballot < held => Err(TooLate(round)),
            None if ballot <= fence => Err(TooLate(round)),
            Some(_) | None => Ok(()),
        }
    }

    /// Admits the copy of a decided state that is newer than the key's own. After `Ok` the caller stores it. No promise
    /// forbids the copy, because every later proposal builds on a decided state.
    ///
    /// # Errors
    /// When the key's tombstone may have been collected since.
    pub fn copy(&mut self, group: GroupId, ballot: Ballot) -> Result<(), TooLate> {
        let promise = self.group(group);
        if ballot <= promise.fence {
            return Err(TooLate(promise.round));
        }
        promise.round = promise.round.max(ballot.round);
        self.highest.promise = self.highest.promise.max(ballot.round);
        Ok(())
    }

    /// Raises the fence and the floor to the ballot and the time of a tombstone that the caller removes.
    pub fn forget(&mut self, group: GroupId, ballot: Ballot, time: u64) {
        let fence = &mut self.group(group).fence;
        *fence = ballot.max(*fence);
        self.highest.fence = self.highest.fence.max(ballot);
        self.highest.floor = self.highest.floor.max(time);
    }

    /// Ends all rounds after a state was lost to corruption, so that the next proposal for the key is built without it.
    pub fn lose_state(&mut self) {
        self.highest.promise = self.highest.promise.next(0);
        self.regroup();
    }

    /// Adopts the promise and the floor of a server of the old layout. Otherwise the new owners could decide in a round
    /// below a proposal that was abandoned on that server. The abandoned proposal would then win if the server became
    /// an owner again.
    pub fn inherit(&mut self, promise: Round, floor: u64) {
        self.highest.promise = self.highest.promise.max(promise);
        self.highest.floor = self.highest.floor.max(floor);
        self.regroup();
    }

    fn group(&mut self, group: GroupId) -> &mut Promise {
        self.groups.entry(group).or_insert(self.untouched)
    }
}
