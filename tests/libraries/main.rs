//! The tests of the lower crates, through their public interfaces. Each module is named after its crate.
//!
//! They have a package of their own, because Cargo would optimize them together with their crates. And in one program,
//! the tests that wait for sockets and disks run beside those that compute.

mod client;
mod commands;
mod core;
#[path = "../../fuzz/checks/mod.rs"]
mod fuzz;
mod metrics;
mod net;
mod proto;
mod resp;
mod storage;
