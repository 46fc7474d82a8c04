//! The handle to one port: its calls and its event loop.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dkvs_auth::Keys;
use dkvs_metrics::{Budget, Level};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::EndpointConfig;
use crate::counters::Counters;
use crate::dyn_socket::DynSocket;
use crate::event_loop::Shared;
use crate::packer::Capacity;
use crate::rpc::client::in_flight::Peers;
use crate::rpc::lease::ExpiryClock;
use crate::seal::channels::Channels;
use crate::tcp::pool::{IdleStreams, StreamPermits};
use crate::udp::datagrams::Datagrams;
use crate::udp::outbox::Outbox;

/// One port. Clones share it; it closes when the last is dropped, or by [`Endpoint::abort`].
#[derive(Clone)]
pub struct Endpoint {
    pub(crate) shared: Arc<Shared>,
    _open: Arc<Open>,
}

/// Closes the port when the last endpoint is dropped.
struct Open(Arc<Shared>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Endpoint {
    /// A client-only endpoint. Its event loop is a task on the current runtime; if that shuts down, all calls end as
    /// [closed](crate::CallError::Closed). `seed` determines the random id by which servers know this endpoint, and the
    /// jitter, and must be unpredictable.
    ///
    /// Must be called within a Tokio runtime.
    pub fn start(socket: impl Into<DynSocket>, config: EndpointConfig, seed: u64) -> Self {
        Self::for_calls(socket.into(), config, seed)
    }

    /// The address of the port.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.socket.local_addr()
    }

    /// The keys of the port.
    #[must_use]
    pub fn keys(&self) -> &Keys {
        &self.shared.config.keys
    }

    /// How much of a batch, or of its answer, fits one datagram of this endpoint.
    #[must_use]
    pub fn batch_capacity(&self) -> Capacity {
        Capacity::of_datagram(self.shared.config.datagram_len_max)
    }

    /// Events counted since the endpoint started.
    #[must_use]
    pub fn counters(&self) -> &Arc<Counters> {
        &self.shared.counters
    }

    /// The servers that have calls in flight and have been silent for this long. Those calls will show whether the
    /// server is up, so a caller with a choice should use another server meanwhile.
    #[must_use]
    pub fn overdue(&self, silence: Duration) -> Vec<SocketAddr> {
        self.shared.datagrams.lock().peers.overdue(silence)
    }

    /// A handle that tells which servers are silent.
    #[must_use]
    pub fn silences(&self) -> Silences {
        Silences(Arc::downgrade(&self.shared))
    }

    /// The time within which a server usually answers, from the round trips of recent calls. `None` if there were none.
    #[must_use]
    pub fn usual_wait(&self, to: SocketAddr) -> Option<Duration> {
        self.shared.datagrams.lock().peers.timeout_of(to)
    }

    /// The shortest recent round trip to a server, which excludes delays from load or loss. Zero until it is measured.
    #[must_use]
    pub fn distance(&self, to: SocketAddr) -> Duration {
        self.shared.datagrams.lock().peers.distance_of(to)
    }

    /// A lower bound on a server's monotonic clock now, in microseconds. `None` without a channel to that server. Each
    /// process starts that clock at a random value.
    #[must_use]
    pub fn clock_of(&self, server: SocketAddr) -> Option<u64> {
        let now = Instant::now();
        Some(self.shared.datagrams.lock().channels.info(server, now)?.clock.lower_bound_at(now))
    }

    /// The greatest [distance](Self::distance) of any server that was called.
    #[must_use]
    pub fn farthest(&self) -> Duration {
        self.shared.datagrams.lock().peers.farthest
    }

    /// Opens a TCP connection to `to`, and closes it. A pooled connection would not reveal a new firewall rule.
    ///
    /// # Errors
    /// Fails like [`Socket::connect`](crate::Socket::connect).
    pub async fn probe_tcp(&self, to: SocketAddr) -> std::io::Result<()> {
        self.shared.socket.connect(to).await.map(drop)
    }

    /// Snapshots of the endpoint's gauges.
    #[must_use]
    pub fn levels(&self) -> Vec<Level> {
        let Shared { idle_streams, answer_bytes, stream_permits, datagrams, .. } = &*self.shared;
        let Datagrams { channels, peers, outbox, .. } = &*datagrams.lock();
        vec![
            channels.channels_gauge.level("channels"),
            channels.half_open_gauge.level("half_open_channels"),
            outbox.gauge.level("outbox_bytes"),
            peers.calls_gauge.level("calls"),
            peers.peers_gauge.level("peers"),
            idle_streams.gauge.level("idle_streams"),
            stream_permits.total.level("outgoing_streams"),
            answer_bytes.level("answer_bytes"),
        ]
    }

    /// Stops at once: nothing more is sent or received, and calls end.
    pub fn abort(&self) {
        self.shared.abort();
    }

    fn for_calls(socket: DynSocket, config: EndpointConfig, seed: u64) -> Self {
        let endpoint = Self::new(socket, config, seed, None);
        let shared = endpoint.shared.clone();
        tokio::spawn(async move {
            // A client-only port serves no requests.
            shared.run_event_loop(|_, _| Counters::count(&shared.counters.junk), |_, _| false).await;
        });
        endpoint
    }

    /// An endpoint whose event loop the caller has to run. A [server](crate::rpc::server) passes the `clock` for its
    /// leases.
    pub(crate) fn new(
        socket: DynSocket,
        config: EndpointConfig,
        seed: u64,
        clock: Option<ExpiryClock>,
    ) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let session = random.next_u64();
        let channels = |random| Channels::new(config.keys.clone(), session, clock, random, Instant::now());
        let channels = if config.is_simulated {
            channels(StdRng::seed_from_u64(random.next_u64())).simulated()
        } else {
            // A seed of 64 bits is too short for keys.
            channels(rand::make_rng())
        };
        let datagrams = Datagrams {
            channels,
            peers: Peers::new(random.next_u64() >> 2, &config, random.next_u64()),
            outbox: Outbox::new(config.datagram_len_max),
            has_queued: false,
            idle: None,
            is_timed: false,
        };
        let shared = Arc::new(Shared {
            datagrams: Mutex::new(datagrams),
            counters: Arc::default(),
            stream_permits: StreamPermits::new(&config),
            idle_streams: IdleStreams::default(),
            answer_bytes: Budget::new(config.stream_bytes_max.max(1)),
            closed: CancellationToken::new(),
            local: std::sync::OnceLock::new(),
            runtime: Handle::current(),
            socket: socket.0,
            config,
        });
        Self { _open: Arc::new(Open(shared.clone())), shared }
    }
}

/// Tells any thread which servers an endpoint does not hear. It does not keep the port open.
#[derive(Clone, Debug)]
pub struct Silences(Weak<Shared>);

impl Silences {
    /// The servers that have answered once, but have now owed an answer for this long beyond their round trip.
    #[must_use]
    pub fn of_at_least(&self, silence: Duration) -> Vec<SocketAddr> {
        let Some(shared) = self.0.upgrade() else { return Vec::new() };
        shared.datagrams.lock().peers.silent(silence, Instant::now())
    }
}
