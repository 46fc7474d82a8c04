//! All tests that need more than one crate, in one program. So the whole system is linked only once, and
//! `cargo test` stays short.
//!
//! Most files run clusters in this process, on real sockets, with data in memory. The last ones start the
//! real server and client, kill them, corrupt their files and cut their networks. `cargo test -p dkvs-tests
//! hints` runs the tests of one file.

#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod anti_entropy;
mod basics;
mod causality;
mod changes;
mod empty_disks;
mod expiry;
mod explain;
mod failures;
mod hints;
mod keys;
mod library;
mod lossy;
mod placement;
mod reaping;
mod recipes;
mod redis;
mod redis_atomic;
mod redis_clients;
mod redis_coalescing;
mod redis_collections;
mod redis_pubsub;
mod redis_replies;
mod redis_scripts;
mod redis_slow_clients;
mod releases;

mod repair;
mod sloppy;
mod storage;

mod chaos;
mod corruption;
mod crash;
mod credentials;
mod datacenters;
mod deprecated;
mod disk_full;
mod durability;
mod examples;
mod frozen;
mod health;
mod http;
mod http_registers;
mod http_watch;
mod interface;
mod live_page;
mod long_values;
mod monitoring;
mod networks;
mod production;
mod readme;
mod real_disks;
mod redis_applications;
mod redis_failover;
mod redis_queues;
mod register_processes;
mod strangers;
