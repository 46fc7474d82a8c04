//! Sends orders to one proposer. Changes that begin at the same time share messages.

use std::sync::Arc;
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Answered, CallError, CallOptions, Socket, others_first};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure};
use dkvs_proto::message::register::{Action, Order, Outcome, Propose};
use dkvs_proto::message::{Answer, Request};
use futures::stream::{self, StreamExt};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::shared::{Heard, Message, lock};
use crate::client::{Client, SILENCE_SHARE};
use crate::error::QuorumKind;
use crate::snapshot::Snapshot;

/// Limits for the changes in one message, so that it and its answer fit a datagram.
const ORDERS_MAX: usize = 24;
const ORDERS_LEN_MAX: usize = 1_050;

/// Bytes of a change beside its name and its command.
const ORDER_LEN: usize = 36;
const VERSION_LEN: usize = 9;

impl<S: Socket> Client<S> {
    /// Adds a change to a message that leaves when the tasks that are ready have added theirs.
    pub(super) fn join_message(
        &self,
        snapshot: &Arc<Snapshot>,
        owner: ServerIndex,
        order: Order,
        (timeout, deadline): (Duration, Instant),
    ) -> oneshot::Receiver<Heard> {
        let command_len = match &order.action {
            Action::Change { command, .. } | Action::Read(command) => command.len(),
            Action::Commit { command, .. } => command.len() + VERSION_LEN,
            Action::Reserve { .. } | Action::Release(_) | Action::Settle => 0,
        };
        let (len, (tell, heard)) = (ORDER_LEN + order.name.len() + command_len, oneshot::channel());
        let is_local = self.local_servers(snapshot).contains(&owner);
        let fits = |message: &Message| {
            (message.owner, message.timeout) == (owner, timeout)
                && Arc::ptr_eq(&message.snapshot, snapshot)
                && message.orders.len() < ORDERS_MAX
                && (is_local || message.len + len <= ORDERS_LEN_MAX)
        };
        let mut open = lock(&self.registers().messages);
        let is_first = open.is_empty();
        let at = open.iter().rposition(fits).unwrap_or_else(|| {
            let (orders, waiting) = (Vec::new(), Vec::new());
            open.push(Message {
                snapshot: snapshot.clone(),
                owner,
                timeout,
                deadline,
                len: 0,
                orders,
                waiting,
            });
            open.len() - 1
        });
        let message = &mut open[at];
        (message.len, message.deadline) = (message.len + len, message.deadline.min(deadline));
        message.orders.push(order);
        message.waiting.push(tell);
        drop(open);
        if is_first {
            // A task of its own, so that no change waits for another one to be polled.
            self.window(QuorumKind::Write).runtime.spawn(self.clone().send_messages());
        }
        heard
    }

    async fn send_messages(self) {
        others_first().await;
        let open = std::mem::take(&mut *lock(&self.registers().messages));
        let client = &self;
        let send = |Message { snapshot, owner, timeout, deadline, orders, waiting, .. }| async move {
            let outcomes = client.send_orders(&snapshot, owner, &[], orders, (timeout, deadline)).await;
            let mut outcomes = outcomes.map(Vec::into_iter);
            for waiting in waiting {
                let heard = outcomes.as_mut().map(|outcomes| outcomes.next().unwrap_or(Outcome::Interrupted));
                // The caller may have stopped waiting.
                let _ = waiting.send(heard.map_err(|error| error.clone()));
            }
        };
        stream::iter(open).for_each_concurrent(None, send).await;
    }

    pub(super) async fn send_orders(
        &self,
        snapshot: &Snapshot,
        owner: ServerIndex,
        passed_over: &[ServerIndex],
        orders: Vec<Order>,
        (timeout, deadline): (Duration, Instant),
    ) -> Result<Vec<Outcome>, CallError> {
        let (left, len) = (deadline.saturating_duration_since(Instant::now()), orders.len());
        let silence = Some((timeout / SILENCE_SHARE).min(self.config().silence_max));
        let passed_on = orders.iter().any(|order| order.action.is_first_copy());
        let options = CallOptions { silence, passed_on, ..CallOptions::until(deadline) };
        let (ring, timeout_ms) = (snapshot.ring.id(), u32::try_from(left.as_millis()).unwrap_or(u32::MAX));
        let propose = Propose { ring, owner, passed_over: passed_over.to_vec(), timeout_ms, orders };
        let to = snapshot.address_of(owner).map_err(CallError::NoAddress)?;
        let call = self.endpoint().ask_owned(to, Request::Client(ClientRequest::Propose(propose)), options);
        let answered = call.with_failover(snapshot.ring.servers().len() > 1).await;
        self.window(QuorumKind::Write).heard(&answered);
        let Answered { answer, maybe_done_before, .. } = answered?;
        let mut outcomes = match answer {
            Answer::Client(ClientAnswer::Proposed(outcomes)) if outcomes.len() == len => outcomes,
            Answer::Client(ClientAnswer::Failed(Failure::Refused(refusal))) => {
                vec![Outcome::Refused(refusal); len]
            }
            Answer::Client(_) | Answer::Replica(_) | Answer::Admin(_) => vec![Outcome::Interrupted; len],
        };
        // The answer covers only the last execution.
        let is_undecided =
            |outcome: &&mut Outcome| !matches!(outcome, Outcome::Done { .. } | Outcome::Reserved { .. });
        outcomes
            .iter_mut()
            .filter(|_| maybe_done_before)
            .filter(is_undecided)
            .for_each(|outcome| *outcome = Outcome::Interrupted);
        Ok(outcomes)
    }
}
