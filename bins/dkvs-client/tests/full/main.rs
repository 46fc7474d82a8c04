//! The second tier: the real client with a real Redis, and on a terminal.

#[path = "../cli/cluster.rs"]
#[allow(dead_code, reason = "the first tier uses all of it")]
mod cluster;

mod redis;

mod redis_check;

mod redis_settings;

#[cfg(target_os = "linux")]
mod terminal;
