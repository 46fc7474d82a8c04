//! Stores and data directories, after crashes and on bad disks.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests, too")]

mod damage;
mod data_dir;
mod disk_store;
mod kit;
mod ranges;
mod space;
mod store_suite;
mod torn_log;
