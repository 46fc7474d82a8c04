//! Reads without a coordinator (DeCandia et al. 2007, §6.4).
//!
//! Concurrent reads form batches automatically ([`coalesce`]). [`direct`] sends a batch to its owners, and [`hedging`]
//! asks one more owner if an answer is late. [`quorum`] has the rules for quorum keys, and `register/read.rs` those for
//! registers. Ranges and listings ask their owners through [`scan`].
//!
//! A client may have a [`cache`], which these reads consult and fill. Only front ends enable one.

pub mod batching;
pub mod cache;
pub mod coalesce;
pub mod direct;
pub mod hedge_budget;
pub mod hedging;
pub mod options;
pub mod order;
pub mod quorum;
pub mod scan;
