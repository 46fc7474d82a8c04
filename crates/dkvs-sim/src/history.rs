//! The requests and answers of clients, and the records on disks: everything that a checker may use.
//!
//! A checker never looks into a running server. It sees operations with the times of their call and return,
//! and the version vectors inside the contexts. So it knows exactly which writes a context covers. It also
//! sees the records on all disks after the faults.

pub mod bank;
pub mod merging;
pub mod redis;
mod register_name;
pub mod register_operation;
pub mod registers;
pub mod stream;
pub mod watches;
pub mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::{OpId, Record};
use dkvs_core::causal::version::{Dot, VersionVector};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Level;
use dkvs_replica::Target;

use self::merging::Merging;
use self::registers::Registers;
use self::watches::Watches;

/// Pause after the faults. It starts when the last operation from the time of the faults has ended, and after
/// it every operation must succeed. Clients pass over silent servers for 5 s; no other effect lasts longer.
pub const SETTLE: Duration = Duration::from_secs(5);

/// Simulated time since the run began, in microseconds.
pub type Micros = u64;

/// The number of a value. Each put of a run writes another value, and the history keeps only its number.
pub type ValueId = u64;

/// One operation of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The position in the history.
    pub id: usize,
    /// The client. After an unknown outcome it gets a new number, because the old operation may still take
    /// effect.
    pub client: u32,
    /// The key.
    pub key: String,
    /// The number of owners, N.
    pub n: usize,
    /// The number of owners that must answer: R of a get, W of a write.
    pub quorum: usize,
    /// With datacenters: the quorums of its scope. `n` and `quorum` then count in all datacenters together.
    pub counts: Vec<Count>,
    /// Whether other servers may stand in for owners.
    pub sloppy: bool,
    /// The time of the call.
    pub called: Micros,
    /// The time of the return; `None` if the operation was still open at the end of the run.
    pub returned: Option<Micros>,
    /// The time by which the operation must return.
    pub deadline: Micros,
    /// The request.
    pub action: Action,
    /// The answer.
    pub outcome: Outcome,
}

/// A quorum among some of a key's owners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    /// Their datacenter; `None` for all owners.
    pub datacenter: Option<usize>,
    /// Their number.
    pub n: usize,
    /// How many must answer.
    pub quorum: usize,
}

impl Operation {
    /// Whether some owner is in the quorums of both operations.
    #[must_use]
    pub fn meets(&self, other: &Self) -> bool {
        let meets = |one: &Count, other: &Count| {
            one.datacenter == other.datacenter && one.quorum + other.quorum > one.n
        };
        let in_a_count = || self.counts.iter().any(|one| other.counts.iter().any(|other| meets(one, other)));
        self.n == other.n && (self.quorum + other.quorum > self.n || in_a_count())
    }
}

/// The request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A put or delete.
    Write {
        /// The value; `None` for a deletion.
        value: Option<ValueId>,
        /// The number of the write, unique in the run. Deletions have one too.
        write: ValueId,
        /// The context of the request; `None` for a blind write.
        context: Option<VersionVector>,
        /// The time to live, in milliseconds; `None` for a value that does not expire.
        ttl_ms: Option<u64>,
    },
    /// A get of all siblings.
    Read,
}

/// The answer as the client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Still under way.
    Pending,
    /// The write is acknowledged.
    Written {
        /// The context returned.
        context: VersionVector,
    },
    /// The read succeeded.
    Read {
        /// All siblings: values, or `None` for deletions. Empty if there were none.
        values: Vec<Option<ValueId>>,
        /// The context returned. Empty if the key had no record.
        context: VersionVector,
    },
    /// A [`RecordedPage`] was answered, and does not have this item.
    NotShown,
    /// The operation certainly had no effect.
    Failed,
    /// The write may take effect now, later or never.
    Unknown,
    /// The read got no answer.
    Unavailable,
}

/// A page of a range. Each item that it could have is a get among the operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedPage {
    /// The gets of the items up to its end, in the direction of the range.
    pub passed: Vec<usize>,
    /// The names of its items, as they came.
    pub shown: Vec<String>,
    /// The most items that it may have.
    pub limit: usize,
    /// Whether it has a cursor.
    pub goes_on: bool,
}

/// The servers that count for an answer, as the answer names them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// Owners that carried out the request.
    pub owners: Vec<ServerIndex>,
    /// Stand-ins, each with the owner that it stood in for.
    pub stand_ins: Vec<(ServerIndex, ServerIndex)>,
}

/// A record of a client's key that a server wrote to its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The time.
    pub at: Micros,
    /// The server that the hint is for; `None` for the server's own record.
    pub hint_for: Option<Target>,
    /// The events that the record covers.
    pub vv: VersionVector,
}

/// A record without values that a server removed from its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reaped {
    /// The server.
    pub server: ServerIndex,
    /// The time.
    pub at: Micros,
    /// The key.
    pub key: String,
    /// The removed record.
    pub record: Record,
}

/// Damage of a disk. It decides which records may be lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Damage {
    /// A server's disk was emptied.
    Wiped {
        /// The server.
        server: ServerIndex,
        /// The time.
        at: Micros,
    },
    /// An earlier state of a server's disk was put back.
    Restored {
        /// The server.
        server: ServerIndex,
        /// The time.
        at: Micros,
        /// The time of the earlier state.
        back_to: Micros,
        /// The largest N whose gets must be right all the same. It is the cluster's if the server has to notice the
        /// rollback, because anti-entropy repairs no extra copies. Otherwise it is 0.
        guarded_n_max: usize,
    },
    /// A power cut lost acknowledged writes, because the durability level lets a server flush them later.
    Unflushed {
        /// The server.
        server: ServerIndex,
        /// The time.
        at: Micros,
    },
    /// Bits of one stored record flipped.
    Flipped {
        /// The server.
        server: ServerIndex,
        /// The time.
        at: Micros,
        /// The key of the record.
        key: String,
    },
}

/// An initial value, which a server gets at each of its starts. It is older than any put, and its dot is the
/// same on every server that gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Given {
    /// The server.
    pub server: ServerIndex,
    /// The key.
    pub key: String,
    /// The value's number. No write has the same.
    pub value: ValueId,
    /// The dot of the value.
    pub dot: Dot,
}

/// The state of a server's wall clock from some time on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockState {
    /// The start of this state.
    pub from: Micros,
    /// The error of the clock, in milliseconds.
    pub skew_ms: i64,
    /// If the clock stands still: the simulated time at which it stopped, in milliseconds.
    pub stands_at_ms: Option<i64>,
}

/// The fill levels of maps, queues and buffers during one life of a server or client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Life {
    /// The name of the server or client.
    pub who: String,
    /// The gauges at the end of this life, or at the end of the run.
    pub levels: Vec<Level>,
}

/// The records on one server's disk.
pub type DiskCensus = BTreeMap<String, Record>;

/// A run, as checkers see it.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// All operations, in the order of their calls.
    pub operations: Vec<Operation>,
    /// The pages of ranges that were answered.
    pub pages: Vec<RecordedPage>,
    /// Empty unless the keys merge.
    pub merging: Merging,
    /// All that happened to registers.
    pub registers: Registers,
    /// All that has waited for keys.
    pub watches: Watches,
    /// The initial values.
    pub given: Vec<Given>,
    /// Whether the run had a byzantine peer. Its keys are not in any operation, and nothing is promised for them.
    pub has_byzantine_peer: bool,
    /// Reads that clients and front ends have answered from their caches.
    pub cache_hits: u64,
    /// Whether servers came and went. Then the owners are those at the end.
    pub servers_change: bool,
    /// The datacenter of each server. Empty without datacenters.
    pub datacenters: Vec<usize>,
    /// Whether the only faults were cuts between datacenters.
    pub has_only_cuts: bool,
    /// Whether servers acknowledge only flushed writes.
    pub is_flushed: bool,
    /// The client operations behind each dot, from all records that were ever on a disk or in a message.
    pub dots: BTreeMap<String, BTreeMap<Dot, BTreeSet<OpId>>>,
    /// The expiries seen with each event, on any disk.
    pub expiries: BTreeMap<String, BTreeMap<Dot, BTreeSet<Option<WallMs>>>>,
    /// The states of the servers' wall clocks, in order of time. At first all clocks are right.
    pub clocks: BTreeMap<ServerIndex, Vec<ClockState>>,
    /// Disks keep the bytes of an expired value for this time, by the wall clock of their server.
    pub bytes_kept_ms: u64,
    /// The server behind each incarnation, from all records that were ever on a disk.
    pub coordinators: BTreeMap<u64, ServerIndex>,
    /// The servers that counted for each successful operation, by the operation's id.
    pub counted: BTreeMap<usize, Counted>,
    /// The records that servers wrote to their disks, by server and key, in order of time.
    pub stored: BTreeMap<(ServerIndex, String), Vec<Stored>>,
    /// The records that servers removed from their disks, in order of time.
    pub reaped: Vec<Reaped>,
    /// The server behind each target of a hint.
    pub targets: BTreeMap<Target, ServerIndex>,
    /// The number of the write behind each client operation.
    pub ops: BTreeMap<OpId, ValueId>,
    /// All damage of disks, in order of time.
    ///
    /// The world damages the disk of one server only, until `repaired` has a later time. In a run with
    /// damage, every write needs at least two acknowledgements. So an acknowledged record is never damaged on
    /// more than W - 1 of its owners. Between a damage and the next repair, a read with R < N may miss writes
    /// that the damaged server had acknowledged, because R + W > N counts lost copies. After the repair,
    /// every acknowledged write must be there.
    pub damage: Vec<Damage>,
    /// Times at which every key had been read with R = N, by reads that all began after the damage before. In
    /// order of time.
    pub repaired: Vec<Micros>,
    /// The end of the last fault.
    pub healed: Option<Micros>,
    /// All finished lives of servers and clients, in the order of their ends.
    pub lives: Vec<Life>,
    /// Times in which a server may have failed to write its hints, each followed by the end of the server.
    /// Such a time starts when the disk began to hinder the server, or else at an unplanned end.
    pub ends: Vec<(ServerIndex, Micros, Micros)>,
    /// Times in which a server's disk was too full even for hints.
    pub full_disks: Vec<(ServerIndex, Micros, Micros)>,
    /// Whether servers have so little capacity for background work that they may try only once to write a hint.
    pub background_is_scarce: bool,
    /// The disks of all servers before every key was read with R = N. By then the faults had ended, clients
    /// had finished, and no more hints were delivered.
    pub quiet_disks: BTreeMap<ServerIndex, DiskCensus>,
    /// The time of `quiet_disks`.
    pub quiet_at: Micros,
    /// Records in `quiet_disks` that were corrupt and not yet repaired, by server and key.
    pub quiet_damaged: BTreeSet<(ServerIndex, String)>,
    /// Whether the budget for hints is so small that some are never written. Then only anti-entropy brings
    /// missed writes to their owners.
    pub hints_are_scarce: bool,
    /// The disks of all servers at the end, after every key was read with R = N.
    pub disks: BTreeMap<ServerIndex, DiskCensus>,
    /// Records that were corrupt on their disk at the end, by server and key. The server may have them in
    /// memory.
    pub damaged: BTreeSet<(ServerIndex, String)>,
    /// The owners of each key in order of preference, for each n used.
    pub owners: BTreeMap<(String, usize), Vec<ServerIndex>>,
}

impl History {
    /// Whether a disk has lost records by this time, without its server knowing which.
    #[must_use]
    pub fn has_silent_loss(&self, by: Micros) -> bool {
        self.damage.iter().any(|damage| match damage {
            Damage::Wiped { at, .. } | Damage::Restored { at, .. } | Damage::Unflushed { at, .. } => {
                *at <= by
            }
            Damage::Flipped { .. } => false,
        })
    }
}

/// A broken claim. The text names the operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the invariant, which is also the name of its file.
    pub invariant: &'static str,
    /// The observation and the expected result.
    pub what: String,
}
