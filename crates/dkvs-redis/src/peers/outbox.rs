//! The messages for one other server, and the probe that tells whether it is up.
//!
//! One request is under way at a time, so messages keep their order, and those that wait share the next request. None
//! is sent twice. Messages go to a server that seems down too, since it may just have returned, but nobody waits for
//! it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs::ServerName;
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk, Published};
use futures::future::join;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::address::Address;
use crate::cluster::Cluster;
use crate::lock;
use crate::pubsub::message_len;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Pause after a failed request, because one to a closed port fails at once.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Limit on the bytes that wait for one server.
const WAITING_LEN_MAX: usize = 64 << 20;

/// No further message joins a request of this many bytes.
const REQUEST_LEN: usize = 128 << 10;

pub(crate) struct Outbox {
    pub(super) server: ServerName,
    state: Mutex<OutboxState>,
    has_messages: Notify,
}

/// What is known about another server.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) reach: Reach,
    /// Where clients reach its front end, if it has ever had one.
    pub(crate) address: Option<Address>,
}

/// How the last request to a server has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// It has answered, or no request has ended yet.
    Fit,
    /// It has answered, but has no front end that wants clients.
    Unfit,
    /// It has not answered, and may be running.
    Silent,
    /// Its port is closed.
    Stopped,
}

impl Peer {
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.reach, Reach::Fit | Reach::Unfit)
    }

    pub(crate) fn takes_clients(&self) -> bool {
        self.reach == Reach::Fit && self.address.is_some()
    }
}

struct OutboxState {
    peer: Peer,
    waiting: VecDeque<QueuedMessage>,
    waiting_len: usize,
}

/// A message, and the publisher that waits for the number of its receivers.
type QueuedMessage = (Published, Option<oneshot::Sender<u32>>);

impl Outbox {
    pub(super) fn new(server: ServerName) -> Self {
        let state = OutboxState {
            peer: Peer { reach: Reach::Fit, address: None },
            waiting: VecDeque::new(),
            waiting_len: 0,
        };
        Self { server, state: Mutex::new(state), has_messages: Notify::new() }
    }

    pub(super) fn peer(&self) -> Peer {
        lock(&self.state).peer.clone()
    }

    pub(super) fn is_full(&self) -> bool {
        lock(&self.state).waiting_len >= WAITING_LEN_MAX
    }

    /// Queues a message unless the outbox is full. Returns its number of receivers if that is worth waiting for.
    pub(super) fn push(&self, message: Published) -> Option<oneshot::Receiver<u32>> {
        let mut state = Some(lock(&self.state)).filter(|state| state.waiting_len < WAITING_LEN_MAX)?;
        let (publisher, count) = state.peer.is_up().then(oneshot::channel).unzip();
        state.waiting_len += message_len(&message);
        state.waiting.push_back((message, publisher));
        self.has_messages.notify_one();
        count
    }

    /// Sends messages and probes. It never returns. `went_down` gets the address of a front end that has failed, or
    /// sends its clients away.
    pub(super) async fn run(self: Arc<Self>, cluster: Arc<dyn Cluster>, went_down: impl Fn(Address)) {
        let mut next_probe = Instant::now();
        let mut failures = 0_u32;
        loop {
            let before = self.peer();
            let reach = if Instant::now() >= next_probe {
                let reach = self.probe(&*cluster, before.is_up()).await;
                next_probe = Instant::now() + PROBE_INTERVAL;
                reach
            } else if let Some(batch) = self.take() {
                match (self.send(&*cluster, batch).await, before.reach) {
                    (true, Reach::Silent | Reach::Stopped) => Reach::Fit,
                    (false, Reach::Fit | Reach::Unfit) => Reach::Silent,
                    (_, same) => same,
                }
            } else {
                let _ = timeout_at(next_probe, self.has_messages.notified()).await;
                continue;
            };
            self.note(reach);
            failures = if self.peer().is_up() { 0 } else { failures.saturating_add(1) };
            let has_turned_unfit = before.takes_clients() && reach == Reach::Unfit;
            // After the second failure, the other outboxes know whether it is this server that is cut off, or was
            // paused.
            if failures == 2 || has_turned_unfit {
                before.address.into_iter().for_each(&went_down);
            }
            if failures == 1 {
                next_probe = Instant::now();
            }
            if failures > 0 {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn probe(&self, cluster: &dyn Cluster, was_up: bool) -> Reach {
        let has_stopped = async { !was_up && cluster.has_stopped(&self.server).await };
        let (host, port) =
            match join(cluster.ask_front_end(&self.server, FrontEndAsk::Address), has_stopped).await {
                (Some(FrontEndAnswer::Address { host, port }), _) => (host, port),
                (Some(FrontEndAnswer::Absent | FrontEndAnswer::Counts(_) | FrontEndAnswer::Topics(_)), _) => {
                    return Reach::Unfit;
                }
                (None, true) => return Reach::Stopped,
                (None, false) => return Reach::Silent,
            };
        let host = if host.is_empty() { self.server.host().to_string() } else { host };
        lock(&self.state).peer.address = Some(Address { host, port });
        Reach::Fit
    }

    async fn send(&self, cluster: &dyn Cluster, batch: Vec<QueuedMessage>) -> bool {
        let (messages, publishers): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let answer = cluster.ask_front_end(&self.server, FrontEndAsk::Publish(messages)).await;
        if let Some(FrontEndAnswer::Counts(counts)) = &answer {
            for (publisher, count) in publishers.into_iter().zip(counts) {
                // The publisher may have left.
                let _ = publisher.map(|publisher| publisher.send(*count));
            }
        }
        answer.is_some()
    }

    fn take(&self) -> Option<Vec<QueuedMessage>> {
        let mut state = lock(&self.state);
        let mut batch = Vec::new();
        let mut len = 0;
        while len < REQUEST_LEN
            && let Some(waiting) = state.waiting.pop_front()
        {
            len += message_len(&waiting.0);
            batch.push(waiting);
        }
        state.waiting_len -= len;
        Some(batch).filter(|batch| !batch.is_empty())
    }

    /// Records how a request has ended.
    fn note(&self, reach: Reach) {
        let mut state = lock(&self.state);
        state.peer.reach = reach;
        if !state.peer.is_up() {
            (state.waiting, state.waiting_len) = (VecDeque::new(), 0);
        }
    }
}
