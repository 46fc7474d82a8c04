//! Sends the read barriers that the [cache](super) wants, and lets hits wait for them. A *barrier* asks an owner which
//! keys it has changed, and so confirms cached results.
//!
//! A barrier is not sent to a second owner if the first is late or fails. If it is late, its reads fall back to
//! ordinary reads, which can ask other owners. That fallback spends the budget for hedged requests, because when all
//! owners are slow, ordinary reads would only add to their load.

use std::future::poll_fn;
use std::task::{Context, Poll};

use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{CallError, CallOptions};
use dkvs_proto::message::Answer;
use dkvs_proto::message::barrier::Barrier;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use tokio::time::{Instant, timeout_at};

use super::ReadCache;
use super::entry::{Cached, Fill, Hit};
use super::feed::SentBarrier;
use crate::driver::Driver;
use crate::error::QuorumKind;
use crate::read::hedging::{Event, next_event};
use crate::routing::distance::NEAR;
use crate::routing::snapshot::Snapshot;

impl Driver {
    /// Runs `work` on the locked cache, and then sends the barriers that it needs. `None` for a client without a cache.
    pub(crate) fn with_cache<A>(&self, work: impl FnOnce(&mut ReadCache) -> A) -> Option<A> {
        let mut cache = self.read_cache()?.lock();
        let result = work(&mut cache);
        let needs_sender = cache.needs_sender();
        drop(cache);
        if needs_sender {
            self.send_barriers_soon();
        }
        Some(result)
    }

    /// The server index at which all reads begin their choice of owners while the cache is active, so that hits need
    /// few barriers. Each front end begins after its own server. `None` unless all servers own all keys, because a
    /// fixed choice would load them unevenly.
    pub(crate) fn steady_offset(&self, snapshot: &Snapshot, local: &[ServerIndex]) -> Option<usize> {
        let ring = &snapshot.ring;
        if !self.with_cache(|cache| cache.is_active())?
            || ring.group(Partition::new(0)).owners.len() < ring.servers().len()
        {
            return None;
        }
        Some(local.first().map_or(0, |server| server.as_usize() + 1))
    }

    /// Ends a *fill*, a read whose result is to be cached, with what `owners` have agreed on. `cached` is `None` if
    /// that cannot be cached.
    pub(crate) fn end_fill(
        &self,
        snapshot: &Snapshot,
        fill: Fill,
        owners: &[ServerIndex],
        cached: Option<Cached>,
    ) {
        let are_near = owners.iter().all(|owner| self.has_short_path(snapshot, *owner));
        self.with_cache(|cache| cache.end_fill(fill, owners, are_near, cached));
    }

    /// Whether a server is near. A server that is short of CPU answers probes as slowly as a far one, so earlier quick
    /// answers count too.
    fn has_short_path(&self, snapshot: &Snapshot, server: ServerIndex) -> bool {
        let was_quick = || snapshot.address_of(server).is_ok_and(|to| self.endpoint().distance(to) < NEAR);
        snapshot.is_at_home(server) && (snapshot.distances.of(server).is_zero() || was_quick())
    }

    /// Waits for the barriers of a hit, and returns whether the hit is still valid.
    pub(crate) async fn passes(&self, hit: &Hit, deadline: Instant) -> bool {
        let barriers = poll_fn(|cx| self.poll_barriers([hit], cx));
        timeout_at(deadline, barriers).await.is_ok() && self.confirm(hit)
    }

    /// Ready once these hits need not wait for any more barriers.
    pub fn poll_barriers<'a>(&self, hits: impl IntoIterator<Item = &'a Hit>, cx: &Context<'_>) -> Poll<()> {
        let waits =
            |cache: &mut ReadCache| hits.into_iter().any(|hit| cache.poll_barriers(hit, cx).is_pending());
        if self.with_cache(waits) == Some(true) { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Whether a hit is still valid, and so is the result of its read. Call this once, after the hit's barriers.
    #[must_use]
    pub fn confirm(&self, hit: &Hit) -> bool {
        self.with_cache(|cache| cache.confirm(hit)) == Some(true)
    }

    fn send_barriers_soon(&self) {
        let take = |driver: &Self| driver.with_cache(ReadCache::take_batch).unwrap_or_default();
        self.send_soon(QuorumKind::Read, take, Self::send_barrier);
    }

    async fn send_barrier(self, sent: SentBarrier) {
        let SentBarrier { owner, since, stands_for, .. } = sent;
        let snapshot: &Snapshot = &sent.snapshot;
        let began = Instant::now();
        let timeout = self.timeout();
        let options =
            CallOptions { silence: Some(self.silence(timeout)), ..CallOptions::until(began + timeout) };
        let request = ClientRequest::Barrier(Barrier { ring: snapshot.ring.id(), owner, since, stands_for });
        let call = self.call(snapshot, owner, request, options, true);
        self.hedges().earn(1);
        let answered = match next_event(call.map(|call| call.over_link(sent.expects_long_answer)), true).await
        {
            Event::Ended(answered) => answered,
            Event::Late(call) => {
                if self.hedges().try_spend() {
                    self.with_cache(|cache| cache.note_late(&sent));
                }
                call.await
            }
        };
        let changes = match answered.map(|answered| answered.answer) {
            Ok(Answer::Client(ClientAnswer::Changes(changes))) => {
                self.note_answer(snapshot, owner, began);
                Some(changes)
            }
            Err(CallError::Absent(_) | CallError::Silent(_)) => {
                snapshot.suspect(owner);
                None
            }
            // The ordinary reads that follow will get the same refusal, and handle it.
            Ok(_) | Err(_) => None,
        };
        self.with_cache(|cache| cache.note_answer(&sent, changes.as_ref()));
    }
}
