//! What a proposer does with changes that full disks refuse.
//!
//! A refusal alone does not tell the outcome of a repeated change, because a minority may have accepted an earlier copy.
//! So the proposer *settles* it: it proposes a state with the same value, which lists the change as refused. A full disk
//! accepts that like a repair, and no copy of the change can take effect afterwards.

use bytes::Bytes;
use dkvs_core::register::proposer::Base;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{Effect, NO_SPACE_REPLY, Outcome, Purpose};

use super::Registers;
use super::apply::{is_of_worker, purpose_of};
use super::proposer::Failure;
use super::queue::{Job, QueuedCommand};

impl Registers {
    /// Fails early if the commands only add data that this server's full disk refuses. A refused client tries one owner
    /// after another. If each of those started a new round for the group, the deletes and queue workers at the first
    /// owner would hardly ever win one.
    pub(super) async fn refuse_before_round(
        &self,
        name: &Bytes,
        commands: &[QueuedCommand],
    ) -> Result<(), Failure> {
        let replica = &self.owners.replica;
        let mut refusal = None;
        for command in commands {
            let Job::Change(change) = &command.job else { return Ok(()) };
            // The first owner that a client tries proposes as usual, and a repeated change must learn its outcome.
            if command.request.passed_over.is_empty() || change.stamp.is_repeated {
                return Ok(());
            }
            let purpose = match change.effect {
                Some(effect) => purpose_of(effect),
                None => {
                    // The local state is good enough to guess whether the command adds data, because a refusal changes
                    // nothing.
                    self.load(name).await?;
                    let Some(Ok(held)) = replica.synced_register(name) else { return Ok(()) };
                    let base = held.map_or(Base::Absent { floor: 0 }, Base::Held);
                    match self.apply(name, base, std::slice::from_ref(command)).await {
                        Ok(batch) if batch.must_write && batch.state.value.is_some() => batch.purpose,
                        Ok(_) | Err(_) => return Ok(()),
                    }
                }
            };
            match replica.check_space_for(purpose) {
                // A removal may use the last free space, so it is never refused here.
                Err(error) if purpose != Some(Purpose::Background) => refusal = Some(error.refusal()),
                Ok(()) | Err(_) => return Ok(()),
            }
        }
        refusal.map_or(Ok(()), |refusal| Err(Failure::Refused(refusal)))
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
