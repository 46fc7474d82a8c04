//! The work that a client waits for. [`crate::dispatch`] has checked each request before it arrives here.
//!
//! | module | job |
//! |---|---|
//! | [`coordinator`] | quorum keys: puts, gets with read repair, and edits of keys that merge |
//! | [`register`] | linearizable keys: proposer and acceptor of CASPaxos, and their own sweeps |
//! | [`watch`] | parks a request until a key of either kind changes |
//! | [`key`] | checks keys, items and ranges |
//! | [`client_reply`] | answers a client, and counts the outcome |

pub(crate) mod coordinator;

pub(crate) mod register;

pub(crate) mod watch;

pub(crate) mod key;

pub(crate) mod client_reply;
