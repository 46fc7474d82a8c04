//! The proposer's state machine: one attempt to decide some commands for one register, in one round.
//!
//! A *round* is the number that the acceptors promise, and a proposal's *ballot* is its round plus a sequence number.
//! [`Proposer`] decides each action. The caller carries out the actions and reports the results:
//!
//! ```text
//!   caller                      Proposer on A
//!   next()            ──────>   Prepare, Wait          ask A, B and C for their promises
//!   promised(A)       ──────>   Wait
//!   promised(C)       ──────>   Apply(newest state)    run the commands on it
//!   applied(true)     ──────>   Accept(8.1), Wait      store the result on A, then send it to B and C
//!   accepted(B)       ──────>   Wait
//!   accepted(A)       ──────>   Answer                 tell the clients
//! ```
//! After each report, the caller asks for actions until it gets [`ProposerStep::Wait`] or one that ends the attempt.
//!
//! # Two shortcuts
//! - The proposer is an acceptor too, and accepts each proposal before it sends it. So if its own state has a ballot of
//!   its present round, that state is its last proposal. It builds on that state without a first phase.
//! - Commands that change nothing need no second phase, if a quorum has reported the same ballot in the first.
//!
//! An attempt takes at most one shortcut, so it always gets replies from a quorum.
//!
//! # Invariants
//! - An answer follows a quorum of votes that were asked for in this attempt, all for the ballot of the answer's state.
//! - A proposal builds on the newest state that a quorum has reported in this round, or on the round's last proposal.
//! - An owner counts once in a phase, and only in the phase that it has answered.
//! - An attempt proposes at most once.

pub use super::rounds::Rounds;
pub use super::tally::Tally;
use super::{Ballot, Round};
use crate::ring::groups::Group;
use crate::ring::servers::ServerIndex;

/// The proposer's next action. `S` is the caller's representation of a state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposerStep<S> {
    /// Ask all owners for their promises. This server's own promise counts once it is synced.
    Prepare {
        /// The ballot of the newest state that the proposer has. Acceptors need to send only newer states.
        known: Option<Ballot>,
    },
    /// Run the commands on this state, and report with [`Proposer::applied`]. It replaces any earlier execution.
    Apply(Base<S>),
    /// Have this server accept the result under this ballot. If it does, send it to the other owners.
    Accept(Ballot),
    /// Wait for the next vote, or for the deadline.
    Wait,
    /// The attempt is over: the results of the last execution are decided.
    Answer,
    /// The attempt is over: a higher round or a later proposal has preempted it. The next attempt may succeed.
    Outbid,
    /// The attempt is over: too few owners have voted.
    NoQuorum {
        /// Whether another attempt would end the same way. If false, this attempt only ran out of time.
        is_final: bool,
    },
}

/// The state on which commands run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Base<S> {
    /// A state that an acceptor holds.
    Held(S),
    /// No acceptor holds a state: see [`State::absent`](super::state::State::absent).
    Absent {
        /// The highest [floor](Promise::floor) that an acceptor has reported. The key's versions begin above it.
        floor: u64,
    },
}

/// An acceptor's answer in the first phase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Promise<S> {
    /// The ballot of the acceptor's state; `None` if it has no state.
    pub ballot: Option<Ballot>,
    /// The acceptor's state. It is omitted if the proposer already has one that is as new.
    pub state: Option<S>,
    /// The acceptor's *floor*: the latest time of any key that tombstone GC has removed from this acceptor.
    pub floor: u64,
}

/// An attempt under way.
#[derive(Clone, Debug)]
pub struct Proposer<'a, S> {
    group: &'a Group,
    round: Round,
    is_cut_off: bool,
    stage: Stage,
    /// The state with the highest ballot reported so far.
    newest: Option<(Ballot, S)>,
    floor: u64,
    /// The votes of the present phase.
    tally: Tally,
    is_outbid: bool,
    is_time_up: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Begun,
    MustPrepare,
    Preparing,
    /// The caller is running the commands. The field says what is known about their base state.
    Applying(BaseStatus),
    MustAccept,
    Accepting(Ballot),
    /// A quorum holds the state with this ballot, from which the commands' results were computed.
    Decided(Option<Ballot>),
}

/// What is known about the state on which the commands run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BaseStatus {
    /// The state is this round's last proposal. A higher round may have replaced it since.
    LastProposal,
    /// The state is the newest that a quorum has reported, but no quorum is known to hold it.
    Newest,
    /// A quorum holds the state.
    Decided,
}

impl<'a, S: Clone> Proposer<'a, S> {
    /// An attempt in a round that this server has promised. `own` is that promise, with its state; `None` if the state
    /// is corrupt. `is_cut_off` says that too few owners seem to be up.
    ///
    /// # Panics
    /// If `own` has a ballot without a state, or one of a higher round.
    #[must_use]
    pub fn new(group: &'a Group, round: Round, own: Option<Promise<S>>, is_cut_off: bool) -> Self {
        let floor = own.as_ref().map_or(0, |own| own.floor);
        let newest = own.and_then(|own| Some((own.ballot?, own.state.expect("a server has its own state"))));
        assert!(newest.as_ref().is_none_or(|(held, _)| held.round <= round), "the own acceptor has promised");
        Self {
            group,
            round,
            is_cut_off,
            stage: Stage::Begun,
            newest,
            floor,
            tally: Tally::default(),
            is_outbid: false,
            is_time_up: false,
        }
    }

    // ----------------------------------------------------------------------------------------------- reports

    /// Reports that `owner` has synced its promise. A promise that omits a state which the proposer needs counts as a
    /// failure.
    pub fn promised(&mut self, owner: ServerIndex, Promise { ballot, state, floor }: Promise<S>) {
        if self.stage != Stage::Preparing || !self.awaits(owner) {
            return;
        }
        if ballot > self.newest_ballot() {
            let Some(newer) = ballot.zip(state) else { return self.tally.fail(owner) };
            self.newest = Some(newer);
        }
        self.floor = self.floor.max(floor);
        self.tally.add(owner, ballot);
    }

    /// The commands have run. `must_write` says that they have changed the state, or want it written again.
    ///
    /// # Panics
    /// Unless the last action was [`ProposerStep::Apply`].
    pub fn applied(&mut self, must_write: bool) {
        let Stage::Applying(status) = self.stage else { panic!("commands ran without a state to run on") };
        self.stage = match (status, must_write) {
            // Even an unchanged state is proposed, if no quorum is known to hold it.
            (_, true) | (BaseStatus::Newest, false) => Stage::MustAccept,
            // A higher round may have replaced the state, and only a quorum's promises can rule that out.
            (BaseStatus::LastProposal, false) => Stage::MustPrepare,
            (BaseStatus::Decided, false) => Stage::Decided(self.newest_ballot()),
        };
    }

    /// Reports that `owner` has synced the proposal.
    pub fn accepted(&mut self, owner: ServerIndex) {
        if let Stage::Accepting(ballot) = self.stage
            && self.awaits(owner)
        {
            self.tally.add(owner, Some(ballot));
        }
    }

    /// Reports that `owner` will not vote in this phase.
    pub fn failed(&mut self, owner: ServerIndex) {
        if self.awaits(owner) {
            self.tally.fail(owner);
        }
    }

    /// Reports that an owner has refused, because it has seen a higher round or a later proposal.
    pub fn outbid(&mut self) {
        self.is_outbid = true;
    }

    /// The deadline has passed.
    pub fn time_is_up(&mut self) {
        self.is_time_up = true;
    }

    // ----------------------------------------------------------------------------------------------- actions

    /// The next action. `rounds` must be the [`Rounds`] that supplied this attempt's round.
    ///
    /// # Panics
    /// If the caller has not reported its execution of the commands.
    pub fn next(&mut self, rounds: &mut Rounds) -> ProposerStep<S> {
        match self.stage {
            Stage::Begun if self.may_skip_first_phase() => self.apply(BaseStatus::LastProposal),
            Stage::Begun | Stage::MustPrepare => {
                self.begin_phase(Stage::Preparing);
                ProposerStep::Prepare { known: self.newest_ballot() }
            }
            Stage::Preparing | Stage::Accepting(_) if !self.tally.is_won(self.group) => self.without_quorum(),
            Stage::Preparing => {
                let is_decided = self.tally.has_decided(self.group, self.newest_ballot());
                self.apply(if is_decided { BaseStatus::Decided } else { BaseStatus::Newest })
            }
            Stage::Applying(_) => panic!("the caller reports its run before the next action"),
            Stage::MustAccept => {
                let is_prepared = self.tally.is_won(self.group);
                assert!(is_prepared || self.has_proposed_before(), "a proposal needs a quorum's promises");
                // The replaced state may be long, and a run has many attempts under way.
                self.newest = None;
                let ballot = rounds.ballot(self.round);
                self.begin_phase(Stage::Accepting(ballot));
                ProposerStep::Accept(ballot)
            }
            Stage::Accepting(ballot) => self.answer(Some(ballot), rounds),
            Stage::Decided(ballot) => self.answer(ballot, rounds),
        }
    }

    /// The votes of the last phase.
    #[must_use]
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Whether the attempt may begin with the second phase. If no quorum answers, the client learns "nothing done"
    /// after a first phase, but only "unknown" after a second phase. So a proposer that seems cut off begins with the
    /// first phase.
    fn may_skip_first_phase(&self) -> bool {
        self.has_proposed_before() && !self.is_cut_off
    }

    fn has_proposed_before(&self) -> bool {
        self.newest_ballot().is_some_and(|ballot| ballot.round == self.round)
    }

    fn begin_phase(&mut self, phase: Stage) {
        self.stage = phase;
        self.tally = Tally::default();
    }

    fn apply(&mut self, status: BaseStatus) -> ProposerStep<S> {
        self.stage = Stage::Applying(status);
        ProposerStep::Apply(match &self.newest {
            Some((_, state)) => Base::Held(state.clone()),
            None => Base::Absent { floor: self.floor },
        })
    }

    fn answer(&mut self, ballot: Option<Ballot>, rounds: &mut Rounds) -> ProposerStep<S> {
        assert!(self.tally.has_decided(self.group, ballot), "an answer needs a quorum with one ballot");
        self.stage = Stage::Decided(ballot);
        rounds.won(self.group.id);
        ProposerStep::Answer
    }

    fn without_quorum(&self) -> ProposerStep<S> {
        if self.is_outbid {
            ProposerStep::Outbid
        } else if self.tally.is_lost(self.group) {
            ProposerStep::NoQuorum { is_final: true }
        } else if self.is_time_up {
            ProposerStep::NoQuorum { is_final: self.is_cut_off && self.stage == Stage::Preparing }
        } else {
            ProposerStep::Wait
        }
    }

    fn awaits(&self, owner: ServerIndex) -> bool {
        assert!(self.group.owners.contains(&owner), "only owners are asked");
        !self.tally.has_heard(owner)
    }

    fn newest_ballot(&self) -> Option<Ballot> {
        self.newest.as_ref().map(|(ballot, _)| *ballot)
    }
}
