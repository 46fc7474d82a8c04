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
mod failure;
mod footprint;
mod front_end;
mod lua;
mod metrics;
mod peers;
mod plan;
pub mod protocol;
mod pubsub;
mod queue;
mod registers;
mod reply_memory;
mod scripts;
mod session;
mod spec;
mod store;
mod time;
mod workers;

use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub use address::Address;
use dkvs::{Client, Socket};
use dkvs_commands::glob;
pub use front_end::Config;
pub use metrics::Metrics;
pub use peers::inbox::Inbox;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::front_end::FrontEnd;
use crate::session::Session;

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
    for command in commands::refused_by_quorum_keys() {
        config.metrics.count_refusals(&command, 0);
    }
    let front_end = Arc::new(FrontEnd::new(client, config));
    // Its task ends when the set is dropped.
    let mut background = JoinSet::new();
    let following = front_end.clone();
    background.spawn(async move { following.databases.follow(|| drop(following.peers.follow_ring())).await });
    if let Ok(bound) = listener.local_addr() {
        let address = front_end.config.announce.clone().unwrap_or_else(|| Address::of(bound));
        background.spawn(front_end.config.inbox.clone().serve(front_end.subscriptions.clone(), address));
    }
    let mut connections = JoinSet::new();
    let mut tick = interval(TICK_INTERVAL);
    let mut key_changes = front_end.config.credentials.changes();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, address)) => match open(&front_end, &stream, address) {
                    Ok(Some(session)) => {
                        connections.spawn(connection::serve(stream, session, stop.clone()));
                    }
                    Ok(None) => refuse(stream),
                    Err(error) => tracing::debug!(client = %address, %error, "a Redis client has left at once"),
                },
                // Load balancers reset their health-check connections. That needs no backoff.
                Err(error) if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a Redis client");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(_) = connections.join_next() => {}
            _ = tick.tick() => front_end.tick(),
            () = key_changes.next() => front_end.clients.close_refused(&front_end.config.credentials),
            () = stop.cancelled() => break,
        }
    }
    let ended = async { while connections.join_next().await.is_some() {} };
    // Connections that are left are closed when the set is dropped.
    let _ = timeout(STOP_GRACE, ended).await;
}

/// Registers a connection. `None` if the connection limit is reached.
fn open(front_end: &Arc<FrontEnd>, stream: &TcpStream, address: SocketAddr) -> io::Result<Option<Session>> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)?;
    let local = stream.local_addr()?;
    let announced = front_end.config.announce.clone().unwrap_or_else(|| Address::of(local));
    let client = front_end.clients.add(address, local, announced, front_end.config.connections_max);
    Ok(client.map(|client| Session::new(client, front_end.clone())))
}

/// Sends the error and closes synchronously, because a refused connection counts against no limit.
fn refuse(stream: TcpStream) {
    let _ = stream.into_std().and_then(|mut stream| stream.write(b"-ERR max number of clients reached\r\n"));
}
