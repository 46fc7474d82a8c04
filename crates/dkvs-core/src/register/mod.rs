//! Registers: linearizable keys, by CASPaxos (Rystsov 2018, *CASPaxos: Replicated State Machines without logs*).
//!
//! Quorums alone cannot implement an increment or a compare-and-set, because two writers may build on the same value.
//! So a register runs Paxos on its whole state. The key's owners are the *acceptors*, and the first one that is up is
//! the *proposer*:
//!
//! ```text
//!   client ──INCR──> A ──prepare, round 8──> A B C   each refuses older rounds from now on, and reports its state: 41
//!                      ──accept, state 42──> A B C   computed from the newest state that a quorum has reported
//!          <──42─────┘                               a quorum has synced it: the state is decided
//! ```
//! There is no election. Two proposers at once are slow, but safe. A proposer keeps its *round*, the number that the
//! acceptors have promised, for many proposals, until it is outbid. Each proposal has a *ballot*: that round and a
//! sequence number. Within its round it knows its last proposal for a key, and skips the first phase. A client reads
//! from a quorum itself, and is done if all replies have the same ballot.
//!
//! - [`state`] applies commands to a state, each of them once.
//! - [`acceptor`] keeps promises, and [`proposer`] runs the two phases.
//! - [`clocks`] outvotes a wrong clock.
//! - [`crate::ring::groups`] has the quorums. A *group* is all partitions with the same owners.
//!
//! # Invariants
//! 1. A vote is synced to disk before any message reveals it. An acceptor accepts nothing older than its promise or its
//!    state.
//! 2. A ballot names one state. Within a round, each proposal for a key builds on the one before, decided or not.
//! 3. An answer comes from a state that a quorum holds under one ballot.
//! 4. A command that its client retries takes effect once, or ends as unknown.
//! 5. Tombstone GC removes a key only when all owners hold its tombstone, and no other server holds anything.
//! 6. States spread by proposals. Anti-entropy copies only states that are known to be decided.
//! 7. An acceptor that may have lost votes casts no more.
//! 8. A vote is valid in one view only, and a decision needs a quorum in each layout of that view.
//!
//! docs/internals/decisions/0026 says what breaks without each of them. This module does not know what commands do.

pub mod state;

pub mod acceptor;

pub mod proposer;

pub mod clocks;

pub mod bundle;

mod rounds;

mod tally;

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::causal::hlc::WallMs;
pub use crate::limits::DATABASES;
pub use crate::membership::paxos::Ballot as Round;
use crate::ring::position::Partition;

/// Longest value without pages, and longest collection that is read as a whole, in bytes.
pub const VALUE_LEN_MAX: usize = 1 << 20;

/// Longest string, in bytes.
pub const STRING_LEN_MAX: usize = 64 << 20;

/// Longest string that travels in one message, in bytes. Clients upload and fetch the pages of a longer one.
pub const SHORT_STRING_LEN_MAX: usize = 8 << 20;

/// Longest element of a collection with its field, or entry of a stream, in bytes.
pub const ELEMENT_LEN_MAX: usize = 8 << 20;

/// Largest hash, list, set or sorted set, in bytes of its encoding as one value without pages.
pub const COLLECTION_LEN_MAX: usize = 1 << 30;

/// Longest answer that a state keeps for retries of the command, in bytes.
pub const ANSWER_LEN_MAX: usize = 32;

/// Identifies and orders the proposals for a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// The round. Its random part is unique, so a round belongs to one proposer, and to one lifetime of that server's
    /// process.
    pub round: Round,
    /// The proposal's sequence number. The proposer has one sequence for all keys, so the numbers of one key have gaps.
    pub step: u64,
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.round, self.step)
    }
}

/// The type of a value. Acceptors store it without interpreting it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kind(pub u8);

impl Kind {
    /// Any bytes.
    pub const STRING: Self = Self(1);
    /// Fields with values.
    pub const HASH: Self = Self(2);
    /// A sequence of strings.
    pub const LIST: Self = Self(3);
    /// Distinct strings.
    pub const SET: Self = Self(4);
    /// Distinct strings, ordered by their scores.
    pub const SORTED_SET: Self = Self(5);
    /// All keys of a Redis database: see [`bundle`].
    pub const BUNDLE: Self = Self(6);
    /// Entries in the order of their ids, with consumer groups.
    pub const STREAM: Self = Self(7);
    /// A long string, whose value is the descriptor of its pages. Users see it as a [string](Self::shown).
    #[doc(hidden)]
    pub const PAGED_STRING: Self = Self(8);

    const NAMES: [(Self, &'static str); 7] = [
        (Self::STRING, "string"),
        (Self::HASH, "hash"),
        (Self::LIST, "list"),
        (Self::SET, "set"),
        (Self::SORTED_SET, "zset"),
        (Self::BUNDLE, "bundle"),
        (Self::STREAM, "stream"),
    ];

    /// The type that users see, which does not reveal how a string is stored.
    #[doc(hidden)]
    #[must_use]
    pub fn shown(self) -> Self {
        if self == Self::PAGED_STRING { Self::STRING } else { self }
    }

    /// The type's name in Redis.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::NAMES.into_iter().find(|(kind, _)| *kind == self.shown()).map_or("unknown", |(_, name)| name)
    }

    /// The type with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES.into_iter().find(|(_, known)| *known == name).map(|(kind, _)| kind)
    }
}

/// The value of a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The value's type.
    pub kind: Kind,
    /// The encoded value. A string is stored as it is.
    pub bytes: Bytes,
    /// The expiry time, if any.
    pub expires: Option<WallMs>,
}

impl Value {
    /// A string that does not expire.
    pub fn string(bytes: impl Into<Bytes>) -> Self {
        Self { kind: Kind::STRING, bytes: bytes.into(), expires: None }
    }
}

/// The *name* of a register: its database, then its key.
#[must_use]
pub fn name_of(db: u8, key: &[u8]) -> Bytes {
    [&[db], key].concat().into()
}

/// The partition of a register. The key alone decides it.
#[must_use]
pub fn partition_of(name: &[u8]) -> Partition {
    Partition::of_key(name.get(1..).unwrap_or_default())
}
