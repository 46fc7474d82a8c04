//! Sends the record of an answered put to the datacenters outside its *scope*, those for which it did not wait. In
//! each, one owner receives the record as the *relay*, and passes it on to the others.
//!
//! The records of one tick share messages. A record that cannot be sent now, or is not acknowledged, becomes a single
//! hint for its whole datacenter. The same happens if the network path is congested, where the record would only
//! lengthen the queue.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::{Budget, Permit};
use dkvs_net::{Capacity, Lease, Packed, Packer};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::replica::Entry;
use dkvs_replica::{UnderWay, WriteOptions};
use futures::future::join_all;
use tokio::time::sleep;

use super::hints::{RETRY_SOON, UndeliveredWrite};
use super::{Coordinator, ENTRY_LEN, LONG_RECORDS_LEN_MAX};
use crate::shared::datacenters::lag::Crossing;
use crate::shared::peers::Transfer;

/// The time until a record becomes a hint, if its relay acknowledges nothing.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Calls to relays may use the endpoint's call limit divided by this number, so that a silent datacenter leaves the
/// rest to local requests.
const CALLS_SHARE: usize = 4;

pub(crate) struct Outbox {
    /// The records of the current tick.
    waiting: RefCell<Vec<Leaving>>,
    pub(crate) calls: Budget,
}

/// The resources that a put holds until its record has reached every other datacenter, or is stored in hints: its guard
/// against tombstone GC, and its share of the budget for background replication.
pub(crate) struct Held {
    pub(crate) _in_use: Rc<Option<UnderWay>>,
    pub(crate) _bytes: Permit,
}

struct Leaving {
    missed: UndeliveredWrite,
    receiver: ServerIndex,
    _held: Rc<Held>,
    _crossing: Option<Crossing>,
}

impl Outbox {
    pub(crate) fn new(calls_max: usize) -> Self {
        Self { waiting: RefCell::default(), calls: Budget::new(calls_max.div_ceil(CALLS_SHARE)) }
    }
}

impl Coordinator {
    /// Queues a record for one owner in each datacenter.
    pub(crate) fn send_outside(
        self: &Rc<Self>,
        missed: &UndeliveredWrite,
        receivers: &[ServerIndex],
        held: Held,
    ) {
        let waiting = &mut *self.outbox.waiting.borrow_mut();
        let held = Rc::new(held);
        if waiting.is_empty() {
            self.spawn(self.clone().empty_outbox());
        }
        waiting.extend(receivers.iter().map(|&receiver| Leaving {
            missed: missed.clone(),
            receiver,
            _held: held.clone(),
            _crossing: self.owners.crossing(receiver, missed.since),
        }));
    }

    /// The fallback for [`Self::send_outside`] when the budget for background replication is exhausted: stores hints
    /// instead, while the client waits.
    pub(crate) async fn keep_for_outside(
        self: &Rc<Self>,
        missed: &UndeliveredWrite,
        receivers: &[ServerIndex],
    ) {
        for &receiver in receivers {
            if receiver == self.owners.peers.me {
                let entry = Entry { key: missed.key.clone(), record: missed.record.clone() };
                // Boxed, so that this rare path does not enlarge every put's task.
                Box::pin(self.relay_here(vec![entry], missed.options)).await;
            } else {
                self.store_hint_before_answer(missed, receiver).await;
            }
        }
    }

    /// Relays records to the owners in this server's own datacenter, after it has stood in for an owner in another one.
    /// Retries while overloaded. If the local merge fails for another reason, anti-entropy delivers the records.
    async fn relay_here(self: &Rc<Self>, entries: Vec<Entry>, options: WriteOptions) {
        let from = self.owners.peers.endpoint.local_addr();
        loop {
            let mut refusal = None;
            let reply = |answer: Result<_, _>| refusal = answer.err();
            self.clone().relay(from, entries.clone(), options, Lease::unlimited(), reply).await;
            if refusal != Some(Refusal::Overloaded) || self.stopping.is_cancelled() {
                return;
            }
            sleep(RETRY_SOON).await;
        }
    }

    async fn empty_outbox(self: Rc<Self>) {
        let capacity = self.owners.peers.endpoint.batch_capacity();
        let mut packer = Packer::default();
        for leaving in self.outbox.waiting.take() {
            let UndeliveredWrite { key, record, options, .. } = &leaving.missed;
            let message = (leaving.receiver, *options);
            let len = ENTRY_LEN + key.len() + record.len();
            packer.add(message, leaving, len, Capacity { long_bytes: LONG_RECORDS_LEN_MAX, ..capacity });
        }
        join_all(packer.into_iter().map(|message| self.send_or_keep(message))).await;
    }

    async fn send_or_keep(self: &Rc<Self>, message: Packed<(ServerIndex, WriteOptions), Leaving>) {
        let Packed { key: (receiver, options), items, bytes: len, .. } = message;
        let peers = &self.owners.peers;
        let entry = |Leaving { missed, .. }: &Leaving| Entry {
            key: missed.key.clone(),
            record: missed.record.clone(),
        };
        let entries = || items.iter().map(entry).collect();
        if receiver == peers.me {
            return self.relay_here(entries(), options).await;
        }
        let may_go = peers.is_up(receiver) && !peers.window(receiver).is_congested();
        if may_go && let Some(_call) = self.outbox.calls.try_take(1) {
            let relay = async |deadline| self.owners.relay(receiver, entries(), options, deadline).await;
            let relayed = peers.transfer_now(Transfer { to: receiver, len, work_max: ANSWER_MAX }, relay);
            if let Some(Ok(_)) = self.stopping.run_until_cancelled(relayed).await {
                return;
            }
        }
        join_all(
            items.iter().map(|leaving| self.clone().store_hint_retrying(leaving.missed.clone(), receiver)),
        )
        .await;
    }
}
