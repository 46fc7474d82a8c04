//! Runs the real server binary, each test in its own directory.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

#[path = "../common/mod.rs"]
mod common;

mod arguments;
mod check;
mod environment;
mod files;
mod health;
mod joining;
mod local_cluster;
#[cfg(target_os = "linux")]
mod machines;
mod one_server;
mod security;
mod systemd;
