//! Requests between servers about registers: the phases of Paxos, and the background work around them. The vote counter
//! ([`VoteCount`]) lets other servers detect a disk that was rolled back.

use bytes::Bytes;
use dkvs_core::membership::view::DiskId;
use dkvs_core::merkle::EntryHash;
use dkvs_core::register::{Ballot, Round};
use dkvs_core::ring::position::Partition;
use serde::{Deserialize, Serialize};

use crate::message::Refusal;
use crate::message::pages::{Delta, ReadPages};
use crate::message::repair::Compare;
use crate::twins::twins;
use crate::wire::{self, Key};

/// A request of one server to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterAsk {
    /// Phases of Paxos, for several registers.
    Votes {
        /// The sender's vote counter.
        count: VoteCount,
        /// The questions.
        #[serde(with = "wire::list")]
        votes: Vec<Vote>,
    },
    /// A request of anti-entropy, on the Merkle tree of the registers.
    Compare(Compare),
    /// Rollback detection: store the sender's vote counter.
    Count(VoteCount),
    /// Rollback detection: return the highest vote counter known for this disk. Servers on any ring answer it.
    CountOf(DiskId),
    /// Membership change: adopt the promise and the floor of a server of the old layout.
    Inherit {
        /// That server's highest promise.
        promise: Round,
        /// That server's *floor*: the latest time of any key that tombstone GC has removed there. Versions of new keys
        /// begin above it.
        floor: u64,
    },
    /// Tombstone GC: remove any copies of these registers, which the receiver does not own.
    Erase(#[serde(with = "wire::keys")] Vec<Bytes>),
    /// Tombstone GC: remove these tombstones, if they are unchanged.
    Forget(#[serde(with = "wire::list")] Vec<Tombstone>),
    /// Fetch pages for a *pull*, in which an owner copies a tree that it lacks.
    Pages(Box<ReadPages>),
    /// Ask which states of the sender's sorted run the receiver lacks, before a `Copy`.
    Holds {
        /// The storage key before the run.
        #[serde(with = "wire::bytes")]
        after: Bytes,
        /// The last partition of the run.
        until: Partition,
        /// The digest of each state's name and ballot.
        #[serde(with = "wire::list")]
        digests: Vec<EntryHash>,
    },
    /// Store these decided states, which are in storage order. The answer has a vote on each.
    Copy(#[serde(with = "wire::list")] Vec<CopiedState>),
    /// Like `Votes`, for a sorted run. It is background work, and may have any number of questions.
    VoteRun {
        /// The sender's vote counter.
        count: VoteCount,
        /// The questions.
        #[serde(with = "wire::list")]
        votes: Vec<Vote>,
        /// Whether the run removes values or tombstones. Such work has to keep up with the clients.
        removes: bool,
    },
}

/// How many commits with votes a disk has synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteCount {
    /// The disk.
    pub disk: DiskId,
    /// The number of commits.
    pub count: u64,
}

/// A tombstone that all owners hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// The register.
    #[serde(with = "wire::bytes")]
    pub name: Bytes,
    /// The tombstone's ballot.
    pub ballot: Ballot,
}

/// A state that a majority has accepted under one ballot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedState {
    /// The register.
    #[serde(with = "wire::bytes")]
    pub name: Bytes,
    /// The state, in the format of [`crate::register`].
    #[serde(with = "wire::bytes")]
    pub state: Bytes,
}

/// A question to an acceptor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The register.
    #[serde(with = "wire::bytes")]
    pub name: Bytes,
    /// The question.
    pub phase: Phase,
}

/// A phase of Paxos.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Phase {
    /// Refuse older rounds from now on, and return the state.
    Prepare {
        /// The round.
        round: Round,
        /// The ballot of the proposer's own state. Only a newer state needs to be sent.
        known: Option<Ballot>,
    },
    /// Store a state.
    #[serde(skip)]
    Accept {
        /// The state, in the format of [`crate::register`].
        state: Bytes,
        /// Set if the state may use the reserved space of a full disk.
        purpose: Option<Purpose>,
        /// The new pages of a descriptor.
        delta: Option<Box<Delta>>,
    },
}

twins! {
    Phase,
    reads {
        1 Key(state), _ => Self::Accept { state, purpose: None, delta: None },
        2 (purpose, Key(state)), _ => Self::Accept { state, purpose: Some(purpose), delta: None },
        3 (purpose, Key(state), delta), _ => Self::Accept { state, purpose, delta: Some(delta) },
    }
    writes {
        Self::Accept { state, purpose: None, delta: None } => (1_u32, Key(state.clone())),
        Self::Accept { state, purpose: Some(purpose), delta: None } => (2_u32, purpose, Key(state.clone())),
        Self::Accept { state, purpose, delta: Some(delta) } => (3_u32, purpose, Key(state.clone()), delta),
    }
}

/// Why a state is proposed, if not for a client's new value. It decides whether a nearly full disk accepts the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// The state removes elements, or repairs the register. Owners accept it as long as they accept repairs.
    Background,
    /// A read has found the state undecided or expired. Owners accept it as long as they can store anything.
    Read,
    /// A queue's worker takes, moves or ends a job ([`Effect::Job`](super::Effect::Job)).
    Job,
    /// The state adds a lock or a heartbeat, which expires ([`Effect::Lock`](super::Effect::Lock)).
    Lock,
}

/// An acceptor's answer. A vote is synced before it is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Voted {
    /// The round is promised.
    Promised {
        /// The ballot of the acceptor's state; `None` if it has no state.
        ballot: Option<Ballot>,
        /// The state, if it is newer than the proposer's; otherwise empty.
        #[serde(with = "wire::bytes")]
        state: Bytes,
        /// The acceptor's *floor*: the latest time of any key that tombstone GC has removed there.
        floor: u64,
    },
    /// The state is stored.
    Accepted,
    /// The acceptor has promised this round. If that is the proposer's own round, the key has seen a later proposal.
    TooLate(Round),
    /// The acceptor does not vote. After `Overloaded` it may be asked again.
    Refused(Refusal),
    /// The acceptor lacks pages of the proposed tree, and is pulling them. It may be asked again.
    Behind,
}
