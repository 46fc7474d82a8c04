//! Accepts connections, and runs the timers that all of them share.

use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dkvs::Client;
use dkvs_net::threads::{Thread, Threads};
use dkvs_proto::message::refused::RefusalReason;
use dkvs_transaction::Transactions;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::address::Address;
use crate::command_stats::CommandStats;
use crate::commands::table;
use crate::config::Config;
use crate::connection;
use crate::connection::transport::Transport;
use crate::front_end::FrontEnd;
use crate::peer_requests;
use crate::peers::drain;
use crate::peers::probes::PROBE_INTERVAL;
use crate::requests::refresh;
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
pub async fn serve(listener: TcpListener, client: Client, config: Config, stop: CancellationToken) {
    serve_on(listener, client, Vec::new(), config, stop).await;
}

/// Like [`serve`], but shares the connections with other `threads`. Each has a current-thread runtime, which must run
/// until this returns, and a client that was made on it.
pub async fn serve_on(
    listener: TcpListener,
    client: Client,
    threads: Vec<(Handle, Client)>,
    config: Config,
    stop: CancellationToken,
) {
    serve_tcp(listener, client, threads, config, stop).await;
}

fn serve_tcp(
    listener: TcpListener,
    client: Client,
    threads: Vec<(Handle, Client)>,
    config: Config,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let bound = listener.local_addr().ok();
    let accepted = stream::poll_fn(move |cx| {
        listener.poll_accept(cx).map(|accepted| Some(accepted.and_then(Accepted::of_tcp)))
    });
    // With several threads, each client must expect that the others send their puts to the server of this process.
    threads
        .iter()
        .flat_map(|(_, other)| [other, &client])
        .for_each(|client| client.driver().expect_local_puts());
    let front_end = FrontEnd::new(client, config, CommandStats::new(table::names()));
    let others = threads
        .into_iter()
        .map(|(runtime, client)| (runtime, front_end.with_client(client).into()))
        .collect();
    serve_all(accepted.boxed(), bound, front_end, others, stop)
}

/// Ends the tasks of the bundles, however the front end ends.
struct StopOnDrop(Arc<Transactions>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// A new connection.
pub(crate) struct Accepted {
    pub(crate) stream: Transport,
    pub(crate) address: SocketAddr,
    pub(crate) local: SocketAddr,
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
        Ok(Self { stream: Transport::Left(stream), address, local })
    }
}

/// Serves the `accepted` connections. The future is boxed, so that the front end is compiled here, and not in each
/// crate that awaits it.
pub(crate) fn serve_all(
    accepted: BoxStream<'static, io::Result<Accepted>>,
    bound: Option<SocketAddr>,
    front_end: FrontEnd,
    others: Vec<(Handle, Arc<FrontEnd>)>,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(run(accepted, bound, front_end, others, stop))
}

async fn run(
    mut accepted: BoxStream<'static, io::Result<Accepted>>,
    bound: Option<SocketAddr>,
    front_end: FrontEnd,
    others: Vec<(Handle, Arc<FrontEnd>)>,
    stop: CancellationToken,
) {
    // Adding 0 creates each series, so that a monitor sees the first refusal as an increase.
    for command in table::refused_by_quorum_keys() {
        front_end.config.metrics.count_refusals(RefusalReason::QuorumKeys, &command, 0);
    }
    let front_end = Arc::new(front_end);
    // The background tasks end when this set is dropped.
    let mut background = JoinSet::new();
    let _stops_bundles = StopOnDrop(front_end.registers.transactions.clone());
    let following = front_end.clone();
    background.spawn(async move {
        following
            .databases
            .follow(|| following.config.inbox.are_all_ready(), || drop(following.peers.follow_ring()))
            .await;
    });
    let mut purges = JoinSet::new();
    purges.spawn(front_end.registers.transactions.clone().purge_in_background());
    purges.spawn(front_end.registers.transactions.clone().evict_in_background());
    background.spawn(front_end.tracking.clone().run());
    background.spawn(front_end.peers.clone().announce_held_up());
    background.spawn(front_end.peers.clone().doubt_after_pauses());
    background.spawn(front_end.scripts.clone().catch_up());
    let threads = Threads::new(front_end.clone(), others);
    let mut probes = interval(PROBE_INTERVAL);
    probes.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut probe_count = 0;
    if let Some(bound) = bound {
        let address = front_end.config.announce.clone().unwrap_or_else(|| Address::of(bound));
        front_end.address.get_or_init(|| address.clone());
        background.spawn(peer_requests::serve(front_end.clone(), address));
    }
    let mut connections = JoinSet::new();
    let mut tick = interval(TICK_INTERVAL);
    let mut drain_check = interval(drain::CHECK_INTERVAL);
    // Cancelling this token closes the connections that are open now, but no later ones.
    let mut closing = stop.child_token();
    let mut key_changes = front_end.config.credentials.changes();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = key_changes.next() => front_end.clients.close_refused(&front_end.config.credentials),
            _ = tick.tick() => {
                front_end.tick();
                share_view(&front_end, &threads);
            }
            _ = probes.tick() => {
                probe_count += 1;
                front_end.peers.probe(probe_count);
                // Cluster clients compare the lists of nodes, so even the first list must be complete.
                if front_end.config.is_cluster {
                    front_end.peers.discover();
                }
            }
            _ = drain_check.tick() => if front_end.follow_drain() {
                std::mem::replace(&mut closing, stop.child_token()).cancel();
            },
            Some(_) = connections.join_next() => {}
            Some(accepted) = accepted.next() => match accepted {
                Ok(accepted) => start(accepted, threads.pick(), &mut connections, closing.clone()),
                // Load balancers reset their health-check connections. That needs no backoff.
                Err(error) if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a Redis client");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
    // Closing the listener refuses reconnecting clients at once, so they try another server.
    drop(accepted);
    let mut ended = pin!(async { while connections.join_next().await.is_some() {} });
    // After half of the grace period, long scripts and transactions are ended, so that their clients get an error.
    if timeout(STOP_GRACE / 2, &mut ended).await.is_err() {
        front_end.registers.transactions.long_steps.stop();
        // Connections that are left are closed when the set is dropped.
        let _ = timeout(STOP_GRACE / 2, ended).await;
    }
    // A purge would make this front end the writer again.
    purges.abort_all();
    front_end.registers.transactions.hand_over().await;
    front_end.peers.say_farewell().await;
}

/// Refreshes the membership view of the threads whose view is older than that of the `first` thread. Idle threads need
/// this, while busy ones learn a new view from their requests.
fn share_view(first: &FrontEnd, threads: &Threads<Arc<FrontEnd>>) {
    let epoch = first.cluster.ring().epoch();
    for thread in threads.iter().filter(|thread| thread.state.cluster.ring().epoch() < epoch) {
        let cluster = thread.state.cluster.clone();
        thread.runtime.spawn(async move { refresh(&cluster, false).await });
    }
}

fn start(
    Accepted { stream, address, local }: Accepted,
    thread: Arc<Thread<Arc<FrontEnd>>>,
    connections: &mut JoinSet<()>,
    closing: CancellationToken,
) {
    let stream = match stream {
        Transport::Left(stream) => match thread.adopt(stream) {
            Ok(stream) => Transport::Left(stream),
            Err(error) => return tracing::warn!(%error, "cannot accept a Redis client"),
        },
        simulated @ Transport::Right(_) => simulated,
    };
    let Some(session) = open(&thread.state, address, local) else { return refuse(stream) };
    let runtime = thread.runtime.clone();
    connections.spawn_on(connection::serve(stream, session, closing).map(|()| drop(thread)), &runtime);
}

/// Registers a connection. `None` if the connection limit is reached.
fn open(front_end: &Arc<FrontEnd>, address: SocketAddr, local: SocketAddr) -> Option<Session> {
    let announced = front_end.config.announce.clone().unwrap_or_else(|| Address::of(local));
    let client = front_end.clients.add(address, local, announced, front_end.config.connections_max)?;
    Some(Session::new(client, front_end.clone()))
}

/// Sends the error and closes the socket at once. A task for that would count against no limit, so a flood of refused
/// connections could pile up.
fn refuse(stream: Transport) {
    let Transport::Left(stream) = stream else { return };
    let _ = stream.into_std().and_then(|mut stream| stream.write(b"-ERR max number of clients reached\r\n"));
}
