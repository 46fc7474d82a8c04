//! The second tier of the real server: the details and failures of the features whose stories are in `../cli`, tests
//! that need root, and those of its build script.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

#[path = "../common/mod.rs"]
mod common;

mod check;
mod commit;
#[cfg(target_os = "linux")]
mod descriptors;
mod early_signals;
mod health;
#[cfg(target_os = "linux")]
mod load_balancer;
mod local_cluster;
mod log;
#[cfg(target_os = "linux")]
mod machines;
mod one_server;
mod root;
mod security;
mod systemd;
