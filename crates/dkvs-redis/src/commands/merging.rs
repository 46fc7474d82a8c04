//! Decides which commands on quorum keys run on counters and collections that merge.
//!
//! A command does if its keys match `redis_merge_keys`, and it needs no agreement. It then follows its plan for
//! registers: a read runs on the result of a get, and a change is an [edit](crate::keyspace::quorum::Edits).

use bytes::Bytes;

use crate::commands::plan::Plan;
use crate::commands::spec::{Execution, Handler, Spec};
use crate::failure::Failure;
use crate::front_end::FrontEnd;

/// Whether a command that changes keys has only one, which merges.
pub(crate) fn is_edit(front_end: &FrontEnd, spec: &Spec, arguments: &[Bytes]) -> bool {
    !front_end.config.merge_keys.is_empty()
        && matches!(spec.run, Execution::Keys(_, Handler::Both(..) | Handler::Atomic(_)))
        && !spec.is_read()
        && spec.keys.last == 1
        && front_end.merges(&arguments[1])
}

/// Passes a plan that quorum keys can run, and refuses any other with its cures.
pub(crate) fn admitted(front_end: &FrontEnd, spec: &Spec, plan: Plan) -> Result<Plan, Failure> {
    let refusal = || front_end.refuse(&spec.name.to_uppercase());
    if !plan.merges() {
        Err(refusal())
    } else if plan.steps.iter().all(|step| front_end.merges(&step.key)) {
        Ok(plan)
    } else {
        Err(refusal().or_merge())
    }
}
