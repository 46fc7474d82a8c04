//! Runs the commands of a batch of edits on this server's record. Then replicates the record like a put with a
//! context.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_commands::{Class, Command, CommandError, MergingRunner, Reply};
use dkvs_core::causal::record::Record;
use dkvs_core::limits::RECORD_LEN_MAX;
use dkvs_core::merging::Editor;
use dkvs_core::quorum::scope::{Count, Quorums};
use dkvs_core::quorum::slots::Slots;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{ClientAnswer, Failure};
use dkvs_proto::message::edit::EditDone;
use dkvs_proto::message::replica::Cause;
use dkvs_replica::{Edited, UnderWay, WriteOptions};

use super::batch::{EditBatch, PlannedBatch, QueueName, WaitingEdit};
use super::chores::Chores;
use crate::requests::coordinator::active_put::{ActivePut, AskedWriteQuorum, LocalWrite, PutPlan, Requester};
use crate::requests::coordinator::timer::Times;
use crate::requests::coordinator::{Coordinator, number};
use crate::shared::owners::Owners;

/// The encoded replies to the commands of an edit. `None` if its lease had ended, so that it did not run.
type Replies = Option<Vec<Bytes>>;

/// A record that an edit has written here.
pub(super) struct WrittenEdit {
    pub(super) name: QueueName,
    pub(super) quorums: Quorums,
    pub(super) slots: Slots,
    pub(super) in_use: UnderWay,
    pub(super) options: WriteOptions,
    pub(super) record: Bytes,
    pub(super) commit: u64,
}

impl Coordinator {
    /// Runs a batch's commands on the local record, and returns the put that replicates the result, or `None` if the
    /// batch is refused. The key must be cached. `read` is what the quorum holds beyond this server's record.
    pub(super) fn write_batch(
        self: &Rc<Self>,
        planned: PlannedBatch,
        read: &Record,
    ) -> Option<Box<ActivePut>> {
        let PlannedBatch { batch, quorums, slots, in_use } = planned;
        let Owners { peers, replica, .. } = &*self.owners;
        let key = batch.name.key.clone();
        // A removal frees space, so a nearly full disk still accepts it.
        let may_grow = batch.edits.iter().flat_map(|edit| &edit.commands).any(Command::may_grow);
        let cause = if may_grow { Cause::Put } else { Cause::Background };
        let durability = batch.edits.iter().map(|edit| edit.durability).max().unwrap_or_default();
        let options = WriteOptions { durability, cause, copies: quorums.extra() };
        let extended_before = self.extended_before(batch.began);
        let run_all = |editor: Editor<'_>| {
            let ended_before = if self.finds_all_extensions(&quorums) { extended_before } else { 0 };
            let editor = editor.with_ended_before(ended_before).with_shares_max(self.shares_max());
            let mut run = MergingRunner::new(editor).with_ttls_from(self.owners.clock.latest());
            let replies: Vec<_> = batch.edits.iter().map(|edit| run_edit(&mut run, edit)).collect();
            (replies, Chores::of(run.editor(), extended_before))
        };
        let edited = peers.check().and_then(|()| {
            replica.edit_at(self.owners.clock.now(), &key, read, options, run_all).map_err(Refusal::from)
        });
        let Edited { result: (replies, chores), record, commit } = match edited {
            Ok(edited) => edited,
            Err(refusal) => {
                self.fail_batch(batch, Failure::Refused(refusal));
                return None;
            }
        };
        self.tidy_soon(&key, chores);
        let WaitingEdit { times, ref lease, .. } = *batch.most_patient();
        let name = batch.name.clone();
        let written = WrittenEdit { name, quorums, slots, in_use, options, record, commit };
        let mut put = self.put_of_edit(written, times, lease.clone());
        put.client = Some(self.clone().requester(batch, replies));
        Some(put)
    }

    /// Creates the put that replicates an edit. It has no requester yet.
    pub(super) fn put_of_edit(&self, written: WrittenEdit, times: Times, lease: Lease) -> Box<ActivePut> {
        let WrittenEdit { name, quorums, slots, in_use, options, record, commit } = written;
        let asked = AskedWriteQuorum { n: name.n, w: name.w, scoped: name.scoped, is_sloppy: false };
        let written =
            LocalWrite { key: name.key, event: None, record, commit, options, is_blind: false, in_use };
        ActivePut::new(&self.owners, written, PutPlan { quorums, slots, hint_for: None }, asked, lease, times)
    }

    /// Whether a batch's read overlaps the quorum of every edit that has postponed an expiry. Only then may the batch
    /// remove expired elements. With several datacenters, only the read in `tidy.rs` guarantees that.
    fn finds_all_extensions(&self, quorums: &Quorums) -> bool {
        let is_majority = |count: &Count| 2 * count.quorum.r() > count.quorum.n();
        self.owners.peers.ring.datacenters().len() <= 1 && quorums.counts().iter().all(is_majority)
    }

    /// The number of shares that a counter may have before old ones are summed into one. It is two per datacenter: one
    /// for the coordinator, and one for its successor after a failover.
    fn shares_max(&self) -> usize {
        2 * self.owners.peers.ring.datacenters().len().max(1)
    }

    /// Answers the edits of a batch once its record has a quorum, or has missed it.
    fn requester(self: Rc<Self>, batch: EditBatch, replies: Vec<Replies>) -> Requester {
        let EditBatch { name, edits, permit, .. } = batch;
        Requester::Callback(Box::new(move |outcome| {
            for (edit, replies) in edits.into_iter().zip(replies) {
                edit.reply.send(match (replies, &outcome) {
                    (None, _) => ClientAnswer::Failed(Failure::Refused(Refusal::Overloaded)),
                    (Some(replies), Ok(done)) => {
                        ClientAnswer::Edited(Ok(EditDone { replies, acked: number(done.acked.len()) }))
                    }
                    (Some(_), Err(failure)) => ClientAnswer::Failed(failure.clone()),
                });
            }
            drop(permit);
            self.end_batch(name);
        }))
    }
}

fn run_edit(run: &mut MergingRunner<'_>, edit: &WaitingEdit) -> Replies {
    let mut replies_len = 0;
    // The commands may be a transaction, so check the size limit up front instead of failing halfway.
    let overfills = edit.commands.len() > 1 && run.would_overfill(&edit.commands);
    let mut stopped_by = if overfills { Some(CommandError::MergingFull) } else { None };
    let reply = |command: &Command| {
        let is_too_much = replies_len > RECORD_LEN_MAX && command.class() != Class::Short;
        let reply = match stopped_by {
            Some(error) => Reply::Error(error),
            None if is_too_much => Reply::Error(CommandError::LongReplyTooLong),
            None => run.run(command),
        };
        if let Reply::Error(error) = reply
            && edit.stops_at_error
        {
            stopped_by = Some(error);
        }
        replies_len += reply.carried_len();
        reply.encode()
    };
    if !edit.lease.holds() {
        return None; // Its client may have given up, or turned to another server.
    }
    Some(edit.commands.iter().map(reply).collect())
}
