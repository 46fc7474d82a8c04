//! One budget for all memory that waits on clients: fetched values, unsent replies, and requests read ahead.
//!
//! Memory is charged when it is allocated, even beyond the limit, which leaves the budget *overdrawn*. Then reads of
//! long values wait, connections stop reading ahead, and stalled clients are *evicted*, that is, disconnected. Short
//! commands never wait for the budget.

use std::time::Duration;

use dkvs_metrics::memory::{self, Share};
use dkvs_metrics::{Budget, Permit};
use tokio::time::timeout_at;

use crate::failure::{Failure, FailureKind};

/// Longer values are referenced instead of copied, so clients that read the same value share its memory.
pub const COPY_LEN_MAX: usize = 32 * 1024;

/// Shorter results are not charged. A connection has only a few hundred of them.
pub const FREE_LEN_MAX: usize = 2 * 1024;

/// [`ReplyValues`] charges its values in increments of this many bytes.
const CHARGE_LEN: usize = 64 * 1024;

/// A read of a short value does not wait for the budget. So once a reply has this many bytes of short values,
/// [`ReplyValues`] waits instead.
const SHORT_VALUES_LEN: usize = 1024 * 1024;

/// A client that makes no progress for this long is evicted while the budget is overdrawn.
pub const STALL_MAX: Duration = Duration::from_secs(2);

/// Long reads fail once the budget has been overdrawn for this long. This breaks the deadlock in which unfinished
/// `MGET`s hold all of it.
const EXHAUSTED_MAX: Duration = Duration::from_secs(5);

/// A result that is charged to the reply budget until it is dropped.
pub type Charged<A> = (A, Option<Permit>);

/// The values of one reply, while a command reads them. They count against the budget until this is dropped.
pub struct ReplyValues {
    budget: Budget,
    charges: Vec<Permit>,
    len: usize,
    len_max: usize,
    charged: usize,
    short_len: usize,
}

impl ReplyValues {
    /// Begins a reply without values.
    pub fn new(budget: &Budget) -> Self {
        Self {
            budget: budget.clone(),
            charges: Vec::new(),
            len: 0,
            len_max: values_len_max(),
            charged: 0,
            short_len: 0,
        }
    }

    /// Accounts for a value that appears `count` times in the reply.
    pub async fn add(&mut self, value_len: usize, count: usize) -> Result<(), Failure> {
        self.len += value_len * count;
        self.short_len += if value_len <= COPY_LEN_MAX { value_len * count } else { 0 };
        if self.len > self.len_max {
            return Err(Failure::too_many_bytes("values", self.len_max));
        }
        if self.len - self.charged >= CHARGE_LEN {
            if self.short_len >= SHORT_VALUES_LEN {
                admit(&self.budget).await?;
            }
            self.charges.push(self.budget.charge(self.len - self.charged));
            self.charged = self.len;
        }
        Ok(())
    }
}

/// Limit on the bytes of values in the reply to an `MGET` or a transaction, which is held in memory as a whole.
pub fn values_len_max() -> usize {
    memory::share(Share::StepValue)
}

/// Charges a result of `len` bytes, unless it is short.
pub fn charge(budget: &Budget, len: usize) -> Option<Permit> {
    if len > FREE_LEN_MAX { Some(budget.charge(len)) } else { None }
}

/// Waits until the budget is no longer overdrawn, or fails after `EXHAUSTED_MAX`.
pub async fn admit(budget: &Budget) -> Result<(), Failure> {
    while let Some(since) = budget.overdrawn_since() {
        if since.elapsed() >= EXHAUSTED_MAX {
            let text = format!(
                "OOM replies that clients have not read yet take all {} MiB for pending replies, so nothing was done",
                budget.limit() >> 20
            );
            return Err(Failure::new(FailureKind::NoSpace, text));
        }
        let _ = timeout_at(since + EXHAUSTED_MAX, budget.until_overdrawn(false)).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_exhausted_budget_is_named_and_is_no_outage() {
        let budget = Budget::new(3 << 20);
        let _unread = budget.charge(4 << 20);
        let failure = admit(&budget).await.unwrap_err();
        assert_eq!(failure.kind(), FailureKind::NoSpace);
        assert!(failure.text().starts_with("OOM") && failure.text().contains("3 MiB"), "{failure:?}");
    }
}
