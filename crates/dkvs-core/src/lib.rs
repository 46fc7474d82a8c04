//! The data types and algorithms of DKVS, as pure code.
//!
//! Much of Dynamo (DeCandia et al. 2007) needs no I/O: placing a key, merging versions, counting a quorum. No function
//! here blocks, reads a clock, opens a file or draws a random number. Time and randomness are arguments, so the same
//! input gives the same output in a server, a test and the simulator.
//!
//! ```text
//!   key ──SHA-1──> Position ──top 16 bits──> Partition ──Ring──> preference list (owners, fallbacks)
//!   put ──Record::event──> Record ──Record::merge──> Record           (stored by each owner)
//!   records ──EntryHash──> Leaves ──Node──> where two replicas differ (Merkle tree)
//! ```
//! State machines drive the protocols. They send nothing: the caller reports events, and they return the next action.
//!
//! ```text
//!   operation ──Route──> the server that coordinates it
//!   preference list ──Slots──> the owners and their stand-ins
//!   put ──Write──> replicate, answer, hinted handoff
//!   get ──Read──> fetch, read repair, answer
//!   RPC outcomes ──FailureDetector──> up, suspect, down
//!   tombstones ──Watches──> which are safe to remove
//!   commands ──Proposal──> the next state of a register
//!   votes ──Proposer──> prepare, apply, accept, answer
//! ```
//!
//! Read in this order: [`ring`], [`causal`], [`quorum`], [`membership`], [`merkle`], [`tombstone_gc`], [`item`],
//! [`merging`], [`register`]. The helpers are [`eviction`], [`key_queue`], [`limits`], [`text`] and [`utc`]. The wire
//! and disk formats are in `dkvs-proto`.

pub mod ring;

pub mod causal;

pub mod item;

pub mod keyspace;
pub mod merging;
pub mod numbering;

pub mod durability;
pub mod eviction;

pub mod quorum;

pub mod membership;

pub mod merkle;

pub mod register;

pub mod tombstone_gc;

pub mod key_queue;
pub mod limits;
pub mod text;
pub mod utc;
