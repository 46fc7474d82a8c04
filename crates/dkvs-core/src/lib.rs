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

pub mod limits;
pub mod position;
pub mod servers;
pub mod text;
pub mod utc;

pub mod ring;

pub mod view;

pub mod vote;

pub mod placement;

pub mod version;

pub mod record;

pub mod entry;

pub mod hlc;

pub mod quorum;

pub mod slots;

pub mod write;

pub mod read;

pub mod route;

pub mod liveness;

pub mod forgetting;

pub mod hash_tree;
