//! Runs the commands of a round on this server's record, and replicates that like a put with a context.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::{Class, Command, CommandError, MergingRun, Reply};
use dkvs_core::causal::record::Record;
use dkvs_core::limits::RECORD_LEN_MAX;
use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::slots::Needed;
use dkvs_core::quorum::write::Write;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{ClientAnswer, Failure};
use dkvs_proto::message::edit::EditDone;
use dkvs_proto::message::replica::Cause;
use dkvs_replica::{Edited, ReplicaError, WriteOptions};

use super::round::{PlannedRound, Round, WaitingEdit};
use crate::coordinator::active_put::{ActivePut, Requester};
use crate::coordinator::timer::Timer;
use crate::coordinator::{Coordinator, number};
use crate::owners::Owners;

/// The encoded replies to the commands of an edit. `None` if its lease had ended, so that it did not run.
type Replies = Option<Vec<Bytes>>;

impl Coordinator {
    /// The key must be cached. `read` is what the quorum holds beyond this server's record. `None` if the round is
    /// refused.
    pub(super) fn write_round(
        self: &Rc<Self>,
        planned: PlannedRound,
        read: &Record,
    ) -> Option<Box<ActivePut>> {
        let PlannedRound { round, quorums, slots, in_use } = planned;
        let Owners { peers, replica, .. } = &*self.owners;
        let key = round.name.key.clone();
        // A removal frees space, so a full disk still takes it.
        let may_grow = round.edits.iter().flat_map(|edit| &edit.commands).any(Command::may_grow);
        let cause = if may_grow { Cause::Put } else { Cause::Background };
        let durability = round.edits.iter().map(|edit| edit.durability).max().unwrap_or_default();
        let options = WriteOptions { durability, cause, copies: quorums.extra() };
        let run_all = |run: &mut MergingRun<'_>| round.edits.iter().map(|edit| run_edit(run, edit)).collect();
        let edited = peers
            .check()
            .and_then(|()| replica.edit(&key, read, options, run_all).map_err(ReplicaError::refusal));
        let Edited { result: replies, record, commit } = match edited {
            Ok(edited) => edited,
            Err(refusal) => {
                self.fail_round(round, Failure::Refused(refusal));
                return None;
            }
        };
        let times = round.most_patient().times;
        Some(Box::new(ActivePut {
            event: None,
            record,
            commit,
            digest: replica.newest_digest(&key),
            write: Write::new(slots, Needed::in_counts(&quorums, Quorum::w), peers.me, false),
            key,
            options,
            hint_for: None,
            asked_n: round.name.n,
            asked_w: round.name.w,
            w: number(quorums.total(Quorum::w)),
            scoped: round.name.scoped,
            is_sloppy: false,
            clients_ring: Arc::clone(&peers.ring),
            lease: round.most_patient().lease.clone(),
            times,
            timer: Timer::new(times),
            client: Some(self.clone().requester(round, replies)),
            hints: Vec::new(),
            background_bytes: None,
            in_use: Some(in_use),
            shared_in_use: None,
        }))
    }

    /// Answers the edits of a round once its record has a quorum, or has missed it.
    fn requester(self: Rc<Self>, Round { name, edits }: Round, replies: Vec<Replies>) -> Requester {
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
            self.end_round(name);
        }))
    }
}

fn run_edit(run: &mut MergingRun<'_>, edit: &WaitingEdit) -> Replies {
    let mut replies_len = 0;
    let mut stopped_by = None;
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
    edit.lease.holds().then(|| edit.commands.iter().map(reply).collect())
}
