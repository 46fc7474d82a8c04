//! Sends commands to one proposer. Changes that begin at the same time share messages.
//!
//! `early.rs` keeps a slow change from holding up the others in its message.

use std::pin::pin;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Answered, CallError, CallOptions, Capacity, Extension, Packed};
use dkvs_proto::message::Answer;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure};
use dkvs_proto::message::register::{Action, Order, Outcome, Propose, batch_id};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::early::until_dropped;
use super::shared::{Destination, Patience, ProposerAnswer, WaitingChange};
use crate::driver::Driver;
use crate::error::QuorumKind;
use crate::routing::failover::with_most_left;

/// The most changes in one message, so that its answer fits a datagram.
const CHANGES_MAX: usize = 24;

/// The bytes of an encoded change, not counting its name and its command.
const CHANGE_LEN: usize = 38;
const VERSION_LEN: usize = 9;
const EFFECT_LEN: usize = 1;

impl Driver {
    /// Adds a change to a message, which is sent once all tasks that are ready have added theirs.
    pub(super) fn join_message(
        &self,
        to: Destination,
        command: Order,
        deadline: Instant,
        extension: Option<Extension>,
    ) -> oneshot::Receiver<ProposerAnswer> {
        let command_len = match &command.action {
            Action::Change { command, .. } | Action::Read(command) => command.len(),
            Action::ChangeAbove { command, .. } => command.len() + VERSION_LEN,
            Action::Commit { command, effect, .. } => {
                command.len() + VERSION_LEN + effect.map_or(0, |_| EFFECT_LEN)
            }
            Action::ReserveStored { .. }
            | Action::ReserveLong { .. }
            | Action::Release(_)
            | Action::Settle => 0,
        };
        let len = CHANGE_LEN + command.name.len() + command_len;
        let is_local = self.local_servers(&to.snapshot).contains(&to.owner);
        let capacity = if is_local { Capacity::UNLIMITED } else { self.endpoint().batch_capacity() };
        let (caller, answer) = oneshot::channel();
        let mut open = self.registers().messages.lock();
        let is_first = open.is_empty();
        open.add(
            to,
            WaitingChange { command, deadline, extension, caller },
            len,
            Capacity { items: CHANGES_MAX, ..capacity },
        );
        drop(open);
        if is_first {
            let take = |driver: &Self| std::mem::take(&mut *driver.registers().messages.lock());
            self.send_soon(QuorumKind::Write, take, Self::send_message);
        }
        answer
    }

    async fn send_message(self, Packed { key: to, items, .. }: Packed<Destination, WaitingChange>) {
        let Some(deadline) = items.iter().map(|change| change.deadline).min() else { return };
        let extension =
            items.iter().filter_map(|change| change.extension).min_by_key(|extension| extension.limit);
        let (commands, mut callers): (Vec<_>, Vec<_>) =
            items.into_iter().map(|change| (change.command, Some(change.caller))).unzip();
        // This process may have been paused while the changes waited for their message.
        let deadline = with_most_left(deadline, extension, Instant::now());
        let batch = batch_id(&commands);
        let sending = pin!(self.send_commands(&to, &[], commands, deadline, extension));
        let outcomes = match batch {
            Some(batch) => self.with_early_outcomes(&to, batch, &mut callers, sending).await,
            None => tokio::select! {
                biased;
                outcomes = sending => Some(outcomes),
                () = until_dropped(&mut callers) => None,
            },
        };
        let Some(outcomes) = outcomes else { return };
        let mut outcomes = outcomes.map(Vec::into_iter);
        for caller in callers {
            let answer = outcomes.as_mut().map(|outcomes| outcomes.next().unwrap_or(Outcome::Interrupted));
            if let Some(caller) = caller {
                // The caller may have stopped waiting.
                let _ = caller.send(answer.map_err(|error| error.clone()));
            }
        }
    }

    pub(super) async fn send_commands(
        &self,
        Destination { snapshot, owner, timeout, patience }: &Destination,
        passed_over: &[ServerIndex],
        commands: Vec<Order>,
        deadline: Instant,
        extension: Option<Extension>,
    ) -> Result<Vec<Outcome>, CallError> {
        let len = commands.len();
        let left = deadline.saturating_duration_since(Instant::now());
        // The request's lease, the time within which the server must start it, equals the limit on silence. So that
        // limit must also cover the request's travel time and a Paxos prepare.
        let silence = self.silence(*timeout);
        let silence = match patience {
            Patience::Usual => Some(silence + (snapshot.distances.of(*owner) * 2).min(silence)),
            Patience::Doubled => Some(silence * 2),
            Patience::UntilDeadline => None,
        };
        let options = CallOptions {
            silence,
            passed_on: commands.iter().any(|command| command.action.is_first_copy()),
            ..CallOptions::until(deadline)
        };
        let request = ClientRequest::Propose(Propose {
            ring: snapshot.ring.id(),
            owner: *owner,
            passed_over: passed_over.to_vec(),
            timeout_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
            orders: commands,
        });
        let has_failover = snapshot.ring.servers().len() > 1;
        let began = Instant::now();
        let answered = self.call_extended(snapshot, *owner, request, options, has_failover, extension).await;
        self.window(QuorumKind::Write).heard(&answered);
        let Answered { answer, maybe_done_before, .. } = answered?;
        self.note_answer(snapshot, *owner, began);
        let mut outcomes = match answer {
            Answer::Client(ClientAnswer::Proposed(outcomes)) if outcomes.len() == len => outcomes,
            Answer::Client(ClientAnswer::Failed(Failure::Refused(refusal))) => {
                vec![Outcome::Refused(refusal); len]
            }
            Answer::Client(_) | Answer::Replica(_) | Answer::Admin(_) => vec![Outcome::Interrupted; len],
        };
        // If the request may have run before a restart, the answer covers only its last execution and cannot prove that
        // nothing was done.
        for outcome in &mut outcomes {
            if maybe_done_before && !matches!(outcome, Outcome::Done { .. } | Outcome::Reserved { .. }) {
                *outcome = Outcome::Interrupted;
            }
        }
        Ok(outcomes)
    }
}
