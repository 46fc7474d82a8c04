//! Runs a batch of commands on a register's state, and records the outcome that each gets if the result is decided. A
//! state *lists* the latest changes that were applied to it, so that a repeated change is not applied twice.

use bytes::Bytes;
use dkvs_commands::transaction::Runner;
use dkvs_commands::tree::PageSource;
use dkvs_commands::{Command, Reply, Slot, StringCommand};
use dkvs_core::register::state::{
    Answer, Applied, COMMANDS_MAX, NO_TIMEKEEPER, Now, Proposal, Ran, Reading, State,
};
use dkvs_core::register::{Kind, Round, VALUE_LEN_MAX, Value};
use dkvs_metrics::memory::{self, Share};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::pages::Delta;
use dkvs_proto::message::register::{Effect, Outcome, Purpose};
use dkvs_proto::page::{Descriptor, PageIds, total_len};
use dkvs_replica::registers::PagePermit;

use super::Registers;
use super::backpressure::PROPOSAL_BYTES_MAX;
use super::pages::INLINE_LEN_MAX;
use super::queue::{Change, Job, QueuedCommand};
use crate::shared::millis::ms;

/// Once the replies of a batch have this many bytes, its remaining reads end as `Late`, to be sent again.
const REPLIES_LEN_MAX: usize = 64 << 20;

/// The result of a batch. It has an entry for each command.
#[derive(Default)]
pub(super) struct AppliedBatch {
    pub(super) state: State,
    pub(super) must_write: bool,
    /// Whether the batch removes a value that has expired.
    pub(super) ends_expired_value: bool,
    /// Why the state is proposed, which decides whether a nearly full disk accepts it. `None` for a client's new value.
    pub(super) purpose: Option<Purpose>,
    /// The new pages, if the state is a large collection.
    pub(super) delta: Option<Delta>,
    entries: Vec<AppliedCommand>,
    /// The permit to work on pages on a thread of the store. A batch with many new pages keeps it until the batch is
    /// decided, which bounds the memory of all such batches.
    _permit: Option<PagePermit>,
}

struct AppliedCommand {
    outcome: Outcome,
    /// Whether the state's list of applied commands includes this one.
    is_listed: bool,
}

impl Registers {
    /// Runs the commands on the event loop. Returns `None` if they need the disk, or are too much work for it.
    pub(super) fn apply_now(
        &self,
        name: &[u8],
        state: State,
        commands: &[QueuedCommand],
    ) -> Option<AppliedBatch> {
        let (proposal, clock) = self.begin_proposal(state);
        let jobs = commands.iter().map(QueuedCommand::job_in_time);
        let may_have_pages = collection_len(&proposal.state).is_some()
            || commands.iter().any(|command| may_make_pages(&command.job));
        let reads_bits = commands.iter().any(|command| matches!(command.job, Job::Read(Command::Bits(_))));
        // A `Runner` gives commands their pages, and meters their work. All other commands only copy strings, so they
        // need none.
        if !(may_have_pages || reads_bits) {
            return Some(AppliedBatch::of(jobs, proposal, clock, None));
        }
        let ids = PageIds::new(clock.now, self.views.random());
        self.owners.replica.with_pages_now(name, INLINE_LEN_MAX * COMMANDS_MAX / 2, |source| {
            let runner = Runner::new(source, self.config.page_limits, ids, proposal.state.value.as_ref());
            AppliedBatch::of(jobs, proposal, clock, Some(runner))
        })
    }

    /// Runs the commands on a thread of the store, and repairs the pages that they cannot read.
    pub(super) async fn apply_slowly(
        &self,
        name: &Bytes,
        state: State,
        commands: &[QueuedCommand],
    ) -> Result<AppliedBatch, Refusal> {
        let in_time = || commands.iter().filter_map(QueuedCommand::job_in_time).count();
        let replica = &self.owners.replica;
        let root = Descriptor::root_of(state.value.as_ref());
        let mut repaired = Vec::new();
        loop {
            let mut in_time_before = 0;
            let prepare = || {
                let (proposal, clock) = self.begin_proposal(state.clone());
                let jobs: Vec<_> = commands.iter().map(|command| command.job_in_time().cloned()).collect();
                in_time_before = jobs.iter().flatten().count();
                let ids = PageIds::new(clock.now, self.views.random());
                let limits = self.config.page_limits;
                move |source: &dyn PageSource| {
                    let runner = Runner::new(source, limits, ids, proposal.state.value.as_ref())
                        .with_read_len_max(memory::share(Share::LongCommands));
                    AppliedBatch::of(jobs.iter().map(Option::as_ref), proposal, clock, Some(runner))
                }
            };
            let (read, permit) = replica.with_pages_and_permit(name, usize::MAX, prepare).await?;
            let made_len = read.result.delta.as_ref().map_or(0, |delta| total_len(&delta.pages));
            let permit = Some(permit).filter(|_| read.is_complete && made_len > PROPOSAL_BYTES_MAX);
            replica.load_register(name).await?;
            if !read.is_complete {
                if root.is_some_and(|root| !replica.has_tree(name, root)) {
                    // A rival proposer replaced the tree while this batch waited for a permit. So the missing pages
                    // were deleted as garbage, and need no repair.
                    return Err(Refusal::Overloaded);
                }
                // Pages that are still unreadable after their repair end the retries.
                if read.unreadable == repaired || !self.repair_pages(name, read.unreadable.clone()).await {
                    return Err(Refusal::Damaged);
                }
                repaired = read.unreadable;
                continue;
            }
            // A change must not start after its lease has ended. If a lease ended during the run, run again without
            // that change.
            if in_time() == in_time_before {
                return self.check().map(|()| AppliedBatch { _permit: permit, ..read.result });
            }
        }
    }

    /// Reads the cluster's time. Its `timekeeper` names this server if the time comes from its own clock.
    pub(super) fn read_clock(&self) -> Reading {
        let time = self.clock.time();
        let timekeeper = if time.is_own() { self.disk_check.disk().bits() } else { NO_TIMEKEEPER };
        Reading { now: time.now, earliest: time.earliest, timekeeper }
    }

    pub(super) fn begin_proposal(&self, state: State) -> (Proposal, Reading) {
        let listed_ms_max = ms(self.config.timeout_max);
        let clock = self.read_clock();
        let now = Now { wall_ms: clock.now, timekeeper: clock.timekeeper, listed_ms_max };
        (Proposal::expiring_by(state, now, clock.earliest), clock)
    }
}

impl AppliedBatch {
    /// Applies the jobs to a proposal. A job is `None` if its lease has ended. Pass no runner only if no value has or
    /// gets pages.
    fn of<'a>(
        jobs: impl Iterator<Item = Option<&'a Job>> + Clone,
        mut proposal: Proposal,
        clock: Reading,
        runner: Option<Runner<'_>>,
    ) -> Self {
        // No command has run yet, so only an expiry can have changed the proposal.
        let ends_expired_value = proposal.is_changed;
        let len_before = collection_len(&proposal.state);
        let mut entries = Vec::new();
        let mut replies_len = 0;
        for job in jobs.clone() {
            let job = job.filter(|job| replies_len < REPLIES_LEN_MAX || !matches!(job, Job::Read(_)));
            let entry = apply(&mut proposal, job, clock, runner.as_ref());
            if let Outcome::Done { reply, .. } = &entry.outcome {
                replies_len += reply.len();
            }
            entries.push(entry);
        }
        let delta =
            runner.zip(proposal.state.value.as_mut()).and_then(|(runner, value)| runner.finish(value));
        let has_reproposal = jobs.clone().any(|job| matches!(job, Some(Job::Repropose)));
        // Choose the purpose, so that a nearly full disk still accepts a state that removes elements.
        let purpose = if entries.iter().any(|entry| entry.is_listed) {
            let listed = jobs.zip(&entries).filter(|(_, entry)| entry.is_listed).filter_map(|(job, _)| job);
            collection_len(&proposal.state).and_then(|len| purpose_of_changes(listed, Some(len) < len_before))
        } else if jobs.clone().flatten().any(|job| matches!(job, Job::Read(_) | Job::Reserve(..))) {
            Some(Purpose::Read)
        } else if has_reproposal
            || collection_len(&proposal.state).is_some() && jobs.flatten().any(is_of_worker)
        {
            // A worker of a job queue repeats its transaction's commit until it knows the outcome. A minority may have
            // accepted that commit, and only a new proposal settles it. So a nearly full disk must still accept the
            // state.
            Some(Purpose::Background)
        } else {
            None
        };
        Self {
            state: proposal.state,
            must_write: proposal.is_changed || has_reproposal,
            ends_expired_value,
            purpose,
            delta,
            entries,
            _permit: None,
        }
    }

    /// Marks the commands in the state as proposed. They may take effect from now on, so another attempt treats them as
    /// repeated.
    pub(super) fn mark_proposed(&self, commands: &mut [QueuedCommand], round: Round) {
        for (command, entry) in commands.iter_mut().zip(&self.entries) {
            if let Job::Change(change) = &mut command.job
                && entry.is_listed
            {
                change.stamp.is_repeated = true;
                command.proposed_in = Some(round);
            }
        }
    }

    /// Whether the batch stores a client's new value, which a filling disk refuses first.
    pub(super) fn is_put(&self) -> bool {
        self.must_write && self.purpose.is_none() && self.state.value.is_some()
    }

    pub(super) fn into_outcomes(self) -> impl Iterator<Item = Outcome> {
        self.entries.into_iter().map(|entry| entry.outcome)
    }
}

/// The purpose of changes whose result is a collection. If a client has not declared a change's *effect* on disk usage,
/// that is inferred from whether the collection has shrunk.
fn purpose_of_changes<'a>(changes: impl Iterator<Item = &'a Job>, has_shrunk: bool) -> Option<Purpose> {
    let by_size = if has_shrunk { Effect::Removal } else { Effect::Put };
    purpose_of(changes.map(|job| declared_effect(job).unwrap_or(by_size)).max()?)
}

pub(super) fn purpose_of(effect: Effect) -> Option<Purpose> {
    match effect {
        Effect::Removal => Some(Purpose::Background),
        Effect::Job => Some(Purpose::Job),
        Effect::Lock => Some(Purpose::Lock),
        Effect::Put => None,
    }
}

fn declared_effect(job: &Job) -> Option<Effect> {
    if let Job::Change(change) = job { change.effect } else { None }
}

pub(super) fn is_of_worker(job: &Job) -> bool {
    declared_effect(job).is_some_and(|effect| effect != Effect::Put)
}

/// The size of the state's collection, if it is one. A string with pages counts as a collection here.
fn collection_len(state: &State) -> Option<usize> {
    state.value.as_ref().filter(|value| value.kind != Kind::STRING).map(Descriptor::flat_len_of)
}

fn may_make_pages(job: &Job) -> bool {
    let Job::Change(Change { command, .. }) = job else { return false };
    matches!(command, Command::Collection(_) | Command::Graft(_) | Command::Bits(_))
        || matches!(command, Command::String(StringCommand::Append(_) | StringCommand::SetRange(..)))
        || command.carried_len() > VALUE_LEN_MAX
        || command.stored_value().is_some_and(|value| value.kind != Kind::STRING)
}

fn apply(
    proposal: &mut Proposal,
    job: Option<&Job>,
    clock: Reading,
    runner: Option<&Runner<'_>>,
) -> AppliedCommand {
    let Reading { now, timekeeper, .. } = clock;
    let State { value, version, .. } = &proposal.state;
    let done = |Answer { version, reply }| Outcome::Done { version, reply: Bytes::copy_from_slice(&reply) };
    let read = |command| read(command, value.clone(), clock, runner);
    let outcome = match job {
        None => Outcome::Late,
        Some(Job::Read(command)) => Outcome::Done { version: *version, reply: read(command) },
        Some(Job::Reserve(_, fetch)) => Outcome::Reserved { version: *version, reply: read(fetch), now },
        // The runner has reached its limit for this batch, so the change is not applied. On `Late` its client sends it
        // again at once.
        Some(Job::Change(_)) if runner.is_some_and(Runner::is_full) => Outcome::Late,
        Some(Job::Change(change)) => {
            let timekeeper = if change.has_own_time { timekeeper } else { NO_TIMEKEEPER };
            let mut is_crowded_out = false;
            let run = |value| {
                if let Some(reply) = &change.refusal {
                    return Ran { value, is_changed: false, reply: reply[..].into() };
                }
                let ran = run(&change.command, Slot::at(value, clock), runner);
                is_crowded_out = runner.is_some_and(Runner::is_crowded_out);
                ran
            };
            // A change is *crowded out* if it may have failed only because of the pages of earlier changes in the
            // batch. It must then leave no trace. A repeated change is listed even if it fails, so keep a copy of the
            // proposal to roll back to.
            let before = if change.stamp.is_repeated { Some(proposal.clone()) } else { None };
            match proposal.apply_timed_by(timekeeper, change.stamp, change.condition, run) {
                _ if is_crowded_out => {
                    if let Some(before) = before {
                        *proposal = before;
                    }
                    Outcome::Late
                }
                Applied::Listed(answer) => return AppliedCommand { outcome: done(answer), is_listed: true },
                Applied::Answered(answer) => done(answer),
                Applied::Forgotten => Outcome::Forgotten,
            }
        }
        // A release of a reservation never waits in the queue, and a reproposal gets its outcome from the votes. So
        // this outcome is a placeholder.
        Some(Job::Release(_) | Job::Repropose) => Outcome::Interrupted,
    };
    AppliedCommand { outcome, is_listed: false }
}

/// The encoded reply of a command that changes nothing.
fn read(command: &Command, value: Option<Value>, clock: Reading, runner: Option<&Runner<'_>>) -> Bytes {
    if matches!(command, Command::FetchClocked) {
        return Reply::clocked(value, clock).encode();
    }
    let mut slot = Slot::new(value, clock.now);
    match runner {
        Some(runner) => runner.read(command, &mut slot).encode(),
        None => command.run(&mut slot).encode(),
    }
}

fn run(command: &Command, mut slot: Slot, runner: Option<&Runner<'_>>) -> Ran {
    let reply = match runner {
        Some(runner) => runner.change(command, &mut slot),
        None => command.run(&mut slot),
    };
    Ran { value: slot.value, is_changed: slot.is_changed, reply: reply.encode()[..].into() }
}
