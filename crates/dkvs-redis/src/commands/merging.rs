//! Decides which commands on quorum keys run on counters and collections that merge.
//!
//! A command qualifies if its keys match `redis_merge_keys` and it needs no consensus. It then has the same plan (its
//! list of single-key operations) as on registers: a read runs on the result of a get, and a change is an
//! [edit](crate::keyspace::quorum::Edits).
//!
//! `INCR visits` takes this path:
//! 1. [`begin`](super::execute::begin) parses it into a plan with one `Command::Add`, which [`admitted`] lets pass.
//! 2. [`run_operation`](super::execute::run_operation) queues that command for its key.
//! 3. The commands in that queue go to an owner as one edit.
//! 4. The owner reads a quorum, runs them with [`dkvs_commands::MergingRunner`], and replicates the record like a put.

use bytes::Bytes;
use dkvs_transaction::failure::Failure;

use crate::commands::plan::Plan;
use crate::commands::spec::{Execution, Handler, Spec};
use crate::front_end::FrontEnd;

/// Whether the command is a write of a single key, and that key merges.
pub(crate) fn is_edit(front_end: &FrontEnd, spec: &Spec, arguments: &[Bytes]) -> bool {
    !front_end.config.merge_keys.is_empty()
        && matches!(spec.run, Execution::Keys(_, Handler::Both(..) | Handler::Atomic(_)))
        && !spec.is_read()
        && spec.keys.last == 1
        && front_end.merges(&arguments[1])
}

/// Returns the plan if quorum keys can run it, and otherwise an error that says what to do.
pub(crate) fn admitted(front_end: &FrontEnd, spec: &Spec, plan: Plan) -> Result<Plan, Failure> {
    let refusal = || front_end.refuse(&spec.name.to_uppercase());
    if !plan.merges() {
        // The command needs consensus, as `SETNX` does, so only a register helps.
        return Err(refusal());
    }
    if !plan.operations.iter().all(|operation| front_end.merges(&operation.key)) {
        // Another pattern in `redis_merge_keys` would help too, but the error suggests that only to users who already
        // have patterns.
        return Err(if front_end.config.merge_keys.is_empty() { refusal() } else { refusal().or_merge() });
    }
    Ok(plan)
}
