//! Runs a batch of commands on a register's state, and notes the outcome that each gets if the result is decided.

use bytes::Bytes;
use dkvs_commands::{Command, Slot};
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::state::{Answer, Applied, NO_TIMEKEEPER, Now, Proposal, Ran, State};
use dkvs_core::register::{Kind, Value};
use dkvs_proto::message::register::{Outcome, Purpose};

use super::queue::{Job, QueuedCommand};

/// The result of a batch. It has an entry for each command.
#[derive(Default)]
pub(super) struct Run {
    pub(super) state: State,
    pub(super) must_write: bool,
    pub(super) purpose: Option<Purpose>,
    entries: Vec<AppliedCommand>,
}

struct AppliedCommand {
    outcome: Outcome,
    /// Whether the state lists the command.
    is_listed: bool,
}

impl Run {
    pub(super) fn of(commands: &[QueuedCommand], mut proposal: Proposal, now: Now) -> Self {
        let len_before = collection_len(&proposal.state);
        let entries: Vec<_> = commands.iter().map(|command| apply(&mut proposal, command, now)).collect();
        let must_write = proposal.is_changed || commands.iter().any(QueuedCommand::is_reproposal);
        // The purpose decides whether a nearly full disk takes the state. Removing elements must work there.
        let purpose = if entries.iter().any(|entry| entry.is_listed) {
            let has_shrunk = collection_len(&proposal.state).is_some_and(|len| Some(len) < len_before);
            has_shrunk.then_some(Purpose::Background)
        } else if commands.iter().any(|command| matches!(command.job, Job::Read(_) | Job::Reserve(..))) {
            Some(Purpose::Read)
        } else {
            commands.iter().any(QueuedCommand::is_reproposal).then_some(Purpose::Background)
        };
        Self { state: proposal.state, must_write, purpose, entries }
    }

    /// Marks the commands that are in the state, once that was proposed. They may take effect from now on, so another
    /// attempt treats them as repeated.
    pub(super) fn mark_proposed(&self, commands: &mut [QueuedCommand]) {
        for (command, entry) in commands.iter_mut().zip(&self.entries) {
            if let Job::Change(change) = &mut command.job
                && entry.is_listed
            {
                change.stamp.is_repeated = true;
                command.was_proposed = true;
            }
        }
    }

    pub(super) fn into_outcomes(self) -> impl Iterator<Item = Outcome> {
        self.entries.into_iter().map(|entry| entry.outcome)
    }
}

fn collection_len(state: &State) -> Option<usize> {
    state.value.as_ref().filter(|value| value.kind != Kind::STRING).map(|value| value.bytes.len())
}

fn apply(
    proposal: &mut Proposal,
    command: &QueuedCommand,
    Now { wall_ms: now, timekeeper, .. }: Now,
) -> AppliedCommand {
    let State { value, version, .. } = &proposal.state;
    let done = |Answer { version, reply }| Outcome::Done { version, reply: Bytes::copy_from_slice(&reply) };
    let outcome = match &command.job {
        _ if command.is_late() => Outcome::Late,
        Job::Read(command) => Outcome::Done { version: *version, reply: read(command, value.clone(), now) },
        Job::Reserve(..) => {
            Outcome::Reserved { version: *version, reply: read(&Command::Fetch, value.clone(), now), now }
        }
        Job::Change(change) => {
            let timekeeper = if change.has_own_time { timekeeper } else { NO_TIMEKEEPER };
            let run = |value| run(&change.command, value, now);
            match proposal.apply_timed_by(timekeeper, change.stamp, change.condition, run) {
                Applied::Listed(answer) => return AppliedCommand { outcome: done(answer), is_listed: true },
                Applied::Answered(answer) => done(answer),
                Applied::Forgotten => Outcome::Forgotten,
            }
        }
        Job::Release(_) | Job::Repropose => Outcome::Interrupted,
    };
    AppliedCommand { outcome, is_listed: false }
}

/// The encoded reply of a command that changes nothing.
pub(super) fn read(command: &Command, value: Option<Value>, now: WallMs) -> Bytes {
    command.run(&mut Slot::new(value, now)).encode()
}

fn run(command: &Command, value: Option<Value>, now: WallMs) -> Ran {
    let mut slot = Slot::new(value, now);
    let reply = command.run(&mut slot).encode()[..].into();
    Ran { value: slot.value, is_changed: slot.is_changed, reply }
}
