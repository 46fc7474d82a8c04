//! Runs commands on the keys of the cluster. [`Keyspace`](dkvs_core::keyspace::Keyspace) says how the databases
//! differ.

pub(crate) mod atomic;
pub(crate) mod blocked;
pub(crate) mod databases;
pub(crate) mod pops;
pub(crate) mod quorum;
pub(crate) mod stream_reads;
