//! Chooses a proposer's rounds, and backs off when proposers duel. A *round* is the number that a proposer asks the
//! acceptors to promise. It covers a *group*: all registers with the same owners.
//!
//! A proposer keeps its round in a group until an acceptor reports a higher one. After such a *refusal* it pauses for a
//! random time, whose bound doubles with each refusal until the proposer has decided something. From the second refusal
//! on, the pause is long enough for the rival's two phases, however far away the acceptors are. So one of two dueling
//! proposers soon wins.
//!
//! Times are durations since an origin that the caller chooses.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Ballot, Round};
use crate::ring::groups::GroupId;

const PAUSE_US_MIN: u64 = 2_000;
const PAUSE_US_MAX: u64 = 100_000;

/// Caps the measured round trip. A longer one is a stall, and says nothing about the distance.
const ROUND_TRIP_US_MAX: u64 = 500_000;

/// A refusal that comes this long after the last pause resets the backoff. Only a decision resets it otherwise, and the
/// loser of the last duel may have had nothing to decide since.
const DUEL_GAP: Duration = Duration::from_micros(4 * ROUND_TRIP_US_MAX);

/// One server's rounds in one view.
#[derive(Clone, Debug, Default)]
pub struct Rounds {
    groups: BTreeMap<GroupId, Lead>,
    /// The sequence number of the last ballot.
    step: u64,
    /// How long the last refusal took to arrive.
    round_trip_us: u64,
}

/// This server's round in one group, and its backoff there.
#[derive(Clone, Copy, Debug, Default)]
struct Lead {
    round: Option<Round>,
    /// The highest round that an acceptor has reported.
    seen: Round,
    pause_us: u64,
    not_before: Duration,
}

impl Rounds {
    /// The round for a proposal. `promised` is the promise of this server's own acceptor, which must receive the round
    /// before any other acceptor does.
    ///
    /// # Errors
    /// While the proposer pauses after a refusal. The error is the time at which the pause ends.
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

    /// Records the round trip of a request that another server refused.
    pub fn measured(&mut self, round_trip: Duration) {
        self.round_trip_us = u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX).min(ROUND_TRIP_US_MAX);
    }

    /// Records that an acceptor has promised the round `later`. Returns whether that ends the present round.
    pub fn refused(&mut self, group: GroupId, later: Round, now: Duration, random: u64) -> bool {
        let lead = self.groups.entry(group).or_default();
        lead.seen = lead.seen.max(later);
        if lead.round.take_if(|round| *round < later).is_none() {
            return false;
        }
        if now > lead.not_before + DUEL_GAP {
            lead.pause_us = 0;
        }
        let two_phases_us = if lead.pause_us == 0 { 0 } else { 2 * self.round_trip_us };
        lead.pause_us =
            (2 * lead.pause_us).clamp(PAUSE_US_MIN.max(two_phases_us), PAUSE_US_MAX.max(2 * two_phases_us));
        lead.not_before = now + Duration::from_micros(random % lead.pause_us);
        true
    }

    /// Ends `round` if it is still the present one, so that the next attempt begins a higher one.
    pub fn end(&mut self, group: GroupId, round: Round) {
        self.groups.entry(group).or_default().round.take_if(|present| *present == round);
    }

    /// Resets the backoff, because this server has decided a proposal. Collecting promises is not enough, since two
    /// rivals may outbid each other for ever.
    pub(crate) fn won(&mut self, group: GroupId) {
        self.groups.entry(group).or_default().pause_us = 0;
    }
}
