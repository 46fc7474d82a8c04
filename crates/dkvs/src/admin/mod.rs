//! Requests for operators: membership changes ([`cluster`]), [`health`] checks, and the inspection of one server
//! ([`inspect`]). These requests go to named servers, not to the owners of a key.

pub mod cluster;
pub mod datacenters;
pub(crate) mod health;
pub(crate) mod inspect;
pub mod machines;
mod numbering;
