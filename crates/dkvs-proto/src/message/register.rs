//! Messages about registers ([`dkvs_core::register`]). They need protocol 2.
//!
//! ```text
//!   client ──ReadRegisters──> a quorum of owners
//!   client ──Propose──> proposer ──Votes: Prepare, Accept──> owners
//! ```
//! A register is addressed by its [name](dkvs_core::register::name_of). Commands and replies are opaque here: the crate
//! `dkvs-commands` encodes them.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::OpId;
use dkvs_core::membership::view::{Db0, DiskId};
use dkvs_core::register::state::{Condition, Stamp};
use dkvs_core::register::{Ballot, Kind, Round};
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use super::Refusal;
use super::pages::{Delta, ReadPages};
use super::repair::Compare;
use crate::page::Descriptor;
use crate::wire;

/// A direct read of one acceptor's states.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRegisters {
    /// The ring the client knows.
    pub ring: RingId,
    /// The owner that is asked.
    pub owner: ServerIndex,
    /// The command to run on each state; empty if only ballots are wanted.
    #[serde(with = "wire::bytes")]
    pub command: Bytes,
    /// The registers.
    #[serde(with = "wire::keys")]
    pub names: Vec<Bytes>,
}

/// One acceptor's answer to a direct read of one register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The ballot of its state; `None` without one.
    pub ballot: Option<Ballot>,
    /// The state's version.
    pub version: u64,
    /// The reply to the command; empty without one.
    #[serde(with = "wire::bytes")]
    pub reply: Bytes,
}

impl Held {
    /// An upper bound on its encoded length, while rounds and steps are below 2^32.
    #[must_use]
    pub fn len_max(&self) -> usize {
        const FIXED: usize = 33;
        FIXED + self.reply.len()
    }
}

/// Orders for a proposer. Each has an outcome of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Propose {
    /// The ring the client knows.
    pub ring: RingId,
    /// The owner that is asked.
    pub owner: ServerIndex,
    /// Owners that have failed the client. The receiver does not redirect to them.
    #[serde(with = "wire::list")]
    pub passed_over: Vec<ServerIndex>,
    /// How long the proposer may take, in milliseconds.
    pub timeout_ms: u32,
    /// The orders.
    #[serde(with = "wire::list")]
    pub orders: Vec<Order>,
}

/// Something to do with one register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The register.
    #[serde(with = "wire::bytes")]
    pub name: Bytes,
    /// What to do.
    pub action: Action,
}

/// Names a message with several orders, by the earliest of them that is a first copy.
#[doc(hidden)]
#[must_use]
pub fn batch_id(orders: &[Order]) -> Option<OpId> {
    if orders.len() < 2 {
        return None;
    }
    let mut stamps = orders.iter().filter_map(|order| order.action.stamp());
    stamps.find(|stamp| !stamp.is_repeated).map(|stamp| stamp.op)
}

/// What a proposer can do with a register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Run a command that changes nothing.
    Read(#[serde(with = "wire::bytes")] Bytes),
    /// Run a command whose reply is short.
    Change {
        /// The command.
        #[serde(with = "wire::bytes")]
        command: Bytes,
        /// What must hold.
        condition: Condition,
        /// Makes it count once.
        stamp: Stamp,
    },
    /// Begin a transaction on a contended register: read the value, and hold other orders back until the change or
    /// release with this id.
    Reserve {
        /// The transaction.
        op: OpId,
        /// How long to hold them back at most, in milliseconds.
        hold_ms: u16,
    },
    /// End a transaction that changes nothing.
    Release(OpId),
    /// Have all owners accept the newest state again. Only servers ask for this.
    Settle,
    /// End a transaction: a `Change` with the condition `Unchanged`, whose expiry the client has computed. Needs
    /// protocol 3.
    Commit {
        /// The command that stores the result.
        #[serde(with = "wire::bytes")]
        command: Bytes,
        /// The version that the transaction has run on.
        version: u64,
        /// Makes it count once.
        stamp: Stamp,
        /// Whether the transaction took its time from the receiver. Otherwise a new expiry gets the grace.
        has_your_time: bool,
    },
    /// Like `Reserve`, for a client that reads pages: it gets the descriptor of a large collection. Needs protocol 9.
    ReserveStored {
        /// The transaction.
        op: OpId,
        /// As in `Reserve`.
        hold_ms: u16,
    },
    /// Like `Commit`, with what the transaction does to the disk. Needs protocol 17.
    CommitFor {
        /// As in `Commit`.
        #[serde(with = "wire::bytes")]
        command: Bytes,
        /// As in `Commit`.
        version: u64,
        /// As in `Commit`.
        stamp: Stamp,
        /// As in `Commit`.
        has_your_time: bool,
        /// Decides whether a nearly full disk takes it.
        effect: Effect,
    },
}

/// What a transaction does to the disk. A filling disk refuses the greatest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Effect {
    /// It removes more than it adds.
    Removal,
    /// It takes, moves or ends a job, which may grow by that.
    Job,
    /// It adds a few bytes for a lock or a heartbeat, which expires.
    Lock,
    /// Anything else.
    Put,
}

impl Action {
    /// The stamp, if it is a change.
    #[must_use]
    pub fn stamp(&self) -> Option<Stamp> {
        match self {
            Self::Change { stamp, .. } | Self::Commit { stamp, .. } | Self::CommitFor { stamp, .. } => {
                Some(*stamp)
            }
            Self::Read(_)
            | Self::Reserve { .. }
            | Self::ReserveStored { .. }
            | Self::Release(_)
            | Self::Settle => None,
        }
    }

    /// Notes that another copy of a change may have been proposed.
    pub fn mark_repeated(&mut self) {
        if let Self::Change { stamp, .. } | Self::Commit { stamp, .. } | Self::CommitFor { stamp, .. } = self
        {
            stamp.is_repeated = true;
        }
    }

    /// Whether it is the first copy of a change, which must be begun at most once.
    #[must_use]
    pub fn is_first_copy(&self) -> bool {
        self.stamp().is_some_and(|stamp| !stamp.is_repeated)
    }
}

/// How an order has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It is decided.
    Done {
        /// The version afterwards. After a conflict it is that of the value, or 0 without one.
        version: u64,
        /// The reply; empty after a conflict.
        #[serde(with = "wire::bytes")]
        reply: Bytes,
    },
    /// The register is reserved.
    Reserved {
        /// The version of its decided state.
        version: u64,
        /// The reply to the command that fetches the value.
        #[serde(with = "wire::bytes")]
        reply: Bytes,
        /// The proposer's time.
        now: WallMs,
    },
    /// The state was accepted again.
    Settled(Settled),
    /// Nothing was done: this owner comes first, and is up.
    Elsewhere(ServerIndex),
    /// Nothing was done: the order's lease ended while it waited.
    Late,
    /// Nothing was done.
    Refused(Refusal),
    /// Too few owners have voted.
    NoQuorum {
        /// Whether the change was proposed. It may then take effect now, later or never.
        was_proposed: bool,
        /// The owners that have voted.
        #[serde(with = "wire::list")]
        voters: Vec<ServerIndex>,
        /// The owners that have refused to vote.
        #[serde(with = "wire::list")]
        refusals: Vec<(ServerIndex, Refusal)>,
    },
    /// The proposer was interrupted. The change may take effect now, later or never.
    Interrupted,
    /// Another copy of the change may have taken effect, too long ago to tell. This one has not.
    Forgotten,
}

/// A state that was accepted again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    /// Its new ballot.
    pub ballot: Ballot,
    /// The owners that have accepted it: at least a quorum.
    #[serde(with = "wire::list")]
    pub holders: Vec<ServerIndex>,
    /// Its time, if it is a tombstone.
    pub deleted: Option<u64>,
    /// Its bytes.
    pub len: u32,
}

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
    /// A step of anti-entropy, on the Merkle tree of the registers.
    Compare(Compare),
    /// Rollback detection: store the sender's vote counter.
    Count(VoteCount),
    /// Rollback detection: return the highest vote counter heard for this disk. Servers on any ring answer it.
    CountOf(DiskId),
    /// Membership change: take over the numbers of a server of the old layout.
    Inherit {
        /// Its highest promise.
        promise: Round,
        /// Its floor.
        floor: u64,
    },
    /// Tombstone GC: remove any copies of these registers, which the receiver does not own.
    Erase(#[serde(with = "wire::keys")] Vec<Bytes>),
    /// Tombstone GC: remove these tombstones, if they are unchanged.
    Forget(#[serde(with = "wire::list")] Vec<Tombstone>),
    /// A step of a pull. Needs protocol 9.
    Pages(Box<ReadPages>),
}

/// How many commits with votes a disk has synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteCount {
    /// The disk.
    pub disk: DiskId,
    /// Its counter.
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
pub enum Phase {
    /// Refuse older rounds, and tell the state.
    Prepare {
        /// The round.
        round: Round,
        /// The ballot of the proposer's own state. Only a newer state needs to be sent.
        known: Option<Ballot>,
    },
    /// Store this state, in the format of [`crate::register`].
    Accept(#[serde(with = "wire::bytes")] Bytes),
    /// Like `Accept`, for a state that may use the reserved space of a full disk. Protocol 3.
    AcceptFor(Purpose, #[serde(with = "wire::bytes")] Bytes),
    /// Like `AcceptFor`, for a descriptor with its new pages. Protocol 9.
    AcceptPages(Option<Purpose>, #[serde(with = "wire::bytes")] Bytes, Box<Delta>),
}

/// Why a state is proposed, if not for a client's new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// It removes elements, or repairs the register. Owners take it as long as they take repairs.
    Background,
    /// A read has found it undecided or expired. Owners take it as long as they can.
    Read,
    /// See [`Effect::Job`]. Protocol 17.
    Job,
    /// See [`Effect::Lock`]. Protocol 17.
    Lock,
}

/// An acceptor's answer. It is on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Voted {
    /// The round is promised.
    Promised {
        /// The ballot of its state; `None` without one.
        ballot: Option<Ballot>,
        /// The state, if it is newer than the proposer's; otherwise empty.
        #[serde(with = "wire::bytes")]
        state: Bytes,
        /// Its floor.
        floor: u64,
    },
    /// The state is stored.
    Accepted,
    /// It has promised this round. If that is the proposer's own, the key has seen a later proposal.
    TooLate(Round),
    /// It does not vote. After `Overloaded` it may be asked again.
    Refused(Refusal),
    /// It lacks pages of the proposed tree, and pulls them. It may be asked again. Protocol 9.
    Behind,
}

/// Whether a server is an acceptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Voting {
    /// It is.
    Yes,
    /// It has started, and asks the other servers whether its disk has all its votes.
    Checking,
    /// Its disk has lost votes.
    No,
}

impl Voting {
    /// Its name in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::Checking => "checking",
            Self::No => "no",
        }
    }
}

/// The registers of one server. Its counts of commands are those since its start, as a proposer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistersReport {
    /// Whether it is an acceptor.
    pub voting: Voting,
    /// States with a value.
    pub registers: u64,
    /// States without one.
    pub tombstones: u64,
    /// Bytes of all states.
    pub bytes: u64,
    /// Commands that were decided.
    pub done: u64,
    /// Commands that had no effect.
    pub not_done: u64,
    /// Commands with an unknown outcome.
    pub unknown: u64,
    /// Decided commands whose condition did not hold.
    pub conflicts: u64,
    /// Rounds that an acceptor has ended.
    pub refused_rounds: u64,
    /// Its setting for Redis database 0. Never [`Db0::Bundle`], which older clients cannot decode.
    pub redis_db0: Option<Db0>,
    /// The commands that its front end has refused in database 0, because they need registers.
    #[serde(with = "wire::list")]
    pub refused_commands: Vec<RefusedCommand>,
}

/// One server's registers by database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterCounts {
    /// The partitions that are counted: all 65,536, except during the scan after a crash.
    pub partitions: u32,
    /// States with a value, also an expired one. Indexed by database. For a bundle it is the keys in this server's
    /// copy, and the list may end before bundles that the server lacks.
    #[serde(with = "wire::list")]
    pub databases: Vec<u64>,
}

/// A Redis command that was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedCommand {
    /// Its name.
    #[serde(with = "wire::text")]
    pub name: String,
    /// How often.
    pub count: u64,
}

/// One acceptor's part of a register, without the value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegisterReport {
    /// Whether the server is an acceptor.
    pub voting: Voting,
    /// The round that it has promised for the register's group.
    pub promise: Round,
    /// Whether its state was lost to corruption, and awaits the next proposal.
    pub is_damaged: bool,
    /// The state that it has accepted.
    pub state: Option<StateReport>,
}

/// An accepted state, without the value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateReport {
    /// The proposal.
    pub ballot: Ballot,
    /// The version of the value, or of its deletion.
    pub version: u64,
    /// The type of the value; `None` for a tombstone.
    pub kind: Option<Kind>,
    /// Bytes of the value.
    pub len: u64,
    /// When the value expires.
    pub expires: Option<WallMs>,
    /// The changes that are listed for repeated commands.
    pub changes: u32,
}

impl RegisterReport {
    /// Describes an acceptor's state.
    #[doc(hidden)]
    #[must_use]
    pub fn new(voting: Voting, promise: Round, accepted: Option<&crate::register::Accepted>) -> Self {
        let is_damaged = accepted.is_some_and(|accepted| accepted.head().is_damaged);
        if is_damaged {
            return Self { voting, promise, is_damaged, state: None };
        }
        let state = accepted.map(|accepted| {
            let head = accepted.head();
            let state = accepted.state();
            StateReport {
                ballot: head.ballot,
                version: head.version,
                kind: head.kind,
                len: state.value.map_or(0, |value| Descriptor::flat_len_of(&value) as u64),
                expires: head.expires,
                changes: u32::try_from(state.changes.len()).unwrap_or(u32::MAX),
            }
        });
        Self { voting, promise, is_damaged, state }
    }
}
