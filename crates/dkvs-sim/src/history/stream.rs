//! A stream with consumer groups. Each entry holds a token, and none is ever deleted.

use std::collections::BTreeMap;
use std::fmt;

use super::bank::Token;

/// The number of consumer groups.
pub const GROUPS: usize = 2;

/// What a client does to the stream, apart from taking a [`StreamSnapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamStep {
    /// `XADD` with `*`.
    Add(Token),
    /// Reads all entries above this id, and waits long if there are none.
    Tail(EntryId),
    /// A consumer's step. It is [aborted](super::redis::Outcome::Aborted) if the group does not exist.
    InGroup(Consumer, GroupStep),
}

/// What a consumer does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupStep {
    /// Creates its group at the start of the stream, unless that exists.
    Create,
    /// Takes a few new entries.
    Deliver,
    /// Takes all new entries, and waits long if there are none.
    Await,
    /// Reads its first pending entries again.
    DeliverAgain,
    /// Acknowledges an entry that it has received.
    Ack(EntryId),
    /// Takes over this entry, if it is pending.
    Claim(EntryId),
    /// Takes over a few idle entries.
    AutoClaim,
}

/// A member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// The group, below [`GROUPS`].
    pub group: usize,
    /// Its name in the group.
    pub number: usize,
}

/// The milliseconds and the sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId(pub u64, pub u64);

/// An entry in a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamEntry {
    /// The id.
    pub id: EntryId,
    /// The value of its only field.
    pub token: Token,
}

/// The groups that exist at one moment, by number. The same answer has all entries.
pub type StreamSnapshot = BTreeMap<usize, GroupState>;

/// A group in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The entries above this id are undelivered.
    pub last_delivered: EntryId,
    /// The group's pending list, with the consumer of each entry.
    pub pending: Vec<(EntryId, usize)>,
    /// The consumers' own pending lists, one after the other.
    pub held: Vec<(EntryId, usize)>,
}

impl GroupStep {
    pub(crate) fn takes_new_entries(self) -> bool {
        matches!(self, Self::Deliver | Self::Await)
    }
}

impl GroupState {
    pub(crate) fn is_pending(&self, id: EntryId) -> bool {
        self.pending.iter().any(|(pending, _)| *pending == id)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}
