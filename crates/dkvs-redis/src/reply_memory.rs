//! One budget for the memory that waits for clients: values that were read, replies that are not sent, and requests
//! that arrive meanwhile.
//!
//! Memory is charged when it is taken, even beyond the limit. While the budget is exhausted, nothing long is added:
//! reads of long values wait, connections read no requests ahead, and those whose clients have stalled are closed.
//! Short commands never wait for it.

use std::time::Duration;

use dkvs_metrics::Budget;
use tokio::time::timeout_at;

use crate::failure::Failure;

/// A client that makes no progress for this time loses its connection when the budget is exhausted.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(2);

/// Reads fail when the budget has been exhausted for this time. Unfinished `MGET`s may hold all of it, and would wait
/// for each other for ever.
const EXHAUSTED_MAX: Duration = Duration::from_secs(5);

const EXHAUSTED: Failure =
    Failure::fixed("TRYAGAIN the memory for replies is taken by replies that clients have not read yet");

/// Waits until something long may be added.
pub(crate) async fn admit(budget: &Budget) -> Result<(), Failure> {
    while let Some(since) = budget.overdrawn_since() {
        if since.elapsed() >= EXHAUSTED_MAX {
            return Err(EXHAUSTED);
        }
        let _ = timeout_at(since + EXHAUSTED_MAX, budget.until_overdrawn(false)).await;
    }
    Ok(())
}
