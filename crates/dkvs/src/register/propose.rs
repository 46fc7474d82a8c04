//! Takes an order to its register's proposer, and repeats it until its timeout.
//!
//! ```text
//!   the owner is silent, or cannot propose      ask the next one, and name the first, so that it does not redirect
//!   the owner knows that an earlier one is up   go there
//!   the order may have been proposed            go on, and mark it as repeated
//!   its first copy may still begin              wait until it cannot: the outcome is unknown
//! ```

use std::sync::Arc;
use std::time::Duration;

use dkvs_core::causal::record::OpId;
use dkvs_core::quorum::route::RouteReply;
use dkvs_core::register::partition_of;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::{CallError, Socket};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::Failure;
use dkvs_proto::message::register::{Action, Order, Outcome};
use smallvec::SmallVec;
use tokio::time::{Instant, sleep_until};

use super::shared::{Heard, Hint, lock};
use super::{Decided, Register, nonsense};
use crate::client::{NONSENSE, silent};
use crate::error::{Error, ErrorKind, OwnerReport, QuorumKind, in_words, no_server};
use crate::snapshot::Snapshot;

/// The pause after all owners have failed, and after other attempts in vain.
const PAUSE: Duration = Duration::from_millis(20);

/// No attempt begins in the last eighth of a timeout, while nothing was done.
const LAST_SHARE: u32 = 8;

/// A reservation ends by itself after this time.
const RELEASE_MAX: Duration = Duration::from_millis(100);

/// How long the client passes over an owner that others reach, and it does not.
const SHUNNED: Duration = Duration::from_secs(2);

/// An order that a proposer has carried out.
pub(super) struct Ordered {
    pub(super) outcome: Outcome,
    proposer: ServerIndex,
    route: Route,
}

/// An order's way through the owners of one ring.
struct Route {
    snapshot: Arc<Snapshot>,
    /// The owner to ask, if it is not the best one left.
    next: Option<ServerIndex>,
    is_redirected: bool,
    passed_over: Vec<ServerIndex>,
}

/// What has happened to an order so far.
struct Attempts {
    order: Order,
    start: Instant,
    deadline: Instant,
    maybe_done: bool,
    reports: Vec<(ServerName, OwnerReport)>,
    /// The size of the quorum, once a proposer has missed it.
    needed: Option<usize>,
}

impl Ordered {
    pub(super) fn decided(self) -> Result<Decided, Error> {
        let source = self.hint();
        let Outcome::Done { version, reply } = self.outcome else { return Err(nonsense()) };
        Ok(Decided { version, reply, source })
    }

    pub(super) fn hint(&self) -> Hint {
        Hint::Proposer(self.route.snapshot.ring.id(), self.proposer)
    }
}

impl Attempts {
    fn report(&mut self, server: ServerName, report: OwnerReport) {
        // A last attempt that runs out of time says less than an earlier vote.
        if report == OwnerReport::TimedOut && self.reports.iter().any(|(other, _)| *other == server) {
            return;
        }
        self.reports.retain(|(other, _)| *other != server);
        self.reports.push((server, report));
    }

    /// An attempt with very little time could only turn "nothing done" into "unknown".
    fn has_time(&self, timeout: Duration) -> bool {
        let reserve =
            if self.maybe_done || self.reports.is_empty() { Duration::ZERO } else { timeout / LAST_SHARE };
        Instant::now() + reserve < self.deadline
    }

    fn may_be_done(&mut self) {
        if let Action::Change { stamp, .. } | Action::Commit { stamp, .. } = &mut self.order.action {
            (self.maybe_done, stamp.is_repeated) = (true, true);
        }
    }

    /// The error once no attempt is left. `error` applies unless an attempt may have taken effect.
    fn end(&self, error: Option<Error>) -> Error {
        let mut report = no_server(self.reports.clone(), self.start);
        if let Some(needed) = self.needed {
            (report.kind, report.needed) =
                (if self.maybe_done { QuorumKind::Write } else { QuorumKind::Read }, needed);
        }
        if self.maybe_done { Error::Unknown(report) } else { error.unwrap_or(Error::Unavailable(report)) }
    }
}

impl<S: Socket> Register<S> {
    /// Has the proposer carry out an action that began at `start`.
    pub(super) async fn order(
        &self,
        action: Action,
        start: Instant,
        mut is_batched: bool,
        hint: Option<Hint>,
    ) -> Result<Ordered, Error> {
        let (client, deadline) = (&self.client, start + self.timeout);
        // An earlier call with the same id may have taken effect.
        let maybe_done = action.stamp().is_some_and(|stamp| stamp.is_repeated);
        let order = Order { name: self.name.clone(), action };
        let mut attempts = Attempts { order, start, deadline, maybe_done, reports: Vec::new(), needed: None };
        let mut route = self
            .route(client.with_registers(deadline).await.map_err(|error| attempts.end(Some(error)))?, hint);
        while attempts.has_time(self.timeout) {
            let Some(owner) = self.next_owner(&mut route) else {
                if !attempts.maybe_done && attempts.end(None).kind() == ErrorKind::DiskFull {
                    break;
                }
                sleep_until(deadline.min(Instant::now() + PAUSE)).await;
                route = self.route(client.snapshot(), None);
                continue;
            };
            let mut order = attempts.order.clone();
            if let Action::Commit { has_your_time, .. } = &mut order.action {
                *has_your_time = hint == Some(Hint::Proposer(route.snapshot.ring.id(), owner));
            }
            let heard = if std::mem::take(&mut is_batched) && route.passed_over.is_empty() {
                let heard = client.join_message(&route.snapshot, owner, order, (self.timeout, deadline));
                heard.await.unwrap_or(Err(CallError::Closed))
            } else {
                let sent = client
                    .send_orders(
                        &route.snapshot,
                        owner,
                        &route.passed_over,
                        vec![order],
                        (self.timeout, deadline),
                    )
                    .await;
                sent.map(|mut outcomes| outcomes.pop().unwrap_or(Outcome::Interrupted))
            };
            match heard {
                Ok(outcome @ (Outcome::Done { .. } | Outcome::Reserved { .. })) => {
                    route.snapshot.trust(owner);
                    return Ok(Ordered { outcome, proposer: owner, route });
                }
                // Boxed, so that this rare path does not enlarge every operation's future.
                heard => Box::pin(self.go_on(&mut route, &mut attempts, owner, heard)).await?,
            }
        }
        Err(attempts.end(None))
    }

    /// Ends a reservation. If that fails, it ends by itself.
    pub(super) async fn release(&self, Ordered { proposer, route, .. }: &Ordered, op: OpId, start: Instant) {
        let (order, deadline) = (
            Order { name: self.name.clone(), action: Action::Release(op) },
            (Instant::now() + RELEASE_MAX).min(start + self.timeout),
        );
        let _ = self
            .client
            .send_orders(
                &route.snapshot,
                *proposer,
                &route.passed_over,
                vec![order],
                (self.timeout, deadline),
            )
            .await;
    }

    fn route(&self, snapshot: Arc<Snapshot>, hint: Option<Hint>) -> Route {
        let mut shunned = lock(&self.client.registers().shunned);
        shunned.take_if(|(_, until)| *until <= Instant::now());
        let passed_over =
            shunned.iter().filter_map(|(name, _)| snapshot.ring.servers().position(name)).collect();
        let mut route = Route { snapshot, next: None, is_redirected: false, passed_over };
        match hint {
            Some(Hint::Proposer(ring, owner)) if ring == route.snapshot.ring.id() => route.next = Some(owner),
            Some(Hint::Avoid(ring, owner)) if ring == route.snapshot.ring.id() => {
                route.passed_over.push(owner);
            }
            Some(_) | None => {}
        }
        route
    }

    /// The first owner that has not failed, with suspects last.
    fn next_owner(&self, Route { snapshot, next, passed_over, .. }: &mut Route) -> Option<ServerIndex> {
        next.take().or_else(|| {
            let owners = &snapshot.ring.group(partition_of(&self.name)).owners;
            let mut owners: SmallVec<[_; 8]> =
                owners.iter().copied().filter(|owner| !passed_over.contains(owner)).collect();
            snapshot.suspects_last(&mut owners);
            owners.first().copied()
        })
    }

    /// Prepares the next attempt after one that has decided nothing.
    ///
    /// # Errors
    /// If there must be none.
    async fn go_on(
        &self,
        route: &mut Route,
        attempts: &mut Attempts,
        owner: ServerIndex,
        heard: Heard,
    ) -> Result<(), Error> {
        let (snapshot, is_redirected) = (route.snapshot.clone(), std::mem::take(&mut route.is_redirected));
        let failed = |reason: &str| OwnerReport::Failed(reason.into());
        let report = match heard {
            Ok(Outcome::Elsewhere(other)) if snapshot.knows(other) && !route.passed_over.contains(&other) => {
                if is_redirected {
                    sleep_until(attempts.deadline.min(Instant::now() + PAUSE / 10)).await;
                }
                (route.next, route.is_redirected) = (Some(other), true);
                return Ok(());
            }
            Ok(outcome @ (Outcome::Late | Outcome::Interrupted)) => {
                if outcome == Outcome::Interrupted {
                    attempts.may_be_done();
                }
                attempts.report(snapshot.name(owner), OwnerReport::TimedOut);
                sleep_until(attempts.deadline.min(Instant::now() + PAUSE / 10)).await;
                route.next = Some(owner);
                return Ok(());
            }
            Ok(Outcome::Forgotten) => {
                attempts.may_be_done();
                attempts.report(
                    snapshot.name(owner),
                    failed("too many changes have followed to tell whether it was done"),
                );
                return Err(attempts.end(None));
            }
            Ok(Outcome::NoQuorum { was_proposed, voters, refusals }) => {
                if was_proposed {
                    attempts.may_be_done();
                }
                self.missed_quorum(route, attempts, owner, &voters, &refusals);
                return Ok(());
            }
            Ok(Outcome::Refused(refusal)) => {
                let is_overloaded = refusal == Refusal::Overloaded;
                let (reply, error) = snapshot.failed(owner, QuorumKind::Write, Failure::Refused(refusal));
                attempts.report(snapshot.name(owner), OwnerReport::Failed(error.clone().reason()));
                if matches!(error, Error::WrongRing { .. }) {
                    let followed = self.client.follow(&snapshot, error, attempts.deadline).await;
                    *route = self.route(self.client.snapshot(), None);
                    return followed.map_err(|error| attempts.end(Some(error)));
                }
                // A second proposer would only add to an overload.
                if is_overloaded || reply == RouteReply::Refused {
                    return Err(attempts.end((!is_overloaded).then_some(error)));
                }
                OwnerReport::Failed(error.reason())
            }
            Ok(
                Outcome::Elsewhere(_) | Outcome::Done { .. } | Outcome::Reserved { .. } | Outcome::Settled(_),
            ) => failed(NONSENSE),
            Err(error) => return self.unanswered(route, attempts, (owner, is_redirected), &error).await,
        };
        attempts.report(snapshot.name(owner), report);
        snapshot.suspect(owner);
        route.passed_over.push(owner);
        Ok(())
    }

    fn missed_quorum(
        &self,
        route: &mut Route,
        attempts: &mut Attempts,
        proposer: ServerIndex,
        voters: &[ServerIndex],
        refusals: &[(ServerIndex, Refusal)],
    ) {
        let group = route.snapshot.ring.group(partition_of(&self.name));
        attempts.needed = Some(group.settled().needed());
        for &owner in &group.owners {
            let report = match refusals.iter().find(|(other, _)| *other == owner) {
                Some((_, refusal)) => OwnerReport::Failed(in_words(refusal)),
                None if voters.contains(&owner) => OwnerReport::Ok,
                None => OwnerReport::TimedOut,
            };
            attempts.report(route.snapshot.name(owner), report);
        }
        route.passed_over.push(proposer);
    }

    async fn unanswered(
        &self,
        route: &mut Route,
        attempts: &mut Attempts,
        (owner, is_redirected): (ServerIndex, bool),
        error: &CallError,
    ) -> Result<(), Error> {
        // A restarted server has forgotten the first copy, and a lease ends with its call's timeout.
        let may_begin = attempts.order.action.is_first_copy()
            && matches!(error, CallError::Broken(_) | CallError::Closed);
        if !error.nothing_was_done() {
            attempts.may_be_done();
        }
        attempts.report(route.snapshot.name(owner), silent(error));
        if may_begin {
            // The caller may repeat it under its id.
            sleep_until(attempts.deadline).await;
        }
        if matches!(
            error,
            CallError::Overloaded { is_busy: true, .. } | CallError::Full | CallError::TooLong { .. }
        ) {
            return Err(attempts.end(None));
        }
        if matches!(error, CallError::Restarted) {
            route.next = Some(owner);
            return Ok(());
        }
        if is_redirected {
            let mut shunned = lock(&self.client.registers().shunned);
            *shunned = Some((route.snapshot.name(owner), Instant::now() + SHUNNED));
        }
        route.snapshot.suspect(owner);
        route.passed_over.push(owner);
        Ok(())
    }
}
