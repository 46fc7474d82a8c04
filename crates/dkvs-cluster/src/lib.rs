//! A DKVS server: it coordinates requests for all keys, and keeps its copies equal to those of the other servers.
//!
//! ```text
//!   server ──> gate ──> requests ──┐
//!      │                           ├──> owners ──┬──> peers           the other servers
//!      └──────> upkeep ────────────┘             └──> dkvs_replica    this server's copies
//! ```
//! - [`server`] starts, runs and stops one server on one thread. `hosted` gives it a thread of its own.
//! - `gate`: every request enters here, and is checked once. `present` has the gate of the moment. `status` answers
//!   questions about the server itself.
//! - `health`: computes the one state that `status`, probes, metrics and the log show.
//! - `requests`: puts and gets, for which a client waits.
//! - `upkeep`: background work. It keeps copies equal, repairs damage and removes old deletions.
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

mod metrics;

mod peers;

mod owners;

mod requests;

mod upkeep;

mod health;

mod status;

mod gate;

mod present;

mod exclusion;

pub mod server;

mod hosted;

pub use config::ServerConfig;
pub use dkvs_replica::views::view_in;
pub use dkvs_replica::{ReplicaError, SiblingLimits, WallClock};
pub use hosted::{HostError, Hosted};
pub use metrics::Metrics;
pub use server::Server;
