//! Repairs registers by *reproposal*: their proposers write the newest state to all owners again, under a new ballot.
//!
//! A state that one owner holds may never have been decided. Copying it from owner to owner could put it on a majority,
//! bypassing their promises. A read would then show a state that the next proposal does not build on. So a repair is a
//! proposal, unless the state is known to be [decided](super::copies).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::register::proposer::Tally;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::join::join_all_local;
use dkvs_net::{CallOptions, Lease};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::register::{Action, Order, Outcome, Propose, Settled, Voted};
use dkvs_proto::message::{Answer, Request};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::ballot_box::BallotBox;
use super::queue::QueuedCommand;
use super::{CALL_MAX, Registers};
use crate::shared::millis::ms_u32;
use crate::shared::peers::Transfer;

/// Registers in one request, so that the outcomes fit a datagram.
const BATCH_LEN: usize = 16;

/// Registers that are proposed at once. Each may have a megabyte.
const AT_ONCE: usize = 4 * BATCH_LEN;

impl Registers {
    /// Reproposes each register. Its result has the new ballot and the owners that accepted it, and is `None` if no
    /// proposer could do so.
    pub(crate) async fn repropose(self: &Rc<Self>, names: &[Bytes]) -> Vec<Option<Settled>> {
        let mut settled = Vec::with_capacity(names.len());
        while let rest @ [first, ..] = &names[settled.len()..] {
            let rest = &rest[..rest.len().min(AT_ONCE)];
            settled.extend(match self.distant_owners(first)[..] {
                [] => self.repropose_some(rest, CALL_MAX).await,
                ref distant => self.repropose_across(distant, rest).await,
            });
        }
        settled
    }

    /// The other owners that are up and *distant*: in another datacenter, or at least 20 ms away.
    fn distant_owners(&self, name: &[u8]) -> Vec<ServerIndex> {
        let peers = &self.owners.peers;
        let is_distant =
            |&owner: &ServerIndex| owner != peers.me && peers.is_distant(owner) && peers.is_up(owner);
        self.group(name).owners.iter().copied().filter(is_distant).collect()
    }

    /// Reproposes a prefix of `names`: as many registers as fit in one message on the path to their `distant` owners.
    async fn repropose_across(
        self: &Rc<Self>,
        distant: &[ServerIndex],
        names: &[Bytes],
    ) -> Vec<Option<Settled>> {
        let peers = &self.owners.peers;
        let window = peers.window(distant[0]);
        // Each of these owners gets its own copy.
        let count = (window.records_per_message() / distant.len()).clamp(1, names.len());
        // The registers' lengths are only an estimate, so allow the same time as for a fetch.
        let work_max = peers.fetch_max(distant[0], CALL_MAX);
        let transfer = Transfer { to: distant[0], len: window.len_of(count * distant.len()), work_max };
        let repropose = self.repropose_some(&names[..count], work_max);
        let settled = peers.transfer_indirectly(transfer, repropose).await;
        let lengths = settled.iter().flatten().map(|settled| settled.len as usize);
        window.saw_records(lengths.clone().count(), lengths.sum());
        settled
    }

    /// Sends each reproposal to the register's first owner that is up, and to the next owner if that one cannot
    /// propose. An owner that is merely slow is not skipped, because a rival proposer would slow it further.
    async fn repropose_some(self: &Rc<Self>, names: &[Bytes], time_max: Duration) -> Vec<Option<Settled>> {
        let peers = &self.owners.peers;
        let mut settled = vec![None; names.len()];
        let mut is_open = vec![true; names.len()];
        for rank in 0.. {
            // Batches are keyed by the owner to ask, together with the owners before it.
            let mut batches: BTreeMap<&[ServerIndex], Vec<usize>> = BTreeMap::new();
            for (index, name) in names.iter().enumerate().filter(|(index, _)| is_open[*index]) {
                if let Some(owners) = self.group(name).owners.get(..=rank) {
                    batches.entry(owners).or_default().push(index);
                }
            }
            if batches.is_empty() || self.check().is_err() {
                break;
            }
            batches.retain(|owners, _| owners[rank] == peers.me || peers.is_up(owners[rank]));
            let asked = batches.iter().flat_map(|(owners, indices)| {
                indices.chunks(BATCH_LEN).map(async |indices| {
                    let order = |&index: &usize| Order { name: names[index].clone(), action: Action::Settle };
                    let orders = indices.iter().map(order).collect();
                    (indices, self.submit_to(owners[rank], &owners[..rank], orders, time_max).await)
                })
            });
            for (indices, outcomes) in join_all_local(asked).await {
                for &index in indices {
                    // A register that gets no outcome goes to no further owner, because this one may be merely slow.
                    is_open[index] = false;
                }
                for (&index, outcome) in indices.iter().zip(outcomes) {
                    is_open[index] = matches!(
                        outcome,
                        Outcome::Refused(_) | Outcome::NoQuorum { .. } | Outcome::Elsewhere(_)
                    );
                    settled[index] = if let Outcome::Settled(state) = outcome { Some(state) } else { None };
                }
            }
        }
        settled
    }

    /// Ends the reproposal commands once the remaining owners that are up have voted too.
    pub(super) fn answer_reproposals(
        self: &Rc<Self>,
        name: &Bytes,
        tally: &Tally,
        votes: Rc<BallotBox>,
        mut settled: Settled,
        mut commands: Vec<QueuedCommand>,
    ) {
        let peers = &self.owners.peers;
        let is_awaited =
            |&owner: &ServerIndex| !tally.has_heard(owner) && (owner == peers.me || peers.is_up(owner));
        let mut awaited: Vec<_> = self.group(name).owners.iter().copied().filter(is_awaited).collect();
        let deadline = commands.iter().map(QueuedCommand::deadline).min().unwrap_or_else(Instant::now);
        settled.holders.extend(tally.voters());
        if awaited.iter().any(|&owner| owner != peers.me && peers.is_distant(owner)) {
            // This entry makes later reproposals share the outcome; see `join_reproposal`.
            self.crossing.borrow_mut().entry(name.clone()).or_default();
        }
        let registers = self.clone();
        let name = name.clone();
        self.spawn(async move {
            while !awaited.is_empty()
                && let Ok((owner, voted)) = timeout_at(deadline, votes.next()).await
            {
                awaited.retain(|other| *other != owner);
                if voted == Voted::Accepted {
                    settled.holders.push(owner);
                }
            }
            commands.extend(registers.crossing.borrow_mut().remove(&name).unwrap_or_default());
            for command in commands {
                registers.end(command, Outcome::Settled(settled.clone()));
            }
        });
    }

    /// While a reproposal is in flight to distant owners, every pair of owners finds a difference and requests another
    /// one. Removes such requests from `commands`, so that they share the outcome of the first.
    pub(super) fn join_reproposal(&self, name: &[u8], commands: &mut Vec<QueuedCommand>) {
        if let Some(joined) = self.crossing.borrow_mut().get_mut(name) {
            joined.extend(commands.extract_if(.., |command| command.is_reproposal()));
        }
    }

    /// Sends commands to a proposer, as a client would.
    pub(super) async fn submit_to(
        self: &Rc<Self>,
        owner: ServerIndex,
        before: &[ServerIndex],
        orders: Vec<Order>,
        time_max: Duration,
    ) -> Vec<Outcome> {
        let peers = &self.owners.peers;
        let timeout_ms = ms_u32(time_max);
        let propose =
            Propose { ring: peers.ring.id(), owner, passed_over: before.to_vec(), timeout_ms, orders };
        if owner == peers.me {
            let (answer, answered) = oneshot::channel();
            self.propose(propose, Lease::unlimited(), |outcomes| drop(answer.send(outcomes)));
            return answered.await.unwrap_or_default();
        }
        let Ok(address) = peers.addresses.current(owner) else { return Vec::new() };
        let request = Request::Client(ClientRequest::Propose(propose));
        let options =
            CallOptions { silence: Some(CALL_MAX), ..CallOptions::until(Instant::now() + time_max) };
        match peers.endpoint.call(address, &request, options).await {
            Ok(Answer::Client(ClientAnswer::Proposed(outcomes))) => outcomes,
            Ok(_) | Err(_) => Vec::new(),
        }
    }
}
