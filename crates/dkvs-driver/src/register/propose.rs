//! Sends a command to its register's proposer, and retries it until its timeout. The reaction to each failure:
//!
//! ```text
//!   FAILURE                                     REACTION
//!   the owner is silent, or cannot propose      ask the next one, and name the first, so that it does not redirect
//!   all owners were silent                      a front end waits for one of them, by preference its own server
//!   the owner knows that an earlier one is up   go there
//!   a long step holds the register              ask the same owner again
//!   the command may have been proposed          go on, and mark it as repeated
//!   its first copy may still begin              wait until it cannot: the outcome is unknown
//! ```
//!
//! A change's *first copy* is the one that is not marked as repeated. It must begin at most once. An owner is *passed
//! over* once it has failed this command, and *suspected* if the client asks it last for all commands. A *reservation*
//! makes a proposer hold back other changes for a transaction.

use std::sync::Arc;
use std::time::Duration;

use dkvs_core::causal::record::OpId;
use dkvs_core::quorum::route::RouteReply;
use dkvs_core::register::partition_of;
use dkvs_core::ring::groups::Group;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::CallError;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::Failure;
use dkvs_proto::message::register::{Action, NO_SPACE_REPLY, Order, Outcome};
use tokio::time::{Instant, sleep_until};

use super::shared::{Destination, Patience, ProposerAnswer, ProposerHint};
use super::{Decided, RegisterDriver, nonsense};
use crate::driver::silent;
use crate::error::{Error, ErrorKind, OwnerReport, QuorumKind};
use crate::failure_reason::FailureReason;
use crate::read::order::Owners;
use crate::routing::failover::{Attempt, Attempts, Operation};
use crate::routing::progress::OVERLOAD_PAUSE;
use crate::routing::snapshot::Snapshot;

/// The pause after all owners have failed, or while a long script or transaction has reserved the register.
const LONG_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The pause before the same proposer is asked again, or after two redirections in a row.
const RETRY_PAUSE: Duration = Duration::from_millis(2);

/// While nothing has been done, no further attempt begins in the last `1 / LAST_SHARE` of the timeout.
const LAST_SHARE: u32 = 8;

/// The longest wait for the release of a reservation. If the release fails, the reservation expires anyway.
const RELEASE_MAX: Duration = Duration::from_millis(100);

/// The reason why an owner has refused to propose. It sends the same refusal for both causes, and under load the first
/// is more likely.
const DOES_NOT_PROPOSE: &str = "it leaves the command to another owner, because it is catching up or has no vote; \
    see 'dkvs-client status'";

/// A command that a proposer has carried out.
#[derive(Clone)]
pub struct Executed {
    /// The proposer's answer.
    pub outcome: Outcome,
    proposer: Destination,
    passed_over: Vec<ServerIndex>,
}

/// A command on its way to a proposer.
struct Submission<'a> {
    register: &'a RegisterDriver,
    action: Action,
    hint: Option<ProposerHint>,
    /// Whether the next attempt may share its message.
    is_batched: bool,
    patience: Patience,
    route: Route,
}

/// A command's progress through the owners of one ring.
struct Route {
    snapshot: Arc<Snapshot>,
    /// The owner to ask, if it is not the best one left.
    next: Option<ServerIndex>,
    is_redirected: bool,
    passed_over: Vec<ServerIndex>,
}

impl Executed {
    /// The result of a command. Any other outcome is an error.
    pub fn decided(self) -> Result<Decided, Error> {
        let source = self.hint();
        let Outcome::Done { version, reply } = self.outcome else { return Err(nonsense()) };
        Ok(Decided { version, reply, source })
    }

    /// Directs the next request to the same proposer.
    pub fn hint(&self) -> ProposerHint {
        ProposerHint::Proposer(self.proposer.snapshot.ring.id(), self.proposer.owner)
    }
}

impl RegisterDriver {
    /// Sends an action to the proposer, and returns its outcome. The timeout runs from `start`.
    pub async fn submit(
        &self,
        action: Action,
        start: Instant,
        is_batched: bool,
        hint: Option<ProposerHint>,
    ) -> Result<Executed, Error> {
        let mut attempts = Attempts::new(start, start + self.timeout);
        // An earlier call with the same id may have taken effect.
        attempts.maybe_done = action.stamp().is_some_and(|stamp| stamp.is_repeated);
        let snapshot = self.driver.with_registers(self.driver.allow_for_start(attempts.deadline)).await;
        attempts.set_extension(self.driver.extension(start, self.timeout));
        let route = self.route(snapshot.map_err(|error| attempts.unless_done(error))?, hint);
        let mut submission =
            Submission { register: self, action, hint, is_batched, patience: Patience::Usual, route };
        self.driver.fail_over(&mut submission, &mut attempts).await
    }

    /// Releases a reservation. If the request fails, the reservation expires by itself.
    pub async fn release(&self, reserved: &Executed, op: OpId, start: Instant) {
        let release = vec![Order { name: self.name.clone(), action: Action::Release(op) }];
        let end = self
            .driver
            .extension(start, self.timeout)
            .map_or(start + self.timeout, |extension| extension.limit);
        let deadline = (Instant::now() + RELEASE_MAX).min(end);
        let _ = self
            .driver
            .send_commands(&reserved.proposer, &reserved.passed_over, release, deadline, None)
            .await;
    }

    fn route(&self, snapshot: Arc<Snapshot>, hint: Option<ProposerHint>) -> Route {
        let mut unreachable = self.driver.registers().unreachable.lock();
        unreachable.take_if(|(_, until)| *until <= Instant::now());
        let passed_over =
            unreachable.iter().filter_map(|(name, _)| snapshot.ring.servers().position(name)).collect();
        let mut route = Route { snapshot, next: None, is_redirected: false, passed_over };
        match hint {
            Some(ProposerHint::Proposer(ring, owner)) if ring == route.snapshot.ring.id() => {
                route.next = Some(owner);
            }
            Some(ProposerHint::Avoid(ring, owner)) if ring == route.snapshot.ring.id() => {
                route.passed_over.push(owner);
            }
            Some(_) | None => {}
        }
        route
    }
}

impl Operation for Submission<'_> {
    type Output = Executed;

    /// A commit cannot, because it names the version that it replaces.
    fn may_overwrite(&self) -> bool {
        matches!(self.action, Action::Change { .. } | Action::ChangeAbove { .. })
    }

    async fn next_server(&mut self, attempts: &mut Attempts) -> Option<ServerIndex> {
        // An attempt with very little time could only turn "nothing done" into "unknown".
        let is_clean_retry = !attempts.maybe_done && !attempts.reports.is_empty();
        let reserve = if is_clean_retry { self.register.timeout / LAST_SHARE } else { Duration::ZERO };
        if self.patience == Patience::UntilDeadline || Instant::now() + reserve >= attempts.deadline {
            self.allow_for_busy_owners(attempts);
        }
        while Instant::now() + reserve < attempts.deadline {
            if let Some(owner) = self.route.next.take().or_else(|| self.best_owner()) {
                return Some(owner);
            }
            // All owners have failed. They are tried again, unless a full disk makes that pointless.
            if !attempts.maybe_done && attempts.error().kind() == ErrorKind::DiskFull {
                break;
            }
            pause(LONG_RETRY_PAUSE, attempts).await;
            self.route = self.register.route(self.register.driver.snapshot(), None);
            self.allow_for_busy_owners(attempts);
        }
        None
    }

    async fn attempt(&mut self, owner: ServerIndex, attempts: &mut Attempts) -> Attempt<Executed> {
        let RegisterDriver { driver, name, timeout, .. } = self.register;
        let Route { snapshot, passed_over, .. } = &self.route;
        let to =
            || Destination { snapshot: snapshot.clone(), owner, timeout: *timeout, patience: self.patience };
        let mut command = Order { name: name.clone(), action: self.action.clone() };
        if let Action::Commit { has_your_time, .. } = &mut command.action {
            *has_your_time = self.hint == Some(ProposerHint::Proposer(snapshot.ring.id(), owner));
        }
        let Attempts { deadline, extension, .. } = *attempts;
        let answer = if std::mem::take(&mut self.is_batched) && passed_over.is_empty() {
            driver.join_message(to(), command, deadline, extension).await.unwrap_or(Err(CallError::Closed))
        } else {
            let outcomes = driver.send_commands(&to(), passed_over, vec![command], deadline, extension).await;
            outcomes.map(|mut outcomes| outcomes.pop().unwrap_or(Outcome::Interrupted))
        };
        match answer {
            Ok(Outcome::Done { reply, .. }) if reply == NO_SPACE_REPLY => {
                attempts.maybe_done = false;
                if attempts.error().kind() != ErrorKind::DiskFull {
                    self.report(owner, OwnerReport::Failed(FailureReason::OwnersFull), attempts);
                }
                Attempt::Failed(attempts.error())
            }
            Ok(outcome @ (Outcome::Done { .. } | Outcome::Reserved { .. })) => {
                snapshot.trust(owner);
                Attempt::Done(Executed { outcome, proposer: to(), passed_over: passed_over.clone() })
            }
            // The future is boxed, so that this rare path does not enlarge every operation's future.
            answer => Box::pin(self.undecided(owner, answer, attempts)).await,
        }
    }

    fn restart(&mut self, snapshot: Arc<Snapshot>, _: &Attempts) {
        // On the same ring, the owner that has refused it is behind. It stays passed over, because the next owner would
        // otherwise redirect the command to it.
        if !Arc::ptr_eq(&snapshot, &self.route.snapshot) {
            self.route = self.register.route(snapshot, None);
        }
    }
}

impl Submission<'_> {
    fn best_owner(&self) -> Option<ServerIndex> {
        let Route { snapshot, passed_over, .. } = &self.route;
        likely_proposer(snapshot, snapshot.ring.group(partition_of(&self.register.name)), passed_over)
    }

    /// Has a front end wait for one owner, if all that it has asked were silent. A server of its own process cannot be
    /// dead, so it is given all the time that it needs to decide the command, or to report a missed quorum.
    fn allow_for_busy_owners(&mut self, attempts: &mut Attempts) {
        let are_all_silent = attempts.reports.iter().all(|(_, report)| *report == OwnerReport::TimedOut);
        if attempts.extension.is_none()
            || attempts.needed.is_some()
            || attempts.reports.is_empty()
            || !are_all_silent
        {
            return;
        }
        self.patience = Patience::UntilDeadline;
        let snapshot = &self.route.snapshot;
        let owners = &snapshot.ring.group(partition_of(&self.register.name)).owners;
        let own = self.register.driver.local_servers(snapshot).into_iter().find(|own| owners.contains(own));
        if let Some(own) = own
            && attempts.extend()
        {
            // The other owners count as passed over, or it would redirect the command to them.
            self.route.passed_over = owners.iter().copied().filter(|owner| *owner != own).collect();
            self.route.next = Some(own);
        }
    }

    /// Prepares the next attempt after one that has decided nothing.
    async fn undecided(
        &mut self,
        owner: ServerIndex,
        answer: ProposerAnswer,
        attempts: &mut Attempts,
    ) -> Attempt<Executed> {
        let is_redirected = std::mem::take(&mut self.route.is_redirected);
        match answer {
            // A proposer redirects to itself while a long script or transaction has reserved the register.
            Ok(Outcome::Elsewhere(other)) if other == owner => {
                self.route.snapshot.trust(owner);
                self.report(owner, OwnerReport::Failed(FailureReason::Held), attempts);
                if !self.register.waits_if_held && !attempts.maybe_done {
                    return Attempt::Failed(attempts.error());
                }
                self.route.next = Some(owner);
                pause(LONG_RETRY_PAUSE, attempts).await;
            }
            Ok(Outcome::Elsewhere(other))
                if self.route.snapshot.knows(other) && !self.route.passed_over.contains(&other) =>
            {
                if is_redirected {
                    pause(RETRY_PAUSE, attempts).await;
                }
                self.route.next = Some(other);
                self.route.is_redirected = true;
            }
            Ok(outcome @ (Outcome::Late | Outcome::Interrupted)) => {
                if outcome == Outcome::Interrupted {
                    self.note_maybe_done(attempts);
                }
                if outcome == Outcome::Late {
                    self.patience = self.patience.max(Patience::Doubled);
                }
                attempts.extend();
                self.report(owner, OwnerReport::TimedOut, attempts);
                pause(RETRY_PAUSE, attempts).await;
                self.route.next = Some(owner);
            }
            Ok(Outcome::Forgotten) => {
                self.note_maybe_done(attempts);
                self.report(owner, OwnerReport::Failed(FailureReason::Forgotten), attempts);
                return Attempt::Failed(attempts.error());
            }
            Ok(Outcome::NoQuorum { was_proposed, voters, refusals }) => {
                if was_proposed {
                    self.note_maybe_done(attempts);
                }
                self.missed_quorum(owner, &voters, &refusals, attempts);
                self.route.passed_over.push(owner);
            }
            Ok(Outcome::Refused(Refusal::Overloaded)) if attempts.extend() => {
                self.report(owner, OwnerReport::Failed(FailureReason::Overloaded), attempts);
                self.register.driver.window(QuorumKind::Write).shrink();
                self.back_off(owner, attempts).await;
            }
            Ok(Outcome::Refused(refusal)) => return self.refused(owner, refusal, attempts),
            Ok(
                Outcome::Elsewhere(_) | Outcome::Done { .. } | Outcome::Reserved { .. } | Outcome::Settled(_),
            ) => {
                self.report(owner, OwnerReport::Failed(FailureReason::UnexpectedAnswer), attempts);
                self.pass_over(owner);
            }
            Err(error) => return self.unanswered(owner, &error, is_redirected, attempts).await,
        }
        Attempt::InVain
    }

    /// Reports each owner's vote in a missed quorum. It replaces earlier reports, because votes for different proposers
    /// do not add up to a majority.
    fn missed_quorum(
        &self,
        proposer: ServerIndex,
        voters: &[ServerIndex],
        refusals: &[(ServerIndex, Refusal)],
        attempts: &mut Attempts,
    ) {
        let group = self.route.snapshot.ring.group(partition_of(&self.register.name));
        attempts.needed = Some(group.settled().needed());
        for &owner in &group.owners {
            let report = match refusals.iter().find(|(other, _)| *other == owner) {
                Some((_, refusal)) => OwnerReport::Failed(FailureReason::from(refusal)),
                None if voters.contains(&owner) => OwnerReport::Ok,
                None if self.has_voted(owner, attempts) => {
                    OwnerReport::Failed(self.cut_between(proposer, owner).into())
                }
                None => OwnerReport::TimedOut,
            };
            self.report(owner, report, attempts);
        }
    }

    /// Whether an owner has voted in an earlier attempt.
    fn has_voted(&self, owner: ServerIndex, attempts: &Attempts) -> bool {
        attempts.reports.contains(&(self.route.snapshot.name(owner), OwnerReport::Ok))
    }

    /// Why an owner that is up has not voted for this proposer.
    fn cut_between(&self, proposer: ServerIndex, owner: ServerIndex) -> String {
        let servers = self.route.snapshot.ring.servers();
        match (servers[owner].datacenter(), servers[proposer].datacenter()) {
            (Some(there), Some(here)) if there != here => {
                format!("the link between {there} and {here} is cut")
            }
            _ => format!("{} cannot reach it", servers[proposer].name),
        }
    }

    fn refused(
        &mut self,
        owner: ServerIndex,
        refusal: Refusal,
        attempts: &mut Attempts,
    ) -> Attempt<Executed> {
        if refusal == Refusal::NoVote {
            let now = Instant::now();
            // Servers that are still starting do not vote yet, and waiting for them must not use up the timeout.
            if self.register.driver.allow_for_start(now) > now {
                attempts.extend();
            }
            self.report(owner, OwnerReport::Failed(DOES_NOT_PROPOSE.into()), attempts);
            self.pass_over(owner);
            return Attempt::InVain;
        }
        let is_overloaded = refusal == Refusal::Overloaded;
        let (reply, error) = self.route.snapshot.failed(owner, QuorumKind::Write, Failure::Refused(refusal));
        self.report(owner, OwnerReport::Failed(error.clone().reason()), attempts);
        if matches!(error, Error::WrongRing { .. }) {
            self.route.passed_over.push(owner);
            Attempt::Outdated(self.route.snapshot.clone(), error)
        } else if is_overloaded {
            // A second proposer would only add to an overload.
            Attempt::Failed(attempts.error())
        } else if reply == RouteReply::Refused {
            Attempt::Failed(attempts.unless_done(error))
        } else {
            self.pass_over(owner);
            Attempt::InVain
        }
    }

    async fn unanswered(
        &mut self,
        owner: ServerIndex,
        error: &CallError,
        is_redirected: bool,
        attempts: &mut Attempts,
    ) -> Attempt<Executed> {
        // Only a broken or closed call leaves a first copy that may still begin: a restarted server has forgotten it,
        // and after a timeout its lease has ended.
        let may_begin =
            self.action.is_first_copy() && matches!(error, CallError::Broken(_) | CallError::Closed);
        if !error.nothing_was_done() {
            self.note_maybe_done(attempts);
        }
        self.report(owner, silent(error), attempts);
        if may_begin {
            // The caller may repeat the change under its id once this returns. So this waits until the lease has ended,
            // after which the first copy cannot begin.
            sleep_until(attempts.leases_end()).await;
        }
        if matches!(error, CallError::Overloaded { is_busy: true, .. } | CallError::Full) && attempts.extend()
        {
            self.back_off(owner, attempts).await;
            return Attempt::InVain;
        }
        if matches!(
            error,
            CallError::Overloaded { is_busy: true, .. } | CallError::Full | CallError::TooLong { .. }
        ) {
            return Attempt::Failed(attempts.error());
        }
        if matches!(error, CallError::Restarted) {
            self.route.next = Some(owner);
            return Attempt::InVain;
        }
        if is_redirected {
            // The owner that sent the redirection sees this owner as up. So only the client cannot reach it, and later
            // commands would be redirected here in vain too.
            self.register.driver.registers().skip(self.route.snapshot.name(owner));
        }
        self.pass_over(owner);
        Attempt::InVain
    }

    /// Stays with an overloaded proposer, because a second one would only add to the load.
    async fn back_off(&mut self, owner: ServerIndex, attempts: &Attempts) {
        pause(OVERLOAD_PAUSE, attempts).await;
        self.route.next = Some(owner);
    }

    fn pass_over(&mut self, owner: ServerIndex) {
        self.route.snapshot.suspect(owner);
        self.route.passed_over.push(owner);
    }

    fn note_maybe_done(&mut self, attempts: &mut Attempts) {
        self.action.mark_repeated();
        attempts.maybe_done |= self.action.stamp().is_some();
    }

    /// Records an owner's report. A timeout does not replace an earlier report, which is more informative.
    fn report(&self, owner: ServerIndex, report: OwnerReport, attempts: &mut Attempts) {
        let server = self.route.snapshot.name(owner);
        if report != OwnerReport::TimedOut || attempts.reports.iter().all(|(other, _)| *other != server) {
            attempts.report(server, report);
        }
    }
}

/// The first owner that is not passed over, with suspects last.
pub(crate) fn likely_proposer(
    snapshot: &Snapshot,
    group: &Group,
    passed_over: &[ServerIndex],
) -> Option<ServerIndex> {
    let mut owners: Owners =
        group.owners.iter().copied().filter(|owner| !passed_over.contains(owner)).collect();
    snapshot.suspects_last(&mut owners);
    owners.first().copied()
}

async fn pause(time: Duration, attempts: &Attempts) {
    sleep_until(attempts.deadline.min(Instant::now() + time)).await;
}
