//! Quorum keys: the records whose copies merge by their version vectors.
//!
//! [`mod@write`] applies puts and expiry, [`merge`] the records of other servers, and [`edit`] the commands on CRDTs.
//! [`range`] and [`listing`] scan the store for clients, and [`run`] for anti-entropy. [`tombstone_gc`] removes
//! deleted keys.

pub(crate) mod write;

pub(crate) mod merge;

pub(crate) mod edit;

mod range;

pub(super) mod listing;

pub(crate) mod run;

mod tombstone_gc;
