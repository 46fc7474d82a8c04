//! The memory of a bundle's task.

use std::time::Duration;

use dkvs_core::register::Value;
use tokio::time::Instant;

use super::term::Term;
use super::waiters::Waiters;
use crate::batch::Batch;

/// For this long after a failed commit, no batch begins on an undecided one. If that fails too, the log must be folded
/// anew.
const DOUBT: Duration = Duration::from_secs(10);

/// What a bundle's task keeps between its steps.
#[derive(Default)]
pub(crate) struct Writer {
    /// Set while this front end is the writer.
    pub(crate) term: Option<Term>,
    /// Set while it must look for the writer before it runs anything.
    pub(crate) is_lost: bool,
    /// Until then it runs commands without a term, because it could not claim one.
    pub(super) excused_until: Option<Instant>,
    pub(crate) tip: Option<Tip>,
    /// The batch that has begun on the tip while that was in flight.
    pub(crate) next: Option<Box<Batch>>,
    pub(crate) waiters: Waiters,
    /// Whether the last batch has had several members, whose clients may soon send more.
    pub(crate) has_crowd: bool,
    /// When a step has last failed to land.
    pub(super) failed_at: Option<Instant>,
}

/// The last state of a bundle that this front end has read or written.
pub(crate) struct Tip {
    pub(crate) value: Option<Value>,
    pub(crate) version: u64,
    /// How many keys have an expiry, if that is known.
    pub(crate) expiring_count: Option<u64>,
}

impl Writer {
    /// Whether the next batch may begin before this one has landed.
    pub(crate) fn expects_landing(&self) -> bool {
        self.term.is_some() && self.failed_at.is_none_or(|failed_at| failed_at.elapsed() > DOUBT)
    }

    pub(crate) fn note_failure(&mut self) {
        self.failed_at = Some(Instant::now());
    }
}
