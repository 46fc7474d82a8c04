//! Decides a *run*, a batch of changes to many registers. Restores, `FLUSHDB`, expiry and tombstone GC use runs.
//!
//! Each register still gets its own attempt of a [`Proposer`], with the usual votes. But a phase is one message to each
//! owner, which works through it as a [run](dkvs_replica::Replica::visit_run), and no register needs a task.
//!
//! ```text
//!   proposer ──Prepare, for all──> other owners      they promise, and report only the ballots of their states
//!   proposer changes and accepts each state that is the newest of a quorum
//!   proposer ──Accept, for all──> other owners
//! ```
//! A run makes one attempt. It leaves a register untouched if commands wait for it, if its state is long or has pages,
//! or if an owner is distant (in another datacenter, or at least 20 ms away). The caller then uses the
//! [queue](super::queue), which has a [budget](super::backpressure) for long states.
//!
//! Invariant: this server reads and replaces its own state in one tick, and only while the register has no queue. So
//! the proposals of a run and of a queue never interleave: whichever comes second builds on the other.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::register::bundle::is_bundle;
use dkvs_core::register::proposer::{Base, Proposer, ProposerStep};
use dkvs_core::register::state::{EXPIRY_GRACE_MS, Proposal, State};
use dkvs_core::register::{Ballot, Kind, Round, VALUE_LEN_MAX, Value};
use dkvs_core::ring::groups::{Group, GroupId};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{Phase, Purpose, RegisterAsk, Settled, Vote, VoteCount, Voted};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::message::run::{NewValue, RunOutcome, RunWrite, only_deletes};
use dkvs_proto::page::Descriptor;
use dkvs_proto::register::Accepted;
use dkvs_replica::{Pacing, RecordKind};
use futures::future::{join, join_all};

use super::backpressure::SHORT_LEN;
use super::ballot_box::report;
use super::proposer::summary;
use super::{Registers, check_name};
use crate::shared::owners::store_refusal;
use crate::shared::runs::{call_deadline, shares};

/// The highest possible ballot. Acceptors send only states that are newer than the ballot that a proposer knows, so a
/// proposer that claims to know this one is sent none.
const LAST_BALLOT: Ballot = Ballot { round: Round { number: u64::MAX, random: u64::MAX }, step: u64::MAX };

/// What a run has done to one register.
#[derive(Clone)]
pub(super) enum InRun {
    Untouched,
    /// The proposal may yet be decided.
    Unknown,
    Decided(Settled),
}

/// The proposer's state for one run.
struct RunProposer<'a> {
    registers: &'a Rc<Registers>,
    /// The *purpose* of the proposals, which decides whether a nearly full disk accepts them: `Background` for expiry
    /// and tombstone GC, and `None` for a client's run.
    purpose: Option<Purpose>,
    /// Whether the run writes only tombstones.
    removes: bool,
    /// Changes the state of the register with this index. Returns `false` to leave it untouched.
    change: &'a dyn Fn(usize, &mut Proposal) -> bool,
}

/// A register whose round this server has promised.
struct Candidate<'a> {
    /// The register's index in the run.
    index: usize,
    name: &'a Bytes,
    group: &'a Group,
    round: Round,
}

/// A proposal that this server has accepted.
struct Proposed<'a> {
    candidate: &'a Candidate<'a>,
    proposer: Proposer<'a, Accepted>,
    state: Bytes,
    settled: Settled,
    ends_expired_value: bool,
    commit: u64,
}

/// The votes of one owner: one for each of these indices.
struct OwnerVotes {
    owner: ServerIndex,
    indices: Vec<usize>,
    votes: Vec<Voted>,
}

impl Registers {
    /// Carries out a client's run on the registers with these names.
    pub(crate) async fn write_run(self: &Rc<Self>, writes: &[RunWrite], lease: &Lease) -> Vec<RunOutcome> {
        let change = |index: usize, proposal: &mut Proposal| {
            let new = writes[index].value.clone();
            let above = new.as_ref().map_or(0, |new| new.above);
            let value = new.map(|NewValue { kind, bytes, expires, .. }| Value { kind, bytes, expires });
            let is_possible = match &value {
                None => proposal.state.value.is_some(),
                Some(value) => proposal.state.value.is_none() && self.fits_run(value, above),
            };
            if !is_possible || !lease.holds() {
                return false;
            }
            proposal.replace(value, above);
            true
        };
        let names = Vec::from_iter(writes.iter().map(|write| write.key.clone()));
        let outcome = |ended| match ended {
            InRun::Untouched => RunOutcome::Untouched,
            InRun::Unknown => RunOutcome::Unknown,
            InRun::Decided(_) => RunOutcome::Written,
        };
        let run =
            RunProposer { registers: self, purpose: None, removes: only_deletes(writes), change: &change };
        run.propose(&names).await.into_iter().map(outcome).collect()
    }

    /// Like [`Registers::repropose`], but faster for registers that have expired or are deleted.
    pub(super) async fn repropose_removed(self: &Rc<Self>, names: &[Bytes]) -> Vec<Option<Settled>> {
        let change = |_, proposal: &mut Proposal| proposal.state.value.is_none();
        let run = RunProposer {
            registers: self,
            purpose: Some(Purpose::Background),
            removes: true,
            change: &change,
        };
        let in_run = run.propose(names).await;
        let others = names.iter().zip(&in_run).filter(|(_, ended)| !matches!(ended, InRun::Decided(_)));
        let others = Vec::from_iter(others.map(|(name, _)| name.clone()));
        let mut alone = self.repropose(&others).await.into_iter();
        let settled = |ended| match ended {
            InRun::Decided(settled) => Some(settled),
            InRun::Untouched | InRun::Unknown => alone.next().flatten(),
        };
        in_run.into_iter().map(settled).collect()
    }

    /// Whether a run may write this value: it needs no pages, and `above`, which the new version must exceed, is not
    /// too far ahead of this server's clock.
    fn fits_run(&self, value: &Value, above: u64) -> bool {
        let len_max = match value.kind {
            Kind::STRING => VALUE_LEN_MAX,
            Kind::HASH | Kind::LIST | Kind::SET | Kind::SORTED_SET => self.config.page_limits.flat_len_max,
            _ => return false,
        };
        let latest_ms =
            self.clock.time().now.saturating_add(self.config.clock_skew_ms_max.max(EXPIRY_GRACE_MS));
        value.bytes.len() <= len_max && Descriptor::of(value).is_none() && above.div_ceil(1_000) <= latest_ms
    }

    /// Votes on all requests of a run, as an acceptor.
    pub(crate) async fn vote_on_run(
        self: &Rc<Self>,
        proposer: ServerIndex,
        count: VoteCount,
        votes: Vec<Vote>,
        removes: bool,
    ) -> Result<ReplicaAnswer, Refusal> {
        let replica = &self.owners.replica;
        replica.hear_counter(count);
        replica.check_voting()?;
        let names = Vec::from_iter(votes.iter().map(|vote| vote.name.clone()));
        names.iter().try_for_each(|name| check_name(name))?;
        let cast = RefCell::new(vec![Voted::Refused(Refusal::NoVote); votes.len()]);
        let last_commit = Cell::new(0);
        let states_len = Cell::new(0);
        let vote = |index: usize| {
            let (voted, commit) = self.vote(&votes[index], &states_len);
            cast.borrow_mut()[index] = voted;
            last_commit.update(|last| commit.max(last));
            Ok(())
        };
        replica.visit_run(RecordKind::Register, &names, Pacing::of(removes), &vote).await?;
        replica.done(last_commit.get()).await.map_err(store_refusal)?;
        Ok(ReplicaAnswer::Voted { count: self.vote_count_for(proposer), votes: cast.into_inner() })
    }
}

impl<'a> RunProposer<'a> {
    async fn propose(&self, names: &'a [Bytes]) -> Vec<InRun> {
        let replica = &self.registers.owners.replica;
        let mut ended = vec![InRun::Untouched; names.len()];
        let (candidates, promise_commit) = self.promise_here(names);
        let prepare = |Candidate { name, round, .. }: &Candidate<'_>| Vote {
            name: Bytes::clone(name),
            phase: Phase::Prepare { round: *round, known: Some(LAST_BALLOT) },
        };
        let asked = self.ask_others(candidates.iter(), |index| prepare(&candidates[index]));
        let (Ok(()), promises) = join(replica.done(promise_commit), asked).await else { return ended };

        let mut proposed = self.accept_all_here(&candidates, &promises).await;
        let accept = |Proposed { candidate, state, .. }: &Proposed<'_>| Vote {
            name: candidate.name.clone(),
            phase: Phase::Accept { state: state.clone(), purpose: self.purpose, delta: None },
        };
        let commit = proposed.iter().map(|proposed| proposed.commit).max().unwrap_or(0);
        let asked = self.ask_others(proposed.iter().map(|it| it.candidate), |index| accept(&proposed[index]));
        let (own_vote, votes) = join(replica.done(commit), asked).await;
        for OwnerVotes { owner, indices, votes } in votes {
            for (index, voted) in indices.into_iter().zip(votes) {
                report(&mut proposed[index].proposer, owner, voted, &[]);
            }
        }
        for proposed in proposed {
            let index = proposed.candidate.index;
            ended[index] = self.end(proposed, own_vote.is_ok());
        }
        ended
    }

    /// Chooses the registers of the run, and promises their rounds. Also returns the number of the disk commit that
    /// stores those promises.
    fn promise_here(&self, names: &'a [Bytes]) -> (Vec<Candidate<'a>>, u64) {
        let registers = self.registers;
        let may_propose = registers.check().is_ok() && registers.confirmed_time().is_some();
        let mut rounds = BTreeMap::<GroupId, Option<(Round, u64)>>::new();
        let mut candidates = Vec::new();
        for (index, name) in names.iter().enumerate().filter(|(_, name)| may_propose && !is_bundle(name)) {
            if let Ok(group) = registers.own_group(name)
                && let Some((round, _)) = *rounds.entry(group.id).or_insert_with(|| self.promise_round(group))
            {
                candidates.push(Candidate { index, name, group, round });
            }
        }
        (candidates, rounds.into_values().flatten().map(|(_, commit)| commit).max().unwrap_or(0))
    }

    /// Promises this server's round in a *group*, the registers that have the same owners. Returns the round and its
    /// disk commit, or `None` if this server should not propose there now.
    fn promise_round(&self, group: &Group) -> Option<(Round, u64)> {
        let registers = self.registers;
        let peers = &registers.owners.peers;
        let replica = &registers.owners.replica;
        let is_distant = |&owner: &ServerIndex| owner != peers.me && peers.is_distant(owner);
        if registers.proposer(group) != Some(peers.me)
            || registers.should_yield(group, &[])
            || group.owners.iter().any(is_distant)
            // A full disk must not take the round from a proposer that can still write.
            || !self.removes && replica.check_space_for(None).is_err()
        {
            return None;
        }
        let random = || registers.views.random();
        let now = registers.start.elapsed();
        let round =
            registers.rounds.borrow_mut().round(group.id, replica.promised(group.id), now, random).ok()?;
        let commit = replica.promise(group.id, round).inspect_err(|voted| self.hear(group, voted)).ok()?;
        Some((round, commit))
    }

    async fn accept_all_here<'c>(
        &self,
        candidates: &'c [Candidate<'c>],
        promises: &[OwnerVotes],
    ) -> Vec<Proposed<'c>> {
        let proposed = RefCell::new(Vec::with_capacity(candidates.len()));
        let accept = |index: usize| {
            let promises = promises.iter().filter_map(|OwnerVotes { owner, indices, votes }| {
                Some((*owner, votes.get(indices.binary_search(&index).ok()?)?))
            });
            proposed.borrow_mut().extend(self.accept_here(&candidates[index], promises));
            Ok(())
        };
        let names = Vec::from_iter(candidates.iter().map(|candidate| candidate.name.clone()));
        let replica = &self.registers.owners.replica;
        let pacing = Pacing::of(self.removes);
        if let Err(error) = replica.visit_run(RecordKind::Register, &names, pacing, &accept).await {
            tracing::debug!(%error, "the rest of a run is left to the queues");
        }
        proposed.into_inner()
    }

    /// Runs the first phase of the attempt and accepts the resulting proposal locally. `visit_run` must have loaded the
    /// register into the cache.
    fn accept_here<'c, 'v>(
        &self,
        candidate: &'c Candidate<'c>,
        promises: impl Iterator<Item = (ServerIndex, &'v Voted)>,
    ) -> Option<Proposed<'c>> {
        let Candidate { index, name, group, round } = *candidate;
        let registers = self.registers;
        let replica = &registers.owners.replica;
        if registers.check().is_err() || registers.queues.borrow().contains_key(name) {
            return None;
        }
        let (own, _) =
            replica.prepare(group.id, name, round).inspect_err(|voted| self.hear(group, voted)).ok()?;
        let is_long = |held: &Accepted| held.descriptor().is_some() || held.bytes().len() > SHORT_LEN;
        if own.state.as_ref().is_some_and(is_long) {
            return None;
        }
        let is_absent = own.ballot.is_none();
        let next = |proposer: &mut Proposer<'_, Accepted>| proposer.next(&mut registers.rounds.borrow_mut());

        // The other owners have been asked for their promises already, so the proposer must not skip the first phase.
        // Passing `true` for `is_cut_off` ensures that.
        let mut proposer = Proposer::new(group, round, Some(own.clone()), true);
        next(&mut proposer);
        proposer.promised(registers.owners.peers.me, own);
        for (owner, voted) in promises {
            report(&mut proposer, owner, voted.clone(), &[]);
        }
        let state = match next(&mut proposer) {
            ProposerStep::Apply(Base::Held(held)) => held.state(),
            ProposerStep::Apply(Base::Absent { floor }) => State::absent(floor),
            ProposerStep::Prepare { .. }
            | ProposerStep::Accept(_)
            | ProposerStep::Wait
            | ProposerStep::Answer
            | ProposerStep::Outbid
            | ProposerStep::NoQuorum { .. } => return None,
        };
        let (mut proposal, _) = registers.begin_proposal(state);
        // Only an expiry can have changed the proposal so far.
        let ends_expired_value = proposal.is_changed;
        // A background run, which is one with a purpose, skips a register that has no state here. It would otherwise
        // recreate a collected state as a new tombstone.
        if self.purpose.is_some() && is_absent || !(self.change)(index, &mut proposal) {
            return None;
        }
        proposer.applied(true);
        let ProposerStep::Accept(ballot) = next(&mut proposer) else { unreachable!("a change is proposed") };
        let state = Accepted::new(ballot, &proposal.state);
        replica.admit_client().ok()?;
        let commit = replica.accept_with(self.purpose, group.id, name, &state, None).ok()?;
        let settled = summary(ballot, &proposal.state, &state);
        Some(Proposed {
            candidate,
            proposer,
            state: state.bytes().clone(),
            settled,
            ends_expired_value,
            commit,
        })
    }

    fn end(&self, proposed: Proposed<'_>, is_synced_here: bool) -> InRun {
        let Proposed { mut proposer, mut settled, ends_expired_value, .. } = proposed;
        let registers = self.registers;
        if is_synced_here {
            proposer.accepted(registers.owners.peers.me);
        }
        if !matches!(proposer.next(&mut registers.rounds.borrow_mut()), ProposerStep::Answer) {
            return InRun::Unknown;
        }
        if ends_expired_value {
            registers.owners.replica.count_expired_key();
        }
        settled.holders.extend(proposer.tally().voters());
        InRun::Decided(settled)
    }

    /// Requests votes from each other owner that is up. `question` builds the request for the candidate at an index.
    async fn ask_others<'c>(
        &self,
        candidates: impl Iterator<Item = &'c Candidate<'c>>,
        question: impl Fn(usize) -> Vote,
    ) -> Vec<OwnerVotes> {
        let registers = self.registers;
        let peers = &registers.owners.peers;
        let groups = Vec::from_iter(candidates.map(|candidate| candidate.group));
        let ask = async |(owner, indices): (ServerIndex, Vec<usize>)| {
            let ask = RegisterAsk::VoteRun {
                count: registers.vote_count_for(owner),
                votes: indices.iter().map(|&index| question(index)).collect(),
                removes: self.removes,
            };
            let answer = peers.ask(owner, Ask::Register(ask), call_deadline(registers.owners.call_max)).await;
            let Ok(ReplicaAnswer::Voted { count, votes }) = answer else { return None };
            registers.owners.replica.hear_counter(count);
            for (&index, voted) in indices.iter().zip(&votes) {
                self.hear(groups[index], voted);
            }
            Some(OwnerVotes { owner, indices, votes })
        };
        let shares = shares(groups.iter().map(|group| &group.owners[..]), peers.me);
        let asked = shares.into_iter().filter(|(owner, _)| peers.is_up(*owner)).map(ask);
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Records a rival's higher round, if the vote reports one.
    fn hear(&self, group: &Group, voted: &Voted) {
        if let Voted::TooLate(later) = voted {
            self.registers.outbid(group.id, *later);
        }
    }
}
