//! The engine of a client: it knows the ring, chooses servers, sends requests, and fails over.
//!
//! Programs use the crate `dkvs`, which is built on this one. The front ends and tools of DKVS also call the
//! [`Driver`] directly. Any release may change this crate, except for the types that `dkvs` exports again.

// What all requests share.
pub mod driver;
pub mod error;
pub mod failure_reason;
pub mod into_bytes;
pub mod key_rules;
pub mod routing;

// The kinds of requests.
pub mod admin;
pub mod attempt;
pub mod listing;
pub mod quorum_keys;
pub mod read;
pub mod register;
pub mod watch;

// For the front ends and tools only.
pub mod absence;
pub mod front_end;

pub use self::driver::Driver;
pub use self::driver::config::ClientConfig;
pub use self::error::Error;
pub use self::register::RegisterDriver;
