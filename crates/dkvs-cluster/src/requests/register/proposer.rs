//! Decides the commands for one register: carries out the steps of a [`Proposer`], until one attempt succeeds.
//!
//! The rules of Paxos are in [`dkvs_core::register::proposer`]. This file only moves votes and watches deadlines.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::membership::features::REGISTER_CLOCKS_PROTOCOL;
use dkvs_core::register::proposer::{Base, Promise, Proposer, ProposerStep};
use dkvs_core::register::state::State;
use dkvs_core::register::{Ballot, Round};
use dkvs_core::ring::groups::{Group, GroupId};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{Outcome, Phase, Purpose, Settled, Vote, Voted};
use dkvs_proto::page::PageId;
use dkvs_proto::register::Accepted;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::Registers;
use super::apply::{AppliedBatch, purpose_of};
use super::backpressure::{SHORT_LEN, proposal_len};
use super::ballot_box::BallotBox;
use super::queue::{Job, QueuedCommand};
use super::votes::accept_phase;
use crate::shared::deadline::OVERTIME_STEP;

/// A proposer that seems cut off tries for this long, so that its clients have time for another one.
const CUT_OFF_MAX: Duration = Duration::from_millis(200);

/// A reservation's time limit, and its end.
pub(super) type Hold = (Duration, oneshot::Receiver<()>);

/// Why an attempt has decided nothing.
enum Failure {
    /// As in [`ProposerStep::Outbid`].
    Outbid,
    /// The state has this many bytes, and needs a share of the budget first.
    Long(usize),
    /// The newest state has this root, and this server lacks pages below it.
    Lacks(PageId),
    /// This server cannot propose.
    Refused(Refusal),
    /// As in [`ProposerStep::NoQuorum`].
    NoQuorum { outcome: Outcome, is_final: bool },
}

/// This server's vote, which counts once its commit is done.
struct OwnVote {
    voted: Voted,
    commit: u64,
}

impl Registers {
    /// Gives each command its outcome. If the last one reserves the register, returns that reservation.
    pub(super) async fn decide(
        self: &Rc<Self>,
        name: &Bytes,
        mut commands: Vec<QueuedCommand>,
    ) -> Option<Hold> {
        let mut missed = Outcome::Late;
        let mut permit = None;
        let mut lost_roots = Vec::new();
        loop {
            let deadline = self.end_overdue(name, &mut commands, &missed)?;
            let outcome =
                match self.attempt(name, &mut commands, deadline, permit.is_some(), &lost_roots).await {
                    Ok(hold) => return hold,
                    Err(Failure::Outbid) => continue,
                    Err(Failure::Lacks(root)) => {
                        if !Box::pin(self.pull_base(name, root, &mut commands)).await {
                            lost_roots.push(root);
                        }
                        continue;
                    }
                    Err(Failure::Long(len)) => {
                        // Boxed, so that this rare path does not enlarge every register's task.
                        permit = Some(Box::pin(self.await_budget(name, len, &mut commands)).await?);
                        continue;
                    }
                    Err(Failure::NoQuorum { outcome, is_final: false }) => {
                        missed = outcome;
                        continue;
                    }
                    Err(Failure::NoQuorum { outcome, is_final: true }) => outcome,
                    Err(Failure::Refused(refusal)) => Outcome::Refused(refusal),
                };
            // A full disk that refuses the changes may still serve the reads beside them.
            let is_change = |command: &QueuedCommand| matches!(command.job, Job::Change(_));
            let changes_len = commands.iter().filter(|command| is_change(command)).count();
            if changes_len > 1 && matches!(outcome, Outcome::Refused(Refusal::DiskFull { .. })) {
                // It may also take some of the changes, such as a delete. Each needs its own share of the budget.
                permit = None;
                for change in Vec::from_iter(commands.extract_if(.., |command| is_change(command))) {
                    Box::pin(self.decide(name, vec![change])).await;
                }
                continue;
            }
            let spares_reads = has_full_disk(&outcome) && changes_len > 0;
            for command in commands.extract_if(.., |command| !spares_reads || is_change(command)) {
                self.end(command, outcome.clone());
            }
        }
    }

    /// Takes out and answers all `commands`, or none. An owner that tells a state with one of the `lost_roots` counts
    /// as failed: if that state was never decided, the others are a quorum without it.
    async fn attempt(
        self: &Rc<Self>,
        name: &Bytes,
        commands: &mut Vec<QueuedCommand>,
        deadline: Instant,
        has_permit: bool,
        lost_roots: &[PageId],
    ) -> Result<Option<Hold>, Failure> {
        let peers = &self.owners.peers;
        let group = self.group(name);
        let is_cut_off = !group.is_quorum(|owner| owner == peers.me || peers.is_up(owner));
        if self.owners.replica.check_space_for(None).is_err() {
            // Boxed, so that this rare path does not enlarge every register's task.
            Box::pin(self.refuse_before_round(name, commands)).await?;
        }
        let round = self.round(name, group).await?;
        // Also when the first phase is skipped: this reads the own state, and fails if a rival has outbid the round.
        let (promise, mut own_vote) = self.promise_here(group, name, round)?.unzip();
        let len = promise
            .as_ref()
            .and_then(|own| own.state.as_ref())
            .map_or(0, |state| proposal_len(state, commands));
        if len > SHORT_LEN && !has_permit {
            return Err(Failure::Long(len));
        }
        let mut proposer = Proposer::new(group, round, promise, is_cut_off);

        // A pause of this process shows as a late timer. One that ends near the deadline needs an earlier timer.
        let first_due = if is_cut_off { deadline } else { deadline.min(Instant::now() + OVERTIME_STEP) };
        let mut timer = pin!(sleep_until(first_due));
        let mut votes = None;
        let mut refusals = Vec::new();
        let mut run = AppliedBatch::default();
        let mut settled = None;
        loop {
            let step = proposer.next(&mut self.rounds.borrow_mut());
            match step {
                ProposerStep::Prepare { known } => {
                    if is_cut_off {
                        timer.as_mut().reset(deadline.min(Instant::now() + CUT_OFF_MAX));
                    }
                    let vote = Vote { name: name.clone(), phase: Phase::Prepare { round, known } };
                    votes = Some(self.ask_owners(group, vote, own_vote.take(), deadline));
                }
                ProposerStep::Apply(base) => {
                    run = self.apply(name, base, commands).await?;
                    proposer.applied(run.must_write);
                }
                ProposerStep::Accept(ballot) => {
                    let proposal = Accepted::new(ballot, &run.state);
                    let own_vote = self.accept_here(&run, group, name, &proposal)?;
                    run.mark_proposed(commands);
                    settled = Some(summary(ballot, &run.state, &proposal));
                    refusals.clear();
                    if is_cut_off {
                        timer.as_mut().reset(deadline);
                    }
                    // Older servers know no purposes.
                    let purpose = if peers.ring.features().speaks(REGISTER_CLOCKS_PROTOCOL) {
                        run.purpose
                    } else {
                        None
                    };
                    let phase = accept_phase(purpose, proposal.bytes().clone(), run.delta.take());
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
                    let (hold, reproposals) = self.answer(name, std::mem::take(commands), run);
                    if let Some(settled) = settled
                        && let Some(votes) = votes
                        && !reproposals.is_empty()
                    {
                        self.answer_reproposals(name, proposer.tally(), votes, settled, reproposals);
                    }
                    return Ok(hold);
                }
                ProposerStep::Outbid => return Err(Failure::Outbid),
                ProposerStep::NoQuorum { is_final } => {
                    let voters = proposer.tally().voters().collect();
                    let outcome = Outcome::NoQuorum { was_proposed: false, voters, refusals };
                    return Err(Failure::NoQuorum { outcome, is_final });
                }
            }
        }
    }

    /// Fails if the commands only add what this server's full disk refuses. A client that is refused tries each owner.
    /// If each took the group's round for that, the deletes and the workers at the first one would hardly ever win.
    async fn refuse_before_round(&self, name: &Bytes, commands: &[QueuedCommand]) -> Result<(), Failure> {
        let replica = &self.owners.replica;
        let mut refusal = None;
        for command in commands {
            let Job::Change(change) = &command.job else { return Ok(()) };
            if command.request.passed_over.is_empty() || change.stamp.is_repeated {
                return Ok(());
            }
            let purpose = match change.effect {
                Some(effect) => purpose_of(effect),
                None => {
                    // This server's own state is good enough for a guess, because a refusal does nothing.
                    self.load(name).await?;
                    let Some(Ok(held)) = replica.synced_register(name) else { return Ok(()) };
                    let base = held.map_or(Base::Absent { floor: 0 }, Base::Held);
                    match self.apply(name, base, std::slice::from_ref(command)).await {
                        Ok(run) if run.must_write && run.state.value.is_some() => run.purpose,
                        Ok(_) | Err(_) => return Ok(()),
                    }
                }
            };
            match replica.check_space_for(purpose) {
                // A removal may use the last space.
                Err(error) if purpose != Some(Purpose::Background) => refusal = Some(error.refusal()),
                Ok(()) | Err(_) => return Ok(()),
            }
        }
        refusal.map_or(Ok(()), |refusal| Err(Failure::Refused(refusal)))
    }

    /// Waits for this server's turn in the group, and loads the register.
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
        self.owners.replica.load_register(name).await.map_err(|error| Failure::Refused(error.refusal()))?;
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
            Base::Absent { floor } => State::absent(*floor),
        };
        match self.apply_now(name, state(), commands) {
            Some(run) => Ok(run),
            // Boxed, so that this rare path does not enlarge every register's task.
            None => Box::pin(self.apply_slowly(name, state(), commands)).await.map_err(Failure::Refused),
        }
    }

    /// Waits while a tree is pulled, and ends the commands that another owner should take or whose time is up. Returns
    /// `false` if no owner gives the tree.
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

    /// This server's promise, with its state. `None` if that is corrupt.
    fn promise_here(
        &self,
        group: &Group,
        name: &[u8],
        round: Round,
    ) -> Result<Option<(Promise<Accepted>, OwnVote)>, Failure> {
        let promised = match self.owners.replica.prepare(group.id, name, round) {
            Ok(promised) => promised,
            Err(Voted::Refused(Refusal::Damaged)) => return Ok(None),
            Err(voted) => return Err(self.own_failure(group, voted)),
        };
        let ballot = promised.held.as_ref().map(|held| held.head().ballot);
        let voted = Voted::Promised { ballot, state: Bytes::new(), floor: promised.floor };
        let promise = Promise { ballot, state: promised.held, floor: promised.floor };
        Ok(Some((promise, OwnVote { voted, commit: promised.commit })))
    }

    fn accept_here(
        &self,
        run: &AppliedBatch,
        group: &Group,
        name: &Bytes,
        proposal: &Accepted,
    ) -> Result<OwnVote, Failure> {
        let replica = &self.owners.replica;
        replica.admit_client().map_err(|error| Failure::Refused(error.refusal()))?;
        let commit = replica
            .accept_with(run.purpose, group.id, name, proposal, run.delta.as_ref())
            .map_err(|voted| self.own_failure(group, voted))?;
        Ok(OwnVote { voted: Voted::Accepted, commit })
    }

    fn own_failure(&self, group: &Group, voted: Voted) -> Failure {
        if let Voted::TooLate(later) = voted {
            self.outbid(group.id, later);
        }
        if let Voted::Refused(refusal) = voted { Failure::Refused(refusal) } else { Failure::Outbid }
    }

    /// An acceptor has promised this round.
    pub(super) fn outbid(&self, group: GroupId, later: Round) {
        if self.rounds.borrow_mut().refused(group, later, self.start.elapsed(), self.views.random()) {
            self.metrics.count_refused_round();
        }
    }

    /// Asks all owners. Without a vote of its own, this server's state is corrupt.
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

    /// Ends the commands of a decided run. Returns its reservation, and the commands that want the state proposed
    /// again.
    fn answer(
        &self,
        name: &[u8],
        commands: Vec<QueuedCommand>,
        run: AppliedBatch,
    ) -> (Option<Hold>, Vec<QueuedCommand>) {
        let mut hold = None;
        let mut reproposals = Vec::new();
        for (command, outcome) in commands.into_iter().zip(run.into_outcomes()) {
            if let Job::Reserve(op, time, _) = command.job {
                hold = Some((time, self.reserve(name, op, outcome.clone())));
            }
            if command.is_reproposal() { reproposals.push(command) } else { self.end(command, outcome) }
        }
        (hold, reproposals)
    }
}

fn report(proposer: &mut Proposer<'_, Accepted>, owner: ServerIndex, voted: Voted, lost_roots: &[PageId]) {
    match voted {
        Voted::Promised { ballot, state, floor } => {
            let state = Accepted::read(state).ok().filter(|state| Some(state.head().ballot) == ballot);
            let is_lost =
                |state: &Accepted| state.descriptor().is_some_and(|it| lost_roots.contains(&it.root.id));
            proposer.promised(owner, Promise { ballot, state: state.filter(|state| !is_lost(state)), floor });
        }
        Voted::Accepted => proposer.accepted(owner),
        Voted::TooLate(_) => proposer.outbid(),
        Voted::Refused(_) | Voted::Behind => proposer.failed(owner),
    }
}

fn has_full_disk(outcome: &Outcome) -> bool {
    let is_full = |refusal: &Refusal| matches!(refusal, Refusal::DiskFull { .. });
    matches!(outcome, Outcome::Refused(refusal) if is_full(refusal))
        || matches!(outcome, Outcome::NoQuorum { refusals, .. } if refusals.iter().any(|(_, refusal)| is_full(refusal)))
}

/// Describes a proposal that nobody holds yet.
fn summary(ballot: Ballot, state: &State, proposal: &Accepted) -> Settled {
    let deleted = state.value.is_none().then_some(state.time);
    let len = u32::try_from(proposal.bytes().len()).unwrap_or(u32::MAX);
    Settled { ballot, holders: Vec::new(), deleted, len }
}
