//! Keeps the client's ring current across membership changes.
//!
//! A server refuses, without any effect, a request that was made for another ring. The client then fetches that
//! server's view ([`dkvs_core::membership::view`]):
//!
//! ```text
//!   CASE                         REACTION
//!   the server's view is newer   the client adopts it and retries
//!   the client's view is newer   the server will catch up, and counts as down: the client pauses and retries
//!   same epoch, different rings  these are two clusters: the operation fails
//! ```
//! A view lists the ids of its servers' disks, and its *epoch* is a number that grows with each change. A view of
//! another cluster is called *foreign*, and a server that reports one is a *stranger*.
//!
//! A newer view that shares no disk with the client's may belong to an earlier cluster with the same names, or all
//! disks may have been replaced. The client adopts it only if no server answers for the cluster that it knows.
//!
//! The client also fetches the view if N exceeds the servers that it knows, and to learn W before its first put.
//!
//! A membership change fails many operations at once. Their fetches are coalesced: one asks, and all use the answer.
//! The lock `asked` admits one fetch at a time, and keeps the outcome of the last one that a refusal caused.

use std::cmp::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dkvs_core::membership::view::View;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::CallOptions;
use dkvs_net::join::join_all;
use dkvs_proto::message::Answer;
use dkvs_proto::message::Request;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::driver::{Driver, silent};
use crate::error::{Error, OwnerReport};
use crate::failure_reason::FailureReason;
use crate::routing::snapshot::{Outcome, Reported, RingFetch, Snapshot};

/// The pause before a retry when a server's view is stale.
const PAUSE: Duration = Duration::from_millis(15);

/// Hedging delay: if a server has not sent the ring by then, the client also asks the next one.
const SILENCE: Duration = Duration::from_millis(50);

/// The hedging delay shrinks with the number of servers, but only up to this many. Otherwise one slow answer would
/// cause requests to all of them.
const HEDGED_MAX: usize = 10;

impl Driver {
    /// Fetches the ring, and adopts it if it is newer.
    pub fn refresh(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let start = Instant::now();
            let deadline = start + self.timeout();
            // While this is held, no other task replaces the snapshot.
            let _asked = self.inner.asked.lock().await;
            loop {
                let snapshot = &self.snapshot();
                // `stranger` is the first server whose view is older or foreign, and `foreign` the first foreign view.
                let stranger = &OnceLock::new();
                let foreign = &OnceLock::new();
                // A server that has left may have started a new cluster, or know only an old ring.
                let ask = |server| async move {
                    let report = self.ask_one_for_ring(snapshot, server, deadline).await?;
                    let outcome = self.take(snapshot, &report);
                    if matches!(outcome, Outcome::Newer | Outcome::Same) {
                        return Ok(outcome);
                    }
                    stranger.get_or_init(|| server);
                    if outcome == Outcome::Foreign {
                        foreign.get_or_init(|| report);
                    }
                    Err(OwnerReport::Failed("it is on another ring".into()))
                };
                match hedged(snapshot.best_first(), deadline, ask).await {
                    // The answer may come from a server that has left. Ask again on the ring that it sent.
                    Ok(Outcome::Newer) => {}
                    Ok(_) => return Ok(()),
                    // No server has sent the known view or a successor of it, so a newer foreign view is adopted.
                    Err(_) if foreign.get().is_some_and(|report| self.take_foreign(snapshot, report)) => {}
                    // Some server has answered, but with no better view, so the client keeps its own.
                    Err(_) if stranger.get().is_some() => return Ok(()),
                    Err(reports) => return Err(snapshot.unavailable(reports, start)),
                }
            }
        })
    }

    /// Like [`Driver::refresh`], but a server of this process is asked first.
    pub fn refresh_locally(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let asked = self.inner.asked.lock().await;
            let snapshot = self.snapshot();
            let deadline = Instant::now() + self.timeout();
            if let Some(&server) = self.local_servers(&snapshot).first()
                && let Ok(report) = self.ask_one_for_ring(&snapshot, server, deadline).await
                && matches!(self.take(&snapshot, &report), Outcome::Newer | Outcome::Same)
            {
                return Ok(());
            }
            drop(asked);
            self.refresh().await
        })
    }

    /// Fetches the cluster's default quorum if it is unknown. Without an answer, the client uses majorities.
    pub(crate) async fn learn_defaults(&self, deadline: Instant) {
        let time_max = self.silence(deadline.saturating_duration_since(Instant::now()));
        let _ = timeout(time_max, async {
            let _asked = self.inner.asked.lock().await;
            let snapshot = self.snapshot();
            if snapshot.lacks_defaults()
                && let Ok(report) = self.ask_for_ring(&snapshot, None, deadline).await
            {
                self.take(&snapshot, &report);
            }
        })
        .await;
    }

    /// Handles an attempt that may have failed because the client's view is stale: a server refused its ring, or N, R
    /// and W are impossible on this ring. `Ok` means that the caller should retry.
    ///
    /// # Errors
    /// `refused`, if the failure is final. [`Error::Unavailable`] if the server is still behind at the deadline.
    pub fn follow<'a>(
        &'a self,
        snapshot: &'a Arc<Snapshot>,
        refused: Error,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if matches!(refused, Error::Usage(_)) {
                // The request may be impossible only because the client has not chosen its datacenter yet.
                if snapshot.home.is_undecided(&snapshot.ring) {
                    return self.find_home(&[], deadline).await;
                }
                // The cluster may have grown.
                let deadline = deadline.min(Instant::now() + self.config().silence_max);
                let _ = timeout_at(deadline, self.refresh()).await;
                return if Arc::ptr_eq(snapshot, &self.snapshot()) { Err(refused) } else { Ok(()) };
            }
            let Error::WrongRing { server, .. } = &refused else { return Err(refused) };
            let Some(index) = snapshot.ring.servers().position(server) else { return Err(refused) };
            let start = Instant::now();
            match timeout_at(deadline, self.outcome(snapshot, index, deadline)).await {
                Ok(Outcome::Newer) => return Ok(()),
                Ok(Outcome::Foreign) => return Err(refused),
                // A server that has this view and still refuses is not a member of it, or is about to install it.
                Ok(Outcome::Behind | Outcome::Same) | Err(_) => snapshot.note_behind(index),
            }
            if Instant::now() + PAUSE >= deadline {
                return Err(
                    snapshot.unavailable(vec![(index, OwnerReport::Failed(FailureReason::Behind))], start)
                );
            }
            sleep(PAUSE).await;
            Ok(())
        })
    }

    /// Fetches the view of a server on another ring, and adopts it if it is newer. Returns how that view compares with
    /// the one in `snapshot`.
    pub async fn outcome(
        &self,
        snapshot: &Arc<Snapshot>,
        refused_by: ServerIndex,
        deadline: Instant,
    ) -> Outcome {
        let refused_at = Instant::now();
        let mut asked = self.inner.asked.lock().await;
        if !Arc::ptr_eq(snapshot, &self.snapshot()) {
            return Outcome::Newer;
        }
        let server = snapshot.name(refused_by);
        // Another operation may have asked the same server while this one waited for the lock.
        if let Some(asked) = &*asked
            && asked.since >= refused_at
            && asked.server == server
        {
            return asked.outcome;
        }
        let since = Instant::now();
        let outcome = match self.ask_for_ring(snapshot, Some(refused_by), deadline).await {
            Ok(report) => match self.take(snapshot, &report) {
                Outcome::Foreign => match self.ask_the_others(snapshot, refused_by, deadline).await {
                    Outcome::Foreign if self.take_foreign(snapshot, &report) => Outcome::Newer,
                    outcome @ (Outcome::Newer | Outcome::Same | Outcome::Behind | Outcome::Foreign) => {
                        outcome
                    }
                },
                outcome @ (Outcome::Newer | Outcome::Same | Outcome::Behind) => outcome,
            },
            Err(_) => Outcome::Behind,
        };
        *asked = Some(RingFetch { since, server, outcome });
        outcome
    }

    /// Adopts a newer view from one of `servers`, even if it shares no disk with the known view. Call this only after
    /// no server has acted as a member of the known view.
    pub async fn follow_any(&self, snapshot: &Arc<Snapshot>, servers: Vec<ServerIndex>) {
        let _asked = self.inner.asked.lock().await;
        let deadline = Instant::now() + self.timeout();
        for server in servers {
            if Arc::ptr_eq(snapshot, &self.snapshot())
                && let Ok(report) = self.ask_one_for_ring(snapshot, server, deadline).await
            {
                self.take_foreign(snapshot, &report);
            }
        }
    }

    /// Whether most of the known servers now answer for a cluster that shares no disk with the known one.
    pub(crate) async fn is_cluster_replaced(&self) -> bool {
        let snapshot = &self.snapshot();
        let Some(ours) = &snapshot.view else { return false };
        let deadline = Instant::now() + self.timeout();
        let is_foreign = |server| async move {
            let Ok(report) = self.ask_one_for_ring(snapshot, server, deadline).await else { return false };
            View::try_from(&report.ring.view).is_ok_and(|view| view.is_foreign_to(ours))
        };
        let answers = join_all(snapshot.ring.servers().indices().map(is_foreign)).await;
        2 * answers.iter().filter(|is_foreign| **is_foreign).count() > answers.len()
    }

    /// Asks the other servers for their view when `stranger` reports another cluster. It may have left and started
    /// over, or have a new disk that the others do not know of. If one of them answers for the known cluster, the
    /// result is `Behind` or `Newer`, so the operation is retried. Otherwise it is `Foreign`.
    async fn ask_the_others(
        &self,
        snapshot: &Arc<Snapshot>,
        stranger: ServerIndex,
        deadline: Instant,
    ) -> Outcome {
        let ask = |server: ServerIndex| async move {
            let report = self.ask_one_for_ring(snapshot, server, deadline).await?;
            match self.take(snapshot, &report) {
                Outcome::Foreign => Err(OwnerReport::Failed("another cluster".into())),
                Outcome::Same | Outcome::Behind => Ok(Outcome::Behind),
                Outcome::Newer => Ok(Outcome::Newer),
            }
        };
        let mut others = snapshot.best_first();
        others.retain(|server| *server != stranger);
        let deadline = deadline.min(Instant::now() + self.config().silence_max);
        hedged(others, deadline, ask).await.unwrap_or(Outcome::Foreign)
    }

    async fn ask_one_for_ring(
        &self,
        snapshot: &Snapshot,
        server: ServerIndex,
        deadline: Instant,
    ) -> Result<Reported, OwnerReport> {
        let to =
            snapshot.address_of(server).map_err(|error| OwnerReport::Failed(error.to_string().into()))?;
        let options = CallOptions::until(deadline);
        ring_in(self.endpoint().call(to, &Request::Admin(AdminRequest::Ring), options).await)
    }

    /// Asks `first` for the ring, then the others, until one answers.
    async fn ask_for_ring(
        &self,
        snapshot: &Snapshot,
        first: Option<ServerIndex>,
        deadline: Instant,
    ) -> Result<Reported, Vec<(ServerIndex, OwnerReport)>> {
        let ask = |server| self.ask_one_for_ring(snapshot, server, deadline);
        let mut servers = snapshot.best_first();
        servers.sort_by_key(|server| Some(*server) != first);
        hedged(servers, deadline, ask).await
    }

    /// Adopts the view in `report` if it is newer, and shares a disk with the known one.
    fn take(&self, known: &Snapshot, report: &Reported) -> Outcome {
        let is_foreign =
            |ours: &View| View::try_from(&report.ring.view).is_ok_and(|view| view.is_foreign_to(ours));
        if report.ring.view.epoch > known.ring.epoch() && known.view.as_ref().is_some_and(is_foreign) {
            return Outcome::Foreign;
        }
        self.take_newer(known, report)
    }

    /// Adopts a newer view although it shares no disk with the known one. Returns whether it did.
    fn take_foreign(&self, known: &Snapshot, report: &Reported) -> bool {
        self.take_newer(known, report) == Outcome::Newer
    }

    fn take_newer(&self, known: &Snapshot, report: &Reported) -> Outcome {
        let view = View::try_from(&report.ring.view);
        // The cheap checks come first, because building a large ring takes milliseconds.
        if report.ring.view.epoch < known.ring.epoch() {
            return Outcome::Behind;
        } else if !known.lacks_defaults() && view.as_ref().is_ok_and(|view| Some(view) == known.view.as_ref())
        {
            return Outcome::Same;
        }
        let ring = match view.and_then(|view| known.ring.next(&view).map_err(|error| error.to_string())) {
            Ok(ring) => ring,
            Err(error) => {
                tracing::debug!(%error, "a server has an impossible ring");
                return Outcome::Behind;
            }
        };
        match report.ring.view.epoch.cmp(&known.ring.epoch()) {
            Ordering::Less => Outcome::Behind,
            Ordering::Equal if ring.id() == known.ring.id() => {
                // A cluster of one server may gain features while its epoch stays 0. Its ring id does not change then,
                // so the features are compared too.
                if known.lacks_defaults() || ring.features() != known.ring.features() {
                    self.replace_snapshot(known.next(ring, report));
                }
                Outcome::Same
            }
            Ordering::Equal => Outcome::Foreign,
            // The server's cluster never had a membership change, so the client's list cannot be an earlier layout of
            // it.
            Ordering::Greater if ring.is_first_layout() && ring.servers() != known.ring.servers() => {
                Outcome::Foreign
            }
            Ordering::Greater => {
                tracing::debug!(epoch = report.ring.view.epoch, ring = %ring.id(), "the servers have changed");
                self.replace_snapshot(known.next(ring, report));
                Outcome::Newer
            }
        }
    }
}

pub(crate) fn ring_in(answer: Result<Answer, dkvs_net::CallError>) -> Result<Reported, OwnerReport> {
    match answer {
        Ok(Answer::Admin(AdminAnswer::Ring(ring, scoped))) => Ok(Reported { ring, scoped }),
        Ok(Answer::Admin(AdminAnswer::Refused(refusal))) => {
            Err(OwnerReport::Failed(FailureReason::from(&refusal)))
        }
        Ok(Answer::Admin(_) | Answer::Client(_) | Answer::Replica(_)) => {
            Err(OwnerReport::Failed(FailureReason::UnexpectedAnswer))
        }
        Err(error) => Err(silent(&error)),
    }
}

/// A hedged request: returns the first answer. Asks the next server after each failure, and after each `silence`.
///
/// # Errors
/// A report for each server, if none has answered by the deadline.
pub async fn first_answer<T: Copy, A, F: Future<Output = Result<A, OwnerReport>>>(
    servers: Vec<T>,
    silence: Duration,
    deadline: Instant,
    ask: impl Fn(T) -> F,
) -> Result<A, Vec<(T, OwnerReport)>> {
    let ask_in_time = |server| {
        let answer = timeout_at(deadline, ask(server));
        async move { (server, answer.await.unwrap_or(Err(OwnerReport::TimedOut))) }
    };
    let mut unasked = servers.into_iter();
    let mut asked = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        asked.extend(unasked.next().map(ask_in_time));
        let answered = match timeout(silence, asked.next()).await {
            Ok(answered) => answered,
            Err(_silence) if unasked.len() > 0 => continue,
            Err(_silence) => asked.next().await,
        };
        match answered {
            Some((_, Ok(answer))) => return Ok(answer),
            Some((server, Err(report))) => failures.push((server, report)),
            None => return Err(failures),
        }
    }
}

/// Like [`first_answer`], but it chooses the delay. All servers, or the first [`HEDGED_MAX`], are asked within the
/// first half of the time that is left.
pub(crate) async fn hedged<A, F: Future<Output = Result<A, OwnerReport>>>(
    servers: Vec<ServerIndex>,
    deadline: Instant,
    ask: impl Fn(ServerIndex) -> F,
) -> Result<A, Vec<(ServerIndex, OwnerReport)>> {
    let shares = u32::try_from(2 * servers.len().clamp(1, HEDGED_MAX)).unwrap_or(u32::MAX);
    let silence = SILENCE.min(deadline.saturating_duration_since(Instant::now()) / shares);
    first_answer(servers, silence, deadline, ask).await
}
