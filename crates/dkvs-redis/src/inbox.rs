//! What a front end has of the servers in its process: the requests that they receive from other front ends, their
//! health and their counters.

use std::sync::{Arc, OnceLock};

use dkvs::HealthState;
use dkvs_metrics::{KeyFigures, Requests, Source};
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk};
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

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

    /// Begins to take requests. `None` if a front end does so already.
    pub(crate) fn open(&self) -> Option<mpsc::Receiver<Request>> {
        let (sender, requests) = mpsc::channel(WAITING_MAX);
        self.requests.set(sender).ok().map(|()| requests)
    }
}
