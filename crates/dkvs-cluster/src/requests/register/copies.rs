//! Copies decided states to an owner that lacks most registers. They are sent in runs.
//!
//! ```text
//!   sender ──Holds: the digests of its run──> other owners of the old layout    which of them do you lack?
//!   sender ──Copy: the states that a majority holds──> receiver                 it accepts those above its fence
//! ```
//! A state that a majority has accepted under one ballot is decided, so every later proposal builds on it. A read of a
//! copy of that state therefore sees nothing that a proposal would miss. All other states are [proposed
//! again](super::repropose).
//!
//! The receiver's *fence*, the highest ballot of any tombstone that it has collected, rejects a copy that arrives after
//! its key's tombstone was collected. No tombstone is collected during a membership change, so the fence of a new
//! server stays low while it is filled.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::ring::groups::Acceptors;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::register::{CopiedState, RegisterAsk, Voted};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::register::Accepted;
use dkvs_replica::{Pacing, RecordKind, ScannedRegister};
use tokio::time::Instant;

use super::{Registers, check_name};
use crate::shared::peers::another_question;

impl Registers {
    /// Returns, for each register of this server's run, whether it is known to be decided. The run begins after the
    /// storage key `after`.
    pub(crate) async fn find_decided(
        &self,
        after: &Bytes,
        run: &[ScannedRegister],
        receiver: ServerIndex,
    ) -> Vec<bool> {
        let peers = &self.owners.peers;
        // The new owners of a membership change may not have the old owners' promises yet. So only the acceptors of the
        // old layout count, which `settled` returns.
        let acceptors = Vec::from_iter(run.iter().map(|it| peers.ring.group(it.partition).settled()));
        let mut holders =
            Vec::from_iter(acceptors.iter().map(|it| usize::from(it.owners.contains(&peers.me))));
        let mut asked = BTreeSet::from([peers.me, receiver]);
        loop {
            let undecided = acceptors.iter().zip(&holders).filter(|(all, count)| !is_majority(all, **count));
            let mut candidates = undecided.flat_map(|(all, _)| &all.owners);
            let Some(&witness) = candidates.find(|owner| !asked.contains(owner)) else { break };
            asked.insert(witness);
            let Some(lacking) = self.ask_witness(witness, after, run).await else { continue };
            for (index, (all, count)) in (0..).zip(acceptors.iter().zip(&mut holders)) {
                *count += usize::from(all.owners.contains(&witness) && !lacking.contains(&index));
            }
        }
        acceptors.iter().zip(holders).map(|(all, count)| is_majority(all, count)).collect()
    }

    /// Asks another owner, the `witness`, which registers of a run it does not hold under the same ballot. Returns
    /// their indices, or `None` if it does not answer.
    async fn ask_witness(
        &self,
        witness: ServerIndex,
        after: &Bytes,
        run: &[ScannedRegister],
    ) -> Option<BTreeSet<u32>> {
        let peers = &self.owners.peers;
        if !peers.is_up(witness) {
            return None;
        }
        let digests = run.iter().map(|register| register.digest).collect();
        let holds = RegisterAsk::Holds { after: after.clone(), until: run.last()?.partition, digests };
        let answer = peers.ask(witness, Ask::Register(holds), Instant::now() + self.owners.call_max).await;
        let Ok(ReplicaAnswer::Lacks(indices)) = answer else { return None };
        Some(indices.into_iter().collect())
    }

    /// Sends decided states. Returns the names of the states that the receiver has not accepted.
    pub(crate) async fn send_copies(
        &self,
        receiver: ServerIndex,
        states: &[CopiedState],
        deadline: Instant,
    ) -> Result<Vec<Bytes>, OwnerAnswer> {
        let copy = Ask::Register(RegisterAsk::Copy(states.to_vec()));
        let answer = self.owners.peers.ask(receiver, copy, deadline).await?;
        let ReplicaAnswer::Voted { count, votes } = answer else { return Err(another_question()) };
        if votes.len() != states.len() {
            return Err(another_question());
        }
        self.owners.replica.hear_counter(count);
        let refused = states.iter().zip(votes).filter(|(_, voted)| *voted != Voted::Accepted);
        Ok(refused.map(|(state, _)| state.name.clone()).collect())
    }

    /// Stores the states that a peer has found decided. Answers with a vote on each, once they are on the disk.
    pub(crate) async fn take_copies(
        self: &Rc<Self>,
        sender: ServerIndex,
        states: Vec<CopiedState>,
    ) -> Result<ReplicaAnswer, Refusal> {
        let replica = &self.owners.replica;
        let names = Vec::from_iter(states.iter().map(|state| state.name.clone()));
        names.iter().try_for_each(|name| check_name(name))?;
        let votes = RefCell::new(vec![Voted::Accepted; states.len()]);
        let take = |index: usize| {
            let CopiedState { name, state } = &states[index];
            let group = self.check().and_then(|()| self.own_group(name))?;
            let malformed = || Refusal::invalid("a copied state cannot be read");
            let state = Accepted::read(state.clone()).map_err(|_| malformed())?;
            votes.borrow_mut()[index] = replica.take_copy(group.id, name, &state)?;
            Ok(())
        };
        replica.visit_run(RecordKind::Register, &names, Pacing::Yield, &take).await?;
        replica.all_done(false).await?;
        Ok(ReplicaAnswer::Voted { count: self.vote_count_for(sender), votes: votes.into_inner() })
    }
}

/// Whether `holders` servers are a majority of all copies, including those of lost owners. A smaller set may be a
/// quorum for proposals, but does not prove a decision.
fn is_majority(acceptors: &Acceptors, holders: usize) -> bool {
    2 * holders > acceptors.copies
}
