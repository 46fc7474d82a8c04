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
