//! The first tier's tests across crates, in one program. So the whole system is linked only once.
//!
//! Most files run clusters in this process, on real sockets, with data in memory. The last ones have a story with the
//! real server and client for each feature, whose other tests are in `../full`. Tests that mostly wait are in
//! `../stories`, in simulated time. `cargo test --workspace --test tests lossy` runs the tests of one file.

#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

#[path = "../common/mod.rs"]
mod common;

mod activity;
mod basics;
mod bundle_tools;
mod causality;
mod changes;
mod failures;
mod keys;
mod library;
mod lossy;
mod placement;
mod recipes;
mod redis;
mod redis_atomic;
mod redis_bundles;
mod redis_coalescing;
mod redis_collections;
mod redis_full_disks;
mod redis_limits;
mod redis_long_replies;
mod redis_pubsub;
mod redis_replies;
mod redis_scripts;
mod redis_slow_clients;
mod redis_slow_log;
mod redis_streams;
mod releases;
mod saved_leaves;

mod credentials;
mod datacenters;
mod deprecated;
mod durability;
mod empty_disks;
mod eviction;
mod health;
mod http;
mod http_browse;
mod http_items;
mod http_merging;
mod http_range_json;
mod http_registers;
mod http_v2;
mod http_watch;
mod long_values;
mod monitoring;
mod readme;
mod real_disks;
mod register_processes;
mod restarts;
mod versions;
