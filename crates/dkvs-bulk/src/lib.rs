//! Moves all data of a DKVS cluster: backup and restore, and export and import, with a file or with Redis.
//!
//! This crate serves `dkvs-cli` only. It does not know the command line: the caller opens the cluster, passes plain
//! options, prompts the user, and prints the result. This crate prints only notes and progress, to stderr, through
//! `terminal`.
//!
//! ```text
//!   export    sorted runs, and gets of the keys that differ ──> lines ──> file
//!   backup    the same, with gzip and a checksum
//!   verify    file ──> lines ──> a summary
//!   import    file ──> lines ──> a get, then puts of the values that are missing
//!   redis     Redis ──> a new bundle, then patches of the keys that change; or bundle ──> commands ──> Redis
//!   restore   file and listing, merged ──> a get, then puts or a delete if the key differs
//! ```
//!
//! Each operation can be interrupted and run again without duplicating a value in the file or in the cluster.
//!
//! The operations share `format`, which reads and writes the files, and `cluster`, which lists keys and retries
//! requests. Imports and restores write quorum keys, items and registers independently of each other. A collection
//! above 1 MiB passes through temporary files (`large`), and a `bundle` is read and written as a whole.
//!
//! In this crate, `db` is the number under which the cluster stores a database. Options, files and messages have the
//! users' [numbers](dkvs_core::numbering).

#![allow(missing_docs, reason = "no item is for users")]

mod export;

mod verify;

mod import;

mod redis;

mod restore;

mod bundle;
mod cluster;
mod error;
mod format;
mod large;
pub mod terminal;

use std::time::SystemTime;

pub use self::{
    cluster::{Cluster, PARTITIONS},
    error::Error,
    export::{Backup, Export},
    format::{Input, name_json},
    import::import,
    redis::{ImportOptions, RedisServer, RedisUrl, TlsFiles, check_redis, export_redis, import_redis},
    restore::{Pass, Restore, Selection},
    verify::verify,
};

/// The result of an operation, as text and as JSON.
pub struct Report<J> {
    pub words: String,
    pub json: J,
    /// The number of keys that an import has left out and that make it a failure.
    pub refused: u64,
}

/// Milliseconds since the Unix epoch, by this machine's clock. That may be wrong, so it must not judge an expiry.
pub fn local_time_ms() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn has_expired(expires: Option<u64>, now: u64) -> bool {
    expires.is_some_and(|expires| expires <= now)
}
