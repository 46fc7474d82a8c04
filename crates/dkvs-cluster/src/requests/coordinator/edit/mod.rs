//! An edit: commands for a counter or a collection that [merges](dkvs_core::merging).
//!
//! ```text
//!   arrive ──> wait for the key ──> read a quorum ──> run on the own record ──> replicate, like a put ──> answer
//! ```
//! The edits that wait for a key form a [`batch`], which shares one [`read`] and one [`write`](mod@write). The batches
//! of a tick share messages. Edits use the cluster's [`time`], and not the local clock alone. Work that needs replies
//! from all datacenters is left to [`tidy`], in the background.
//!
//! # Invariants
//! - The read begins after all edits of its batch have arrived. So a removal covers all that was acknowledged before.
//! - Even a batch that changes nothing is replicated, because its replies may depend on an earlier edit that missed its
//!   quorum, and that edit must then become durable.
//! - An edit runs at most once. It is never forwarded, and never repeated.

pub(super) mod batch;

mod read;

mod write;

mod time;

mod chores;

pub(super) mod tidy;

use std::rc::Rc;

use bytes::Bytes;
use dkvs_commands::Command;
use dkvs_core::item::{ItemError, has_mark};
use dkvs_core::limits::VALUE_LEN_MAX_DEFAULT;
use dkvs_core::register::Kind;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{ClientAnswer, Failure};
use dkvs_proto::message::edit::{COMMANDS_MAX, Edit};

use self::batch::{EditBatch, QueueName, WaitingEdit};
use super::Coordinator;
use super::timer::Times;
use crate::requests::client_reply::ClientReply;

impl Coordinator {
    /// Queues an edit.
    pub(crate) fn edit(self: &Rc<Self>, edit: Edit, lease: Lease, reply: ClientReply) {
        let times = Times::new(edit.timeout_ms, self.timeout_max, &lease);
        // The edit may have run before, and must not run twice. So its outcome is unknown.
        if reply.may_be_repeated() {
            return reply.send(ClientAnswer::Failed(self.too_late(edit.w, times)));
        }
        let commands = match self.checked_commands(&edit) {
            Ok(commands) => commands,
            Err(refusal) => return reply.refuse(refusal),
        };
        let Edit { key, n, r, w, scoped, stops_at_error, durability, .. } = edit;
        let name = QueueName { key, n, r, w, scoped: scoped.unwrap_or_default() };
        if self.edits.add(name, WaitingEdit { commands, stops_at_error, durability, lease, times, reply }) {
            self.spawn_batches();
        }
    }

    fn checked_commands(&self, edit: &Edit) -> Result<Vec<Command>, Refusal> {
        if !self.owners.peers.ring.features().has_met() {
            return Err(Refusal::invalid("keys that merge need all servers to have met"));
        }
        if has_mark(&edit.key) {
            return Err(Refusal::invalid(ItemError::Mark));
        }
        if !(1..=COMMANDS_MAX).contains(&edit.commands.len()) {
            return Err(Refusal::Invalid(format!("an edit has 1 to {COMMANDS_MAX} commands")));
        }
        let checked = |encoded: &Bytes| {
            let command =
                Command::decode(encoded).ok_or_else(|| Refusal::invalid("a command cannot be read"))?;
            // A restore carries a whole collection, which many short changes may have grown beyond a lowered
            // `value_len_max`. So a collection is accepted up to the default limit, even if the setting is lower.
            let is_collection = command.stored_value().is_some_and(|value| value.kind != Kind::STRING);
            if !is_collection || command.carried_len() > VALUE_LEN_MAX_DEFAULT {
                self.check_value_len(command.carried_len())?;
            }
            Ok(command)
        };
        edit.commands.iter().map(checked).collect()
    }

    /// Begins the batches that are ready at the end of this tick.
    fn spawn_batches(self: &Rc<Self>) {
        let coordinator = self.clone();
        self.spawn(async move {
            let batches = coordinator.edits.take_ready();
            coordinator.run_batches(batches).await;
        });
    }

    /// Ends a batch that has written nothing.
    fn fail_batch(self: &Rc<Self>, EditBatch { name, edits, .. }: EditBatch, failure: Failure) {
        let answer = match failure {
            // Only the read has missed its quorum. `Failed` would mean that the outcome is unknown.
            Failure::Quorum(missed) => ClientAnswer::Edited(Err(missed)),
            Failure::Refused(_) => ClientAnswer::Failed(failure),
        };
        for edit in edits {
            edit.reply.send(answer.clone());
        }
        self.end_batch(name);
    }

    fn end_batch(self: &Rc<Self>, name: QueueName) {
        if self.edits.end_batch(name) {
            self.spawn_batches();
        }
    }
}
