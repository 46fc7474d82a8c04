//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

pub(crate) mod check;
pub(crate) mod local_cluster;
#[cfg(target_os = "linux")]
pub(crate) mod machines;
pub(crate) mod one_server;
pub(crate) mod security;
pub(crate) mod support;
