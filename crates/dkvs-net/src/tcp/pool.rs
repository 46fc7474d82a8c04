//! The pool of outbound TCP connections: limits on those in use, and the idle ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use dkvs_metrics::{Budget, Gauge};
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::config::EndpointConfig;
use crate::rpc::client::in_flight::PEERS_MAX;

/// The most idle connections to all servers together. At the limit, a connection is closed after its call.
const IDLE_MAX: usize = 8 * PEERS_MAX;

/// What a connection is used for. Each purpose has its own limit, so calls of different purposes do not wait for each
/// other's connections.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// A client's long request, usually a put.
    LongRequest,
    /// The long answer to a client's request, usually a get.
    LongAnswer,
    /// A request between servers, or of an operator. Clients' requests wait for these.
    Other,
}

impl Purpose {
    /// The most connections in use to one server. A server has slots for dozens of callers at this limit.
    fn streams_max(self, config: &EndpointConfig) -> usize {
        let of_client = (config.streams_max / 128).max(8);
        let wanted = if self == Self::Other { 4 * of_client } else { of_client };
        // Calls to one slow server must leave connections for the others.
        wanted.min(config.outgoing_streams_max / 4).max(1)
    }
}

/// Limits the connections in use. Further calls wait for one, because a new connection costs as much as several calls.
pub(crate) struct StreamPermits {
    by_peer: Mutex<BTreeMap<(SocketAddr, Purpose), Weak<Budget>>>,
    /// The limit over all servers and purposes. A call takes this permit after its per-server one.
    pub(crate) total: Budget,
}

impl StreamPermits {
    pub(crate) fn new(config: &EndpointConfig) -> Self {
        let total = Budget::new(config.outgoing_streams_max.max(1));
        Self { by_peer: Mutex::default(), total }
    }

    /// The budget for one server and purpose. It exists only while calls use it.
    pub(crate) fn of(&self, to: SocketAddr, purpose: Purpose, config: &EndpointConfig) -> Arc<Budget> {
        let mut all = self.by_peer.lock();
        all.get(&(to, purpose)).and_then(Weak::upgrade).unwrap_or_else(|| {
            let permits = Arc::new(Budget::new(purpose.streams_max(config)));
            all.retain(|_, permits| permits.strong_count() > 0);
            all.insert((to, purpose), Arc::downgrade(&permits));
            permits
        })
    }
}

pub(crate) struct IdleStreams<T> {
    kept: Mutex<Kept<T>>,
    pub(crate) gauge: Gauge,
}

struct Kept<T> {
    /// The idle connections to each server. No list is empty.
    by_peer: BTreeMap<SocketAddr, Vec<T>>,
    count: usize,
}

impl<T> Default for IdleStreams<T> {
    fn default() -> Self {
        let kept = Kept { by_peer: BTreeMap::new(), count: 0 };
        Self { kept: Mutex::new(kept), gauge: Gauge::new(IDLE_MAX) }
    }
}

impl<T: AsyncRead + Unpin> IdleStreams<T> {
    /// Takes an idle connection, skipping those known to be closed. Sends nothing to find out.
    pub(crate) fn take(&self, to: SocketAddr) -> Option<T> {
        loop {
            let mut stream = self.take_any(to)?;
            // An idle connection is readable only if it was closed.
            if stream.read_u8().now_or_never().is_none() {
                return Some(stream);
            }
        }
    }

    fn take_any(&self, to: SocketAddr) -> Option<T> {
        let mut kept = self.kept.lock();
        let of_peer = kept.by_peer.get_mut(&to)?;
        let stream = of_peer.pop();
        if of_peer.is_empty() {
            kept.by_peer.remove(&to);
        }
        kept.count -= usize::from(stream.is_some());
        self.gauge.set(kept.count);
        stream
    }

    /// Closes the idle connections to a server. Call this when the link to that server has broken, since they have
    /// probably broken too.
    pub(crate) fn close(&self, to: SocketAddr) {
        while self.take_any(to).is_some() {}
    }

    /// Closes the idle connections to a server for which `is_worn` returns true, because their keys have reached their
    /// limits.
    pub(crate) fn close_worn(&self, to: SocketAddr, is_worn: impl Fn(&T) -> bool) {
        let kept = &mut *self.kept.lock();
        let Some(of_peer) = kept.by_peer.get_mut(&to) else { return };
        kept.count -= of_peer.extract_if(.., |stream| is_worn(stream)).count();
        if of_peer.is_empty() {
            kept.by_peer.remove(&to);
        }
        self.gauge.set(kept.count);
    }

    /// Closes idle connections until at most `count_max` are left, starting with the server that has the most.
    pub(crate) fn trim(&self, count_max: usize) {
        let fullest = || {
            let kept = self.kept.lock();
            if kept.count <= count_max {
                return None;
            }
            kept.by_peer.iter().max_by_key(|(_, streams)| streams.len()).map(|(to, _)| *to)
        };
        while let Some(to) = fullest() {
            self.take_any(to);
        }
    }

    pub(crate) fn keep(&self, to: SocketAddr, stream: T) {
        let mut kept = self.kept.lock();
        if kept.count >= IDLE_MAX {
            return self.gauge.was_full();
        }
        kept.by_peer.entry(to).or_default().push(stream);
        kept.count += 1;
        self.gauge.set(kept.count);
    }
}
