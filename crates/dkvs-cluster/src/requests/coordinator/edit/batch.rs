//! Queues edits by key. The edits of a *batch* share one read and one write. Each queue has one batch in flight,
//! and the edits that arrive meanwhile form the next.

use std::cell::RefCell;
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use dkvs_commands::Command;
use dkvs_core::key_queue::KeyQueue;
use dkvs_core::quorum::scope::{Quorums, Scoped};
use dkvs_core::quorum::slots::Slots;
use dkvs_metrics::Permit;
use dkvs_net::Lease;
use dkvs_proto::message::Durability;
use dkvs_proto::message::edit::COMMANDS_MAX;
use dkvs_replica::UnderWay;
use tokio::time::Instant;

use crate::requests::client_reply::ClientReply;
use crate::requests::coordinator::timer::Times;

/// The edits that wait, by key. The queues have no limit of their own: the admission of requests bounds them.
#[derive(Default)]
pub(in crate::requests::coordinator) struct EditQueues {
    /// A key is busy while it is ready, or has a batch under way.
    waiting: RefCell<KeyQueue<QueueName, WaitingEdit>>,
    /// The queues whose next batch begins at the end of this tick.
    ready: RefCell<Vec<QueueName>>,
}

/// A key with the N, R, W and *scope* of its edits: the datacenters in which they wait for a quorum. Edits that differ
/// in those have separate queues, so no local edit waits behind one that needs another datacenter.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct QueueName {
    pub(super) key: Bytes,
    pub(super) n: u16,
    pub(super) r: u16,
    pub(super) w: u16,
    pub(super) scoped: Scoped,
}

pub(super) struct WaitingEdit {
    pub(super) commands: Vec<Command>,
    pub(super) stops_at_error: bool,
    pub(super) durability: Durability,
    pub(super) lease: Lease,
    pub(super) times: Times,
    pub(super) reply: ClientReply,
}

/// Edits that share a read and a write. There is at least one.
pub(super) struct EditBatch {
    pub(super) name: QueueName,
    pub(super) edits: Vec<WaitingEdit>,
    /// When the batch was formed. Its read begins after this time.
    pub(super) began: Instant,
    /// The share of the budget `edit_bytes` that a batch on a long record holds until its edits are answered.
    pub(super) permit: Option<Permit>,
}

/// A batch, and the owners of its key.
pub(super) struct PlannedBatch {
    pub(super) batch: EditBatch,
    pub(super) quorums: Quorums,
    pub(super) slots: Slots,
    /// Keeps tombstone GC away from what the batch reads.
    pub(super) in_use: UnderWay,
}

impl EditQueues {
    /// Queues an edit. Returns whether the caller must schedule a call of [`EditQueues::take_ready`].
    pub(super) fn add(&self, name: QueueName, edit: WaitingEdit) -> bool {
        let was_idle = self.waiting.borrow_mut().push(name.clone(), edit);
        if !was_idle {
            return false;
        }
        self.make_ready(name)
    }

    /// Begins a batch in each queue that is ready.
    pub(super) fn take_ready(&self) -> Vec<EditBatch> {
        let mut waiting = self.waiting.borrow_mut();
        let batch = |name| {
            let mut commands = 0;
            let fits = |edit: &WaitingEdit| {
                commands += edit.commands.len();
                commands <= COMMANDS_MAX
            };
            let edits = waiting.take(&name, fits);
            EditBatch { name, edits, began: Instant::now(), permit: None }
        };
        self.ready.take().into_iter().map(batch).collect()
    }

    /// Ends a queue's batch. Returns whether the caller must schedule a call of [`EditQueues::take_ready`].
    pub(super) fn end_batch(&self, name: QueueName) -> bool {
        if self.waiting.borrow_mut().try_release(&name) {
            return false;
        }
        self.make_ready(name)
    }

    /// Marks a queue as ready. Returns whether it is the first in this tick, because one task begins the batches of all
    /// ready queues.
    fn make_ready(&self, name: QueueName) -> bool {
        let mut ready = self.ready.borrow_mut();
        ready.push(name);
        ready.len() == 1
    }
}

impl EditBatch {
    /// The bytes of data that the batch's commands carry.
    pub(super) fn carried_len(&self) -> usize {
        self.edits.iter().flat_map(|edit| &edit.commands).map(Command::carried_len).sum()
    }

    /// The edit with the latest deadline. The whole batch uses its timeout and lease.
    pub(super) fn most_patient(&self) -> &WaitingEdit {
        self.edits.iter().max_by_key(|edit| edit.times.deadline.regular).expect("a batch has an edit")
    }
}

// Only the key is hashed, because a key seldom has several queues.
impl Hash for QueueName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.key);
    }
}
