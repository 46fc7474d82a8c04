//! The queue of pub/sub messages for one other server, and the *probe*, a request that checks whether its front end is
//! up. The outbox also exchanges [topics](super::interest) with that front end, so that neither sends messages that
//! nobody there wants.
//!
//! One request is in flight at a time, so messages keep their order, and those that wait share the next request. No
//! message is sent twice. Messages are also sent to a server that seems down, since it may just have returned, but no
//! publisher waits for it. Once it answers again, it gets a [`Gap`] for the messages that it may have missed.
//! The other direction is watched by [`doubt`].

mod doubt;
mod topics;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dkvs::{Client, ServerName};
use dkvs_metrics::memory::{self, Share};
use dkvs_net::pacer::Pacer;
use dkvs_proto::message::channels::{ChannelAsk, Gap, Post};
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk};
use futures::future::{join, join4};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use self::doubt::Trust;
use super::interest::{Interest, Told};
use super::{Peers, older};
use crate::address::Address;
use crate::pubsub::{Losses, gap_of, post_len};

/// Pause after a failed request, because one to a closed port fails at once.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// No further message joins a request of this many bytes.
const REQUEST_LEN: usize = 128 << 10;

/// The channels of lost messages may take this part of the share for messages.
const LOSSES_DIVISOR: usize = 4;

pub(crate) struct Outbox {
    pub(super) server: ServerName,
    state: Mutex<OutboxState>,
    /// Signals that a message is queued, or a probe is due.
    has_work: Notify,
    wants_probe: Notify,
    pacer: Arc<Pacer>,
    pub(super) is_neighbor: AtomicBool,
    pub(super) interest: Mutex<Interest>,
    pub(super) told: Mutex<Told>,
    /// The clients whose subscriptions were confirmed before the server knew of them, each with that time.
    unannounced: Mutex<BTreeMap<u64, Instant>>,
    /// Signals that there may be a new topic to announce.
    has_news: Notify,
    /// Signals that an attempt to announce new topics has ended.
    has_told: Notify,
    /// Signals that a message has reached no subscriber in the server's datacenter.
    may_lack_interest: Notify,
}

/// The route of a message: who receives it beyond the server to which it is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Direct,
    /// The server forwards the message to its [whole datacenter](super::carrier).
    Carrier,
}

/// What is known about another server.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) reach: Reach,
    /// Where clients reach its front end, if it has ever had one.
    pub(crate) address: Option<Address>,
    /// Whether it is in another datacenter.
    pub(crate) is_far: bool,
}

/// How the last request to a server has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The server has answered, or no request has ended yet.
    Fit,
    /// The server has answered, but has no front end that accepts clients.
    Unfit,
    /// The server has not answered, and may be running.
    Silent,
    /// The server's port is closed.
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
    trust: Trust,
    waiting: VecDeque<(Way, QueuedPost)>,
    waiting_len: usize,
    sending: Option<Way>,
    losses: Losses,
    /// Whether the request in flight has gaps from `losses`.
    is_sending_gaps: bool,
    is_probe_due: bool,
    probe_requested: Option<Instant>,
}

struct QueuedPost {
    post: Post,
    queued: Instant,
    /// The publisher that waits for the number of receivers.
    publisher: Option<oneshot::Sender<u32>>,
}

impl OutboxState {
    /// Records the loss of a post that was queued at this time.
    fn note_loss(&mut self, gap: &Gap, queued: Instant) {
        self.losses.add(gap, queued.checked_sub(Duration::from_millis(gap.age_ms)).unwrap_or(queued));
    }

    fn has_gaps(&self) -> bool {
        !self.losses.is_empty() || self.is_sending_gaps
    }
}

impl Outbox {
    pub(super) fn new(server: ServerName, pacer: Arc<Pacer>) -> Self {
        let state = OutboxState {
            peer: Peer { reach: Reach::Fit, address: None, is_far: false },
            sending: None,
            trust: Trust::Absent { until: Instant::now() },
            losses: Losses::new(memory::share(Share::Messages) / LOSSES_DIVISOR),
            is_sending_gaps: false,
            waiting: VecDeque::new(),
            waiting_len: 0,
            is_probe_due: false,
            probe_requested: None,
        };
        Self {
            server,
            state: Mutex::new(state),
            has_work: Notify::new(),
            wants_probe: Notify::new(),
            pacer,
            is_neighbor: AtomicBool::new(false),
            interest: Mutex::default(),
            told: Mutex::new(Told::unknown(Instant::now())),
            unannounced: Mutex::default(),
            has_news: Notify::new(),
            has_told: Notify::new(),
            may_lack_interest: Notify::new(),
        }
    }

    pub(super) fn is_neighbor(&self) -> bool {
        self.is_neighbor.load(Ordering::Relaxed)
    }

    pub(super) fn set_far(&self, is_far: bool) {
        self.state.lock().peer.is_far = is_far;
    }

    /// The route of the last message that is queued or in flight, unless the server is down.
    pub(super) fn way_in_use(&self) -> Option<Way> {
        let state = self.state.lock();
        if !state.peer.is_up() {
            return None;
        }
        state.waiting.back().map(|(way, _)| *way).or(state.sending)
    }

    pub(super) fn doubt_interest(&self) {
        self.may_lack_interest.notify_one();
    }

    pub(super) fn request_probe(&self) {
        self.state.lock().is_probe_due = true;
        self.has_work.notify_one();
    }

    /// Requests a probe. It is paced together with the probes of other servers, unless this server is a *neighbor*: one
    /// of the few that are checked most often.
    pub(super) fn queue_probe(&self) {
        self.state.lock().probe_requested = Some(Instant::now());
        self.wants_probe.notify_one();
    }

    pub(super) fn probe_requested(&self) -> Option<Instant> {
        self.state.lock().probe_requested
    }

    /// Ends all waits for the server, because it has left the ring.
    pub(super) fn close(&self) {
        self.note(Reach::Stopped);
    }

    pub(super) fn peer(&self) -> Peer {
        self.state.lock().peer.clone()
    }

    /// Whether the server has yet to learn of lost messages.
    pub(super) fn has_gaps(&self) -> bool {
        self.state.lock().has_gaps()
    }

    /// Whether the server has got each message, or a gap for it.
    pub(super) fn is_settled(&self) -> bool {
        let state = self.state.lock();
        state.waiting.is_empty() && state.sending.is_none() && !state.has_gaps()
    }

    pub(super) fn is_full(&self) -> bool {
        self.state.lock().waiting_len >= memory::share(Share::Messages)
    }

    /// Whether publishers should wait, because the outbox is half full. The other half is for the messages of other
    /// threads and datacenters.
    pub(super) fn is_backed_up(&self) -> bool {
        let state = self.state.lock();
        state.waiting_len >= memory::share(Share::Messages) / 2 && state.peer.is_up()
    }

    /// Queues a message unless the outbox is full. Returns its number of receivers if that is worth waiting for.
    pub(super) fn push(&self, post: Post, way: Way) -> Option<oneshot::Receiver<u32>> {
        let mut state = self.state.lock();
        let queued = Instant::now();
        if state.waiting_len >= memory::share(Share::Messages) {
            state.note_loss(&gap_of(&post), queued);
            return None;
        }
        // No publisher waits for a server that is down.
        let channel = if state.peer.is_up() { Some(oneshot::channel()) } else { None };
        let (publisher, count) = channel.unzip();
        state.waiting_len += post_len(&post);
        state.waiting.push_back((way, QueuedPost { post, queued, publisher }));
        self.has_work.notify_one();
        count
    }

    /// Makes all calls to the server, for as long as the front end lives.
    pub(super) async fn run(self: Arc<Self>, cluster: Client, peers: Weak<Peers>) {
        let cluster = &cluster;
        let peers = &peers;
        let follow_doubts = async {
            loop {
                self.may_lack_interest.notified().await;
                self.ask_interest(cluster, peers).await;
            }
        };
        join4(
            self.send_and_probe(cluster, peers),
            self.tell_news(cluster, peers),
            self.pace_probes(),
            follow_doubts,
        )
        .await;
    }

    async fn pace_probes(&self) {
        loop {
            self.wants_probe.notified().await;
            if !self.is_neighbor() {
                self.pacer.wait().await;
            }
            self.request_probe();
        }
    }

    async fn send_and_probe(&self, cluster: &Client, peers: &Weak<Peers>) -> Option<()> {
        let mut failures = 0_u32;
        loop {
            let before = self.peer();
            let is_probe_due = std::mem::take(&mut self.state.lock().is_probe_due);
            let reach = if is_probe_due {
                let began = Instant::now();
                let reach = self.probe(cluster, before.is_up()).await;
                self.follow_probe(cluster, peers, reach, began).await;
                // Slow probes must leave time for messages.
                let mut state = self.state.lock();
                state.is_probe_due &= state.waiting.is_empty();
                reach
            } else if let Some((way, batch)) = self.take() {
                match (self.send(cluster, peers, way, batch).await, before.reach) {
                    (true, Reach::Silent | Reach::Stopped) => Reach::Fit,
                    (false, Reach::Fit | Reach::Unfit) => Reach::Silent,
                    (_, same) => same,
                }
            } else {
                self.has_work.notified().await;
                continue;
            };
            self.note(reach);
            failures = if self.peer().is_up() { 0 } else { failures.saturating_add(1) };
            let has_turned_unfit = before.takes_clients() && reach == Reach::Unfit;
            // A failover is announced only at the second failure. By then the other outboxes have shown whether it is
            // this server that is cut off, or was paused.
            if failures == 2 || has_turned_unfit {
                let peers = peers.upgrade()?;
                if let Some(address) = &before.address {
                    peers.note_down(address);
                }
            }
            if before.is_up() != (failures == 0) {
                peers.upgrade()?.probe_after_change(failures == 0);
                self.has_news.notify_one();
            }
            if failures == 1 {
                self.queue_probe();
            }
            if failures > 0 {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn probe(&self, cluster: &Client, was_up: bool) -> Reach {
        let has_stopped = async { !was_up && cluster.driver().has_stopped(&self.server).await };
        let ask = async {
            let began = Instant::now();
            let answer = cluster.driver().ask_front_end(&self.server, FrontEndAsk::Address).await;
            // The time of a far server's answer shows its distance, not its load.
            if answer.is_some() && !self.peer().is_far {
                self.pacer.sample(began.elapsed());
            }
            answer
        };
        let (host, port) = match join(ask, has_stopped).await {
            (Some(FrontEndAnswer::Address { host, port }), _) => (host, port),
            (Some(_), _) => return Reach::Unfit,
            (None, true) => return Reach::Stopped,
            (None, false) => return Reach::Silent,
        };
        let host = if host.is_empty() { self.server.host().to_string() } else { host };
        self.state.lock().peer.address = Some(Address { host, port });
        Reach::Fit
    }

    async fn send(&self, cluster: &Client, peers: &Weak<Peers>, way: Way, batch: Vec<QueuedPost>) -> bool {
        let at_risk = Vec::from_iter(batch.iter().map(|it| (gap_of(&it.post), it.queued)));
        let (posts, publishers): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|it| (it.post, it.publisher)).unzip();
        let ask = if way == Way::Direct { ChannelAsk::Deliver(posts) } else { ChannelAsk::Spread(posts) };
        let ask = older::in_protocol(cluster.ring().features(), ask);
        let answer = cluster.driver().ask_front_end(&self.server, ask).await;
        self.end_sending(if answer.is_none() { &at_risk } else { &[] });
        if let Some(FrontEndAnswer::Counts(counts)) = &answer {
            for (publisher, count) in publishers.into_iter().zip(counts) {
                // The publisher may have left.
                let _ = publisher.map(|publisher| publisher.send(*count));
            }
        }
        // If a message has reached nobody, the topics there are requested, so that later ones can be filtered.
        let was_wanted = matches!(&answer, Some(FrontEndAnswer::Counts(counts)) if !counts.contains(&0));
        match way {
            _ if answer.is_none() || was_wanted => {}
            Way::Direct => self.ask_interest(cluster, peers).await,
            Way::Carrier => peers.upgrade().iter().for_each(|peers| peers.doubt_interest(&self.server)),
        }
        answer.is_some()
    }

    fn end_sending(&self, lost: &[(Gap, Instant)]) {
        let mut state = self.state.lock();
        state.sending = None;
        state.is_sending_gaps = false;
        for (gap, queued) in lost {
            state.note_loss(gap, *queued);
        }
    }

    fn take(&self) -> Option<(Way, Vec<QueuedPost>)> {
        let mut state = self.state.lock();
        // Gaps go ahead of the waiting messages. A server that seems down is not called only for their sake.
        if !state.losses.is_empty() && (state.peer.is_up() || !state.waiting.is_empty()) {
            let way = if state.peer.is_far { Way::Carrier } else { Way::Direct };
            let queued = |gap| QueuedPost { post: Post::Gap(gap), queued: Instant::now(), publisher: None };
            state.is_sending_gaps = true;
            return Some((way, state.losses.take_gaps(REQUEST_LEN).into_iter().map(queued).collect()));
        }
        let (way, _) = *state.waiting.front()?;
        let mut batch = Vec::new();
        let mut len = 0;
        while len < REQUEST_LEN
            && state.waiting.front().is_some_and(|(next, _)| *next == way)
            && let Some((_, waiting)) = state.waiting.pop_front()
        {
            len += post_len(&waiting.post);
            batch.push(waiting);
        }
        state.waiting_len -= len;
        state.sending = Some(way);
        Some((way, batch))
    }

    /// Records how a request has ended.
    fn note(&self, reach: Reach) {
        let mut state = self.state.lock();
        state.peer.reach = reach;
        if !state.peer.is_up() {
            for (_, waiting) in std::mem::take(&mut state.waiting) {
                state.note_loss(&gap_of(&waiting.post), waiting.queued);
            }
            state.waiting_len = 0;
            // The server's announcements of new topics may have been lost.
            self.interest.lock().forget();
            self.has_told.notify_waiters();
        }
    }
}
