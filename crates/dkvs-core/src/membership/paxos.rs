//! Single-decree Paxos (Lamport 2001, *Paxos Made Simple*). Membership runs it once per epoch, to decide the next view.
//! [Registers](crate::register) share its ballots and its rules.
//!
//! The servers of the old layout are the acceptors. Any server may propose, in two phases:
//!
//! ```text
//!   1  Promise   each acceptor rejects lower ballots from now on, and returns the value it has accepted, if any
//!   2  Accept    the proposer sends the value of the highest ballot returned, or else its own
//! ```
//! A value is decided once a majority has accepted it in one ballot, so concurrent commands learn the same view.
//!
//! # Invariants
//! - An acceptor's state is on disk before it answers.
//! - Each attempt has a unique ballot. Its random part ensures that, even if a proposer has lost its earlier ballots.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::membership::view::View;
pub use crate::membership::view::is_enough;

/// Identifies and orders the attempts of proposers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// One more than the highest number that the proposer has seen.
    pub number: u64,
    /// A random number, drawn for each attempt, that makes the ballot unique.
    pub random: u64,
}

impl Ballot {
    /// A ballot after this one.
    #[must_use]
    pub fn next(self, random: u64) -> Self {
        Self { number: self.number.saturating_add(1), random }
    }

    /// The acceptor's rule: raises this promise to `ballot`.
    ///
    /// # Errors
    /// When the promise is higher.
    pub(crate) fn raise(&mut self, ballot: Self) -> Result<(), TooLate> {
        if ballot < *self {
            return Err(TooLate(*self));
        }
        *self = ballot;
        Ok(())
    }
}

/// The number, and the first digits of the random part.
impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:04x}", self.number, self.random >> 48)
    }
}

/// An acceptor's state in the Paxos instance that decides the next view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Votes {
    /// The highest ballot promised.
    pub promised: Ballot,
    /// The accepted value, with its ballot.
    pub accepted: Option<(Ballot, View)>,
}

/// The acceptor has promised this higher ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLate(pub Ballot);

impl Votes {
    /// Promises to reject lower ballots. Returns the value accepted so far.
    ///
    /// # Errors
    /// When a higher ballot was promised.
    pub fn promise(&mut self, ballot: Ballot) -> Result<Option<&(Ballot, View)>, TooLate> {
        self.promised.raise(ballot)?;
        Ok(self.accepted.as_ref())
    }

    /// Accepts a value.
    ///
    /// # Errors
    /// When a higher ballot was promised.
    pub fn accept(&mut self, ballot: Ballot, value: View) -> Result<(), TooLate> {
        self.promise(ballot)?;
        self.accepted = Some((ballot, value));
        Ok(())
    }
}

/// The value to propose once a majority has promised: the accepted value with the highest ballot, or `own` if there is
/// none.
#[must_use]
pub fn chosen(promises: impl IntoIterator<Item = Option<(Ballot, View)>>, own: View) -> View {
    let latest = promises.into_iter().flatten().max_by_key(|(ballot, _)| *ballot);
    latest.map_or(own, |(_, value)| value)
}
