//! Calls that move records in the background, at whatever speed their path has.
//!
//! No fixed timeout suits both a rack and a congested link between continents. So such a call has the longest lease
//! that any message may have, and a share of its path's [`Window`], which limits the bytes in flight. It is abandoned
//! early only if its server is down, or has stopped making progress: any answer to a transfer restarts the wait.

use std::pin::pin;
use std::time::Duration;

use dkvs_core::membership::failure_detector::{CallEnd, Liveness};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_replica::RecordKind;
use tokio::time::{Instant, timeout, timeout_at};

use super::Peers;
use super::window::{Share, Window};

/// The minimum throughput that is assumed of a path, until answers show otherwise.
const BYTES_PER_S_MIN: f64 = 16e3;

/// How often a waiting call checks whether its server is down.
const POLL: Duration = Duration::from_millis(500);

/// A late call is evidence of a slow path only if it has at least this many bytes.
const LONG_LEN: usize = 8 << 10;

/// One call with records.
#[derive(Clone, Copy)]
pub(crate) struct Transfer {
    pub(crate) to: ServerIndex,
    /// The bytes of its records, in either direction.
    pub(crate) len: usize,
    /// The processing time that the server is allowed, excluding the time in the network.
    pub(crate) work_max: Duration,
}

impl Peers {
    /// The `work_max` of a call that fetches records. A distant peer (in another datacenter, or at least 20 ms away)
    /// gets the maximum, because the records' length is only an estimate and the path may be slow.
    pub(crate) fn fetch_max(&self, from: ServerIndex, work_max: Duration) -> Duration {
        if self.is_distant(from) { self.lease_max } else { work_max }
    }

    pub(crate) fn note_run(&self, kind: RecordKind) {
        self.run_arrived_at[kind].set(Some(Instant::now()));
    }

    /// The window of the path to a server. The servers of another datacenter share one.
    pub(crate) fn window(&self, to: ServerIndex) -> &Window {
        let is_on_path = |&other: &ServerIndex| !self.ring.is_far(other, to);
        let first = if self.is_far(to) { self.ring.servers().indices().find(is_on_path) } else { None };
        &self.work(first.unwrap_or(to)).window
    }

    /// Makes a call when the window has room for it. `call` gets the deadline.
    pub(crate) async fn transfer<A>(
        &self,
        transfer: Transfer,
        call: impl AsyncFnOnce(Instant) -> Result<A, OwnerAnswer>,
    ) -> Result<A, OwnerAnswer> {
        let share = self.window(transfer.to).enter(transfer.len).await;
        self.follow_progress(transfer, share, call).await
    }

    /// Like [`Self::transfer`], but goes ahead of all calls that wait for the window.
    pub(crate) async fn transfer_now<A>(
        &self,
        transfer: Transfer,
        call: impl AsyncFnOnce(Instant) -> Result<A, OwnerAnswer>,
    ) -> Result<A, OwnerAnswer> {
        let share = self.window(transfer.to).take(transfer.len);
        self.follow_progress(transfer, share, call).await
    }

    /// Like [`Self::transfer`], for work that moves records by calls of its own, which may take several round trips.
    pub(crate) async fn transfer_indirectly<A>(
        &self,
        transfer: Transfer,
        work: impl Future<Output = A>,
    ) -> A {
        let share = self.window(transfer.to).enter(transfer.len).await;
        let began = Instant::now();
        let mut work = pin!(work);
        let done = loop {
            match timeout(POLL, &mut work).await {
                Ok(done) => break done,
                Err(_) => self.note_waiting(transfer, began),
            }
        };
        share.answered(began.elapsed(), 2 * self.distance(transfer.to));
        done
    }

    async fn follow_progress<A>(
        &self,
        transfer: Transfer,
        share: Share<'_>,
        call: impl AsyncFnOnce(Instant) -> Result<A, OwnerAnswer>,
    ) -> Result<A, OwnerAnswer> {
        let to = transfer.to;
        let began = Instant::now();
        let mut answer = pin!(call(began + self.lease_max));
        loop {
            let stalls_at = self.stalls_at(transfer, began);
            if Instant::now() >= stalls_at || began.elapsed() >= POLL && self.is_down(to) {
                break;
            }
            match timeout_at(stalls_at.min(Instant::now() + POLL), &mut answer).await {
                Ok(Ok(answer)) => {
                    self.work(to).transferred_at.set(Some(Instant::now()));
                    share.answered(began.elapsed(), self.distance(to));
                    return Ok(answer);
                }
                Ok(Err(OwnerAnswer::TimedOut)) => break,
                Ok(Err(reason)) => return Err(reason),
                Err(_) => self.note_waiting(transfer, began),
            }
        }
        self.note(to, began - self.start, CallEnd::Unanswered);
        self.work(to).failed_as_relay.set(Some(Instant::now()));
        if self.is_up(to) {
            share.stalled(began.elapsed());
        }
        Err(OwnerAnswer::TimedOut)
    }

    /// When a call is given up, unless its server answers another one first.
    fn stalls_at(&self, Transfer { to, len, work_max }: Transfer, began: Instant) -> Instant {
        let progressed_at = self.work(to).transferred_at.get().map_or(began, |at| at.max(began));
        let on_path = Duration::from_secs_f64(len as f64 / BYTES_PER_S_MIN) + self.time_for_distance(to);
        progressed_at + work_max + on_path.max(2 * self.window(to).slowest())
    }

    /// Marks this server as *catching up*, which postpones anti-entropy between datacenters, while a long transfer with
    /// another datacenter is pending. On a slow link, seconds may pass between two records, which would otherwise look
    /// quiet.
    fn note_waiting(&self, Transfer { to, len, .. }: Transfer, began: Instant) {
        if self.is_far(to) && len >= LONG_LEN && began.elapsed() > 2 * self.distance(to) {
            self.far.note_busy();
        }
    }

    fn is_down(&self, server: ServerIndex) -> bool {
        self.detector.borrow().view(server).liveness == Liveness::Down
    }
}
