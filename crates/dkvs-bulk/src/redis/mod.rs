//! Moves keys from and to a running Redis.
//!
//! ```text
//!   SCAN ────────────┬─> measure ─┬─> read ──> destination ──> the cluster ──> rebuild ──> Redis
//!   listener: names ─┘   type,    └─> check ──> a verdict
//!   of changed keys      length
//! ```
//!
//! `SCAN` does not block Redis. It may return a key twice, but misses none that exists throughout. Each stage pipelines
//! its commands for one page of keys, and no stage reads a value before it knows that the value is short enough. In
//! this module, a value's *length* is its size in bytes, not its number of elements.
//!
//! The source is often nearly full. So no pipeline requests more bytes than the `budget` allows, and a longer key is
//! read in `pieces`.

// The operations.
mod check;
mod export;
mod follow;
mod import;

// Their parts.
mod caveats;
mod destination;
mod left_out;
mod limits;
mod listener;
mod rebuild;
mod routes;
mod single_keys;

// What is known of a Redis.
mod sources;
mod topology;
mod types;

// The reads from one server.
mod budget;
mod info;
mod measure;
mod outcome;
mod pieces;
mod read;
mod source;
mod stream;

// The protocol.
mod connection;
mod from_reply;
mod peer;
mod replies;
mod socket;
mod url;

pub use self::check::check_redis;
pub use self::connection::RedisServer;
pub use self::export::export_redis;
pub use self::follow::import_redis;
pub use self::import::ImportOptions;
pub use self::socket::TlsFiles;
pub use self::url::RedisUrl;
