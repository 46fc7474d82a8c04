//! One server of a Dynamo-style cluster (DeCandia et al. 2007, "Dynamo: Amazon's Highly Available Key-value Store").
//!
//! A consistent-hash ring assigns each key to N servers, its *owners*. A put waits for W of them and a get for R, so
//! both survive the loss of some owners. Background tasks then make the copies converge.
//!
//! ```text
//!   server ──> dispatch ──> observation ──> background ──> requests ──> membership ──> shared ──> dkvs_replica
//! ```
//! Each folder uses only those to its right. In reading order:
//!
//! | folder        | paper      | job                                                                         |
//! |---------------|------------|-----------------------------------------------------------------------------|
//! | [`server`]    |            | starts, runs and stops a server on one thread                               |
//! | `dispatch`    |            | validates and routes every request                                          |
//! | `requests`    | §4.5       | quorum puts and gets with read repair, registers, watches                   |
//! | `background`  | §4.6, §4.7 | hinted handoff, anti-entropy, corruption repair, tombstone GC, eviction     |
//! | `membership`  | §4.9       | adds, removes and replaces servers; rollback detection                      |
//! | `observation` |            | health, status and metrics                                                  |
//! | `shared`      | §4.8.3     | local and remote copies, calls to peers, failure detector, time, deadlines  |
//!
//! Quorum and membership rules are pure code in `dkvs_core`; this crate does their I/O. The socket and the store are
//! trait objects, so the same code runs in the simulator.

pub mod config;

pub mod server;

mod dispatch;

mod requests;

mod background;

mod membership;

mod observation;

mod shared;

pub use config::{AskFrontEnd, ServerConfig, SteadyClock};
pub use dkvs_replica::membership::view_in;
pub use dkvs_replica::{ReplicaError, SiblingLimits, WallClock};
pub use observation::metrics::Metrics;
pub use server::Server;
pub use server::hosted::{HostError, Hosted};
