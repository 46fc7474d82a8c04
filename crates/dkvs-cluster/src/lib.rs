//! One server of a Dynamo-style cluster (DeCandia et al. 2007, "Dynamo: Amazon's Highly Available Key-value Store").
//!
//! A consistent-hash ring assigns each key to N servers, its *owners*. A put waits for W of them and a get for R, so
//! both survive the loss of some owners. Background tasks then make the copies converge.
//!
//! ```text
//!   server ──┬──> dispatch ──> coordinator ──┬──> owners ──┬──> peers           the other servers
//!            └──> background tasks ──────────┘             └──> dkvs_replica    this server's copies
//! ```
//! Arrows point to the code that is used. The modules, in reading order:
//!
//! | module               | paper  | job                                                             |
//! |----------------------|--------|-----------------------------------------------------------------|
//! | [`server`], `hosted` |        | starts, runs and stops a server on one thread                   |
//! | `dispatch`           |        | validates and routes every request                              |
//! | `coordinator`        | §4.5   | quorum puts and gets, read repair                               |
//! | `register`           |        | linearizable keys: proposer and acceptor of CASPaxos            |
//! | `hinted_handoff`     | §4.6   | delivers the writes that an owner missed                        |
//! | `anti_entropy`       | §4.7   | finds and repairs all other differences with Merkle trees       |
//! | `datacenters`        | §4.6   | carries each record across to another datacenter once           |
//! | `membership`         | §4.9   | adds, removes and replaces servers                              |
//! | `tombstone_gc`       |        | removes a tombstone once no older value can return              |
//! | `eviction`           |        | keeps caches within their budget                                |
//! | `corruption_repair`  |        | restores corrupt records from the other owners                  |
//! | `rollback_detection` |        | excludes a server that starts on an older copy of its disk      |
//! | `kind`               |        | what these tasks need to know of quorum keys and of registers   |
//! | `owners`, `peers`    | §4.8.3 | one interface to local and remote copies; RPC, failure detector |
//! | `health`, `status`   |        | what a server reports about itself, with `metrics`              |
//!
//! Quorum and membership rules are pure code in `dkvs_core`; this crate does their I/O. The socket and the store are
//! trait objects, so the same code runs in the simulator.

pub mod config;

pub mod server;

mod hosted;

mod dispatch;

mod coordinator;

mod register;

mod watch;

mod hinted_handoff;

mod anti_entropy;

mod datacenters;

mod membership;

mod tombstone_gc;

mod eviction;

mod corruption_repair;

mod rollback_detection;

mod cluster_clock;

mod deadline;

mod client_reply;

mod key;

mod kind;

mod owners;

mod peers;

mod exclusion;

mod health;

mod status;

mod metrics;

pub use config::{AskFrontEnd, ServerConfig, SteadyClock};
pub use dkvs_replica::membership::view_in;
pub use dkvs_replica::{ReplicaError, SiblingLimits, WallClock};
pub use hosted::{HostError, Hosted};
pub use metrics::Metrics;
pub use server::Server;
