//! Backpressure for long values: limits the bytes of reads and writes in flight.
//!
//! A command or a pipeline can start hundreds of operations at once. With long values, most would time out while queued
//! behind each other. So each first waits here for a *permit*, its share of a budget of bytes, before its timeout
//! starts. Quorum keys and registers share the budgets. Long reads also wait while [`crate::reply_budget`] is
//! overdrawn.

use std::time::Duration;

use dkvs_commands::Command;
use dkvs_metrics::{Budget, Permit};

use crate::failure::Failure;
use crate::reply_budget;

/// Budget for reads in flight. Writes have another of the same size.
pub const BYTES_MAX: usize = 16 << 20;

/// Each read is charged at least this many bytes.
const READ_LEN_MIN: usize = BYTES_MAX / 32;

/// A read of unknown length is charged this many bytes.
const UNKNOWN_LEN: usize = BYTES_MAX / 4;

/// Values up to this length need no permit. Even hundreds of them would not exceed the budget.
pub const SHORT_LEN: usize = 32 << 10;

/// Reads a value if it is short, and otherwise its length.
#[allow(clippy::cast_possible_truncation, reason = "the constant fits")]
pub const FETCH_SHORT: Command = Command::FetchShort(SHORT_LEN as u32);

/// Timeout multiplier for an operation with a long value.
const TIMEOUT_FACTOR: u32 = 5;

/// The budgets of a front end. Its clones share them.
#[derive(Clone)]
pub struct Backpressure {
    reads: Budget,
    writes: Budget,
    /// The [budget of replies](crate::reply_budget).
    pub replies: Budget,
    /// The timeout for an operation with a long value.
    pub timeout: Duration,
}

/// Admits an operation with a long value, until it is dropped.
pub struct LongPermit {
    /// The operation's timeout.
    pub timeout: Duration,
    _bytes: Permit,
}

impl Backpressure {
    /// `timeout` is the client's usual timeout.
    pub fn new(timeout: Duration, replies: Budget) -> Self {
        Self {
            reads: Budget::new(BYTES_MAX),
            writes: Budget::new(BYTES_MAX),
            replies,
            timeout: timeout.saturating_mul(TIMEOUT_FACTOR),
        }
    }

    /// Admits a read of unknown length, unless it would have to wait.
    pub fn try_admit_read(&self) -> Option<Permit> {
        self.reads.try_take(UNKNOWN_LEN).filter(|_| !self.replies.is_overdrawn())
    }

    /// Waits until a long value of `len` bytes may be read.
    pub async fn admit_read(&self, len: usize) -> Result<LongPermit, Failure> {
        let _bytes = self.reads.take(len.max(READ_LEN_MIN)).await;
        reply_budget::admit(&self.replies).await?;
        Ok(LongPermit { timeout: self.timeout, _bytes })
    }

    /// Waits until `len` bytes may be written. `None` for a short value, which needs no permit.
    pub async fn admit_write(&self, len: usize) -> Option<LongPermit> {
        if len <= SHORT_LEN {
            return None;
        }
        Some(LongPermit { timeout: self.timeout, _bytes: self.writes.take(len).await })
    }
}
