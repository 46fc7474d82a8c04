//! Requests from other front ends. The server of this process receives them, and they run on the front end's thread.

use std::sync::{Arc, OnceLock};

use dkvs::HealthState;
use dkvs_metrics::{KeyFigures, Requests, Source};
use dkvs_proto::message::channels::{ChannelAsk, Team};
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk};
use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use tokio::sync::{mpsc, oneshot};

use crate::address::Address;
use crate::commands::forwarding::run_forwarded;
use crate::front_end::FrontEnd;
use crate::peers::{Peers, carrier, number, older};
use crate::pubsub;

/// Limit on queued requests. Each other front end has at most one request with messages in flight.
const WAITING_MAX: usize = 1_024;

type Request = (FrontEndAsk, oneshot::Sender<FrontEndAnswer>);

/// The channel from a server to its front end. All clones serve the same front end.
#[derive(Clone, Debug, Default)]
pub struct Inbox {
    requests: Arc<OnceLock<mpsc::Sender<Request>>>,
    servers: Arc<OnceLock<Vec<Arc<dyn Source>>>>,
}

impl Inbox {
    /// Queues a request. The result is `None` if the front end is overloaded, or has stopped.
    pub fn ask(&self, ask: FrontEndAsk) -> BoxFuture<'static, Option<FrontEndAnswer>> {
        let Some(requests) = self.requests.get() else {
            return Box::pin(async { Some(FrontEndAnswer::Absent) });
        };
        let (caller, answer) = oneshot::channel();
        // A request that does not fit is dropped, which ends the wait.
        let _ = requests.try_send((ask, caller));
        Box::pin(async { answer.await.ok() })
    }

    /// Lets the front end follow the health of the servers in its process, so that it sends clients away when they are
    /// *unfit*, that is, not ready to serve. Only the first call has an effect.
    pub fn watch(&self, servers: Vec<Arc<dyn Source>>) {
        self.servers.get_or_init(|| servers);
    }

    /// The health of the servers in this process. One fit server is enough.
    pub(crate) fn health(&self) -> HealthState {
        let states = self.servers.get().into_iter().flatten().filter_map(|server| server.health());
        states.map(|health| health.state).min_by_key(|state| !state.is_ready()).unwrap_or_default()
    }

    pub(crate) fn are_all_ready(&self) -> bool {
        let mut states = self.servers.get().into_iter().flatten().filter_map(|server| server.health());
        states.all(|health| health.state.is_ready())
    }

    /// The request counters of this process's first server.
    pub(crate) fn server_requests(&self) -> Option<&Requests> {
        self.servers.get()?.first()?.requests()
    }

    /// Adds to the eviction count of this process's first server.
    pub(crate) fn count_evicted(&self, keys: u64) {
        if let Some(server) = self.servers.get().and_then(|servers| servers.first()) {
            server.count_evicted(keys);
        }
    }

    /// The combined figures of this process's servers. Each server has its own budget for caches, so the size of the
    /// caches is that of the fullest server.
    pub(crate) fn key_figures(&self) -> KeyFigures {
        let mut all = KeyFigures::default();
        for figures in self.servers.get().into_iter().flatten().map(|server| server.key_figures()) {
            all.expired_keys += figures.expired_keys;
            all.cache_bytes = all.cache_bytes.max(figures.cache_bytes);
            all.cache_bytes_peak = all.cache_bytes_peak.max(figures.cache_bytes_peak);
        }
        all
    }

    /// Answers requests until the future is dropped. An empty host in `address` means the server's host.
    pub(crate) async fn serve(self, front_end: Arc<FrontEnd>, address: Address) {
        let (sender, mut requests) = mpsc::channel(WAITING_MAX);
        if self.requests.set(sender).is_err() {
            return;
        }
        while let Some((ask, caller)) = requests.recv().await {
            // The server may have stopped.
            match self.answer(&front_end, &address, ask) {
                Either::Left(answer) => drop(caller.send(answer)),
                Either::Right(answer) => drop(tokio::spawn(async { caller.send(answer.await) })),
            }
        }
    }

    fn answer(
        &self,
        front_end: &Arc<FrontEnd>,
        address: &Address,
        ask: FrontEndAsk,
    ) -> Either<FrontEndAnswer, BoxFuture<'static, FrontEndAnswer>> {
        let peers = &front_end.peers;
        let long_steps = &front_end.registers.transactions.long_steps;
        Either::Left(match ask {
            FrontEndAsk::Channels(ask) => return answer_channels(peers, ask),
            FrontEndAsk::Publish(messages) => return answer_channels(peers, older::published(messages)),
            FrontEndAsk::Spread(messages) => {
                return answer_channels(peers, ChannelAsk::Spread(older::posts(messages)));
            }
            FrontEndAsk::Subscribers(topics) => {
                return answer_channels(peers, ChannelAsk::Subscribers(Team::UNLIMITED, topics));
            }
            FrontEndAsk::Topics(pattern) => {
                return answer_channels(peers, ChannelAsk::Topics(Team::UNLIMITED, pattern));
            }
            FrontEndAsk::Forward(batch) => {
                return Either::Right(
                    run_forwarded(front_end.clone(), batch).map(FrontEndAnswer::Forwarded).boxed(),
                );
            }
            FrontEndAsk::Scripts { last_flush, ask } => {
                FrontEndAnswer::Scripts(front_end.scripts.answer(last_flush, ask))
            }
            FrontEndAsk::Activity => FrontEndAnswer::Activity(Box::new(front_end.activity())),
            FrontEndAsk::LongSteps => FrontEndAnswer::LongSteps(long_steps.reports()),
            FrontEndAsk::KillScript(id) => FrontEndAnswer::Killed(long_steps.kill(id)),
            FrontEndAsk::HeldUp(notice) => {
                peers.held_up.learn(&notice);
                FrontEndAnswer::Counts(Vec::new())
            }
            // An unfit front end hides its address, so that the others send no clients to it.
            FrontEndAsk::Address if !self.health().is_ready() => FrontEndAnswer::Absent,
            FrontEndAsk::Address => {
                FrontEndAnswer::Address { host: address.host.clone(), port: address.port }
            }
            FrontEndAsk::Interest(server) => peers
                .tell_interest(&server)
                .map_or(FrontEndAnswer::Counts(Vec::new()), FrontEndAnswer::Topics),
            FrontEndAsk::Subscribed(server) => {
                let filtered_ms_ago = peers.outbox(&server).and_then(|outbox| outbox.stop_filtering());
                FrontEndAnswer::Counts(Vec::from_iter(filtered_ms_ago))
            }
        })
    }
}

fn answer_channels(
    peers: &Arc<Peers>,
    ask: ChannelAsk,
) -> Either<FrontEndAnswer, BoxFuture<'static, FrontEndAnswer>> {
    let subscriptions = &peers.subscriptions;
    Either::Left(match ask {
        ChannelAsk::Deliver(posts) => counts(posts.into_iter().map(|post| subscriptions.deliver(post))),
        ChannelAsk::Spread(posts) => {
            return Either::Right(carrier::spread(peers, posts).map(FrontEndAnswer::Counts).boxed());
        }
        ChannelAsk::Subscribers(team, topics) => {
            counts(topics.iter().map(|topic| subscriptions.subscribers(team, topic)))
        }
        ChannelAsk::Receivers(team, channels) => {
            counts(channels.iter().map(|channel| subscriptions.deliveries(team, channel)))
        }
        ChannelAsk::Topics(team, pattern) => {
            FrontEndAnswer::Topics(pubsub::truncate_topics(subscriptions.topics(team, &pattern)))
        }
        ChannelAsk::Standing(server) => FrontEndAnswer::Standing(peers.standing(&server)),
        ChannelAsk::Farewell(server) => {
            if let Some(outbox) = peers.outbox(&server) {
                outbox.note_farewell();
            }
            FrontEndAnswer::Counts(Vec::new())
        }
    })
}

fn counts(counts: impl Iterator<Item = usize>) -> FrontEndAnswer {
    FrontEndAnswer::Counts(counts.map(number).collect())
}
