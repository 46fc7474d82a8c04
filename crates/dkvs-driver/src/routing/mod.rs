//! Decides when a request is sent and to which server, for every kind of key.
//!
//! An operation passes the congestion [`window`]. It takes a [`snapshot`] of the ring, which [`follow`] keeps current,
//! and tries the owners ([`failover`]) in the order of their [`distance`]. With datacenters, those of the client's
//! [`home`] come first. A client may wait for [`progress`] at slow servers.

mod deferred;
pub mod distance;
pub mod failover;
mod failure;
mod find_home;
pub mod follow;
pub mod home;
mod meeting;
mod probe;
pub mod progress;
mod scoped;
pub mod snapshot;
pub mod window;
