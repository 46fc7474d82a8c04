//! The *bank*: keys of a bundle between which clients move amounts and elements.
//!
//! A step that brings something new also appends its token to a list of *receipts*. So a snapshot of all keys tells
//! which of these steps it has seen, and what the other keys must hold.
//!
//! A flush deletes the receipts with all else. The time between two flushes is an *era*, which its first receipt names.

use super::Micros;

/// A value that only one call of the run writes.
pub type Token = u64;

/// The number of accounts, of lists and of sets.
pub const WIDTH: usize = 3;

/// The list from which only [`Step::Await`] takes, and the one to which it moves.
pub const INBOX: usize = 0;
/// See [`INBOX`].
pub const OUTBOX: usize = 1;

/// The timeout of [`Step::Await`], and of long waits for a stream. It outlasts most faults.
pub const AWAIT_TIMEOUT: Micros = 20_000_000;

/// A key that clients watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BankKey {
    /// An integer.
    Account(usize),
    /// Often empty, and so absent.
    List(usize),
    /// Likewise.
    Set(usize),
    /// It exists only within a [`Step::Swap`].
    Spare,
    /// It never exists, so no write of unknown outcome excuses an abort.
    Unused,
}

/// Two different keys of one type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The source.
    pub from: usize,
    /// The target.
    pub to: usize,
}

/// What a client does to the bank at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Moves an amount between accounts. The token is the amount.
    Transfer(Token, Route),
    /// Adds an element to the list and to the set with this number.
    Add(Token, usize),
    /// Makes a key of its own, which expires after so many milliseconds.
    Lease(Token, u64),
    /// Reads a lease that was acknowledged before. Unlike the listing in a snapshot, that touches its key.
    Probe(Token),
    /// Makes a string of its own with so many bytes, which expires after so many milliseconds. It has no receipt.
    Fill(Token, usize, u64),
    /// Deletes all keys.
    Flush,
    /// Moves the first element of a list.
    MoveElement(Route),
    /// Waits long for an element of [`INBOX`], and moves it.
    Await,
    /// Moves a member of a set.
    MoveMember(Token, Route),
    /// Renames a set, if the target is absent.
    Rename(Route),
    /// Swaps two sets by renaming them, if the source exists.
    Swap(Route),
    /// Guards the connection's next step.
    Watch(BankKey),
}

/// All keys at one moment, apart from the receipts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The balances.
    pub accounts: [i64; WIDTH],
    /// The elements of each list.
    pub lists: [Vec<Token>; WIDTH],
    /// The members of each set.
    pub sets: [Vec<Token>; WIDTH],
    /// The leases that exist.
    pub leases: Vec<Token>,
}

impl Step {
    /// What it appends to the receipts.
    pub(crate) fn receipt(self) -> Option<Token> {
        let (Self::Transfer(token, _) | Self::Add(token, _) | Self::Lease(token, _)) = self else {
            return None;
        };
        Some(token)
    }

    /// The lists between which it moves an element.
    pub(crate) fn list_route(self) -> Option<Route> {
        if let Self::MoveElement(route) = self {
            return Some(route);
        }
        (self == Self::Await).then_some(Route { from: INBOX, to: OUTBOX })
    }

    /// Whether it writes this key, if it changes anything. A flush may find the key absent.
    pub(crate) fn writes(self, key: BankKey) -> bool {
        let is_on =
            |route: Route, kind: fn(usize) -> BankKey| key == kind(route.from) || key == kind(route.to);
        match self {
            Self::Transfer(_, route) => is_on(route, BankKey::Account),
            Self::Add(_, number) => key == BankKey::List(number) || key == BankKey::Set(number),
            Self::MoveElement(_) | Self::Await => {
                self.list_route().is_some_and(|route| is_on(route, BankKey::List))
            }
            Self::MoveMember(_, route) | Self::Rename(route) => is_on(route, BankKey::Set),
            Self::Swap(route) => key == BankKey::Spare || is_on(route, BankKey::Set),
            Self::Lease(..) | Self::Probe(_) | Self::Fill(..) | Self::Flush | Self::Watch(_) => false,
        }
    }
}
