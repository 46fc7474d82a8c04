//! A DKVS server: it coordinates requests for all keys, and keeps its copies equal to those of the other servers.
//!
//! ```text
//!   server ──> gate ──> requests ──┐
//!      │                           ├──> owners ──┬──> peers           the other servers
//!      └──────> upkeep ────────────┘             └──> dkvs_replica    this server's copies
//! ```
//! - [`server`] starts, runs and stops one server on one thread. `hosted` gives it a thread of its own.
//! - `dispatcher`: every request enters here, and is checked once. `present` has the gate of the moment. `status` answers
//!   questions about the server itself.
//! - `health`: computes the one state that `status`, probes, metrics and the log show.
//! - `requests`: puts and gets, for which a client waits.
//! - `background`: background work. It keeps copies equal, repairs damage and removes old deletions.
//! - `owners`: any server's copy of a key, this one's included.
//! - `peers`: how to ask another server, and whether it answers.
//! - `metrics`: numbers for monitoring, which other threads read.
//!
//! Arrows point to the code that is used, and none points back. The decisions are pure state machines in
//! `dkvs_core`. The code here carries out their steps and reports the results.
//!
//! This crate knows neither sockets nor the files of the store. Both come in as type parameters, so the same
//! code runs in a simulation.

pub mod config;

pub mod server;

mod hosted;

mod dispatch;

mod coordinator;

mod hinted_handoff;

mod anti_entropy;

mod membership;

mod tombstone_gc;

mod corruption_repair;

mod rollback_detection;

mod clock_witness;

mod owners;

mod peers;

mod exclusion;

mod health;

mod status;

mod metrics;

pub use config::ServerConfig;
pub use dkvs_replica::membership::view_in;
pub use dkvs_replica::{ReplicaError, SiblingLimits, WallClock};
pub use hosted::{HostError, Hosted};
pub use metrics::Metrics;
pub use server::Server;
