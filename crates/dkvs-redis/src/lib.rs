//! The Redis front end of DKVS: lets Redis clients read and write the keys of a cluster.
//!
//! ```text
//!   listener ──> connection ──> commands ─┬─> keyspace::quorum ───> quorum keys   database 100
//!                    │                    ├─> keyspace::atomic ─┬─> registers     databases 101 to 116
//!                 session                 │       │             └─> bundles       databases 0 to 31
//!                                         │       └─ dkvs-transaction: scripts, MULTI
//!                                         └─> pubsub ──> peers ───> other front ends
//! ```
//! Commands behave as in Redis 7.2, as far as a leaderless store allows. Concurrent writes of a quorum key leave
//! *siblings*, of which Redis clients see the latest. Commands that need agreement, such as `SETNX` and `LPOP`, run
//! only on bundles and registers. `INCR`, `HSET` and others whose changes merge also run
//! on the quorum keys that match `redis_merge_keys`. `docs/reference/redis-commands.md` lists all commands, and
//! `redis-behavior.md` beside it how they differ from Redis.
//!
//! The front end is an ordinary client of the cluster. It holds no data and knows nothing of storage, so it can stop at
//! any time. In a cluster with a key, each client must authenticate, and may run only the commands of its role.

// Each layer uses only those below it.

// Connections, and what arrives from outside.
mod connection;
mod listener;
mod peer_requests;
pub mod testing;

// Scripts, which call commands.
mod scripts;

// The table of commands, above their handlers.
mod commands;

// What one client has chosen, and may do.
mod session;

// What all clients share.
mod front_end;

// Its parts.
mod clients;
mod command_stats;
mod invalidations;
mod keyspace;
mod monitors;
mod peers;
mod pubsub;
mod request_budget;
mod requests;
mod script_cache;
mod slow_log;
mod tracking;

// What the process gives it.
mod address;
mod config;
mod inbox;
mod metrics;

pub use address::Address;
pub use config::Config;
pub use inbox::Inbox;
pub use listener::{serve, serve_on};
pub use metrics::Metrics;
