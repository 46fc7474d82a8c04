//! Messages about registers ([`dkvs_core::register`]).
//!
//! ```text
//!   client ──ReadRegisters──> a quorum of owners
//!   client ──Propose──> proposer ──Votes: Prepare, Accept──> owners
//! ```
//! A register is addressed by its [name](dkvs_core::register::name_of). Commands and replies are opaque here: the crate
//! `dkvs-commands` encodes them.

mod reports;
mod votes;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::OpId;
use dkvs_core::register::Ballot;
use dkvs_core::register::state::{Condition, Stamp};
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

pub use self::reports::{
    RefusedCommand, RegisterCounts, RegisterReport, RegistersReport, StateReport, Voting,
};
pub use self::votes::{CopiedState, Phase, Purpose, RegisterAsk, Tombstone, Vote, VoteCount, Voted};
use super::Refusal;
use crate::twins::twins;
use crate::wire::{self, Key};

/// A *direct read*: the client reads one acceptor's states, without a proposer.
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
    /// The ballot of the acceptor's state; `None` if it has no state.
    pub ballot: Option<Ballot>,
    /// The state's version.
    pub version: u64,
    /// The reply to the command; empty if there was no command.
    #[serde(with = "wire::bytes")]
    pub reply: Bytes,
}

impl Held {
    /// An upper bound on the encoded length, as long as the ballot's round number and sequence number are below 2^32.
    #[must_use]
    pub fn len_max(&self) -> usize {
        const FIXED: usize = 33;
        FIXED + self.reply.len()
    }
}

/// A batch of *orders* for a proposer, each an action on one register. Each order has an outcome of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Propose {
    /// The ring the client knows.
    pub ring: RingId,
    /// The owner that is asked.
    pub owner: ServerIndex,
    /// Owners that the client has tried without success. The receiver does not redirect to them.
    #[serde(with = "wire::list")]
    pub passed_over: Vec<ServerIndex>,
    /// How long the proposer may take, in milliseconds.
    pub timeout_ms: u32,
    /// The orders.
    #[serde(with = "wire::list")]
    pub orders: Vec<Order>,
}

/// An action on one register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The register.
    #[serde(with = "wire::bytes")]
    pub name: Bytes,
    /// What to do.
    pub action: Action,
}

/// Identifies a message with several orders by the id of its earliest change that is not a retry. `None` for a single
/// order, or without such a change.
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
#[serde(remote = "Self")]
pub enum Action {
    /// Run a command that changes nothing.
    Read(#[serde(with = "wire::bytes")] Bytes),
    /// Run a command whose reply is short.
    Change {
        /// The command.
        #[serde(with = "wire::bytes")]
        command: Bytes,
        /// The condition under which the command runs.
        condition: Condition,
        /// Identifies the change across retries, so that it takes effect once.
        stamp: Stamp,
    },
    /// End a transaction that changes nothing.
    Release(OpId),
    /// Have all owners accept the newest state again. Only servers and their front ends ask for this.
    Settle,
    /// End a transaction: a `Change` with the condition `Unchanged`, whose expiry the client has computed.
    Commit {
        /// The command that stores the result.
        #[serde(with = "wire::bytes")]
        command: Bytes,
        /// The version that the transaction has run on.
        version: u64,
        /// Identifies the commit across retries, so that it takes effect once.
        stamp: Stamp,
        /// Whether the transaction took its time from the receiver. If not, every proposer adds a grace period to a new
        /// expiry.
        has_your_time: bool,
        /// Decides whether a nearly full disk accepts the commit. Without it, the command decides.
        #[serde(skip)]
        effect: Option<Effect>,
    },
    /// Begin a transaction on a contended register: read the value, or the descriptor of a large collection, and hold
    /// other orders back until the change or release with this id.
    ReserveStored {
        /// The transaction.
        op: OpId,
        /// How long to hold other orders back at most, in milliseconds.
        hold_ms: u16,
    },
    /// Like `ReserveStored`, for a long step. Sending it again renews the reservation. Meanwhile the proposer serves
    /// reads, and sends changes back with [`Outcome::Elsewhere`].
    ReserveLong {
        /// The transaction.
        op: OpId,
        /// How long the reservation lasts unless it is renewed, in milliseconds.
        hold_ms: u16,
    },
    /// Like `Change`, for a value from a backup, whose version a wrong clock may have put into the future. Needs
    /// protocol 20.
    ChangeAbove {
        /// The command.
        #[serde(with = "wire::bytes")]
        command: Bytes,
        /// The condition under which the command runs.
        condition: Condition,
        /// Identifies the change across retries, so that it takes effect once.
        stamp: Stamp,
        /// The version that the new one must exceed.
        above: u64,
    },
}

twins! {
    Action,
    retired 2,
    reads {
        7 (Key(command), version, stamp, has_your_time, effect), _ =>
            Self::Commit { command, version, stamp, has_your_time, effect: Some(effect) },
    }
    writes {
        Self::Commit { command, version, stamp, has_your_time, effect: Some(effect) } =>
            (7_u32, Key(command.clone()), version, stamp, has_your_time, effect),
    }
}

/// A transaction's effect on disk usage. As a disk fills, it refuses the last of these variants first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Effect {
    /// The transaction removes more than it adds.
    Removal,
    /// The transaction takes, moves or ends a job of a queue, which may add some bytes.
    Job,
    /// The transaction adds a few bytes for a lock or a heartbeat, which expires.
    Lock,
    /// Anything else.
    Put,
}

impl Action {
    /// The stamp, if the action is a change or a commit.
    #[must_use]
    pub fn stamp(&self) -> Option<Stamp> {
        match self {
            Self::Change { stamp, .. } | Self::ChangeAbove { stamp, .. } | Self::Commit { stamp, .. } => {
                Some(*stamp)
            }
            Self::Read(_)
            | Self::ReserveStored { .. }
            | Self::ReserveLong { .. }
            | Self::Release(_)
            | Self::Settle => None,
        }
    }

    /// Marks a change as a retry: another transmission of it may have been proposed.
    pub fn mark_repeated(&mut self) {
        if let Self::Change { stamp, .. } | Self::ChangeAbove { stamp, .. } | Self::Commit { stamp, .. } =
            self
        {
            stamp.is_repeated = true;
        }
    }

    /// Whether this is a change that is sent for the first time. Such a request must be begun at most once.
    #[must_use]
    pub fn is_first_copy(&self) -> bool {
        self.stamp().is_some_and(|stamp| !stamp.is_repeated)
    }
}

/// The reply of a change that is decided to have no effect, because the disks are full. No command has this reply.
pub const NO_SPACE_REPLY: &[u8] = &[0xff];

/// How an order has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The order is decided.
    Done {
        /// The version afterwards. After a conflict it is the current value's version, or 0 if there is no value.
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
    /// Nothing was done: the named owner comes earlier, and is up, so it should propose. If it is the owner that was
    /// asked, a long step holds the register. Clients of all releases then ask that owner again, and do not skip it.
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
    /// An earlier transmission of the change may have taken effect, too long ago for the state to list it. This one had
    /// no effect.
    Forgotten,
}

/// A state that was accepted again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    /// The state's new ballot.
    pub ballot: Ballot,
    /// The owners that have accepted it: at least a quorum.
    #[serde(with = "wire::list")]
    pub holders: Vec<ServerIndex>,
    /// The state's time, if it is a tombstone.
    pub deleted: Option<u64>,
    /// The state's length in bytes.
    pub len: u32,
}
