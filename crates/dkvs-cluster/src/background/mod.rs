//! The tasks that repair copies and free space while no client waits. They are restarted whenever the ring changes.
//!
//! | module | job |
//! |---|---|
//! | [`hinted_handoff`] | delivers the writes that an owner missed |
//! | [`anti_entropy`] | finds and repairs all other differences with Merkle trees |
//! | [`corruption_repair`] | restores corrupt records from the other owners |
//! | [`tombstone_gc`] | removes a tombstone once no older value can return |
//! | [`eviction`] | keeps caches within their budget |

pub(crate) mod hinted_handoff;

pub(crate) mod anti_entropy;

pub(crate) mod corruption_repair;

pub(crate) mod tombstone_gc;

pub(crate) mod eviction;
