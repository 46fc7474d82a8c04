//! Decides when a request is sent and to which server, for every kind of key.
//!
//! An operation passes the congestion [`window`]. It takes a [`snapshot`] of the ring, which [`follow`] keeps current,
//! and tries the owners ([`failover`]) in the order of their [`distance`]. With datacenters, those of the client's
//! [`home`] come first. A client may wait for [`progress`] at slow servers.

mod deferred;
pub(crate) mod distance;
pub(crate) mod failover;
mod failure;
mod find_home;
pub(crate) mod follow;
pub(crate) mod home;
mod meeting;
mod probe;
pub(crate) mod progress;
mod scoped;
pub(crate) mod snapshot;
pub(crate) mod window;
