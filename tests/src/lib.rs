//! The kit for tests with real processes. It re-exports [`dkvs_testkit`], the kit for servers inside a test.

pub mod fleet;
pub mod http;
pub mod keys;
pub mod processes;
pub mod redis;
pub mod sandbox;
pub mod tls;
pub mod tools;

pub use dkvs_testkit::*;

/// The directory with the data that each release has written.
pub const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data");
