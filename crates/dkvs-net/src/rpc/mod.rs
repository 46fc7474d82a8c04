//! Requests and their answers, over UDP or TCP.
//!
//! An [`endpoint`] is one port. Its [`client`] side retransmits a request until a deadline, and its [`server`] side
//! executes a put at most once. A [`lease`] says until when a request may begin.

pub mod client;
pub mod endpoint;
pub mod lease;
pub mod server;
