//! Repairs registers: has their proposers write the newest state to all owners again, under a new ballot.
//!
//! A state that one owner holds may never have been decided. Copying it from owner to owner could put it on a majority
//! without a promise, and a read would show what the next proposal misses. So every repair is a proposal.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{CallOptions, Lease};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::register::{Action, Order, Outcome, Propose, Settled};
use dkvs_proto::message::{Answer, Request};
use futures::future::join_all;
use tokio::sync::oneshot;

use super::{CALL_MAX, Registers};

/// Registers in one request, so that the outcomes fit a datagram.
const BATCH_LEN: usize = 16;

/// Registers that are proposed at once. Each may have a megabyte.
const AT_ONCE: usize = 4 * BATCH_LEN;

impl Registers {
    /// Has each register's state proposed again. `None` if no proposer could.
    pub(crate) async fn repropose(self: &Rc<Self>, names: &[Bytes]) -> Vec<Option<Settled>> {
        let mut settled = Vec::with_capacity(names.len());
        for names in names.chunks(AT_ONCE) {
            settled.extend(self.repropose_some(names).await);
        }
        settled
    }

    /// Asks each register's first owner that is up, and the next one if that cannot propose. One that is only slow is
    /// not passed over, because a rival would make it slower.
    async fn repropose_some(self: &Rc<Self>, names: &[Bytes]) -> Vec<Option<Settled>> {
        let peers = &self.owners.peers;
        let mut settled = vec![None; names.len()];
        let mut is_open = vec![true; names.len()];
        for rank in 0.. {
            // By the owner to ask, and the owners before it.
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
                    let command =
                        |&index: &usize| Order { name: names[index].clone(), action: Action::Settle };
                    (
                        indices,
                        self.submit_to(owners[rank], &owners[..rank], indices.iter().map(command).collect())
                            .await,
                    )
                })
            });
            for (indices, outcomes) in join_all(asked).await {
                indices.iter().for_each(|&index| is_open[index] = false);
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

    /// Gives commands to a proposer, as a client would.
    async fn submit_to(
        self: &Rc<Self>,
        owner: ServerIndex,
        before: &[ServerIndex],
        commands: Vec<Order>,
    ) -> Vec<Outcome> {
        let peers = &self.owners.peers;
        let timeout_ms = u32::try_from(CALL_MAX.as_millis()).unwrap_or(u32::MAX);
        let propose = Propose {
            ring: peers.ring.id(),
            owner,
            passed_over: before.to_vec(),
            timeout_ms,
            orders: commands,
        };
        if owner == peers.me {
            let (answer, answered) = oneshot::channel();
            self.propose(propose, Lease::unlimited(), |outcomes| drop(answer.send(outcomes)));
            return answered.await.unwrap_or_default();
        }
        let Ok(address) = peers.addresses.current(owner) else { return Vec::new() };
        let request = Request::Client(ClientRequest::Propose(propose));
        match peers.endpoint.call(address, &request, CallOptions::until(self.call_deadline())).await {
            Ok(Answer::Client(ClientAnswer::Proposed(outcomes))) => outcomes,
            Ok(_) | Err(_) => Vec::new(),
        }
    }
}
