//! A *feed*: the task that follows one key for all its watchers in this client.
//!
//! The client has a *session* with each owner, on which the owner sends a *notice* when its copy changes. The feed
//! adopts a state that a quorum's notices agree on, and otherwise reads the key.

use std::sync::Arc;
use std::time::Duration;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::quorum::scope::Quorums;
use dkvs_core::quorum::slots::Slots;
use dkvs_core::register::partition_of;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Backoff;
use dkvs_proto::message::watch::{Interest, Notice};
use tokio::time::{Instant, timeout_at};

use super::expiry::is_premature;
use super::order::Order;
use super::session::Registration;
use super::shared::{Feed, FeedStatus};
use super::state::{KeyState, State, agree, version_of};
use crate::driver::Driver;
use crate::error::Error;
use crate::failure_reason::FailureReason;
use crate::routing::snapshot::Snapshot;

/// After one owner's notice, the feed waits this long for the others to report the same state, before it reads the key.
const GRACE: Duration = Duration::from_millis(20);

/// The pause between reads that leave the state in doubt doubles up to this. Without a quorum of sessions, the feed
/// polls at this interval.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// An outage is reported to watchers after this time.
pub(super) const OUTAGE_MIN: Duration = Duration::from_secs(10);

/// A feed outlives its last watcher by this long, because long polls reconnect at once.
const LINGER: Duration = Duration::from_secs(1);

pub(super) struct FeedTask {
    driver: Driver,
    feed: Arc<Feed>,
    placement: Option<Placement>,
    read_at: Option<Instant>,
    /// Spaces out reads that leave the state in doubt. If it is `None`, the next read may begin at once.
    backoff: Option<Backoff>,
    failing_since: Option<Instant>,
    ends_at: Option<Instant>,
}

/// A key's owners on one ring.
struct Placement {
    snapshot: Arc<Snapshot>,
    partition: Partition,
    /// `None` for a register.
    quorums: Option<Box<Quorums>>,
    registration: Registration,
}

/// What the notices say about a feed's state.
enum FeedVerdict {
    Current,
    Replaced(State),
    /// The feed must read the key, unless further notices settle its state within this time.
    Doubtful(Duration),
    Refused(Error),
}

impl FeedTask {
    pub(super) fn new(driver: Driver, feed: Arc<Feed>) -> Self {
        Self {
            driver,
            feed,
            placement: None,
            read_at: None,
            backoff: None,
            failing_since: None,
            ends_at: None,
        }
    }

    pub(super) async fn run(mut self) {
        while !self.leave_if_unwatched() {
            self.follow_ring();
            self.take_notices();
            if self.read_at.is_some_and(|at| at <= Instant::now()) {
                // The future is boxed, to keep the task of an idle feed small.
                Box::pin(self.read()).await;
            } else if let Some(until) = self.read_at.into_iter().chain(self.ends_at).min() {
                let _ = timeout_at(until, self.feed.work.notified()).await;
            } else {
                self.feed.work.notified().await;
            }
        }
    }

    /// Leaves the registry once no watcher is left. Returns whether it has left.
    fn leave_if_unwatched(&mut self) -> bool {
        let mut registry = self.driver.inner.watching.registry.lock();
        let status = self.feed.status.lock();
        let linger =
            if self.feed.topic.is_reply_only() || status.outage.is_some() { Duration::ZERO } else { LINGER };
        if status.watchers > 0 {
            self.ends_at = None;
            return false;
        }
        let ends_at = *self.ends_at.get_or_insert(Instant::now() + linger);
        ends_at <= Instant::now() && registry.feeds.remove(&self.feed.topic).is_some()
    }

    fn follow_ring(&mut self) {
        let snapshot = self.driver.snapshot();
        if self.placement.as_ref().is_none_or(|placement| !Arc::ptr_eq(&placement.snapshot, &snapshot)) {
            // The old placement is dropped first, so that its notices are cleared before any new one arrives.
            self.placement = None;
            self.placement = Placement::new(&self.driver, &self.feed, snapshot);
        }
    }

    /// Adopts the state that the notices report, and decides when to read.
    fn take_notices(&mut self) {
        let status = &mut *self.feed.status.lock();
        if std::mem::take(&mut status.has_new_notices) && status.failure.is_none() {
            self.backoff = None;
        }
        let doubt = loop {
            let Some(current) = &status.current else { break None };
            let judge = |placement: &Placement| {
                placement.judge(
                    current,
                    &status.notices,
                    self.feed.topic.is_reply_only(),
                    self.driver.expiry_horizon(),
                )
            };
            match self.placement.as_ref().map_or(FeedVerdict::Doubtful(PAUSE_MAX), judge) {
                FeedVerdict::Doubtful(grace) => {
                    let pause = self.backoff.map_or(Duration::ZERO, |backoff| backoff.pause());
                    break Some(Instant::now() + grace.max(pause));
                }
                FeedVerdict::Replaced(next) => {
                    self.read_at = None;
                    publish(&self.feed, status, Some(next), None);
                }
                FeedVerdict::Current => {
                    self.failing_since = None;
                    self.backoff = None;
                    publish(&self.feed, status, None, None);
                    break None;
                }
                FeedVerdict::Refused(error) => {
                    publish(&self.feed, status, None, Some(error));
                    break None;
                }
            }
        };
        let doubt = doubt.map(|at| self.read_at.map_or(at, |earlier| earlier.min(at)));
        self.read_at = if status.is_read_wanted { Some(Instant::now()) } else { doubt };
    }

    async fn read(&mut self) {
        let current = {
            let mut status = self.feed.status.lock();
            status.reads_begun += 1;
            status.is_read_wanted = false;
            status.current.clone()
        };
        let mut read = self.driver.read_topic(&self.feed.topic, current.as_deref()).await;
        let is_outage = self.failing_since.is_some_and(|since| since.elapsed() >= OUTAGE_MIN);
        if is_outage
            && read.as_ref().is_err_and(Error::is_refusal_of_ring)
            && self.driver.is_cluster_replaced().await
        {
            read =
                Err(Error::Connect { server: "the cluster".into(), reason: FailureReason::ClusterReplaced });
        }
        let status = &mut *self.feed.status.lock();
        status.reads_ended += 1;
        status.failure = read.as_ref().err().cloned().map(Box::new);
        if read.is_err() {
            self.failing_since.get_or_insert_with(Instant::now);
        } else {
            self.failing_since = None;
        }
        match read {
            Ok(next) => {
                let next = next.filter(|next| self.believes(status, next));
                publish(&self.feed, status, next, None);
            }
            Err(error) if is_outage => publish(&self.feed, status, None, Some(error)),
            Err(_) => {}
        }
        self.feed.news.notify_waiters();
        self.read_at = None;
        match &mut self.backoff {
            Some(backoff) => backoff.grow(),
            None => self.backoff = Some(Backoff::new(GRACE, PAUSE_MAX)),
        }
    }

    /// Whether to adopt the result of a read. It may differ from the feed's state only because of one server's
    /// [clock](super::expiry).
    fn believes(&self, status: &FeedStatus, next: &State) -> bool {
        let (State::Key(next), Some(State::Key(current))) = (next, status.current.as_deref()) else {
            return true;
        };
        let has_quorum = |state: &KeyState| {
            let tells = |owner| {
                let mut notices = status.notices.iter().filter(|(other, _)| *other == owner);
                notices.any(|(_, notice)| version_of(notice).as_ref() == Some(&state.version))
            };
            self.placement.as_ref().is_some_and(|placement| placement.is_quorum(tells))
        };
        if next.version.events != current.version.events || has_quorum(next) {
            return true;
        }
        !has_quorum(current) && !is_premature(&next.got, self.driver.expiry_horizon())
    }
}

/// Tells the watchers of a new state, or of the start or the end of an outage.
fn publish(feed: &Feed, status: &mut FeedStatus, next: Option<State>, outage: Option<Error>) {
    if next.is_some()
        || outage.as_ref().map(Error::ends_watch) != status.outage.as_deref().map(Error::ends_watch)
    {
        status.current = next.map(Arc::new).or(status.current.take());
        status.outage = outage.map(Box::new);
        status.edition += 1;
        feed.news.notify_waiters();
    }
}

impl Placement {
    /// Registers the feed with the key's owners. `None` if the servers have not met, or the key's quorum is
    /// not known yet.
    fn new(driver: &Driver, feed: &Arc<Feed>, snapshot: Arc<Snapshot>) -> Option<Self> {
        let ring = Some(&snapshot.ring).filter(|ring| ring.features().has_met())?;
        let (partition, quorums) = match &feed.topic.interest {
            Interest::Key(key) => {
                let quorums = snapshot.quorums(snapshot.with_majority(feed.topic.chosen)).ok()?;
                (Partition::of_key(key), Some(Box::new(quorums)))
            }
            Interest::Register { name, .. } => (partition_of(name), None),
        };
        let owners = match &quorums {
            Some(quorums) => Slots::of(ring, partition, quorums, None).owners().collect(),
            None => ring.group(partition).owners.clone(),
        };
        let registration = Registration::new(driver, feed, ring.id(), owners);
        Some(Self { snapshot, partition, quorums, registration })
    }

    fn judge(
        &self,
        current: &State,
        notices: &[(ServerIndex, Notice)],
        is_reply_only: bool,
        horizon: WallMs,
    ) -> FeedVerdict {
        let tells = |owner, is_it: &dyn Fn(&Notice) -> bool| {
            notices.iter().any(|(other, told)| *other == owner && is_it(told))
        };
        let is_full = |owner| tells(owner, &|notice| *notice == Notice::Full);
        if let Some(&full) = self.registration.owners.iter().find(|owner| is_full(**owner))
            && !self.is_quorum(|owner| !is_full(owner))
        {
            return FeedVerdict::Refused(Error::Refused {
                server: self.snapshot.name(full),
                reason: FailureReason::TooManyWaiters,
            });
        }
        let order = |notice: &Notice| current.order_of(notice, is_reply_only);
        let is_current = self.is_quorum(|owner| tells(owner, &|notice| order(notice) == Some(Order::Same)));
        let mut verdict = if is_current { FeedVerdict::Current } else { FeedVerdict::Doubtful(PAUSE_MAX) };
        for (_, notice) in
            notices.iter().filter(|(_, notice)| matches!(order(notice), Some(Order::Later | Order::Unproven)))
        {
            let agrees = |owner| tells(owner, &|other| agree(notice, other));
            if self.is_quorum(agrees) {
                let owners = self.registration.owners.iter().filter(|owner| agrees(**owner));
                let next = current.successor(notice, owners.map(|owner| self.snapshot.name(*owner)), horizon);
                return next.map_or(FeedVerdict::Doubtful(Duration::ZERO), FeedVerdict::Replaced);
            }
            verdict = FeedVerdict::Doubtful(GRACE);
        }
        verdict
    }

    fn is_quorum(&self, counts: impl Fn(ServerIndex) -> bool) -> bool {
        let ring = &self.snapshot.ring;
        let Some(quorums) = &self.quorums else { return ring.group(self.partition).is_quorum(counts) };
        let mut parts = quorums.counts().iter();
        parts.all(|part| {
            part.owners(ring, self.partition).filter(|owner| counts(*owner)).count() >= part.quorum.r()
        })
    }
}
