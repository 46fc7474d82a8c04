//! Requests and answers, over UDP or TCP.
//!
//! An [`endpoint`] is one port. Its [`client`] side retransmits a request until a deadline, and its [`server`] side
//! executes a put at most once. A [`lease`] bounds when a request may start.

pub mod client;
pub mod endpoint;
pub mod lease;
pub mod server;
