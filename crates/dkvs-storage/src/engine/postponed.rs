//! Keeps merges away from a table that they could not read.
//!
//! A merge deletes its inputs. So it must not skip an unreadable block, whose values may be readable later. The merge
//! fails instead, and is retried after a pause. By then the block may be readable, or its keys written again. Meanwhile
//! the newer tables are merged among themselves.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dkvs_metrics::Backoff;

use super::tree::TreeVersion;
use crate::condition::RETRY_PAUSE;

/// The pause doubles up to this. An attempt may read gigabytes before it fails.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// The latest table of one tree that a merge has failed to read.
pub(super) struct Postponed {
    table: PathBuf,
    since: Instant,
    backoff: Backoff,
}

impl Postponed {
    /// Records that a merge could not read `table`. `before` is the tree's previous failure.
    pub(super) fn new(table: &Path, before: Option<Self>, version: &TreeVersion) -> Self {
        let unresolved = before.filter(|before| before.position(version).is_some());
        let mut backoff = Backoff::new(RETRY_PAUSE, PAUSE_MAX);
        if let Some(before) = unresolved {
            backoff = before.backoff;
            backoff.grow();
        }
        Self { table: table.into(), since: Instant::now(), backoff }
    }

    /// How many of the oldest tables merges must leave out now.
    pub(super) fn tables_left_out(&self, version: &TreeVersion) -> usize {
        match self.position(version) {
            Some(position) if self.since.elapsed() < self.backoff.pause() => version.tables.len() - position,
            Some(_) | None => 0,
        }
    }

    fn position(&self, version: &TreeVersion) -> Option<usize> {
        version.tables.iter().position(|table| table.path() == self.table)
    }
}
