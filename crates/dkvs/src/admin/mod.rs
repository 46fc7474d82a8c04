//! What operators ask of a cluster: membership changes ([`cluster`]), [`health`] checks, and a look at one server
//! ([`inspect`]). These requests go to named servers, not to the owners of a key.

pub mod activity;
pub mod cluster;
pub mod datacenters;
pub(crate) mod health;
pub(crate) mod inspect;
pub mod machines;
pub(crate) mod request;
