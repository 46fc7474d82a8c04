//! The vote on the next view: single-decree Paxos (Lamport 2001, *Paxos Made Simple*), once for each epoch.
//!
//! The servers of the old layout vote. Any server may propose. A proposal asks all voters twice:
//!
//! ```text
//!   1  Promise   take no older ballot any more, and tell the view that you have accepted, if any
//!   2  Accept    the view that was accepted in the latest ballot; if there is none, my own
//! ```
//! A view is decided when a majority has accepted it in one ballot. Two operators may give commands at the same
//! time: then both hear of the same view.
//!
//! # Invariants
//! - A voter's state is on disk before its answer leaves.
//! - Each attempt has a ballot of its own. The random number in it makes that sure, even if a proposer has
//!   forgotten its earlier ballots.

use serde::{Deserialize, Serialize};

use crate::membership::view::View;
pub use crate::membership::view::is_enough;

/// The name of one attempt. Later attempts have greater ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Counts the attempts that the proposer has heard of.
    pub number: u64,
    /// Drawn for each attempt.
    pub random: u64,
}

impl Ballot {
    /// A ballot after this one.
    #[must_use]
    pub fn next(self, random: u64) -> Self {
        Self { number: self.number + 1, random }
    }
}

/// An acceptor's state in one decision, by default that on the next view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Votes<V = View> {
    /// The latest ballot that it has heard of.
    pub promised: Ballot,
    /// The value that it has accepted, and when.
    pub accepted: Option<(Ballot, V)>,
}

impl<V> Default for Votes<V> {
    fn default() -> Self {
        Self { promised: Ballot::default(), accepted: None }
    }
}

/// A voter takes part in a later ballot already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLate(pub Ballot);

impl<V> Votes<V> {
    /// Promises to take no older ballot. Returns the value that was accepted before.
    ///
    /// # Errors
    /// When there was a later ballot.
    pub fn promise(&mut self, ballot: Ballot) -> Result<Option<&(Ballot, V)>, TooLate> {
        if ballot < self.promised {
            return Err(TooLate(self.promised));
        }
        self.promised = ballot;
        Ok(self.accepted.as_ref())
    }

    /// Accepts a value.
    ///
    /// # Errors
    /// When there was a later ballot.
    pub fn accept(&mut self, ballot: Ballot, value: V) -> Result<(), TooLate> {
        self.promise(ballot)?;
        self.accepted = Some((ballot, value));
        Ok(())
    }
}

/// The value to propose, after a majority has promised: the one accepted last, or else the proposer's `own`.
#[must_use]
pub fn chosen<V>(promises: impl IntoIterator<Item = Option<(Ballot, V)>>, own: V) -> V {
    let latest = promises.into_iter().flatten().max_by_key(|(ballot, _)| *ballot);
    latest.map_or(own, |(_, value)| value)
}
