//! One budget for all memory that waits on clients: fetched values, unsent replies, and requests read ahead.
//!
//! Memory is charged when it is allocated, even beyond the limit. While the budget is overdrawn, long reads wait,
//! connections stop reading ahead, and stalled clients are evicted. Short commands never wait for it.

use std::time::Duration;

use dkvs_metrics::Budget;
use tokio::time::timeout_at;

use crate::failure::Failure;

/// A client that makes no progress for this long is evicted while the budget is overdrawn.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(2);

/// Long reads fail once the budget has been overdrawn for this long. This breaks the deadlock in which unfinished
/// `MGET`s hold all of it.
const EXHAUSTED_MAX: Duration = Duration::from_secs(5);

const EXHAUSTED: Failure =
    Failure::fixed("TRYAGAIN the memory for replies is taken by replies that clients have not read yet");

/// Waits until the budget is no longer overdrawn, or fails after [`EXHAUSTED_MAX`].
pub(crate) async fn admit(budget: &Budget) -> Result<(), Failure> {
    while let Some(since) = budget.overdrawn_since() {
        if since.elapsed() >= EXHAUSTED_MAX {
            return Err(EXHAUSTED);
        }
        let _ = timeout_at(since + EXHAUSTED_MAX, budget.until_overdrawn(false)).await;
    }
    Ok(())
}
