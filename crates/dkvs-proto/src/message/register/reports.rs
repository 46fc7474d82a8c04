//! The reports that a server gives operators about its registers.

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::{Ballot, Kind, Round};
use serde::{Deserialize, Serialize};

use crate::page::Descriptor;
use crate::wire;

/// Whether a server is an acceptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Voting {
    /// The server votes.
    Yes,
    /// The server has just started, and is asking the others whether its disk has all its votes.
    Checking,
    /// The server does not vote, because its disk has lost votes.
    No,
}

impl Voting {
    /// The name in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::Checking => "checking",
            Self::No => "no",
        }
    }
}

/// The registers of one server. The counts of commands cover those that it has proposed since its start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistersReport {
    /// Whether the server is an acceptor.
    pub voting: Voting,
    /// States with a value.
    pub registers: u64,
    /// States without a value.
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
    /// Paxos rounds that ended because an acceptor refused them.
    pub refused_rounds: u64,
    /// Always `None`. It keeps the position of the next field.
    pub reserved: Option<()>,
    /// The commands that the server's Redis front end has refused: see [`RefusedCommand::command_and_reason`].
    #[serde(with = "wire::list")]
    pub refused_commands: Vec<RefusedCommand>,
}

/// One server's registers by database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterCounts {
    /// The partitions that are counted: all 65,536, except during the scan after a crash.
    pub partitions: u32,
    /// The number of states with a value, expired or not, indexed by database. For a bundle it is the number of keys in
    /// this server's copy. The list may end before bundles that the server lacks.
    #[serde(with = "wire::list")]
    pub databases: Vec<u64>,
}

impl RegisterCounts {
    /// The keys that are stored under this number.
    #[must_use]
    pub fn of(&self, db: u8) -> u64 {
        self.databases.get(usize::from(db)).copied().unwrap_or(0)
    }
}

/// A Redis command that was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedCommand {
    /// The command's name, possibly followed by a slash and the reason.
    #[serde(with = "wire::text")]
    pub name: String,
    /// How often the command was refused.
    pub count: u64,
}

/// One acceptor's state for a register, without the value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegisterReport {
    /// Whether the server is an acceptor.
    pub voting: Voting,
    /// The round that the server has promised for all registers with these owners.
    pub promise: Round,
    /// Whether the server's state was lost to corruption, and awaits the next proposal.
    pub is_damaged: bool,
    /// The state that the server has accepted.
    pub state: Option<StateReport>,
}

/// An accepted state, without the value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateReport {
    /// The ballot under which the state was accepted.
    pub ballot: Ballot,
    /// The version of the value, or of its deletion.
    pub version: u64,
    /// The type of the value; `None` for a tombstone.
    pub kind: Option<Kind>,
    /// Bytes of the value.
    pub len: u64,
    /// When the value expires.
    pub expires: Option<WallMs>,
    /// The number of changes that the state lists, to answer retries.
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
                kind: head.kind.map(Kind::shown),
                len: state.value.map_or(0, |value| Descriptor::flat_len_of(&value) as u64),
                expires: head.expires,
                changes: u32::try_from(state.changes.len()).unwrap_or(u32::MAX),
            }
        });
        Self { voting, promise, is_damaged, state }
    }
}
