//! Sends an operation on a quorum key to a coordinator: one of the key's owners, or failing that any server, which
//! forwards it.
//!
//! [`Route`] decides when a write may fail over. An *edit*, which changes a key that merges, may fail over only while
//! no server can have begun it, because an increment must not be applied twice.
//!
//! A server that fails to answer is *suspected*: for a while, the client asks it last.

use std::sync::Arc;
use std::time::Duration;

use dkvs_core::causal::record::OpId;
use dkvs_core::quorum::route::{End, Route, RouteReply};
use dkvs_core::quorum::scope::Scope;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Answered, CallError, CallOptions, Extension, TIMER_INTERVAL};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, ReadMany};
use dkvs_proto::message::{Answer, Refusal};
use tokio::time::{Instant, sleep};

use crate::driver::{Driver, silent};
use crate::error::{Error, OwnerReport, QuorumKind, long_answer};
use crate::failure_reason::FailureReason;
use crate::routing::failover::{Attempt, Attempts, Operation};
use crate::routing::progress::OVERLOAD_PAUSE;
use crate::routing::snapshot::{AttemptFields, Chosen, Snapshot};

/// An operation for a coordinator.
#[derive(Clone, Copy)]
pub struct Task {
    /// The partition of the operation's key.
    pub partition: Partition,
    /// Whether it reads or writes.
    pub kind: QuorumKind,
    /// The N, R and W that the caller has chosen.
    pub chosen: Chosen,
    /// Whether stand-ins count. `None` leaves that to the cluster's default.
    pub sloppy: Option<bool>,
    /// When the operation is given up.
    pub deadline: Instant,
    /// Set if signs of life from a slow server may extend the deadline.
    pub extension: Option<Extension>,
    /// Whether an answer that exceeds a datagram ends the operation with `long_answer`.
    pub is_short_only: bool,
    /// Whether an owner in this process is preferred to the first owner as the coordinator.
    pub prefers_local: bool,
    /// Whether the operation is an edit, which must run at most once, and at an owner.
    pub is_edit: bool,
}

/// The result of a coordinated operation.
pub struct Done<A> {
    /// The coordinator's answer.
    pub answer: A,
    /// Whether an earlier attempt may also have been applied, by another server or before this one restarted.
    pub is_repeated: bool,
    /// The snapshot to which the server indices in `answer` refer.
    pub snapshot: Arc<Snapshot>,
}

/// A task under way. `request` builds the message of each attempt, and `read` extracts the result from its answer.
struct Coordination<'a, Q, R> {
    driver: &'a Driver,
    task: Task,
    request: Q,
    read: R,
    candidates: Candidates,
}

/// The servers to try on one ring.
struct Candidates {
    snapshot: Arc<Snapshot>,
    route: Route,
    /// The server that was next when the deadline passed. If the deadline is then extended, the operation resumes with
    /// this server.
    unasked: Option<ServerIndex>,
    last: Option<ServerIndex>,
    is_sloppy: bool,
    silence: Duration,
    /// Whether some candidate has shed the operation because of overload.
    has_overloaded: bool,
}

impl Driver {
    /// Sends a request to one coordinator after another, until `read` accepts an answer or the deadline passes.
    pub async fn coordinate<A>(
        &self,
        task: Task,
        request: impl Fn(AttemptFields) -> ClientRequest,
        read: impl Fn(ClientAnswer) -> Option<A>,
    ) -> Result<Done<A>, Error> {
        let mut attempts = Attempts::new(Instant::now(), task.deadline);
        attempts.set_extension(task.extension);
        if task.kind == QuorumKind::Write && task.chosen.w.is_none() && self.snapshot().lacks_defaults() {
            Box::pin(self.learn_defaults(task.deadline)).await;
        }
        let candidates = self.candidates(self.snapshot(), &task, attempts.deadline);
        let mut operation = Coordination { driver: self, task, request, read, candidates };
        let answer = self.fail_over(&mut operation, &mut attempts).await?;
        let Candidates { snapshot, route, .. } = operation.candidates;
        Ok(Done { answer, is_repeated: route.maybe_done(), snapshot })
    }

    fn candidates(&self, snapshot: Arc<Snapshot>, task: &Task, deadline: Instant) -> Candidates {
        let n = snapshot.copies(task.chosen);
        let is_sloppy = self.is_sloppy(task.sloppy, &snapshot);
        let left = deadline.saturating_duration_since(Instant::now());
        // If all N owners are silent, a stand-in still needs time. So each of these N + 1 servers gets an equal share.
        let shares = if is_sloppy { u32::try_from(n + 1).unwrap_or(u32::MAX) } else { 1 };
        let mut silence = self.silence(left).min(left / shares);
        if snapshot.ring.datacenters().len() > 1 && snapshot.scoped(task.chosen).scope != Scope::Local {
            // A coordinator that waits for far owners shows a sign of life only in reply to a retransmission, so the
            // limit must allow for one.
            let config = self.config();
            let asked_again = config.endpoint.retransmit_min.saturating_mul(2).saturating_add(TIMER_INTERVAL);
            silence = silence.max(asked_again.min(config.silence_max));
        }
        let local = if task.prefers_local { self.local_servers(&snapshot) } else { Default::default() };
        let overdue = self.overdue(&snapshot, task.kind);
        let mut servers = if snapshot.ring.has_datacenters() {
            snapshot.scoped_candidates(task.partition, task.chosen, is_sloppy, &local, &overdue)
        } else {
            snapshot.candidates(task.partition, n, &local, &overdue)
        };
        let is_owner = |server: &ServerIndex| snapshot.is_owner(*server, task.partition, task.chosen);
        // If no candidate is an owner, N is invalid. The list stays, so that the first attempt reports the error.
        if task.is_edit && servers.iter().any(is_owner) {
            servers.retain(is_owner);
        }
        let last = servers.last().copied();
        Candidates {
            snapshot,
            route: Route::new(servers, task.kind == QuorumKind::Write),
            unasked: None,
            last,
            is_sloppy,
            silence,
            has_overloaded: false,
        }
    }
}

/// An attempt that may have been applied, and cannot begin any more.
const MAYBE_DONE: RouteReply = RouteReply::Unanswered { maybe_done: true, may_begin: false };

impl<A, Q, R> Operation for Coordination<'_, Q, R>
where
    Q: Fn(AttemptFields) -> ClientRequest,
    R: Fn(ClientAnswer) -> Option<A>,
{
    type Output = A;

    fn may_overwrite(&self) -> bool {
        self.task.kind == QuorumKind::Write
    }

    async fn next_server(&mut self, attempts: &mut Attempts) -> Option<ServerIndex> {
        let route = &mut self.candidates.route;
        attempts.maybe_done = route.end() != End::NotDone;
        if self.task.is_edit && attempts.maybe_done {
            return None;
        }
        let mut next = self.candidates.unasked.take().or_else(|| route.next_server());
        // If no candidate is left and one was only overloaded, a client that waits for slow servers tries them all
        // again. It must not while an earlier attempt may still begin.
        if next.is_none()
            && route.end() != End::MayBegin
            && self.candidates.has_overloaded
            && attempts.extend()
        {
            // Boxed, so that this rare path does not enlarge every operation's future.
            Box::pin(sleep(OVERLOAD_PAUSE)).await;
            self.restart(self.driver.snapshot(), attempts);
            next = self.candidates.route.next_server();
        }
        if Instant::now() >= attempts.deadline {
            self.candidates.unasked = next;
            return None;
        }
        next
    }

    async fn attempt(&mut self, server: ServerIndex, attempts: &mut Attempts) -> Attempt<A> {
        let Task { partition, kind, chosen, extension, is_short_only, is_edit, .. } = self.task;
        let is_forwarded =
            kind == QuorumKind::Write && !self.candidates.snapshot.coordinates(server, partition, chosen);
        // `passed_on` keeps the transport from resending the request to a restarted server. A forwarded put or an edit
        // may have survived the restart at other owners.
        let passed_on = is_forwarded || is_edit;
        if passed_on && !self.candidates.snapshot.has_answered_lately(server) {
            // An invalid N, R or W is refused before anything is sent, even a ping.
            let Candidates { snapshot, is_sloppy, silence, .. } = &self.candidates;
            if let Err(error) = snapshot.attempt_fields(chosen, *is_sloppy, *silence) {
                return Attempt::Outdated(snapshot.clone(), error);
            }
            if !Box::pin(self.ping(server, attempts)).await {
                return Attempt::InVain;
            }
        }
        let Candidates { snapshot, last, is_sloppy, silence, .. } = &self.candidates;
        let began = Instant::now();
        let deadline =
            extension.map_or(attempts.deadline, |extension| extension.at_start(attempts.deadline, began));
        let left = deadline.saturating_duration_since(began);
        let request = match snapshot.attempt_fields(chosen, *is_sloppy, left) {
            Ok(fields) => (self.request)(fields),
            Err(error) => return Attempt::Outdated(snapshot.clone(), error),
        };
        let has_failover = Some(server) != *last && !is_edit;
        // Giving up early gains nothing if signs of life extend the deadline, or the write's outcome is already
        // unknown. Nor does it if the server is in this process, and so cannot be dead.
        let is_worth_waiting = || {
            extension.is_some()
                || attempts.maybe_done
                || self.driver.local_servers(snapshot).contains(&server)
        };
        // A silent server may only be busy. Giving up early would save time for the next server, but an edit or a last
        // attempt has none.
        let waits_out_silence = is_edit || !has_failover && is_worth_waiting();
        let options = CallOptions {
            silence: if waits_out_silence { None } else { Some(*silence) },
            passed_on,
            is_short_only,
            ..CallOptions::until(deadline)
        };
        let answered =
            self.driver.call_extended(snapshot, server, request, options, has_failover, extension).await;
        self.driver.window(kind).heard(&answered);
        match answered {
            Ok(Answered {
                answer: Answer::Client(ClientAnswer::Failed(failure)), maybe_done_before, ..
            }) => self.candidates.failed(server, kind, failure, maybe_done_before, attempts),
            Ok(Answered { answer: Answer::Client(answer), maybe_done_before, .. }) => {
                snapshot.trust(server);
                if is_edit {
                    snapshot.note_answered(server, began);
                }
                self.driver.note_answer(snapshot, server, began);
                self.candidates.answered(server, (self.read)(answer), maybe_done_before, attempts)
            }
            Ok(Answered { maybe_done_before, .. }) => {
                self.candidates.answered(server, None, maybe_done_before, attempts)
            }
            Err(error) => self.candidates.unanswered(server, &error, attempts),
        }
    }

    fn restart(&mut self, snapshot: Arc<Snapshot>, attempts: &Attempts) {
        self.candidates = self.driver.candidates(snapshot, &self.task, attempts.deadline);
        if attempts.maybe_done {
            self.candidates.route.heard(MAYBE_DONE, false);
        }
    }
}

impl<Q, R> Coordination<'_, Q, R> {
    /// Checks that a server is up, before it is sent an edit or a put that it has to forward. Neither is resent to a
    /// restarted server, so without this check its outcome would be unknown. A server that answers also promises to
    /// [keep answering for a while](dkvs_net::STOP_NOTICE) if it shuts down.
    async fn ping(&mut self, server: ServerIndex, attempts: &mut Attempts) -> bool {
        let Candidates { snapshot, last, silence, has_overloaded, .. } = &mut self.candidates;
        let nothing =
            ReadMany { ring: snapshot.ring.id(), owner: server, keys: Vec::new(), with_values: false };
        let has_failover = Some(server) != *last;
        let silence = if has_failover || self.task.extension.is_none() { Some(*silence) } else { None };
        let options = CallOptions { silence, ..CallOptions::until(attempts.deadline) };
        let request = ClientRequest::ReadMany(nothing);
        let began = Instant::now();
        let ping =
            self.driver.call_extended(snapshot, server, request, options, has_failover, self.task.extension);
        let Err(error) = ping.await else {
            snapshot.note_answered(server, began);
            // The answer is a sign of life, so the deadline is extended: the ping must not use up the request's time.
            attempts.extend();
            return true;
        };
        *has_overloaded |= matches!(error, CallError::Overloaded { .. } | CallError::Full);
        if !matches!(error, CallError::Overloaded { is_busy: true, .. } | CallError::Full) {
            snapshot.suspect(server);
        }
        attempts.report(snapshot.name(server), silent(&error));
        false
    }
}

impl Candidates {
    /// Records a server's answer. `result` is `None` if the answer does not fit the request.
    fn answered<A>(
        &mut self,
        server: ServerIndex,
        result: Option<A>,
        maybe_done_before: bool,
        attempts: &mut Attempts,
    ) -> Attempt<A> {
        let reply = if result.is_some() { RouteReply::Coordinated } else { RouteReply::Nonsense };
        self.route.heard(reply, maybe_done_before);
        let Some(result) = result else {
            attempts.report(self.snapshot.name(server), OwnerReport::Failed(FailureReason::UnexpectedAnswer));
            return Attempt::InVain;
        };
        Attempt::Done(result)
    }

    fn failed<A>(
        &mut self,
        server: ServerIndex,
        kind: QuorumKind,
        failure: Failure,
        maybe_done_before: bool,
        attempts: &mut Attempts,
    ) -> Attempt<A> {
        self.has_overloaded |= failure == Failure::Refused(Refusal::Overloaded);
        if failure == Failure::Refused(Refusal::Stopping) {
            self.snapshot.suspect(server);
        }
        let (reply, error) = self.snapshot.failed(server, kind, failure);
        // The server has restarted during the call, and may have applied the write before. It cannot have forwarded the
        // write, because a restart ends the call of a forwarded put. So it is treated like a silent server, which
        // allows failover.
        if maybe_done_before {
            self.route.heard(MAYBE_DONE, false);
        }
        if matches!(error, Error::WrongRing { .. }) {
            attempts.report(self.snapshot.name(server), OwnerReport::Failed(error.to_string().into()));
            attempts.maybe_done = self.route.maybe_done();
            return Attempt::Outdated(self.snapshot.clone(), error);
        }
        if self.route.heard(reply, false) {
            return Attempt::Failed(error);
        }
        attempts.report(self.snapshot.name(server), OwnerReport::Failed(error.reason()));
        Attempt::InVain
    }

    fn unanswered<A>(
        &mut self,
        server: ServerIndex,
        error: &CallError,
        attempts: &mut Attempts,
    ) -> Attempt<A> {
        if matches!(error, CallError::LongAnswer) {
            return Attempt::Failed(long_answer(self.snapshot.name(server)));
        }
        self.has_overloaded |= matches!(error, CallError::Overloaded { .. } | CallError::Full);
        // A busy server is not suspected, because writing one key through two coordinators would add work.
        if !matches!(error, CallError::Overloaded { is_busy: true, .. }) {
            self.snapshot.suspect(server);
        }
        let reply = RouteReply::Unanswered {
            maybe_done: !error.nothing_was_done(),
            may_begin: error.may_begin_later(),
        };
        self.route.heard(reply, false);
        attempts.report(self.snapshot.name(server), silent(error));
        Attempt::InVain
    }
}

/// The operation id for an idempotency key.
pub fn named(name: u128) -> OpId {
    let halves = [name >> u64::BITS, name & u128::from(u64::MAX)];
    let [client, sequence] = halves.map(|half| u64::try_from(half).expect("it has 64 bits"));
    OpId { client, sequence }
}
