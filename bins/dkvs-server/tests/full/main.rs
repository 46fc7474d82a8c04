//! The second tier: tests of the real server binary that need root, and of its build script.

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
