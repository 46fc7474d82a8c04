//! The life cycle of one server: startup and shutdown. `parts` follows the views in between.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::membership::view::{Layout, View};
use dkvs_core::ring::Ring;
use dkvs_core::tombstone_gc::message_life;
use dkvs_metrics::Level;
use dkvs_net::{DynSocket, Lease};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::Voting;
use dkvs_replica::membership::{Notes, Seat, Views};
use dkvs_replica::{Clock, Replica, ReplicaConfig, ReplicaError, Target, Terms, Totals};
use dkvs_storage::{DynStore, Start, Store, StoreError};
use futures::future::LocalBoxFuture;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::{Instant, sleep};

use super::parts::{Background, CALL_MIN, Parts};
use crate::config::ServerConfig;
use crate::datacenters::lag::Lags;
use crate::dispatch::current::CurrentDispatcher;
use crate::exclusion::Exclusion;
use crate::metrics::Metrics;
use crate::peers::Peers;

/// Caps the wait of a lone server's start, whatever the ping interval is.
const SETTLE_MAX: Duration = Duration::from_secs(3);
const SETTLE_POLL: Duration = Duration::from_millis(5);

/// A running server, on any socket and store. [`Server`](super::Server) documents its methods. Their futures are
/// boxed, because an `async fn` is compiled again in each crate that awaits it.
pub(super) struct ServerCore {
    net: dkvs_net::Server<DynSocket, CurrentDispatcher>,
    parts: Rc<Parts>,
    /// In this order: group commit, the event loop, the view follower and the health monitor.
    engine: Vec<AbortHandle>,
    background: Rc<Background>,
}

impl ServerCore {
    pub(super) fn start(
        socket: DynSocket,
        store: DynStore,
        start: Start,
        initial: Vec<(Bytes, Bytes)>,
        config: ServerConfig,
    ) -> LocalBoxFuture<'static, Result<Self, ReplicaError>> {
        Box::pin(Self::assemble(socket, store, start, initial, config))
    }

    async fn assemble(
        socket: DynSocket,
        store: DynStore,
        start: Start,
        initial: Vec<(Bytes, Bytes)>,
        config: ServerConfig,
    ) -> Result<Self, ReplicaError> {
        let mut random = StdRng::seed_from_u64(config.seed);
        let clock = Rc::new(Clock::new(config.wall_clock.clone(), config.clock_skew_ms_max));
        let store = Arc::new(store);
        let kept = store.read(Notes::read).await?;
        let listed = config.ring.servers();
        let copies = config.quorum.n().min(Layout::new(listed.clone()).copies_max());
        let name = listed[config.me].name.clone();
        let first = || {
            let view = View::first(Layout { copies, servers: listed.clone() });
            // A lone server needs no vote. It stays in epoch 0, so that it is free to join a cluster.
            let features =
                if listed.len() == 1 { view.features().granted(config.wish()) } else { view.features() };
            View { protocol: features.0, ..view }
        };
        let view = kept.view.clone().unwrap_or_else(first);
        view.goal()
            .check_datacenters()
            .map_err(|fault| ReplicaError::Refused(Refusal::Invalid(fault.to_string())))?;
        let servers =
            view.servers().map_err(|error| ReplicaError::Refused(Refusal::Invalid(error.to_string())))?;
        let others = listed.iter().chain(&servers).filter(|entry| entry.name != name);
        let replica_config = ReplicaConfig {
            durability: config.durability,
            table_bytes_max: config.table_bytes_max,
            change_bytes_max: config.change_bytes_max,
            data_dir: config.data_dir.clone(),
            disk_free_bytes_min: config.disk_free_bytes_min,
            hint_bytes_max: config.hint_bytes_max,
            others: others.map(|entry| Target::of(&entry.name)).collect(),
            siblings: config.siblings,
            keys: config.endpoint.keys.clone(),
            message_life: message_life(config.timeout_max),
            given: initial.iter().map(|(key, _)| key.clone()).collect(),
            is_original: config.is_original,
        };
        let identity_random = StdRng::seed_from_u64(random.next_u64());
        let replica = Replica::open(store, start, replica_config, clock.clone(), identity_random).await?;
        if view.lacks_disks() && replica.register_totals() != Totals::default() {
            return Err(ReplicaError::Refused(Refusal::Invalid(
                "this server was alone, and has registers that the other servers of this list would outvote. Start it \
                 alone again, and add them with `dkvs-client cluster add`"
                    .into(),
            )));
        }
        if view.is_alone() {
            replica.check_disk_anew(false);
        }
        let mut engine = vec![spawn_local(replica.clone().commit_changes()).abort_handle()];
        let given = initial.iter().map(|(key, _)| key).collect::<BTreeSet<_>>().len() as u64;
        for (key, value) in initial {
            replica.load(&key).await?;
            let record = Record::initial(&key, value);
            let merged = replica.merge(&key, &record, Terms::BACKGROUND, &Lease::unlimited())?;
            replica.done(merged.commit).await?;
        }

        let net_seed = random.next_u64();
        // A separate generator, so that views do not shift the random sequence of everything else.
        let views_random = StdRng::seed_from_u64(!config.seed);
        let is_first = view.epoch == 0;
        let theirs = view.features().protocol();
        let ours = config.protocol;
        if theirs > ours {
            return Err(ReplicaError::Refused(Refusal::Invalid(format!(
                "the cluster has been upgraded: its servers speak protocol {theirs}, and this release only {ours}. \
                 Install the release of the others"
            ))));
        }
        let ring = if is_first {
            (*config.ring).clone().with_copies(copies).with_features(view.features())
        } else {
            Ring::of(&view).expect("the servers were counted")
        };
        let lags = Rc::new(Lags::new((start != Start::New).then_some(&kept.reached), clock.now()));
        let views = Rc::new(Views::new(replica.clone(), name.clone(), view, kept, views_random));
        // Assign the disk id early, so that every backup contains it. A full disk gets its id later.
        if let Err(error) = views.disk().await {
            tracing::debug!(%error, "the disk gets its number later");
        }
        let place = if is_first { Seat::Member(config.me) } else { views.place(&views.view(), &ring) };
        let parts = Rc::new(Parts {
            replica,
            clock,
            views,
            lags,
            metrics: OnceCell::new(),
            scrubs: Rc::new(Cell::new(0)),
            given,
            random: RefCell::new(random),
            start: Instant::now(),
            config: Rc::new(config),
        });
        let ServerConfig { endpoint, ping_interval, addresses, .. } = (*parts.config).clone();
        let is_member = matches!(place, Seat::Member(_));
        let addresses = match is_member && !is_first {
            true => addresses.follow(parts.config.ring.servers(), ring.servers()),
            false => addresses,
        };
        let net = dkvs_net::Server::new(socket, endpoint, net_seed, |endpoint| {
            let next = ring.id();
            let (ring, me) = match place {
                Seat::Member(me) => (Arc::new(ring), me),
                Seat::OtherDisk | Seat::Outside => (parts.config.ring.clone(), parts.config.me),
            };
            let lease_max = parts.config.timeout_max.max(CALL_MIN);
            let peers = Peers::new(ring, me, endpoint, addresses, ping_interval, lease_max);
            if start == Start::New {
                // Nobody has a count for a new disk.
                peers.far.confirmed.cancel();
            }
            let dispatcher = parts.dispatcher(peers, None);
            if !is_member {
                dispatcher.membership.leave(place, next);
            } else if is_first && parts.config.is_joining {
                dispatcher.owners.peers.exclusion.set(Some(Exclusion::EmptyDisk));
            }
            Rc::new(CurrentDispatcher::new(dispatcher))
        });
        let ticks = net.clone();
        engine.push(spawn_local(async move { ticks.run().await }).abort_handle());

        let background = Rc::new(Background::default());
        let following = parts.clone().follow_views(net.service().clone(), background.clone(), start);
        engine.push(spawn_local(following).abort_handle());
        let current = net.service().clone();
        engine.push(
            spawn_local(crate::health::watch(move || current.dispatcher().status.monitor())).abort_handle(),
        );
        Ok(Self { net, parts, engine, background })
    }

    pub(super) async fn settle_alone(&self) {
        let waits = || {
            let dispatcher = self.net.service().dispatcher();
            let is_checking = self.parts.replica.voting() == Voting::Checking;
            is_checking && dispatcher.membership.entered.is_alone() && dispatcher.registers.check().is_ok()
        };
        while waits() && self.parts.start.elapsed() < SETTLE_MAX {
            sleep(SETTLE_POLL).await;
        }
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        self.net.service().dispatcher().owners.peers.endpoint.local_addr()
    }

    pub(super) fn local(&self) -> dkvs_net::LocalServer {
        self.net.local()
    }

    pub(super) fn metrics(&self) -> Arc<Metrics> {
        self.net.service().dispatcher().metrics.clone()
    }

    pub(super) fn standing(&self) -> (View, bool) {
        let view = self.parts.views.view();
        let dispatcher = self.net.service().dispatcher();
        let peers = &dispatcher.owners.peers;
        ((*view).clone(), peers.check().is_ok() && peers.ring.epoch() == view.epoch)
    }

    pub(super) fn join<'a>(&'a self, view: &'a View) -> LocalBoxFuture<'a, Result<(), ReplicaError>> {
        Box::pin(async move { self.net.service().dispatcher().membership.join(&view.into()).await.map(drop) })
    }

    pub(super) fn fetch<'a>(&'a self, key: &'a Bytes) -> LocalBoxFuture<'a, Result<Record, ReplicaError>> {
        Box::pin(async move {
            let stored = self.parts.replica.fetch(key).await?;
            if stored.is_incomplete() { Err(ReplicaError::Damaged) } else { Ok(stored.entry().record) }
        })
    }

    pub(super) fn levels(&self) -> Vec<Level> {
        let coordinator = &self.net.service().dispatcher().coordinator;
        let mut levels = self.net.levels();
        levels.extend(self.parts.replica.levels());
        levels.push(self.parts.replica.in_use().gauge().level("gc_watched_keys"));
        levels.push(coordinator.read_bytes.level("read_bytes"));
        levels.push(coordinator.background_bytes.level("background_bytes"));
        levels.push(coordinator.outbox.calls.level("relay_calls"));
        levels.push(self.parts.clock.level());
        levels.extend(self.metrics().registers.levels());
        levels.push(self.metrics().watches.keys.level("watched_keys"));
        levels.push(self.metrics().watches.bytes.level("watch_bytes"));
        levels
    }

    pub(super) fn stop(&self, grace: Duration) -> LocalBoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            self.net.service().dispatcher().watches.close();
            self.net.finish(Instant::now() + grace).await;
            // Stop following views and monitoring health. Group commit and the event loop are still needed.
            self.engine.iter().skip(2).for_each(AbortHandle::abort);
            drop(self.background.take());
            let coordinator = &self.net.service().dispatcher().coordinator;
            coordinator.stopping.cancel();
            coordinator.tasks.close();
            coordinator.tasks.wait().await;
            self.net.close();
            self.parts.replica.close().await
        })
    }

    /// Stops all tasks at once, as a crash would.
    pub(super) fn abort(&self) {
        drop(self.background.take());
        self.engine.iter().for_each(AbortHandle::abort);
        self.net.close_now();
        self.net.service().dispatcher().watches.close();
    }
}
