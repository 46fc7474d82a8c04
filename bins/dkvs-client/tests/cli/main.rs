//! Runs the real client binary against servers in this process. They keep their data in memory and listen on
//! free ports.
//!
//! Each test has a cluster and a directory of its own. No test sleeps. Deadlines are long, except in tests
//! that wait for a silent server.

#[path = "../common/mod.rs"]
mod common;

mod operations;

mod endings;

mod control_characters;

mod inspection;

mod changes;

mod bench;

mod bulk;

mod redis_import;

mod backup;

mod restore;

mod items;
mod merging;

mod registers;

mod collections;

mod bundles;

mod streams;

mod kinds;

mod waiting;

mod help;
