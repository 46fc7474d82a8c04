//! The life cycle of one server: startup and shutdown. `parts` follows the views in between.

use std::cell::{Cell, OnceCell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::membership::view::View;
use dkvs_core::register::clocks::ReadTime;
use dkvs_metrics::Level;
use dkvs_net::{DynSocket, Socket};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::Voting;
use dkvs_replica::membership::{Notes, Views};
use dkvs_replica::{Replica, ReplicaError, WallClock};
use dkvs_storage::{DynStore, Start, StoreError};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::parts::{Background, ServerParts};
use super::startup::{
    check_caches, check_protocol, check_registers, first_dispatcher, first_view, replica_config, ring_of,
    store_initial_keys,
};
use crate::config::ServerConfig;
use crate::dispatch::current::CurrentDispatcher;
use crate::membership::revocations;
use crate::observation::metrics::Metrics;
use crate::shared::cluster_clock::ClusterClock;
use crate::shared::datacenters::lag::Lags;

/// The longest time for which a *lone* server, a cluster of one, waits at startup for a cluster to claim it, whatever
/// the ping interval is.
const SETTLE_MAX: Duration = Duration::from_secs(3);
const SETTLE_POLL: Duration = Duration::from_millis(5);

/// A running server. Dropping it without [`Server::stop`] is equivalent to a crash.
pub struct Server {
    net: dkvs_net::Server<CurrentDispatcher>,
    parts: Rc<ServerParts>,
    tasks: LifelongTasks,
    background: Rc<Background>,
    /// Cancelled once the server has asked its peers for the revoked clients.
    knows_revoked: CancellationToken,
}

/// The tasks that outlive a ring.
struct LifelongTasks {
    group_commit: AbortHandle,
    event_loop: AbortHandle,
    view_follower: AbortHandle,
    health_monitor: AbortHandle,
    revocations: AbortHandle,
}

impl Server {
    /// Starts serving on `socket` from `store`, in the current `LocalSet`. `start` says how the store's last run ended.
    /// The `initial` pairs are stored before the first request, and any put supersedes them.
    ///
    /// The configured ring applies until all its servers have met. From then on the stored view applies.
    ///
    /// # Errors
    /// When the store cannot be read or written, or its view is invalid or needs a newer protocol. After
    /// [`ReplicaError::Refused`], a store that was clean may be closed and marked clean again.
    pub fn start(
        socket: impl Socket,
        store: impl Into<DynStore>,
        start: Start,
        initial: Vec<(Bytes, Bytes)>,
        config: ServerConfig,
    ) -> LocalBoxFuture<'static, Result<Self, ReplicaError>> {
        Box::pin(Self::assemble(socket.into(), store.into(), start, initial, config))
    }

    async fn assemble(
        socket: DynSocket,
        store: DynStore,
        start: Start,
        initial: Vec<(Bytes, Bytes)>,
        config: ServerConfig,
    ) -> Result<Self, ReplicaError> {
        let mut random = StdRng::seed_from_u64(config.seed);
        let cluster_clock = ClusterClock::new(&config);
        let clock = Rc::new(cluster_clock.for_replica(config.clock_skew_ms_max));
        let kept = store.read(Notes::read).await?;
        let name = config.ring.servers()[config.me].name.clone();
        let view = kept.view.clone().unwrap_or_else(|| first_view(&config));
        view.goal().check_datacenters().map_err(Refusal::invalid)?;
        check_protocol(&config, &view)?;
        check_caches(&config, &view)?;
        config.endpoint.keys.revoke(&kept.revoked).map_err(Refusal::invalid)?;

        let replica_config = replica_config(&config, &view, &initial)?;
        let initial_keys = replica_config.given.len() as u64;
        let identity_random = StdRng::seed_from_u64(random.next_u64());
        let replica = Replica::open(store, start, replica_config, clock.clone(), identity_random).await?;
        let group_commit = spawn_local(replica.clone().commit_changes().boxed_local()).abort_handle();
        let prepared = match check_registers(&replica, &view) {
            Ok(()) => store_initial_keys(&replica, initial).await,
            Err(refusal) => Err(refusal.into()),
        };
        if let Err(ReplicaError::Refused(_)) = &prepared {
            replica.close().await?;
        }
        prepared?;

        let net_seed = random.next_u64();
        let ring = ring_of(&config, &view);
        let lags = Rc::new(Lags::new((start != Start::New).then_some(&kept.reached), (config.wall_clock)()));
        // A separate generator, so that views do not shift the random sequence of everything else.
        let views_random = StdRng::seed_from_u64(!config.seed);
        let views = Rc::new(Views::new(replica.clone(), name, view, kept, views_random));
        // Assign the disk id early, so that every backup contains it. A full disk gets its id later.
        if let Err(error) = views.disk().await {
            tracing::debug!(%error, "the disk gets its number later");
        }
        let parts = Rc::new(ServerParts {
            replica,
            clock,
            cluster_clock,
            views,
            lags,
            metrics: OnceCell::new(),
            scrubs: Rc::new(Cell::new(0)),
            initial_keys,
            random: RefCell::new(random),
            start: Instant::now(),
            config: Rc::new(config),
        });
        let net = dkvs_net::Server::new(socket, parts.config.endpoint.clone(), net_seed, |endpoint| {
            Rc::new(CurrentDispatcher::new(first_dispatcher(&parts, ring, endpoint, start)))
        });
        Ok(Self::run(net, parts, group_commit, start))
    }

    /// Starts the tasks that serve requests. Requests are held until rollback detection has opened the dispatcher.
    fn run(
        net: dkvs_net::Server<CurrentDispatcher>,
        parts: Rc<ServerParts>,
        group_commit: AbortHandle,
        start: Start,
    ) -> Self {
        let background = Rc::new(Background::default());
        let current = net.service().clone();
        let ticks = net.clone();
        let hold = parts.config.endpoint.keys.hold_clients();
        let event_loop = spawn_local(async move { ticks.run().await });
        let view_follower =
            spawn_local(parts.clone().follow_views(current.clone(), background.clone(), start).boxed_local());
        let knows_revoked = CancellationToken::new();
        let service = current.clone();
        let membership = move || service.dispatcher().membership.clone();
        let revocations =
            spawn_local(revocations::run(membership, hold, knows_revoked.clone().drop_guard()).boxed_local());
        let health_monitor = spawn_local(
            crate::observation::health::watch(move || current.dispatcher().status.monitor.clone())
                .boxed_local(),
        );
        let tasks = LifelongTasks {
            group_commit,
            event_loop: event_loop.abort_handle(),
            view_follower: view_follower.abort_handle(),
            health_monitor: health_monitor.abort_handle(),
            revocations: revocations.abort_handle(),
        };
        Self { net, parts, tasks, background, knows_revoked }
    }

    /// Waits until a *lone* server, a cluster of one, accepts commands on registers. It first waits for a cluster that
    /// may claim it as a member. Any other server waits until it has asked its peers for the revoked clients, and
    /// after a restart about its disk.
    pub(crate) async fn settle_alone(&self) {
        self.knows_revoked.cancelled().await;
        let waits = || {
            let dispatcher = self.net.service().dispatcher();
            let is_checking = self.parts.replica.voting() == Voting::Checking;
            let may_be_claimed =
                dispatcher.membership.entered.is_alone() && dispatcher.registers.check().is_ok();
            is_checking && (may_be_claimed || !self.net.service().is_open())
        };
        while waits() && self.parts.start.elapsed() < SETTLE_MAX {
            sleep(SETTLE_POLL).await;
        }
    }

    /// The address that the server listens on.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.net.service().dispatcher().owners.peers.endpoint.local_addr()
    }

    /// The in-process connection to this server, for clients in the same process.
    #[must_use]
    pub fn local(&self) -> dkvs_net::LocalServer {
        self.net.local()
    }

    /// The server's metrics. Any thread may read them.
    #[must_use]
    pub fn metrics(&self) -> Arc<Metrics> {
        self.net.service().dispatcher().metrics.clone()
    }

    /// The time that this server uses for registers, for the clients of its front ends. Any thread may read it.
    #[must_use]
    pub fn cluster_clock(&self) -> WallClock {
        self.metrics().clock.as_wall_clock()
    }

    /// Like [`Self::cluster_clock`], with all that the server knows of the time.
    #[must_use]
    pub fn cluster_time(&self) -> ReadTime {
        self.metrics().clock.as_time()
    }

    /// The newest view that this server knows, and whether it serves in it.
    #[must_use]
    pub fn standing(&self) -> (View, bool) {
        let view = self.parts.views.view();
        let dispatcher = self.net.service().dispatcher();
        let peers = &dispatcher.owners.peers;
        ((*view).clone(), peers.check().is_ok() && peers.ring.epoch() == view.epoch)
    }

    /// Gives a joining server its cluster's view, as a member would.
    ///
    /// # Errors
    /// When the view does not list this server, or the store failed.
    pub fn join<'a>(&'a self, view: &'a View) -> LocalBoxFuture<'a, Result<(), ReplicaError>> {
        Box::pin(async move { self.net.service().dispatcher().membership.join(&view.into()).await.map(drop) })
    }

    /// This server's committed record of a key.
    ///
    /// # Errors
    /// When the record is corrupt, or the store failed.
    pub fn fetch<'a>(&'a self, key: &'a Bytes) -> LocalBoxFuture<'a, Result<Record, ReplicaError>> {
        Box::pin(async move {
            let stored = self.parts.replica.fetch(key).await?;
            if stored.is_incomplete() { Err(ReplicaError::Damaged) } else { Ok(stored.entry().record) }
        })
    }

    /// The current and peak level of each bounded queue, cache and budget.
    #[must_use]
    pub fn levels(&self) -> Vec<Level> {
        let coordinator = &self.net.service().dispatcher().coordinator;
        let mut levels = self.net.levels();
        levels.extend(self.parts.replica.levels());
        levels.push(self.parts.replica.in_use().gauge().level("gc_watched_keys"));
        levels.push(coordinator.read_bytes.level("read_bytes"));
        levels.push(coordinator.edit_bytes.level("edit_bytes"));
        levels.push(coordinator.sibling_bytes.level("sibling_bytes"));
        levels.push(coordinator.background_bytes.level("background_bytes"));
        levels.push(coordinator.outbox.calls.level("relay_calls"));
        levels.push(self.parts.clock.level());
        levels.extend(self.metrics().registers.levels());
        levels.push(self.metrics().watches.keys.level("watched_keys"));
        levels.push(self.metrics().watches.bytes.level("watch_bytes"));
        levels
    }

    /// Shuts down gracefully. Within `grace`, requests in flight finish, and clients that have written in the last
    /// second are sent to other servers. Owners that have not replied get hints. Then the store is synced and closed.
    /// After `Ok` the data directory may be marked clean.
    ///
    /// # Errors
    /// When the store cannot guarantee that everything is on disk.
    pub fn stop(&self, grace: Duration) -> LocalBoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            self.net.service().dispatcher().watches.close();
            self.drain(Instant::now() + grace).await;
            // Group commit and the event loop keep running, because the last puts still store their hints.
            self.tasks.view_follower.abort();
            self.tasks.health_monitor.abort();
            self.tasks.revocations.abort();
            drop(self.background.take());
            let coordinator = &self.net.service().dispatcher().coordinator;
            coordinator.stopping.cancel();
            coordinator.tasks.close();
            coordinator.tasks.wait().await;
            self.net.close();
            self.parts.replica.close().await
        })
    }

    /// Answers the open requests, and refuses new ones until the *notice period* ends, during which clients may assume
    /// that this server is up.
    async fn drain(&self, deadline: Instant) {
        let notice = self.net.service().notice.left();
        self.net.finish(deadline).await;
        // The notice period starts only after the last answer, because that answer may be lost and requested again.
        let notice = notice.min(deadline.saturating_duration_since(Instant::now()));
        if !notice.is_zero() {
            sleep(notice).await;
            // The last refusals may still be queued on links.
            self.net.finish(deadline).await;
        }
    }
}

impl Drop for Server {
    /// Stops all tasks at once, as a crash would.
    fn drop(&mut self) {
        drop(self.background.take());
        self.tasks.group_commit.abort();
        self.tasks.event_loop.abort();
        self.tasks.view_follower.abort();
        self.tasks.health_monitor.abort();
        self.tasks.revocations.abort();
        self.net.close_now();
        self.net.service().dispatcher().watches.close();
    }
}
