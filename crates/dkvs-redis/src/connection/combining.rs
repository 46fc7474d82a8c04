//! `LCS`, `SUNION` and their kin within a transaction.
//!
//! They fetch the value, and then compute their reply. That can reach a limit too, so it must happen before the commit.

use bytes::Bytes;

use crate::commands::spec::Planner;
use crate::failure::Failure;
use crate::keyspace::atomic::{Returned, ScriptRun, WorkingCopy};

/// A command whose plan has one step, which fetches the value.
pub(super) struct Combining {
    /// A transaction may run several times, and each run uses up a plan.
    pub(super) planner: Planner,
    pub(super) arguments: Vec<Bytes>,
}

impl ScriptRun for Combining {
    fn carried_len(&self) -> usize {
        0
    }

    fn run(&self, _: &Bytes, copy: &mut WorkingCopy<'_>) -> Result<Returned, Failure> {
        let plan = (self.planner)(&self.arguments)?;
        let fetched = copy.run_within_limits(&plan.steps[0].command)?;
        match (plan.finish)(&[fetched]) {
            Err(failure) if failure.is_limit() => Err(failure),
            answer => Ok(Returned { reply: answer.unwrap_or_else(Into::into), messages: Vec::new() }),
        }
    }
}
