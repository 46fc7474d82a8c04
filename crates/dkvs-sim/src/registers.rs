//! Registers in a run: their clients, the limits of what they survive, and their audit.
//!
//! Registers have workers of their own, which share each machine's client with the workers of quorum keys. The hot
//! registers have the names of quorum keys, so the faults of a key's owners hit both.

pub(crate) mod workload;

mod client;

pub(crate) mod losses;

pub(crate) mod audit;
