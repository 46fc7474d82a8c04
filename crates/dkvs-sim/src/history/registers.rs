//! The part of the history that is about registers.

use std::collections::{BTreeMap, BTreeSet};

use dkvs::register::Ballot;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::page::PageId;

pub use super::register_name::Name;
use super::register_operation::{Operation, Time};

/// One call of a client. Times are in microseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The register.
    pub name: Name,
    /// The request and its answer. Until the call returns, the outcome is unknown. The expiry of a set is left open.
    pub operation: Operation,
    /// Whether the call has returned.
    pub has_returned: bool,
    /// The time by which the call must return.
    pub deadline: Time,
    /// The time to live of a set, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// The expiry of the value that a get has found.
    pub expires: Option<WallMs>,
    /// The error, unless it is about the register's value or version.
    pub error: Option<String>,
}

/// A server's copy of a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Held {
    /// A value, accepted under this ballot.
    Value(Ballot),
    /// A deletion, accepted under this ballot, and the time of its last change.
    Tombstone(Ballot, WallMs),
    /// The copy cannot be read.
    Damaged,
}

/// The copies of one register on the disks of all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copies {
    /// The owners.
    pub owners: Vec<ServerIndex>,
    /// The copy of each member that has one.
    pub held: BTreeMap<ServerIndex, Held>,
}

/// The registers on all disks, when the servers have had time for their background work.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// The copies of each register.
    pub registers: BTreeMap<Name, Copies>,
    /// Whether something has made the owners equal: anti-entropy, or a change that reached them all.
    pub is_repaired: bool,
    /// Tombstone GC has had its time for all deletions before this one; 0 if it is off.
    pub collected_until: WallMs,
}

/// All that happened to registers.
#[derive(Clone, Debug, Default)]
pub struct Registers {
    /// All calls, in order of time.
    pub calls: Vec<Call>,
    /// All calls of Redis clients, in order of time. They have registers of their own.
    pub redis: Vec<super::redis::Call>,
    /// The result of the stall after the faults, if the run had one.
    pub resent: Option<super::redis::Resent>,
    /// The result of the outage after the faults, if the run had one.
    pub outage_pop: Option<super::redis::OutagePop>,
    /// The writers of bundles.
    pub writers: super::writers::Writers,
    /// The clients that have outlasted the absence of their front end.
    pub failed_over: Vec<super::redis::FailedOver>,
    /// What the caching client has kept in the end, if its connection has lasted.
    pub cached: Vec<super::redis::CachedValue>,
    /// The keys of the `expired` events that it has got.
    pub expiry_events: Vec<String>,
    /// The registers that may have gone back, each from this time on, because a majority of its owners lost votes.
    pub lost: BTreeMap<Name, Time>,
    /// The registers that had no majority of sound voters when the faults had ended.
    pub stuck: BTreeSet<Name>,
    /// Whether Redis clients pop with `BLPOP`.
    pub has_blocking_pops: bool,
    /// Whether the bundle is so small that it may be full.
    pub has_small_bundle: bool,
    /// Whether the bundle is a cache, so that its keys may go before they expire.
    pub has_evicting_bundle: bool,
    /// Whether limits are so small that calls may fail without any fault.
    pub is_scarce: bool,
    /// The disks before and after the audit.
    pub censuses: Vec<Census>,
    /// The ballots that were proposed to only one owner, and the servers that have stored them.
    pub undecided: BTreeMap<Ballot, BTreeSet<ServerIndex>>,
    /// The checksums that each page had on any disk.
    pub pages: BTreeMap<PageId, BTreeSet<[u8; 4]>>,
    /// The pages that a disk lacked after a commit, although a state or another page there named them.
    pub dangling: Vec<(ServerIndex, Time, PageId)>,
}
