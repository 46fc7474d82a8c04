//! Pings: evidence for the failure detector where ordinary traffic gives none.
//!
//! ```text
//!   a neighbor   is pinged after each interval of silence
//!   any other    when a call to it is overdue, when a neighbor disagrees about it, while it is down, and round robin
//! ```
//! A server's *neighbors* are the few peers that it monitors all the time. It sends them the list of peers that it
//! suspects to be down. They ping those peers themselves, and forward only what they have confirmed. So news of a
//! failure reaches all servers, and a false suspicion ends after one hop.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use dkvs_core::membership::failure_detector::CallEnd;
use dkvs_core::membership::neighbors::intervals_per_lap;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::Ask;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Peers, ROUND_ROBIN_PINGS};

/// An answer is overdue after this part of a ping interval, unless the peer's round trips are longer.
const OVERDUE_PART: u32 = 4;

/// The reasons to ping one peer.
#[derive(Debug, Default)]
pub(super) struct PingState {
    /// The start of the first call since the peer's last answer.
    pub(super) unheard_since: Cell<Option<Duration>>,
    called: Notify,
    /// Asks for a ping now.
    pub(super) ping_now: Notify,
    /// Whether a neighbor has already reported the peer as a suspect.
    is_reported: Cell<bool>,
    /// Notified, if the peer is a neighbor, when this server's list of suspects has changed.
    pub(super) news: Notify,
}

impl Peers {
    /// Monitors a peer's liveness and address, until dropped.
    pub(crate) async fn watch(self: Rc<Self>, server: ServerIndex) {
        if self.is_neighbor(server) {
            tokio::join!(biased; self.ping_regularly(server), self.watch_name(server), self.tell_suspects(server));
        } else {
            tokio::join!(biased; self.ping_on_demand(server), self.watch_name(server));
        }
    }

    /// Regularly triggers a ping to the next server that is up, until dropped. All of that server's neighbors may be
    /// down, which would leave it unmonitored.
    pub(crate) async fn watch_successor(self: Rc<Self>) {
        while self.has_non_neighbors() {
            sleep(self.ping_interval).await;
            if let Some(next) = self.successors().find(|&server| self.is_up(server)) {
                self.pings(next).ping_now.notify_one();
            }
        }
    }

    /// Notes that a call begins. Its caller may give up before the failure detector would count a timeout, so a ping
    /// follows if the answer is overdue.
    pub(crate) fn expect_answer(&self, server: ServerIndex, now: Duration) {
        let pings = self.pings(server);
        if pings.unheard_since.get().is_none() {
            pings.unheard_since.set(Some(now));
            pings.called.notify_one();
        }
    }

    /// Handles a neighbor's list of suspects: pings each server on whose liveness the two disagree.
    pub(crate) fn hear_suspects(&self, suspects: &[ServerIndex]) {
        // The two disagree if a server is up here but suspected there, or the reverse.
        for server in self.others().filter(|&server| self.is_up(server) == suspects.contains(&server)) {
            self.pings(server).is_reported.set(self.is_up(server));
            self.pings(server).ping_now.notify_one();
        }
    }

    pub(super) fn pings(&self, server: ServerIndex) -> &PingState {
        &self.work(server).pings
    }

    fn has_non_neighbors(&self) -> bool {
        self.others().nth(self.neighbors.len()).is_some()
    }

    fn suspects(&self) -> Vec<ServerIndex> {
        self.others().filter(|&server| !self.is_up(server)).collect()
    }

    async fn tell_suspects(&self, neighbor: ServerIndex) {
        let mut told = Vec::new();
        while self.has_non_neighbors() && self.ring.features().has_met() {
            let suspects = self.suspects();
            let next = Instant::now() + self.ping_interval;
            if suspects == told || !self.is_up(neighbor) {
                self.pings(neighbor).news.notified().await;
            } else if self.ask(neighbor, Ask::Suspects(suspects.clone()), next).await.is_ok() {
                told = suspects;
                sleep(self.ping_interval / OVERDUE_PART).await;
            } else {
                sleep_until(next).await;
            }
        }
    }

    async fn ping_regularly(&self, server: ServerIndex) {
        loop {
            let heard = self.detector.borrow().view(server).heard;
            let due = self.start + heard + self.ping_interval;
            if Instant::now() < due {
                sleep_until(due).await;
                continue;
            }
            let next = Instant::now() + self.ping_interval;
            self.ping(server).await;
            sleep_until(next).await;
        }
    }

    async fn ping_on_demand(&self, server: ServerIndex) {
        let pings = self.pings(server);
        let mut next = Instant::now();
        loop {
            tokio::select! {
                biased;
                () = pings.ping_now.notified() => {}
                () = self.until_doubted(server, next) => {}
                () = sleep(self.until_visit(server, self.ping_interval * ROUND_ROBIN_PINGS)) => {}
            }
            self.pace(server).await;
            if pings.is_reported.take() && self.is_up(server) {
                self.check_report(server).await;
                continue;
            }
            let began = Instant::now();
            self.ping(server).await;
            // The more peers are down, the less often each is pinged. A peer that returns calls this server, or a
            // neighbor reports it.
            let intervals = if self.is_up(server) { 1 } else { intervals_per_lap(2 * self.suspects().len()) };
            next = began + self.ping_interval * intervals;
        }
    }

    /// Returns, not before `earliest`, once a server is not up or owes an answer.
    async fn until_doubted(&self, server: ServerIndex, earliest: Instant) {
        let pings = self.pings(server);
        sleep_until(earliest).await;
        while self.is_up(server) {
            let overdue = self.overdue_after(server);
            match pings.unheard_since.get() {
                None => pings.called.notified().await,
                Some(since) if self.now() < since + overdue => {
                    sleep_until(self.start + since + overdue).await;
                }
                Some(_) => return,
            }
        }
    }

    /// Verifies a neighbor's suspicion. The neighbor has already waited a whole interval, so a short silence counts as
    /// a timeout.
    async fn check_report(&self, server: ServerIndex) {
        let answer = self.ask(server, Ask::Ping, Instant::now() + self.overdue_after(server)).await;
        if answer == Err(OwnerAnswer::TimedOut) {
            self.note(server, self.now().saturating_sub(self.ping_interval), CallEnd::Unanswered);
        }
    }

    /// How long an answer may take before it is overdue. A server in another datacenter that was not called lately gets
    /// the maximum.
    fn overdue_after(&self, server: ServerIndex) -> Duration {
        let usual = self.addresses.current(server).ok().and_then(|to| self.endpoint.usual_wait(to));
        let unknown = if self.is_far(server) { self.ping_interval } else { Duration::ZERO };
        usual.map_or(unknown, |usual| usual * 2).clamp(self.ping_interval / OVERDUE_PART, self.ping_interval)
    }

    async fn ping(&self, server: ServerIndex) {
        // The failure detector learns from the call itself, so the answer does not matter.
        let _ = self.ask(server, Ask::Ping, Instant::now() + self.ping_interval).await;
        if !self.is_up(server) {
            self.addresses.look_again(server);
        }
    }
}
