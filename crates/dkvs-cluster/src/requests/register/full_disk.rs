//! What a proposer does with changes that full disks refuse.
//!
//! A refusal alone does not tell the outcome of a repeated change, because a minority may have accepted an earlier
//! copy. So the proposer *settles* it: it proposes a state with the same value, which lists the change as refused. A
//! full disk accepts that like a repair, and no copy of the change can take effect afterwards.
//!
//! If only the proposer had space, its own state has the change. It *takes that back* by leaving the first phase to the
//! other owners, in a new round, in which they can no longer accept a late copy of the proposal. A new round interrupts
//! all registers of the group, so further puts are refused for a while without a proposal.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::groups::GroupId;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{Effect, NO_SPACE_REPLY, Outcome};

use super::Registers;
use super::apply::{AppliedBatch, is_of_worker};
use super::queue::{Job, QueuedCommand};

/// How long the refusal of a put by most owners also stands for the group's next puts.
const REFUSAL_LASTS: Duration = Duration::from_secs(1);

impl Registers {
    /// The outcome of a put that full disks have just refused in this group, if this batch would end the same way.
    pub(super) fn recent_refusal(
        &self,
        group: GroupId,
        batch: &AppliedBatch,
        commands: &[QueuedCommand],
    ) -> Option<Outcome> {
        let full_groups = self.full_groups.borrow();
        let (refused, outcome) = full_groups.get(&group)?;
        let is_settling = commands.iter().any(|command| is_of_worker(&command.job));
        (refused.elapsed() < REFUSAL_LASTS && batch.is_put() && !is_settling).then(|| outcome.clone())
    }

    /// Marks the repeated changes as refused, if this outcome shows that no quorum has space for them. Returns whether
    /// the next attempt has any to settle.
    pub(super) fn settle_refused(
        &self,
        name: &Bytes,
        commands: &mut [QueuedCommand],
        outcome: &Outcome,
    ) -> bool {
        let group = self.group(name);
        let mut has_any = false;
        for command in commands {
            let may_have_space =
                |owner| owner != self.owners.peers.me && !command.request.passed_over.contains(&owner);
            let is_hopeless = matches!(outcome, Outcome::NoQuorum { .. }) || !group.is_quorum(may_have_space);
            // A worker's step is rather completed, with the space of repairs.
            if has_full_disk(outcome)
                && is_hopeless
                && !is_of_worker(&command.job)
                && let Job::Change(change) = &mut command.job
                && change.stamp.is_repeated
            {
                change.refusal = Some(Bytes::from_static(NO_SPACE_REPLY));
                change.effect = Some(Effect::Removal);
                has_any = true;
            }
        }
        has_any
    }

    /// Ends the commands of an attempt that has failed permanently. If a full disk refused the changes, it may still
    /// serve the reads in the same batch, so the reads are kept for one more attempt.
    pub(super) fn end_failed(&self, commands: &mut Vec<QueuedCommand>, outcome: &Outcome) {
        let spares_reads = has_full_disk(outcome) && commands.iter().any(QueuedCommand::is_change);
        for command in commands.extract_if(.., |command| !spares_reads || command.is_change()) {
            self.end(command, outcome.clone());
        }
    }
}

pub(super) fn has_full_disk(outcome: &Outcome) -> bool {
    let is_full = |refusal: &Refusal| matches!(refusal, Refusal::DiskFull { .. });
    matches!(outcome, Outcome::Refused(refusal) if is_full(refusal))
        || matches!(outcome, Outcome::NoQuorum { refusals, .. } if refusals.iter().any(|(_, refusal)| is_full(refusal)))
}
