//! The keys of the cluster.

pub(crate) mod atomic;
pub(crate) mod backpressure;
pub(crate) mod blocked;
pub(crate) mod databases;
pub(crate) mod pops;
pub(crate) mod quorum;
pub(crate) mod stream_reads;
