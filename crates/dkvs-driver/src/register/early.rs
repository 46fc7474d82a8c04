//! Lets quick changes end before a slow one that shares their message.
//!
//! A message has one answer, which waits for all its changes. One change may search a long list, wait for a transaction
//! that has reserved its register, or wait for a slow owner. So if the answer is overdue, the client polls for the
//! outcomes so far.
//!
//! A poll only reads. The message stays under way with its lease, so no change is sent again or loses its place, and a
//! poll that fails does no harm. A message that is answered in the usual time causes no poll.

use dkvs_core::causal::record::OpId;
use dkvs_net::CallOptions;
use dkvs_proto::message::Answer;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::register::Outcome;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::shared::{Destination, ProposerAnswer};
use super::usual_time::PAUSE_MAX;
use crate::driver::Driver;

/// The channel to the caller that waits for a change. `None` once the outcome is sent.
type Caller = Option<oneshot::Sender<ProposerAnswer>>;

impl Driver {
    /// Awaits the `answer` to a message. Meanwhile it polls, and sends each change that is already decided its outcome
    /// through `callers`. `None` if all that still waited have been dropped.
    pub(super) async fn with_early_outcomes<A>(
        &self,
        to: &Destination,
        batch: OpId,
        callers: &mut [Caller],
        answer: impl Future<Output = A>,
    ) -> Option<A> {
        let usual = &self.registers().message_time;
        let start = Instant::now();
        let mut first_outcome_after = None;
        let polling = async {
            let mut pause = usual.first_pause().max(to.snapshot.distances.of(to.owner));
            // Polling stops when one change is left, because no other change can delay it.
            while callers.iter().flatten().count() > 1 {
                if timeout(pause, until_dropped(callers)).await.is_ok() {
                    return;
                }
                // The future is boxed, so that this rare path does not enlarge every message's future.
                if let Some(outcomes) = Box::pin(self.outcomes_so_far(to, batch)).await
                    && tell_decided(callers, outcomes)
                {
                    first_outcome_after.get_or_insert(start.elapsed());
                }
                pause = (pause * 2).min(PAUSE_MAX);
            }
            until_dropped(callers).await;
        };
        let answer = tokio::select! {
            biased;
            answer = answer => answer,
            () = polling => return None,
        };
        let took = start.elapsed();
        // A message that a slow change has held up must not raise the estimate of the usual time.
        let had_slow_change = first_outcome_after.is_some_and(|first| took > first * 2);
        if !had_slow_change {
            usual.saw(took);
        }
        Some(answer)
    }

    async fn outcomes_so_far(&self, to: &Destination, batch: OpId) -> Option<Vec<Outcome>> {
        let options = CallOptions::until(Instant::now() + to.timeout);
        let call = self.call(&to.snapshot, to.owner, ClientRequest::OutcomesSoFar(batch), options, true);
        let answer = call.ok()?.await.ok()?.answer;
        if let Answer::Client(ClientAnswer::Proposed(outcomes)) = answer { Some(outcomes) } else { None }
    }
}

/// Returns once no caller waits any more. The message is then given up, so that its lease is not renewed.
pub(super) async fn until_dropped(callers: &mut [Caller]) {
    for caller in callers.iter_mut().flatten() {
        caller.closed().await;
    }
}

/// Sends the outcomes of decided changes to their callers. Returns whether it has sent any.
fn tell_decided(callers: &mut [Caller], outcomes: Vec<Outcome>) -> bool {
    if outcomes.len() != callers.len() {
        return false;
    }
    let mut has_told = false;
    for (caller, outcome) in callers.iter_mut().zip(outcomes) {
        // Only successes are delivered early. A poll cannot prove that nothing was done, because only the message's own
        // call knows whether the server has restarted.
        if matches!(outcome, Outcome::Done { .. })
            && let Some(caller) = caller.take()
        {
            // The caller may have stopped waiting.
            let _ = caller.send(Ok(outcome));
            has_told = true;
        }
    }
    has_told
}
