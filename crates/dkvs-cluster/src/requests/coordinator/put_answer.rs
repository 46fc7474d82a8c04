//! Builds and sends the reply to a put.
//!
//! The client is answered once W owners have the record, and the other owners receive it afterwards. That later work
//! needs memory, so it has a budget. If the budget is exhausted, the client waits until hints for those owners are
//! stored, which is backpressure.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::quorum::write::WriteStep;
use dkvs_core::quorum::{Answer, Progress};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::client::{Failure, PutDone, Token};

use super::active_put::ActivePut;
use super::outbox::Held;
use super::timer::Times;
use super::{CALL_LEN, Coordinator, quorum_missed, stand_ins};

impl Coordinator {
    /// Answers the client, unless the budget cannot cover the pending replication. Returns whether it has answered.
    pub(super) fn try_answer(self: &Rc<Self>, put: &mut ActivePut) -> bool {
        let call_len = CALL_LEN + put.key.len() + 2 * put.record.len();
        put.background_bytes = self.background_bytes.try_take(put.write.awaited().count() * call_len);
        if put.background_bytes.is_none() {
            return false;
        }
        // Other datacenters get the record only now that it is final. Until the answer, a put without a context may
        // still write a second time.
        let receivers = self.receivers_outside(put);
        if !receivers.is_empty() {
            let Some(bytes) = self.background_bytes.try_take(receivers.len() * call_len) else {
                return false;
            };
            let held = Held { _in_use: put.share_in_use(), _bytes: bytes };
            self.send_outside(&put.undelivered(), &receivers, held);
        }
        put.answer(self.outcome(put));
        true
    }

    /// Applies backpressure: stops waiting for the remaining owners, and stores their hints before answering the
    /// client.
    pub(super) async fn answer_after_hints(self: &Rc<Self>, put: &mut ActivePut) {
        let outcome = self.outcome(put);
        let undelivered = put.undelivered();
        put.write.time_is_up();
        while let WriteStep::Hint(owner) = put.write.next(|_| false) {
            self.store_hint_before_answer(&undelivered, owner).await;
        }
        self.keep_for_outside(&undelivered, &self.receivers_outside(put)).await;
        put.answer(outcome);
    }

    /// The failure of a put that has run out of time at this server. Its outcome is unknown.
    pub(super) fn too_late(&self, w: u16, times: Times) -> Failure {
        quorum_missed(w, std::iter::once((self.owners.peers.me, Answer::Waiting)), Vec::new(), times)
    }

    /// The result for the client: the servers that have the record, and the context for its next put.
    fn outcome(&self, put: &ActivePut) -> Result<PutDone, Failure> {
        let ActivePut { key, event, write, clients_ring, .. } = put;
        let ring = &self.owners.peers.ring;
        let has_moved = clients_ring.id() != ring.id();
        // The ring may have changed during the put, and the answer must use the indices of the client's ring.
        let for_client = |server: ServerIndex| {
            if has_moved {
                clients_ring.servers().position(&ring.servers()[server].name)
            } else {
                Some(server)
            }
        };
        let pair_for_client = |(owner, server)| Some((for_client(owner)?, for_client(server)?));
        let stand_ins = stand_ins(write.stand_ins().filter_map(pair_for_client));
        let answers = write.answers().filter_map(|(server, answer)| Some((for_client(server)?, answer)));
        if write.progress() != Progress::Reached {
            return Err(quorum_missed(put.w, answers, stand_ins, put.times));
        }
        let acked: Vec<_> =
            answers.filter(|(_, answer)| matches!(answer, Answer::Ok)).map(|(server, _)| server).collect();
        let contexts = self.owners.peers.endpoint.keys().contexts();
        let context = match event {
            // Once the servers have met, a context also identifies its put.
            Some(event) if clients_ring.features().has_met() => {
                let is_only_in_hints = acked.is_empty();
                contexts.encode_put(key, &event.seen, event.dot, is_only_in_hints)
            }
            Some(event) => contexts.encode(key, &event.seen),
            None => Bytes::new(),
        };
        Ok(PutDone { acked, context: Token(context), stand_ins })
    }

    /// Chooses one owner to receive the record in each datacenter that has owners outside the put's *scope*, the
    /// datacenters in which it waits for a quorum.
    fn receivers_outside(&self, put: &ActivePut) -> Vec<ServerIndex> {
        let peers = &self.owners.peers;
        let ring = &peers.ring;
        if ring.datacenters().len() < 2 {
            return Vec::new();
        }
        let partition = self.owners.replica.partition_of(&put.key);
        let n = Some(usize::from(put.asked.n)).filter(|&n| n > 0);
        let holders = ring.layouts().iter().flat_map(|layout| layout.holders(partition, n));
        let mut outside: Vec<_> = holders.filter(|&holder| !put.write.has_owner(holder)).collect();
        outside.sort_by_key(|&owner| ring.datacenter_of(owner));
        let by_datacenter =
            outside.chunk_by(|&one, &other| ring.datacenter_of(one) == ring.datacenter_of(other));
        by_datacenter.filter_map(|owners| peers.best_relay(owners)).collect()
    }
}
