//! Decides the commands for one register: performs the actions of a [`Proposer`], until one attempt succeeds. A *group*
//! is the registers that have the same owners, and a *round* is this server's ballot for a whole group. To *pull* a
//! large collection's tree is to copy its missing pages from other owners.
//!
//! The rules of Paxos are in [`dkvs_core::register::proposer`]. This file moves votes, watches deadlines and retries:
//!
//! | loop | repeats | ends |
//! |---|---|---|
//! | [`Registers::decide`] | attempts, after a [`Failure`] | with a decision, a final failure or the last deadline |
//! | [`Registers::attempt`] | the actions of one proposer | with a quorum's answer, a refusal or the first deadline |
//! | [`Registers::round`] | the pause after a rival's higher round | when this server may begin a round |
//! | [`Registers::pull_base`] | short waits for a tree | when the pull ends, or no command waits any more |
//!
//! # Why a retry is safe
//! - An attempt that fails before its second phase has stored only promises. Its results are dropped, and the next
//!   attempt runs the commands anew, on the newest state.
//! - Once the second phase has begun, the proposal may be decided at any time, even by a rival. So the changes in it
//!   are marked as repeated. The next attempt looks each one up in the [state's list](dkvs_core::register::state) and
//!   returns the recorded answer, or applies the change if the state lacks it. If the list is inconclusive, the outcome
//!   is unknown.
//! - A change that was proposed never ends as "nothing done": see [`Registers::end`].

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::register::proposer::{Base, Promise, Proposer, ProposerStep};
use dkvs_core::register::state::State;
use dkvs_core::register::{Ballot, Round};
use dkvs_core::ring::groups::{Group, GroupId};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{Outcome, Phase, Purpose, Settled, Vote, Voted};
use dkvs_proto::page::PageId;
use dkvs_proto::register::Accepted;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::Registers;
use super::apply::{AppliedBatch, purpose_of};
use super::backpressure::{SHORT_LEN, proposal_len};
use super::ballot_box::{BallotBox, report};
use super::full_disk::has_full_disk;
use super::queue::{Job, QueuedCommand};
use super::reservation::Released;
use crate::shared::deadline::OVERTIME_INCREMENT;

/// How long a proposer that seems cut off from a quorum keeps trying. It is short, so that its clients have time to try
/// another proposer.
const CUT_OFF_MAX: Duration = Duration::from_millis(200);

/// Why an attempt has decided nothing.
enum Failure {
    /// A rival has a higher round; see [`ProposerStep::Outbid`].
    Outbid,
    /// The state has this many bytes, and needs a share of the budget for long proposals first.
    Long(usize),
    /// Too many writes wait for this server's disk.
    Backpressure,
    /// The newest state has this root, and this server lacks pages below it.
    Lacks(PageId),
    /// This server cannot propose.
    Refused(Refusal),
    /// Too few owners have voted; see [`ProposerStep::NoQuorum`].
    NoQuorum { outcome: Outcome, is_final: bool },
}

/// This server's vote, which counts once its commit is done.
struct OwnVote {
    voted: Voted,
    commit: u64,
}

impl Registers {
    /// Decides the commands, and ends each with its outcome. If the last one reserves the register, returns that
    /// reservation.
    ///
    /// Retries until an attempt is decided, or no command is left. The module's documentation explains why retries are
    /// safe.
    pub(super) async fn decide(
        self: &Rc<Self>,
        name: &Bytes,
        mut commands: Vec<QueuedCommand>,
    ) -> Option<Released> {
        // This is the outcome for commands whose time runs out. After a missed quorum, it lists the owners that voted.
        let mut missed = Outcome::Late;
        let mut permit = None;
        let mut lost_roots = Vec::new();
        loop {
            let deadline = self.end_overdue(name, &mut commands, &missed)?;
            let has_permit = permit.is_some();
            // Rare paths are boxed, so that they do not enlarge every register's task.
            let outcome = match self.attempt(name, &mut commands, deadline, has_permit, &lost_roots).await {
                Ok(released) => return released,
                // If a rival has ended the round, the next attempt begins with a random pause.
                Err(Failure::Outbid) => continue,
                Err(Failure::Lacks(root)) => {
                    // If the pull fails, the state with this root may never have been decided. The next attempt ignores
                    // it, because the other owners may form a quorum without it.
                    if !Box::pin(self.pull_base(name, root, &mut commands)).await {
                        lost_roots.push(root);
                    }
                    continue;
                }
                Err(Failure::Long(len)) => {
                    // This permit, a share of the budget for long proposals, serves all further attempts. So a retry
                    // does not queue for the budget again.
                    permit = Some(Box::pin(self.await_budget(name, len, &mut commands)).await?);
                    continue;
                }
                Err(Failure::Backpressure) => {
                    missed = Outcome::Refused(Refusal::Overloaded);
                    // If a commit fails, the next attempt reports that.
                    let _ =
                        Box::pin(timeout_at(deadline, self.owners.replica.until_client_may_write())).await;
                    continue;
                }
                // An attempt ends at the earliest deadline of its commands. The others still have time.
                Err(Failure::NoQuorum { outcome, is_final: false }) => {
                    missed = outcome;
                    continue;
                }
                Err(Failure::NoQuorum { outcome, is_final: true }) => outcome,
                Err(Failure::Refused(refusal)) => Outcome::Refused(refusal),
            };
            if has_full_disk(&outcome) && commands.iter().filter(|command| command.is_change()).count() > 1 {
                // The disk may accept some of the changes on their own, such as a delete. Each takes its own permit, so
                // release this one first. A call with a single change never reaches this branch, so the recursion ends.
                permit = None;
                for change in Vec::from_iter(commands.extract_if(.., |command| command.is_change())) {
                    Box::pin(self.decide(name, vec![change])).await;
                }
            } else if !self.settle_refused(name, &mut commands, &outcome) {
                self.end_failed(&mut commands, &outcome);
            }
        }
    }

    /// Runs one [`Proposer`] to completion. Either removes and answers all `commands`, or none of them.
    ///
    /// `lost_roots` are the trees that could not be pulled. An owner that reports a state with one of them counts as
    /// failed. That loses no decided state: if the state was decided, any quorum of the other owners includes one that
    /// has accepted it too.
    async fn attempt(
        self: &Rc<Self>,
        name: &Bytes,
        commands: &mut Vec<QueuedCommand>,
        deadline: Instant,
        has_permit: bool,
        lost_roots: &[PageId],
    ) -> Result<Option<Released>, Failure> {
        let peers = &self.owners.peers;
        let group = self.group(name);
        let is_cut_off = !group.is_quorum(|owner| owner == peers.me || peers.is_up(owner));
        if self.owners.replica.check_space_for(None).is_err() {
            // Boxed, so that this rare path does not enlarge every register's task.
            Box::pin(self.refuse_before_round(name, commands)).await?;
        }
        let taken_back = commands.iter().filter_map(QueuedCommand::taken_back).max();
        if let Some(round) = taken_back {
            self.rounds.borrow_mut().end(group.id, round);
        }
        let round = self.round(name, group).await?;
        // This runs even if the first phase is skipped: it reads the local state, and fails if a rival has outbid the
        // round.
        let (promise, mut own_vote) =
            self.promise_here(group, name, round)?.filter(|_| taken_back.is_none()).unzip();
        let len = promise
            .as_ref()
            .and_then(|own| own.state.as_ref())
            .map_or(0, |state| proposal_len(state, commands));
        if len > SHORT_LEN && !has_permit {
            return Err(Failure::Long(len));
        }
        let mut proposer = Proposer::new(group, round, promise, is_cut_off);

        // A pause of this process is detected by a timer that fires late. A pause that ends near the deadline would go
        // unnoticed without an earlier timer.
        let first_due = if is_cut_off { deadline } else { deadline.min(Instant::now() + OVERTIME_INCREMENT) };
        let mut timer = pin!(sleep_until(first_due));
        let mut votes = None;
        let mut refusals = Vec::new();
        let mut batch = AppliedBatch::default();
        let mut settled = None;
        loop {
            let action = proposer.next(&mut self.rounds.borrow_mut());
            match action {
                ProposerStep::Prepare { known } => {
                    if is_cut_off {
                        timer.as_mut().reset(deadline.min(Instant::now() + CUT_OFF_MAX));
                    }
                    let vote = Vote { name: name.clone(), phase: Phase::Prepare { round, known } };
                    votes = Some(self.ask_owners(group, vote, own_vote.take(), deadline));
                }
                ProposerStep::Apply(base) => {
                    batch = self.apply(name, base, commands).await?;
                    proposer.applied(batch.must_write);
                }
                ProposerStep::Accept(ballot) => {
                    if let Some(outcome) = self.recent_refusal(group.id, &batch, commands) {
                        return Err(Failure::NoQuorum { outcome, is_final: true });
                    }
                    let proposal = Accepted::new(ballot, &batch.state);
                    let own_vote = self.accept_here(&batch, group, name, &proposal)?;
                    // The local disk now has the proposal, so it may be decided even if no message is sent.
                    batch.mark_proposed(commands, round);
                    settled = Some(summary(ballot, &batch.state, &proposal));
                    refusals.clear();
                    if is_cut_off {
                        // Giving up early from here on would make the outcome unknown.
                        timer.as_mut().reset(deadline);
                    }
                    let delta = batch.delta.take().map(Box::new);
                    let phase =
                        Phase::Accept { state: proposal.bytes().clone(), purpose: batch.purpose, delta };
                    let vote = Vote { name: name.clone(), phase };
                    votes = Some(self.ask_owners(group, vote, Some(own_vote), deadline));
                }
                ProposerStep::Wait => tokio::select! {
                    biased;
                    (owner, voted) = votes.as_ref().expect("a proposer waits only in a phase").next() => {
                        if let Voted::Refused(refusal) = &voted {
                            self.check().map_err(Failure::Refused)?;
                            refusals.push((owner, refusal.clone()));
                        }
                        report(&mut proposer, owner, voted, lost_roots);
                    }
                    () = &mut timer => match self.prolong(name, commands, &refusals, timer.deadline()) {
                        // A proposer that seems cut off gives up at its earlier timer.
                        Some(later) if !is_cut_off || timer.deadline() >= deadline => timer.as_mut().reset(later),
                        Some(_) | None => proposer.time_is_up(),
                    },
                },
                ProposerStep::Answer => {
                    let (released, reproposals) = self.answer(name, std::mem::take(commands), batch);
                    if let Some(settled) = settled
                        && let Some(votes) = votes
                        && !reproposals.is_empty()
                    {
                        self.answer_reproposals(name, proposer.tally(), votes, settled, reproposals);
                    }
                    return Ok(released);
                }
                ProposerStep::Outbid => return Err(Failure::Outbid),
                ProposerStep::NoQuorum { is_final } => {
                    let voters = proposer.tally().voters().collect();
                    let outcome = Outcome::NoQuorum { was_proposed: false, voters, refusals };
                    if is_final && has_full_disk(&outcome) && batch.is_put() {
                        self.full_groups.borrow_mut().insert(group.id, (Instant::now(), outcome.clone()));
                    }
                    return Err(Failure::NoQuorum { outcome, is_final });
                }
            }
        }
    }

    /// Fails early if the commands only add data that this server's full disk refuses. A refused client tries one owner
    /// after another. If each of those started a new round for the group, the deletes and queue workers at the first
    /// owner would hardly ever win one.
    async fn refuse_before_round(&self, name: &Bytes, commands: &[QueuedCommand]) -> Result<(), Failure> {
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
                Err(error) if purpose != Some(Purpose::Background) => refusal = Some(error.into()),
                Ok(()) | Err(_) => return Ok(()),
            }
        }
        refusal.map_or(Ok(()), |refusal| Err(Failure::Refused(refusal)))
    }

    /// Returns this server's round in the group, after any backoff that follows a refusal. Also loads the register, and
    /// reloads it after each pause, during which it may have been evicted from the cache.
    async fn round(&self, name: &Bytes, group: &Group) -> Result<Round, Failure> {
        loop {
            self.load(name).await?;
            let promised = self.owners.replica.promised(group.id);
            let random = || self.views.random();
            let round = self.rounds.borrow_mut().round(group.id, promised, self.start.elapsed(), random);
            match round {
                Ok(round) => return Ok(round),
                Err(not_before) => sleep_until(self.start + not_before).await,
            }
        }
    }

    async fn load(&self, name: &Bytes) -> Result<(), Failure> {
        self.owners.replica.load_register(name).await.map_err(|error| Failure::Refused(error.into()))?;
        self.check().map_err(Failure::Refused)
    }

    async fn apply(
        &self,
        name: &Bytes,
        base: Base<Accepted>,
        commands: &[QueuedCommand],
    ) -> Result<AppliedBatch, Failure> {
        // The register may have left the cache during the first phase.
        self.load(name).await?;
        if let Base::Held(accepted) = &base
            && let Some(descriptor) = accepted.descriptor()
            && !self.owners.replica.has_tree(name, descriptor.root.id)
        {
            return Err(Failure::Lacks(descriptor.root.id));
        }
        let state = || match &base {
            Base::Held(accepted) => accepted.state(),
            // A new key starts above the *floor*, the latest time of any key that tombstone GC has removed.
            Base::Absent { floor } => State::absent(*floor),
        };
        match self.apply_now(name, state(), commands) {
            Some(batch) => Ok(batch),
            // Boxed, so that this rare path does not enlarge every register's task.
            None => Box::pin(self.apply_slowly(name, state(), commands)).await.map_err(Failure::Refused),
        }
    }

    /// Waits while a tree is pulled, and ends the commands that another owner should take or whose time is up. Returns
    /// `false` if the pull has failed.
    async fn pull_base(
        self: &Rc<Self>,
        name: &Bytes,
        root: PageId,
        commands: &mut Vec<QueuedCommand>,
    ) -> bool {
        while self.owners.replica.whole_pin(name, root).is_none() {
            let yields = |command: &mut QueuedCommand| {
                self.should_yield(self.group(name), &command.request.passed_over)
            };
            for command in commands.extract_if(.., yields) {
                self.end(command, Outcome::Refused(Refusal::NoVote));
            }
            if self.end_overdue(name, commands, &Outcome::Late).is_none() {
                break;
            }
            if !self.await_tree(name, root).await {
                return false;
            }
        }
        true
    }

    // ------------------------------------------------------------------------------------------------- votes

    /// Promises `round` locally. Returns the promise with the local state, or `None` if that state is corrupt.
    fn promise_here(
        &self,
        group: &Group,
        name: &[u8],
        round: Round,
    ) -> Result<Option<(Promise<Accepted>, OwnVote)>, Failure> {
        let (promise, commit) = match self.owners.replica.prepare(group.id, name, round) {
            Ok(promised) => promised,
            Err(Voted::Refused(Refusal::Damaged)) => return Ok(None),
            Err(voted) => return Err(self.own_failure(group, voted)),
        };
        let voted = Voted::Promised { ballot: promise.ballot, state: Bytes::new(), floor: promise.floor };
        Ok(Some((promise, OwnVote { voted, commit })))
    }

    fn accept_here(
        &self,
        batch: &AppliedBatch,
        group: &Group,
        name: &Bytes,
        proposal: &Accepted,
    ) -> Result<OwnVote, Failure> {
        let replica = &self.owners.replica;
        replica.admit_client().map_err(|_| Failure::Backpressure)?;
        let commit = replica
            .accept_with(batch.purpose, group.id, name, proposal, batch.delta.as_ref())
            .map_err(|voted| self.own_failure(group, voted))?;
        Ok(OwnVote { voted: Voted::Accepted, commit })
    }

    fn own_failure(&self, group: &Group, voted: Voted) -> Failure {
        if let Voted::TooLate(later) = voted {
            self.outbid(group.id, later);
        }
        if let Voted::Refused(refusal) = voted { Failure::Refused(refusal) } else { Failure::Outbid }
    }

    /// Records that an acceptor has promised the higher round `later`.
    pub(super) fn outbid(&self, group: GroupId, later: Round) {
        if self.rounds.borrow_mut().refused(group, later, self.start.elapsed(), self.views.random()) {
            self.metrics.count_refused_round();
        }
    }

    /// Sends a phase to all owners. `own` is this server's vote; `None` means that its state must not count.
    fn ask_owners(
        self: &Rc<Self>,
        group: &Group,
        vote: Vote,
        mut own: Option<OwnVote>,
        deadline: Instant,
    ) -> Rc<BallotBox> {
        let votes = BallotBox::new(group, vote, deadline);
        for &owner in &group.owners {
            if owner != self.owners.peers.me {
                self.ask(owner, &votes);
            } else if let Some(own) = own.take() {
                self.cast_once_synced(own, &votes);
            } else {
                votes.cast(owner, Voted::Refused(Refusal::Damaged));
            }
        }
        votes
    }

    fn cast_once_synced(&self, OwnVote { voted, commit }: OwnVote, votes: &Rc<BallotBox>) {
        let me = self.owners.peers.me;
        let votes = Rc::downgrade(votes);
        self.owners.replica.after(commit, move |done| {
            let Some(votes) = votes.upgrade() else { return };
            match done {
                Ok(()) => votes.cast(me, voted),
                Err(error) => votes.cast(me, Voted::Refused(Refusal::Storage(error.to_string()))),
            }
        });
    }

    // ----------------------------------------------------------------------------------------------- answers

    /// Ends the commands of a decided batch. Returns its reservation for a transaction, if any, and its *reproposals*:
    /// the commands that only write the state again, as a repair. Those are answered later.
    fn answer(
        &self,
        name: &[u8],
        commands: Vec<QueuedCommand>,
        batch: AppliedBatch,
    ) -> (Option<Released>, Vec<QueuedCommand>) {
        if batch.ends_expired_value {
            self.owners.replica.count_expired_key();
        }
        let mut released = None;
        let mut reproposals = Vec::new();
        for (command, outcome) in commands.into_iter().zip(batch.into_outcomes()) {
            if let Job::Reserve(hold, _) = command.job {
                released = Some(self.reserve(name, hold, outcome.clone()));
            }
            if command.is_reproposal() { reproposals.push(command) } else { self.end(command, outcome) }
        }
        (released, reproposals)
    }
}

/// Summarizes a new proposal. Its list of holders is still empty.
pub(super) fn summary(ballot: Ballot, state: &State, proposal: &Accepted) -> Settled {
    let deleted = state.value.is_none().then_some(state.time);
    let len = u32::try_from(proposal.bytes().len()).unwrap_or(u32::MAX);
    Settled { ballot, holders: Vec::new(), deleted, len }
}
