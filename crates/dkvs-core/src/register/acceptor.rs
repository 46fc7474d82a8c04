//! The acceptor's rules: what one server has promised, for all its registers.
//!
//! A promise covers a [group](crate::ring::groups), so a proposer's first phase seldom needs a sync. Two more numbers
//! stand in for the keys that tombstone GC has removed:
//!
//! - The *fence* is the last ballot of such a key. A key without a state accepts nothing up to it, or a late datagram
//!   would bring the value back.
//! - The *floor* is the last time of such a key. New keys begin there, so versions grow across deletions, and a late
//!   repetition is recognized.
//!
//! An acceptor may always refuse more than it has to. So only the [`Highest`] numbers go to disk, and after a restart
//! or in a new view every group begins with them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Ballot, Round};
use crate::membership::paxos::TooLate;
use crate::ring::groups::GroupId;

/// The highest numbers of any group. They must be on disk before a vote is told.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Highest {
    /// The promise.
    pub promise: Round,
    /// The fence.
    pub fence: Ballot,
    /// The floor.
    pub floor: u64,
}

/// One server's promises.
#[derive(Clone, Debug)]
pub struct Promises {
    highest: Highest,
    /// The groups that have not voted since the last restart or view.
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

    /// The round that a group has promised.
    #[must_use]
    pub fn promised(&self, group: GroupId) -> Round {
        self.groups.get(&group).unwrap_or(&self.untouched).round
    }

    /// Enters a view, which groups the keys anew.
    pub fn regroup(&mut self) {
        *self = Self::new(self.highest);
    }

    /// The first phase. `held` is the ballot of the key's state.
    ///
    /// # Errors
    /// When a higher round was promised.
    pub fn prepare(&mut self, group: GroupId, round: Round, held: Option<Ballot>) -> Result<(), TooLate> {
        // Only after a recovery is a state newer than the promise.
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
    /// stands in its way, because every later proposal builds on a decided state.
    ///
    /// # Errors
    /// When the key's tombstone may have been collected since.
    #[doc(hidden)]
    pub fn copy(&mut self, group: GroupId, ballot: Ballot) -> Result<(), TooLate> {
        let promise = self.group(group);
        if ballot <= promise.fence {
            return Err(TooLate(promise.round));
        }
        promise.round = promise.round.max(ballot.round);
        self.highest.promise = self.highest.promise.max(ballot.round);
        Ok(())
    }

    /// Takes over the ballot and the time of a tombstone that the caller removes.
    pub fn forget(&mut self, group: GroupId, ballot: Ballot, time: u64) {
        let fence = &mut self.group(group).fence;
        *fence = ballot.max(*fence);
        self.highest.fence = self.highest.fence.max(ballot);
        self.highest.floor = self.highest.floor.max(time);
    }

    /// A state was lost to corruption. Ends all rounds, so that the next proposal for the key is built without it.
    pub fn lose_state(&mut self) {
        self.highest.promise = self.highest.promise.next(0);
        self.regroup();
    }

    /// Takes over the promise and the floor of a server of the old layout. Otherwise the new owners could decide in a
    /// round below a proposal that was abandoned there, and that one would win if its server became an owner again.
    pub fn inherit(&mut self, promise: Round, floor: u64) {
        self.highest.promise = self.highest.promise.max(promise);
        self.highest.floor = self.highest.floor.max(floor);
        self.regroup();
    }

    fn group(&mut self, group: GroupId) -> &mut Promise {
        self.groups.entry(group).or_insert(self.untouched)
    }
}
