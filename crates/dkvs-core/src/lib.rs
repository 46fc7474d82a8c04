//! The values and pure functions of DKVS.
//!
//! Much of a Dynamo is arithmetic: the place of a key, the events that a version covers, the answers that
//! make a quorum. This crate has that arithmetic and nothing else. No function here waits, reads a clock,
//! opens a file or draws a random number. Time and randomness are arguments, so the same input gives the same
//! output in a server, in a test and in a simulation.
//!
//! ```text
//!   key ──SHA-1──> Position ──top 16 bits──> Partition ──Ring──> preference list (owners, fallbacks)
//!   put ──Record::event──> Record ──Record::merge──> Record           (stored by each owner)
//!   records ──EntryHash──> Leaves ──Node──> where two replicas differ
//! ```
//! State machines decide the steps of longer tasks. They send nothing themselves: they receive reports and
//! return the next step.
//!
//! ```text
//!   operation ──Route──> the server that coordinates it
//!   preference list ──Slots──> the owners, and the servers that stand in for them
//!   put ──Write──> merge, stand in, answer, hint
//!   get ──Read──> fetch, repair, answer
//!   ends of calls ──FailureDetector──> up, suspect, down
//!   tombstones ──Watches──> which may be forgotten
//! ```
//!
//! Reading order: [`position`], [`servers`], [`ring`], [`placement`], [`view`], [`vote`]; [`version`], [`record`],
//! [`hlc`]; [`quorum`], [`slots`], [`mod@write`], [`read`], [`route`]; [`liveness`], [`forgetting`]; [`hash_tree`];
//! [`limits`], [`text`], [`utc`].
//!
//! The layout of records and messages in bytes is in `dkvs-proto`.

pub mod ring;

pub mod causal;

pub mod quorum;

pub mod membership;

pub mod merkle;

pub mod tombstone_gc;

pub mod limits;
pub mod text;
pub mod utc;

// Programs name the types in the signatures of `dkvs` by these paths too.
#[doc(hidden)]
pub use self::{
    causal::{entry, hlc, record, version},
    membership::{failure_detector as liveness, paxos as vote, view},
    merkle as hash_tree,
    quorum::{read, route, slots, write},
    ring::{placement, position, servers},
    tombstone_gc as forgetting,
};
