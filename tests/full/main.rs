//! The second tier: most tests with real servers, and those that run for long, or need other programs or privileges.
//!
//! `cargo test --workspace --test full` runs them. A test that lacks something prints `SKIPPED` and the reason.

#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

#[path = "../common/mod.rs"]
mod common;

mod anti_entropy;
mod changes;
mod chaos;
mod corruption;
mod crash;
mod credentials;
mod datacenters;
mod disk_full;
mod durability;
mod examples;
mod frozen;
mod health;
mod hints;
mod http;
mod http_refusals;
mod http_registers;
mod http_v2;
mod http_watch;
mod interface;
mod job_control;
mod live_page;
mod long_values;
mod lossy;
mod manual;
mod memory;
mod monitoring;
mod networks;
mod openapi;
mod production;
mod quorum_tables;
mod real_disks;
mod reaping;
mod redis;
mod redis_applications;
mod redis_backlogs;
mod redis_clients;
mod redis_collections;
mod redis_connections;
mod redis_failover;
mod redis_info;
mod redis_limits;
mod redis_notifications;
mod redis_outages;
mod redis_pubsub;
mod redis_queues;
mod redis_replies;
mod redis_rs;
mod reference_tables;
mod register_processes;
mod releases;
mod restarts;
mod strangers;
mod versions;
