//! Decides which commands get *overtime*, which lets them continue past their [deadline](crate::shared::deadline). A
//! command gets it while its client still waits, and a quorum of the register's owners is responsive and has not
//! refused.

use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::Outcome;
use tokio::time::Instant;

use super::Registers;
use super::queue::{QueuedCommand, Request};

/// The owners that have refused to vote in an attempt, and why.
type Refusals = [(ServerIndex, Refusal)];

impl Registers {
    /// Ends the overdue commands with the outcome `missed`. Returns the earliest deadline of the remaining commands, if
    /// there are any.
    pub(super) fn end_overdue(
        &self,
        name: &[u8],
        commands: &mut Vec<QueuedCommand>,
        missed: &Outcome,
    ) -> Option<Instant> {
        let now = Instant::now();
        let refusals: &Refusals =
            if let Outcome::NoQuorum { refusals, .. } = missed { refusals } else { &[] };
        for command in
            commands.extract_if(.., |command| !self.try_continue(name, &command.request, refusals, now))
        {
            let Request { deadline, lease, .. } = &*command.request;
            // The client is still waiting, so overtime was denied for lack of a quorum. Report that, because on `Late`
            // it would assume a slow server and try again.
            let outcome = if *missed == Outcome::Late && deadline.overtime(lease).is_some() {
                let voters = vec![self.owners.peers.me];
                Outcome::NoQuorum { was_proposed: false, voters, refusals: Vec::new() }
            } else {
                missed.clone()
            };
            self.end(command, outcome);
        }
        commands.iter().map(QueuedCommand::deadline).min()
    }

    /// The next deadline of a proposer's attempt, whose timer has fired after it was `due`. `None` unless all its
    /// commands may continue.
    pub(super) fn prolong(
        &self,
        name: &[u8],
        commands: &[QueuedCommand],
        refusals: &Refusals,
        due: Instant,
    ) -> Option<Instant> {
        let now = Instant::now();
        for QueuedCommand { request, .. } in commands {
            if let Some(later) = request.deadline.after_pause(due) {
                request.due.set(request.due.get().max(later));
            }
            if !self.try_continue(name, request, refusals, now) {
                return None;
            }
        }
        commands.iter().map(QueuedCommand::deadline).min()
    }

    /// Whether a request may continue on this register. Grants it overtime if necessary.
    fn try_continue(&self, name: &[u8], request: &Request, refusals: &Refusals, now: Instant) -> bool {
        let Request { deadline, lease, due, .. } = request;
        if now < due.get() {
            return true;
        }
        let Some(later) = deadline.overtime(lease) else { return false };
        let silence_max = deadline.silence_max();
        let has_refused = |owner| refusals.iter().any(|(other, _)| *other == owner);
        let may_vote = |owner| !has_refused(owner) && self.owners.peers.shows_life(owner, silence_max);
        let has_quorum = self.group(name).is_quorum(may_vote);
        if has_quorum {
            due.set(later);
        }
        has_quorum
    }
}
