//! The Redis front end of DKVS: lets Redis clients read and write the keys of a cluster.
//!
//! ```text
//!   client ──> connection ──> commands ─┬─> coalesce ──> store ──> quorum keys   database 0
//!                 │                     ├─> registers ───────────> registers     databases 1 to 15
//!                 │                     │       └─ scripts ─ lua                 on workers
//!                 │                     └─> pubsub ──> peers ────> other front ends
//!                 │  protocol: bytes <─> requests and replies
//!                 └─ session: the state of the connection
//! ```
//! Commands behave as in Redis 7.2, as far as a leaderless store allows. Concurrent writes of a quorum key leave
//! *siblings*, of which Redis clients see the latest. Commands that need an atomic read-modify-write, such as `INCR`,
//! run only on registers, which database 0 can be set to have too. `docs/redis.md` lists all commands and all
//! differences.
//!
//! The front end is an ordinary client of the cluster. It holds no data and knows nothing of storage, so it can stop at
//! any time. In a cluster with a key, each client must authenticate, and may run only the commands of its role.

mod address;
mod backpressure;
mod buffers;
mod clients;
mod coalesce;
mod commands;
mod connection;
mod databases;
mod drain;
mod failure;
mod footprint;
mod front_end;
mod machine;
mod metrics;
mod peers;
mod plan;
mod pubsub;
mod queue;
mod refusals;
mod registers;
mod reply_memory;
mod scripts;
mod session;
mod spec;
mod store;
#[doc(hidden)]
pub mod testing;
mod time;
mod transport;
mod workers;

use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub use address::Address;
use dkvs::{Client, Socket};
use dkvs_commands::glob;
use dkvs_proto::message::refused::RefusalReason;
pub use front_end::Config;
use futures::stream::{self, BoxStream, StreamExt};
pub use metrics::Metrics;
pub use peers::inbox::Inbox;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::front_end::FrontEnd;
use crate::session::Session;
use crate::transport::Transport;

#[doc(hidden)]
#[deprecated(note = "use the crate dkvs-resp")]
pub mod protocol {
    pub use dkvs_resp::{BULK_LEN_MAX, Decoder, ProtocolError, REQUEST_LEN_MAX, Reply, Version};
}

/// Period of [`FrontEnd::tick`]. The command rate in `INFO` assumes one second.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// Backoff after `accept` fails, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Detects dead peers, and keeps idle connections alive in NATs and load balancers.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(20));

/// Grace period for commands in flight at shutdown.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// Serves Redis clients on `listener` until `stop` is cancelled. Then it answers the requests that have arrived.
///
/// Run it on a current-thread runtime: the order of a pipeline's reads relies on tasks never running in parallel.
pub async fn serve<S: Socket>(
    listener: TcpListener,
    client: Client<S>,
    config: Config,
    stop: CancellationToken,
) {
    let bound = listener.local_addr().ok();
    let accepted = stream::poll_fn(move |cx| {
        listener.poll_accept(cx).map(|accepted| Some(accepted.and_then(Accepted::of_tcp)))
    });
    serve_all(accepted.boxed(), bound, FrontEnd::new(client, config), stop).await;
}

/// A new connection.
struct Accepted {
    stream: Transport,
    address: SocketAddr,
    local: SocketAddr,
}

impl Accepted {
    fn of_tcp((stream, address): (TcpStream, SocketAddr)) -> io::Result<Self> {
        let tune = || {
            stream.set_nodelay(true)?;
            SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
            stream.local_addr()
        };
        let local = tune().map_err(|error| {
            tracing::debug!(client = %address, %error, "a Redis client has left at once");
            ErrorKind::ConnectionAborted
        })?;
        Ok(Self { stream: Transport::Tcp(stream), address, local })
    }
}

async fn serve_all(
    mut accepted: BoxStream<'static, io::Result<Accepted>>,
    bound: Option<SocketAddr>,
    front_end: FrontEnd,
    stop: CancellationToken,
) {
    for command in commands::refused_by_quorum_keys() {
        front_end.config.metrics.count_refusals(RefusalReason::QuorumKeys, &command, 0);
    }
    let front_end = Arc::new(front_end);
    // Its task ends when the set is dropped.
    let mut background = JoinSet::new();
    let following = front_end.clone();
    background.spawn(async move { following.databases.follow(|| drop(following.peers.follow_ring())).await });
    if let Some(bound) = bound {
        let address = front_end.config.announce.clone().unwrap_or_else(|| Address::of(bound));
        background.spawn(front_end.config.inbox.clone().serve(front_end.subscriptions.clone(), address));
    }
    let mut connections = JoinSet::new();
    let mut tick = interval(TICK_INTERVAL);
    let mut look = interval(drain::LOOK_INTERVAL);
    // Ends the connections that are open now.
    let mut closing = stop.child_token();
    let mut key_changes = front_end.config.credentials.changes();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = key_changes.next() => front_end.clients.close_refused(&front_end.config.credentials),
            _ = tick.tick() => front_end.tick(),
            _ = look.tick() => if front_end.follow_drain() {
                std::mem::replace(&mut closing, stop.child_token()).cancel();
            },
            Some(_) = connections.join_next() => {}
            Some(accepted) = accepted.next() => match accepted {
                Ok(Accepted { stream, address, local }) => match open(&front_end, address, local) {
                    Some(session) => {
                        connections.spawn(connection::serve(stream, session, closing.clone()));
                    }
                    None => refuse(stream),
                },
                // Load balancers reset their health-check connections. That needs no backoff.
                Err(error) if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a Redis client");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
    let ended = async { while connections.join_next().await.is_some() {} };
    // Connections that are left are closed when the set is dropped.
    let _ = timeout(STOP_GRACE, ended).await;
}

/// Registers a connection. `None` if the connection limit is reached.
fn open(front_end: &Arc<FrontEnd>, address: SocketAddr, local: SocketAddr) -> Option<Session> {
    let announced = front_end.config.announce.clone().unwrap_or_else(|| Address::of(local));
    let client = front_end.clients.add(address, local, announced, front_end.config.connections_max)?;
    Some(Session::new(client, front_end.clone()))
}

/// Sends the error and closes synchronously, because a refused connection counts against no limit.
fn refuse(stream: Transport) {
    let Transport::Tcp(stream) = stream else { return };
    let _ = stream.into_std().and_then(|mut stream| stream.write(b"-ERR max number of clients reached\r\n"));
}
