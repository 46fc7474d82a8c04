//! Reexports.

pub use dkvs_core::keyspace::{Keyspace, Outage, RegisterName};
