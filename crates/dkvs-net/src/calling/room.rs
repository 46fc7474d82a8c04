//! Limits of calls by stream: connections in use, connections that wait for their next request, and room for answers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};

use dkvs_proto::frame::Kind;
use futures::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::Semaphore;

use super::peers::PEERS_MAX;
use crate::config::EndpointConfig;
use crate::gauges::Gauge;
use crate::lock;

/// Connections to one server that clients' requests use at one time. Further requests wait for one of them: a new
/// connection costs as much as several requests, and the server has only so many places for all its callers.
const CLIENT_STREAMS_MAX: usize = 8;

/// The same for other requests. They must not wait behind clients' requests, because those wait for them.
const OTHER_STREAMS_MAX: usize = 32;

/// Unused connections kept for one server. One more is closed instead.
const IDLE_PER_PEER_MAX: usize = OTHER_STREAMS_MAX;

/// Connections kept for all servers. One more is closed instead.
const IDLE_MAX: usize = 8 * PEERS_MAX;

/// The unit in which room for answers is counted, in bytes.
pub(super) const ROOM_UNIT_LEN: usize = 1_024;

/// Limits the connections in use. The key is a server, and whether the requests are from clients.
#[derive(Default)]
pub(crate) struct StreamPermits(Mutex<BTreeMap<(SocketAddr, bool), Weak<Semaphore>>>);

impl StreamPermits {
    /// The permits for requests of this kind to one server. They exist while calls use them.
    pub(super) fn of(&self, to: SocketAddr, kind: Kind) -> Arc<Semaphore> {
        let (mut all, is_client) = (lock(&self.0), kind == Kind::ClientRequest);
        all.get(&(to, is_client)).and_then(Weak::upgrade).unwrap_or_else(|| {
            let permits =
                Arc::new(Semaphore::new(if is_client { CLIENT_STREAMS_MAX } else { OTHER_STREAMS_MAX }));
            all.retain(|_, permits| permits.strong_count() > 0);
            all.insert((to, is_client), Arc::downgrade(&permits));
            permits
        })
    }
}

/// Connections that wait for their next request.
pub(crate) struct IdleStreams<T> {
    kept: Mutex<Kept<T>>,
    pub(crate) gauge: Gauge,
}

struct Kept<T> {
    /// No server stands here without a connection.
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
    /// A connection that the server has not closed, as far as is known here: nothing is sent to find out.
    pub(super) fn take(&self, to: SocketAddr) -> Option<T> {
        loop {
            let mut stream = self.take_any(to)?;
            // Nothing is to be read on a kept connection but its end.
            if stream.read_u8().now_or_never().is_none() {
                return Some(stream);
            }
        }
    }

    fn take_any(&self, to: SocketAddr) -> Option<T> {
        let mut kept = lock(&self.kept);
        let of_peer = kept.by_peer.get_mut(&to)?;
        let stream = of_peer.pop();
        if of_peer.is_empty() {
            kept.by_peer.remove(&to);
        }
        kept.count -= usize::from(stream.is_some());
        self.gauge.set(kept.count);
        stream
    }

    pub(super) fn keep(&self, to: SocketAddr, stream: T) {
        let mut kept = lock(&self.kept);
        let of_peer = kept.by_peer.get(&to).map_or(0, Vec::len);
        if of_peer >= IDLE_PER_PEER_MAX || kept.count >= IDLE_MAX {
            return self.gauge.was_full();
        }
        kept.by_peer.entry(to).or_default().push(stream);
        kept.count += 1;
        self.gauge.set(kept.count);
    }
}

/// Bytes of answers that callers may be reading from streams at one time.
pub(crate) fn answer_room_len(config: &EndpointConfig) -> usize {
    answer_room_units(config) * ROOM_UNIT_LEN
}

/// The same in units.
pub(crate) fn answer_room_units(config: &EndpointConfig) -> usize {
    (config.stream_bytes_max / ROOM_UNIT_LEN).max(1)
}
