//! Backpressure for long registers: limits the bytes of the proposals under way.
//!
//! Each change writes the whole state, however short its command is, and only the proposer knows that length. So
//! proposals for long states wait here, first come, first served. Commits stay short, and short states never wait.

use std::pin::pin;

use bytes::Bytes;
use dkvs_metrics::Permit;
use dkvs_proto::message::register::Outcome;
use dkvs_proto::register::Accepted;
use tokio::time::timeout_at;

use super::Registers;
use super::queue::QueuedCommand;

/// Budget for the long states that one server proposes at a time.
pub(super) const PROPOSAL_BYTES_MAX: usize = 4 << 20;

/// States up to this length bypass the budget.
pub(super) const SHORT_LEN: usize = 32 << 10;

/// Estimates the bytes of a proposal on this state. For a large collection, the new pages are estimated from the data
/// in the commands.
pub(super) fn proposal_len(state: &Accepted, commands: &[QueuedCommand]) -> usize {
    let pages_len = state.descriptor().map_or(0, |_| commands.iter().map(QueuedCommand::carried_len).sum());
    state.bytes().len() + pages_len
}

impl Registers {
    /// Waits until a state of `len` bytes may be proposed. `None` if all commands have timed out meanwhile.
    pub(super) async fn await_budget(
        &self,
        name: &Bytes,
        len: usize,
        commands: &mut Vec<QueuedCommand>,
    ) -> Option<Permit> {
        let mut taking = pin!(self.metrics.proposal_bytes.take(len));
        loop {
            let deadline = self.end_overdue(name, commands, &Outcome::Late)?;
            if let Ok(permit) = timeout_at(deadline, &mut taking).await {
                return Some(permit);
            }
        }
    }
}
