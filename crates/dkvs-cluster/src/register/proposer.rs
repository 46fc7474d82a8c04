//! The proposer: decides the orders for one register, in the two phases of Paxos.
//!
//! The proposer is an acceptor too, and accepts each proposal before it sends it. So if its own state has a ballot of
//! its present round, that is its last proposal, and it builds on it without a first phase. A change of such a key
//! takes one round trip among the servers, and one sync.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::{Command, Slot};
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::membership::paxos::chosen;
use dkvs_core::register::proposer::Tally;
use dkvs_core::register::state::{Answer, Applied, Now, Proposal, Ran, State};
use dkvs_core::register::{Ballot, Round, Value};
use dkvs_core::ring::groups::Group;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Socket;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{Outcome, Phase, Settled, Voted};
use dkvs_proto::register::Accepted;
use dkvs_storage::Store;
use futures::StreamExt;
use futures::stream::{FuturesUnordered, Stream};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::Registers;
use super::queue::{Job, Waiting};

/// A proposer that seems cut off tries for this long, so that its clients have time for another one.
const CUT_OFF_MAX: Duration = Duration::from_millis(200);

/// Why an attempt has decided nothing.
enum Failure {
    /// A higher round or a later proposal was in the way. The next attempt may succeed.
    Outbid,
    /// This server cannot propose.
    Refused(Refusal),
    /// Too few owners have voted: the others have refused, or were silent until the deadline.
    NoQuorum { outcome: Outcome, is_final: bool },
}

/// The orders of a batch, applied to a state.
struct Applying {
    proposal: Proposal,
    /// For each order: its outcome if the proposal is decided, and whether the proposal lists it.
    outcomes: Vec<(Outcome, bool)>,
    must_write: bool,
}

/// One register in one attempt.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    name: &'a Bytes,
    group: &'a Group,
    round: Round,
    deadline: Instant,
}

impl<S: Socket, T: Store> Registers<S, T> {
    /// Gives each order its outcome. If the last one reserves the register, returns its time limit and its end.
    pub(super) async fn decide(
        self: &Rc<Self>,
        name: &Bytes,
        mut orders: Vec<Waiting>,
    ) -> Option<(Duration, oneshot::Receiver<()>)> {
        let mut missed = Outcome::Late;
        loop {
            let now = Instant::now();
            orders
                .extract_if(.., |order| order.deadline() <= now)
                .for_each(|order| self.end(order, missed.clone()));
            let deadline = orders.iter().map(Waiting::deadline).min()?;
            missed = match self.attempt(name, &mut orders, deadline).await {
                Ok(outcomes) => return self.answer(name, orders, outcomes),
                Err(Failure::Outbid) => missed,
                Err(Failure::NoQuorum { outcome, is_final: false }) => outcome,
                Err(Failure::NoQuorum { outcome, is_final: true }) => break missed = outcome,
                Err(Failure::Refused(refusal)) => break missed = Outcome::Refused(refusal),
            };
        }
        orders.into_iter().for_each(|order| self.end(order, missed.clone()));
        None
    }

    fn answer(
        &self,
        name: &[u8],
        orders: Vec<Waiting>,
        outcomes: Vec<Outcome>,
    ) -> Option<(Duration, oneshot::Receiver<()>)> {
        let mut reserved = None;
        for (order, outcome) in orders.into_iter().zip(outcomes) {
            if let Job::Reserve(op, hold) = order.job {
                reserved = Some((hold, self.reserve(name, op, outcome.clone())));
            }
            self.end(order, outcome);
        }
        reserved
    }

    /// Returns the outcomes of `orders`. It takes out those that want the state settled.
    async fn attempt(
        self: &Rc<Self>,
        name: &Bytes,
        orders: &mut Vec<Waiting>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, Failure> {
        let (peers, group) = (&self.owners.peers, self.group(name));
        let is_cut_off = !group.is_quorum(|owner| owner == peers.me || peers.is_up(owner));
        let attempt = Attempt { name, group, round: self.round(name, group).await?, deadline };
        let own = match self.owners.replica.prepare(group.id, name, attempt.round) {
            Ok(own) => Some(own),
            Err(Voted::Refused(Refusal::Damaged)) => None,
            Err(voted) => return Err(self.own_failure(group, voted)),
        };
        let (held, floor, commit) =
            own.map_or((None, 0, None), |own| (own.held, own.floor, Some(own.commit)));
        // Without a quorum, a first phase ends as "nothing done", but a second one as "unknown".
        if let Some(last) =
            held.as_ref().filter(|held| held.head().ballot.round == attempt.round && !is_cut_off)
        {
            let applying = self.apply(last.state(), orders);
            if applying.must_write {
                return self.accept(attempt, applying, orders).await;
            }
        }
        let deadline = if is_cut_off { deadline.min(Instant::now() + CUT_OFF_MAX) } else { deadline };
        let prepared = self.prepare(Attempt { deadline, ..attempt }, held, floor, commit).await;
        let (state, is_decided) = prepared.map_err(|failure| failure.final_if(is_cut_off))?;
        self.load(name).await?;
        let applying = self.apply(state, orders);
        if is_decided && !applying.must_write {
            return Ok(applying.outcomes.into_iter().map(|(outcome, _)| outcome).collect());
        }
        self.accept(attempt, applying, orders).await
    }

    /// Waits for this server's turn in the group, and loads the register.
    async fn round(&self, name: &Bytes, group: &Group) -> Result<Round, Failure> {
        loop {
            self.load(name).await?;
            let (promised, now) = (self.owners.replica.promised(group.id), self.start.elapsed());
            let round = self.rounds.borrow_mut().round(group.id, promised, now, || self.views.random());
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

    /// The first phase. `commit` has this server's own promise; `None` if its state is damaged. Returns the newest
    /// state, and whether a quorum holds it.
    async fn prepare(
        self: &Rc<Self>,
        attempt: Attempt<'_>,
        held: Option<Accepted>,
        mut floor: u64,
        commit: Option<u64>,
    ) -> Result<(State, bool), Failure> {
        let with_ballot = |accepted: Accepted| (accepted.head().ballot, Some(accepted));
        let known = held.as_ref().map(|held| held.head().ballot);
        let own =
            commit.map(|commit| (commit, Voted::Promised { ballot: known, state: Bytes::new(), floor }));
        let mut votes = self.ask_owners(attempt, Phase::Prepare { round: attempt.round, known }, own);
        let mut states = vec![held.map(with_ballot)];
        let count = |voted| {
            let Voted::Promised { ballot, state, floor: theirs } = voted else { return None };
            if ballot > known {
                let newer = Accepted::read(state).ok().filter(|state| Some(state.head().ballot) == ballot)?;
                states.push(Some(with_ballot(newer)));
            }
            floor = floor.max(theirs);
            Some(ballot)
        };
        let tally = self.quorum(attempt, &mut votes, count).await?;
        let newest = chosen(states, None);
        let is_decided = tally.has_decided(attempt.group, newest.as_ref().map(|newest| newest.head().ballot));
        Ok((newest.map_or_else(|| State::absent(floor), |newest| newest.state()), is_decided))
    }

    /// The second phase. The register must be cached.
    async fn accept(
        self: &Rc<Self>,
        attempt: Attempt<'_>,
        Applying { proposal, outcomes, .. }: Applying,
        orders: &mut Vec<Waiting>,
    ) -> Result<Vec<Outcome>, Failure> {
        let Attempt { name, group, round, .. } = attempt;
        self.owners.replica.admit_client().map_err(|error| Failure::Refused(error.refusal()))?;
        let ballot = self.rounds.borrow_mut().ballot(round);
        let proposed = Accepted::new(ballot, &proposal.state);
        let commit = self.owners.replica.accept(group.id, name, &proposed);
        let commit = commit.map_err(|voted| self.own_failure(group, voted))?;
        for (order, (_, is_listed)) in orders.iter_mut().zip(&outcomes) {
            if let (Job::Change(_, _, stamp), true) = (&mut order.job, is_listed) {
                (stamp.is_repeated, order.was_proposed) = (true, true);
            }
        }
        let phase = Phase::Accept(proposed.bytes().clone());
        let mut votes = self.ask_owners(attempt, phase, Some((commit, Voted::Accepted)));
        let count = |voted| (voted == Voted::Accepted).then_some(Some(ballot));
        let tally = self.quorum(attempt, &mut votes, count).await?;
        let is_settle = |order: &Waiting| matches!(order.job, Job::Settle);
        let outcomes = orders.iter().zip(outcomes).filter(|(order, _)| !is_settle(order));
        let outcomes = outcomes.map(|(_, (outcome, _))| outcome).collect();
        let settling: Vec<_> = orders.extract_if(.., |order| is_settle(order)).collect();
        if !settling.is_empty() {
            let deleted = proposal.state.value.is_none().then_some(proposal.state.time);
            let len = u32::try_from(proposed.bytes().len()).unwrap_or(u32::MAX);
            let settled = Settled { ballot, holders: tally.voters().collect(), deleted, len };
            let peers = &self.owners.peers;
            let is_awaited =
                |&owner: &ServerIndex| !tally.has_heard(owner) && (owner == peers.me || peers.is_up(owner));
            let awaited = group.owners.iter().copied().filter(is_awaited).collect();
            self.spawn(self.clone().await_others(votes, awaited, settled, settling));
        }
        Ok(outcomes)
    }

    /// Asks all owners. `own` is this server's answer, which counts when that commit is done.
    fn ask_owners(
        self: &Rc<Self>,
        Attempt { name, group, .. }: Attempt<'_>,
        phase: Phase,
        mut own: Option<(u64, Voted)>,
    ) -> FuturesUnordered<impl Future<Output = (ServerIndex, Voted)> + use<S, T>> {
        let ask = |&owner: &ServerIndex| {
            let own = own.take_if(|_| owner == self.owners.peers.me);
            let (registers, name, phase) = (self.clone(), name.clone(), phase.clone());
            async move {
                let voted = match own {
                    Some((commit, voted)) => registers.once_synced(commit, voted).await,
                    None if owner == registers.owners.peers.me => Voted::Refused(Refusal::Damaged),
                    None => registers.ask(owner, name, phase).await,
                };
                (owner, voted)
            }
        };
        group.owners.iter().map(ask).collect()
    }

    async fn once_synced(&self, commit: u64, voted: Voted) -> Voted {
        let done = self.owners.replica.done(commit).await;
        done.map_or_else(|error| Voted::Refused(Refusal::Storage(error.to_string())), |()| voted)
    }

    /// Waits for a quorum. `count` gives the ballot that a vote stands for, or `None` if it is no vote.
    async fn quorum(
        &self,
        Attempt { group, deadline, .. }: Attempt<'_>,
        votes: &mut (impl Stream<Item = (ServerIndex, Voted)> + Unpin),
        mut count: impl FnMut(Voted) -> Option<Option<Ballot>>,
    ) -> Result<Tally, Failure> {
        let (mut tally, mut refusals) = (Tally::default(), Vec::new());
        let counting = async {
            while !tally.is_won(group) && !tally.is_lost(group) {
                match votes.next().await {
                    Some((_, Voted::TooLate(_))) => return Err(Failure::Outbid),
                    Some((owner, Voted::Refused(refusal))) => {
                        self.check().map_err(Failure::Refused)?;
                        tally.fail(owner);
                        refusals.push((owner, refusal));
                    }
                    Some((owner, voted)) => match count(voted) {
                        Some(ballot) => tally.add(owner, ballot),
                        None => tally.fail(owner),
                    },
                    None => break,
                }
            }
            Ok(())
        };
        let is_final = timeout_at(deadline, counting).await.ok().transpose()?.is_some();
        if tally.is_won(group) {
            self.rounds.borrow_mut().won(group.id);
            return Ok(tally);
        }
        let outcome = Outcome::NoQuorum { was_proposed: false, voters: tally.voters().collect(), refusals };
        Err(Failure::NoQuorum { outcome, is_final })
    }

    /// Ends the orders that want a state settled, once the `awaited` owners have answered too.
    async fn await_others(
        self: Rc<Self>,
        mut votes: impl Stream<Item = (ServerIndex, Voted)> + Unpin,
        mut awaited: Vec<ServerIndex>,
        mut settled: Settled,
        orders: Vec<Waiting>,
    ) {
        let deadline = orders.iter().map(Waiting::deadline).min().unwrap_or_else(Instant::now);
        while !awaited.is_empty()
            && let Ok(Some((owner, voted))) = timeout_at(deadline, votes.next()).await
        {
            awaited.retain(|other| *other != owner);
            settled.holders.extend((voted == Voted::Accepted).then_some(owner));
        }
        orders.into_iter().for_each(|order| self.end(order, Outcome::Settled(settled.clone())));
    }

    fn own_failure(&self, group: &Group, voted: Voted) -> Failure {
        if let Voted::TooLate(later) = voted {
            self.outbid(group, later);
        }
        if let Voted::Refused(refusal) = voted { Failure::Refused(refusal) } else { Failure::Outbid }
    }

    /// An acceptor has promised this round.
    pub(super) fn outbid(&self, group: &Group, later: Round) {
        if self.rounds.borrow_mut().refused(group.id, later, self.start.elapsed(), self.views.random()) {
            self.metrics.count_refused_round();
        }
    }

    fn apply(&self, state: State, orders: &[Waiting]) -> Applying {
        let listed_ms_max = u64::try_from(self.config.timeout_max.as_millis()).unwrap_or(u64::MAX);
        let now = Now { wall_ms: self.owners.clock.now(), timekeeper: self.disk().bits(), listed_ms_max };
        let mut proposal = Proposal::new(state, now);
        let outcomes = orders.iter().map(|order| apply(&mut proposal, order, now.wall_ms)).collect();
        let must_write = proposal.is_changed || orders.iter().any(|order| matches!(order.job, Job::Settle));
        Applying { proposal, outcomes, must_write }
    }
}

impl Failure {
    fn final_if(self, is_cut_off: bool) -> Self {
        match self {
            Self::NoQuorum { outcome, is_final } => {
                Self::NoQuorum { outcome, is_final: is_final || is_cut_off }
            }
            other @ (Self::Outbid | Self::Refused(_)) => other,
        }
    }
}

/// Applies one order. Returns its outcome, and whether the proposal lists it.
fn apply(proposal: &mut Proposal, order: &Waiting, now: WallMs) -> (Outcome, bool) {
    let State { value, version, .. } = &proposal.state;
    let done = |Answer { version, reply }| Outcome::Done { version, reply: Bytes::copy_from_slice(&reply) };
    match &order.job {
        _ if order.is_late() => (Outcome::Late, false),
        Job::Read(command) => {
            (Outcome::Done { version: *version, reply: read(command, value.clone(), now) }, false)
        }
        Job::Reserve(..) => (
            Outcome::Reserved { version: *version, reply: read(&Command::Fetch, value.clone(), now), now },
            false,
        ),
        Job::Change(command, condition, stamp) => {
            match proposal.apply(*stamp, *condition, |value| change(command, value, now)) {
                Applied::Listed(answer) => (done(answer), true),
                Applied::Answered(answer) => (done(answer), false),
                Applied::Forgotten => (Outcome::Forgotten, false),
            }
        }
        Job::Release(_) | Job::Settle => (Outcome::Interrupted, false),
    }
}

/// The encoded reply of a command that changes nothing.
pub(super) fn read(command: &Command, value: Option<Value>, now: WallMs) -> Bytes {
    command.run(&mut Slot::new(value, now)).encode()
}

fn change(command: &Command, value: Option<Value>, now: WallMs) -> Ran {
    let mut slot = Slot::new(value, now);
    let reply = command.run(&mut slot).encode()[..].into();
    Ran { value: slot.value, is_changed: slot.is_changed, reply }
}
