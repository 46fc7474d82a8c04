//! `import redis://…`: copies the keys of a running Redis, or checks whether they would fit.
//!
//! ```text
//!   topology ──> SCAN ──> measure ─┬─> read ──> import ──> the cluster
//!   each master           type,    └─> check ──> a verdict
//!                         length
//! ```
//!
//! `SCAN` does not block Redis. It may return a key twice, but misses none that exists throughout. Each stage pipelines
//! its commands for one page of keys, and no stage reads a value before it knows that the value is short enough. In
//! this module, a value's *length* is its size in bytes, not its number of elements.
//!
//! The source is often nearly full. So no pipeline requests more bytes than the `budget` allows, and a longer key is
//! read in `pieces`.

// The two operations.
mod check;
mod import;

// What they share: the servers to scan, and what becomes of each key.
mod caveats;
mod destination;
mod left_out;
mod resume;
mod topology;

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
pub use self::import::import_redis;
pub use self::socket::TlsFiles;
pub use self::url::RedisUrl;
