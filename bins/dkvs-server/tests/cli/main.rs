//! Runs the real server binary, each test in its own directory.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod support;

mod arguments;
mod check;
#[cfg(target_os = "linux")]
mod descriptors;
mod early_signals;
mod environment;
mod files;
mod health;
mod joining;
#[cfg(target_os = "linux")]
mod load_balancer;
mod local_cluster;
mod log;
#[cfg(target_os = "linux")]
mod machines;
mod one_server;
mod security;
mod systemd;
