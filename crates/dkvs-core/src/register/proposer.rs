//! The proposer's rules: which round it uses, and when votes are enough.
//!
//! A proposer keeps its round in a group until an acceptor names a higher one. Then it pauses for a random time, which
//! doubles with each refusal in a row. So of two proposers, one soon gets its turn. Times are durations since an origin
//! that the caller chooses.

use std::collections::BTreeMap;
use std::time::Duration;

use smallvec::SmallVec;

use super::{Ballot, Round};
use crate::ring::groups::{Group, GroupId};
use crate::ring::servers::ServerIndex;

const PAUSE_US_MIN: u64 = 2_000;
const PAUSE_US_MAX: u64 = 100_000;

/// One server's rounds in one view.
#[derive(Clone, Debug, Default)]
pub struct Rounds {
    groups: BTreeMap<GroupId, Lead>,
    step: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lead {
    round: Option<Round>,
    /// The highest round that an acceptor has named.
    seen: Round,
    pause_us: u64,
    not_before: Duration,
}

impl Rounds {
    /// The round for a proposal. `promised` is the promise of this server's own acceptor, which must get the round
    /// before any other does.
    ///
    /// # Errors
    /// The end of the pause after a refusal.
    pub fn round(
        &mut self,
        group: GroupId,
        promised: Round,
        now: Duration,
        random: impl FnOnce() -> u64,
    ) -> Result<Round, Duration> {
        let lead = self.groups.entry(group).or_default();
        match lead.round {
            Some(round) => Ok(round),
            None if now < lead.not_before => Err(lead.not_before),
            None => Ok(*lead.round.insert(lead.seen.max(promised).next(random()))),
        }
    }

    /// The ballot of the next proposal.
    pub fn ballot(&mut self, round: Round) -> Ballot {
        self.step += 1;
        Ballot { round, step: self.step }
    }

    /// An acceptor has promised `later`. Returns whether that ends the present round.
    pub fn refused(&mut self, group: GroupId, later: Round, now: Duration, random: u64) -> bool {
        let lead = self.groups.entry(group).or_default();
        lead.seen = lead.seen.max(later);
        if lead.round.take_if(|round| *round < later).is_none() {
            return false;
        }
        lead.pause_us = (2 * lead.pause_us).clamp(PAUSE_US_MIN, PAUSE_US_MAX);
        lead.not_before = now + Duration::from_micros(random % lead.pause_us);
        true
    }

    /// A quorum has voted for this server.
    pub fn won(&mut self, group: GroupId) {
        self.groups.entry(group).or_default().pause_us = 0;
    }
}

/// The answers to one question: a phase of Paxos, or a client's read.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The acceptors that have voted, each with the ballot of its state.
    votes: SmallVec<[(ServerIndex, Option<Ballot>); 3]>,
    failed: SmallVec<[ServerIndex; 3]>,
}

impl Tally {
    /// Counts a vote.
    pub fn add(&mut self, server: ServerIndex, held: Option<Ballot>) {
        self.votes.push((server, held));
    }

    /// Notes that an acceptor will not vote.
    pub fn fail(&mut self, server: ServerIndex) {
        self.failed.push(server);
    }

    /// The acceptors that have voted.
    pub fn voters(&self) -> impl Iterator<Item = ServerIndex> {
        self.votes.iter().map(|(server, _)| *server)
    }

    /// Whether an acceptor has voted or failed.
    #[must_use]
    pub fn has_heard(&self, server: ServerIndex) -> bool {
        self.failed.contains(&server) || self.voters().any(|voter| voter == server)
    }

    /// Whether a quorum has voted.
    #[must_use]
    pub fn is_won(&self, group: &Group) -> bool {
        group.is_quorum(|server| self.voters().any(|voter| voter == server))
    }

    /// Whether too few acceptors are left for a quorum.
    #[must_use]
    pub fn is_lost(&self, group: &Group) -> bool {
        !group.is_quorum(|server| !self.failed.contains(&server))
    }

    /// Whether a quorum holds the state with this ballot, or none if it is `None`. Only then may a command that
    /// changes nothing be answered from it. Otherwise the state must be accepted again.
    #[must_use]
    pub fn has_decided(&self, group: &Group, ballot: Option<Ballot>) -> bool {
        group.is_quorum(|server| self.votes.contains(&(server, ballot)))
    }
}
