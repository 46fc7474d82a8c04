//! Quorum keys, which are Dynamo's: a request waits for R or W of the key's N owners.
//!
//! Read [`put`] and [`get`] first. [`merging`] has the counters, sets and hashes whose concurrent changes merge.

pub(crate) mod get;
pub(crate) mod merging;
pub(crate) mod put;
