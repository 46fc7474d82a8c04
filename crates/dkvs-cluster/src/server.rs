//! The life cycle of one server: startup, background tasks, view changes and shutdown.
//!
//! A [`Server`] stays on the thread that started it, inside a `LocalSet`. [`Hosted`](crate::Hosted) gives it a
//! dedicated thread, and a handle that any thread can use.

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
use dkvs_net::{Lease, Socket};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::Voting;
use dkvs_replica::anti_entropy::AntiEntropy;
use dkvs_replica::membership::{Notes, Seat, Views};
use dkvs_replica::{
    Clock, Replica, ReplicaConfig, ReplicaError, Target, Terms, Totals, WallClock, cleanup, expiry,
    merkle_rebuild, scrub,
};
use dkvs_storage::{Keyspace, Start, Store, StoreError};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::{Mutex, Notify};
use tokio::task::{AbortHandle, JoinSet, spawn_local};
use tokio::time::{Instant, sleep};

use crate::cluster_clock::ClusterClock;
use crate::config::ServerConfig;
use crate::coordinator::Coordinator;
use crate::dispatch::Dispatcher;
use crate::dispatch::current::CurrentDispatcher;
use crate::exclusion::Exclusion;
use crate::membership::Membership;
use crate::metrics::Metrics;
use crate::owners::Owners;
use crate::peers::Peers;
use crate::register::Registers;
use crate::status::Status;
use crate::{
    anti_entropy, clock_witness, corruption_repair, hinted_handoff, rollback_detection, tombstone_gc,
};

/// Caps the wait of a lone server's start, whatever the ping interval is.
const SETTLE_MAX: Duration = Duration::from_secs(3);
const SETTLE_LOOK: Duration = Duration::from_millis(5);

/// A running server. Dropping it without [`Server::stop`] is equivalent to a crash.
pub struct Server<S: Socket, T: Store> {
    net: dkvs_net::Server<S, CurrentDispatcher<S, T>>,
    parts: Rc<Parts<T>>,
    /// In this order: group commit, the event loop, the view follower and the health monitor.
    engine: Vec<AbortHandle>,
    background: Rc<Background>,
}

/// The background tasks of the current ring. Dropping the set aborts them.
type Background = RefCell<JoinSet<()>>;

/// The state that survives ring changes.
struct Parts<T: Store> {
    config: Rc<ServerConfig>,
    replica: Rc<Replica<T>>,
    clock: Rc<Clock>,
    views: Rc<Views<T>>,
    metrics: OnceCell<Arc<Metrics>>,
    scrubs: Rc<Cell<u64>>,
    /// The number of initial keys.
    given: u64,
    random: RefCell<StdRng>,
    start: Instant,
}

impl<S: Socket, T: Store> std::fmt::Debug for Server<S, T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Server({})", self.local_addr())
    }
}

impl<T: Store> Parts<T> {
    /// Builds the dispatcher of a ring. `before` is the previous ring's coordinator.
    fn dispatcher<S: Socket>(
        &self,
        peers: Peers<S>,
        before: Option<&Coordinator<S, T>>,
    ) -> Rc<Dispatcher<S, T>> {
        let Self { config, replica, clock, views, scrubs, start, .. } = self;
        let (interval, pace) = (config.repair_interval, config.repair_bytes_per_s_max);
        let [anti_entropy, register_anti_entropy] = [Keyspace::Records, Keyspace::Registers]
            .map(|keyspace| Rc::new(AntiEntropy::new(keyspace, &peers.ring, peers.me, interval, pace)));
        replica.enter_view(&views.view());
        let metrics = self.metrics.get_or_init(|| {
            let cluster_clock = ClusterClock::new(config);
            Arc::new(Metrics::new(replica, peers.endpoint.counters().clone(), cluster_clock))
        });
        let peers = Rc::new(peers);
        let owners = Rc::new(Owners { peers, replica: replica.clone(), clock: clock.clone() });
        let membership = Rc::new(Membership {
            owners: owners.clone(),
            anti_entropy: anti_entropy.clone(),
            register_anti_entropy,
            views: views.clone(),
            metrics: metrics.clone(),
            wish: config.wish(),
            given: self.given,
            has_handed_over: Cell::new(false),
            is_dispensable: Cell::new(false),
            entered: views.view(),
            greeted: Notify::new(),
        });
        let coordinator = before.map(|before| before.follow(owners.clone())).unwrap_or_else(|| {
            let (value_len_max, background) = (config.value_len_max, config.background_bytes_max);
            Coordinator::new(owners.clone(), config.quorum, value_len_max, config.timeout_max, background)
        });
        let tasks = (coordinator.tasks.clone(), coordinator.stopping.clone());
        let registers = Rc::new(Registers::new(
            owners.clone(),
            views.clone(),
            config.clone(),
            metrics.registers.clone(),
            metrics.clock.clone(),
            tasks,
        ));
        let status = Status {
            registers: registers.clone(),
            owners: owners.clone(),
            anti_entropy: anti_entropy.clone(),
            membership: membership.clone(),
            config: config.clone(),
            scrubs: scrubs.clone(),
            start: *start,
            metrics: metrics.clone(),
        };
        let (coordinator, metrics) = (Rc::new(coordinator), metrics.clone());
        Rc::new(Dispatcher { owners, coordinator, registers, anti_entropy, membership, status, metrics })
    }

    fn background<S: Socket>(&self, dispatcher: &Dispatcher<S, T>) -> JoinSet<()> {
        let Self { config, replica, clock, views, scrubs, .. } = self;
        let (owners, anti_entropy) = (&dispatcher.owners, &dispatcher.anti_entropy);
        let (ring, me) = (&owners.peers.ring, owners.peers.me);
        let number = self.random.borrow_mut().next_u64();
        let message_life = message_life(config.timeout_max);
        let (scrub_rate, scrub_pause) = (config.scrub_bytes_per_s, config.scrub_pause);
        let mut background = JoinSet::new();
        if owners.peers.check().is_err() {
            // A rolled-back disk must send nothing, on any ring.
            return background;
        }
        background
            .spawn_local(dispatcher.metrics.clock.clone().follow(owners.peers.clone(), config.ping_interval));
        background.spawn_local(corruption_repair::run(owners.clone()));
        background.spawn_local(merkle_rebuild::run(replica.clone()));
        let peers = owners.peers.clone();
        background.spawn_local(expiry::run(replica.clone(), clock.clone(), move || {
            clock_witness::time(peers.clone())
        }));
        // Until the view names the disks, an empty disk could approve GC for a server whose real one has old values.
        if !views.view().lacks_disks() {
            let interval = config.reap_interval;
            background.spawn_local(tombstone_gc::run(
                owners.clone(),
                views.clone(),
                interval,
                message_life,
                number,
            ));
        }
        background.spawn_local(scrub::run(
            replica.clone(),
            clock.clone(),
            scrub_rate,
            scrub_pause,
            scrubs.clone(),
        ));
        background.spawn_local(dispatcher.membership.clone().run(config.timeout_max));
        if !ring.is_first_layout() {
            if !ring.is_changing() {
                background.spawn_local(cleanup::run(replica.clone(), ring.clone(), me));
            }
            background.spawn_local(hinted_handoff::run_for_absent(owners.clone()));
        }
        let mut compared = vec![(anti_entropy.clone(), None)];
        if ring.features().has_registers() {
            background.spawn_local(dispatcher.registers.clone().run());
            compared.push((
                dispatcher.membership.register_anti_entropy.clone(),
                Some(dispatcher.registers.clone()),
            ));
        }
        for server in owners.peers.others() {
            background.spawn_local(owners.peers.clone().watch(server));
            background.spawn_local(hinted_handoff::run(owners.clone(), server));
        }
        for compared in compared {
            // Anti-entropy exchanges with one peer at a time.
            let outgoing = Rc::new(Mutex::new(()));
            for server in owners.peers.others() {
                let (compared, outgoing) = (compared.clone(), outgoing.clone());
                background.spawn_local(anti_entropy::run(
                    owners.clone(),
                    compared,
                    outgoing,
                    server,
                    config.timeout_max,
                ));
            }
        }
        background
    }

    /// Runs rollback detection, opens the dispatcher, and then enters each newer view.
    async fn follow_views<S: Socket>(
        self: Rc<Self>,
        current: Rc<CurrentDispatcher<S, T>>,
        background: Rc<Background>,
        start: Start,
    ) {
        // A new disk holds no stale data, so its background tasks can start at once.
        if start == Start::New {
            background.replace(self.background(&current.dispatcher()));
        }
        loop {
            let dispatcher = current.dispatcher();
            if dispatcher.owners.peers.check().is_err() {
                break;
            }
            tokio::select! {
                biased;
                () = self.views.news.notified() => self.enter(&current, &background, start == Start::New),
                is_latest = rollback_detection::is_latest(&dispatcher.membership, || current.open()) => {
                    // The replies may have carried a newer view.
                    self.enter(&current, &background, start == Start::New);
                    let dispatcher = current.dispatcher();
                    if !is_latest {
                        drop(background.take());
                        dispatcher.membership.exclude(Exclusion::OlderCopy);
                    } else if start != Start::New {
                        background.replace(self.background(&dispatcher));
                    }
                    break;
                }
            }
        }
        current.open();
        loop {
            self.views.news.notified().await;
            self.enter(&current, &background, true);
        }
    }

    /// Switches to the newest known view. `is_proven` says whether background tasks may start.
    fn enter<S: Socket>(&self, current: &CurrentDispatcher<S, T>, background: &Background, is_proven: bool) {
        let (view, dispatcher) = (self.views.view(), current.dispatcher());
        let before = &dispatcher.owners.peers;
        if view.epoch == before.ring.epoch() {
            return;
        }
        let Ok(ring) = Ring::of(&view) else { return };
        drop(background.take());
        let me = match self.views.place(&view, &ring) {
            Seat::Member(me) => me,
            place @ (Seat::OtherDisk | Seat::Outside) => {
                return dispatcher.membership.leave(place, ring.id());
            }
        };
        // A check without witnesses, or with those of a view that is long gone, has proven nothing.
        let entered = &dispatcher.membership.entered;
        let is_copy = entered.skips_a_change(&view, &self.views.name);
        if is_copy || entered.is_alone() {
            self.replica.check_disk_anew(is_copy);
        }
        let (epoch, servers) = (view.epoch, ring.servers().len());
        let addresses = before.addresses.follow(before.ring.servers(), ring.servers());
        let next =
            self.dispatcher(before.follow(Arc::new(ring), me, addresses), Some(&dispatcher.coordinator));
        current.replace(next.clone());
        if is_proven {
            background.replace(self.background(&next));
        }
        if view.is_first_layout() {
            tracing::info!(epoch, servers, "all servers have met, and know each other's disks");
        } else {
            tracing::info!(epoch, servers, is_changing = view.new.is_some(), "the servers have changed");
        }
    }
}

impl<S: Socket, T: Store> Server<S, T> {
    /// Starts serving on `socket` from `store`, in the current `LocalSet`. `start` says how the store's last run ended.
    /// The `initial` pairs are stored before the first request, and any put supersedes them.
    ///
    /// The configured ring applies until all its servers have met. From then on the stored view applies.
    ///
    /// # Errors
    /// When the store cannot be read or written, or its view is invalid or needs a newer protocol.
    pub async fn start(
        socket: S,
        store: T,
        start: Start,
        initial: Vec<(Bytes, Bytes)>,
        config: ServerConfig,
    ) -> Result<Self, ReplicaError> {
        let mut random = StdRng::seed_from_u64(config.seed);
        let clock = Rc::new(Clock::new(config.wall_clock.clone(), config.clock_skew_ms_max));
        let store = Arc::new(store);
        let kept = store.read(Notes::read).await?;
        let listed = config.ring.servers();
        let copies = config.quorum.n().min(listed.len());
        let name = listed[config.me].name.clone();
        let first = || {
            let view = View::first(Layout { copies, servers: listed.clone() });
            // A lone server needs no vote. It stays in epoch 0, so that it is free to join a cluster.
            let features =
                if listed.len() == 1 { view.features().granted(config.wish()) } else { view.features() };
            View { protocol: features.0, ..view }
        };
        let view = kept.view.clone().unwrap_or_else(first);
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
        let (theirs, ours) = (view.features().protocol(), config.protocol);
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
            let peers = Peers::new(ring, me, endpoint, addresses, ping_interval);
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

    /// Returns when a lone server has stopped waiting for a cluster that may know it, and takes commands on registers.
    pub(crate) async fn settle_alone(&self) {
        let waits = || {
            let dispatcher = self.net.service().dispatcher();
            let is_checking = self.parts.replica.voting() == Voting::Checking;
            is_checking && dispatcher.membership.entered.is_alone() && dispatcher.registers.check().is_ok()
        };
        while waits() && self.parts.start.elapsed() < SETTLE_MAX {
            sleep(SETTLE_LOOK).await;
        }
    }

    /// The address that the server listens on.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.net.service().dispatcher().owners.peers.endpoint.local_addr()
    }

    /// The way to this server for clients in this process.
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

    /// The newest view that this server knows, and whether it serves in it.
    #[must_use]
    pub fn standing(&self) -> (View, bool) {
        let (view, dispatcher) = (self.parts.views.view(), self.net.service().dispatcher());
        let peers = &dispatcher.owners.peers;
        ((*view).clone(), peers.check().is_ok() && peers.ring.epoch() == view.epoch)
    }

    /// Gives a joining server its cluster's view, as a member would.
    ///
    /// # Errors
    /// When the view does not list this server, or the store failed.
    pub async fn join(&self, view: &View) -> Result<(), ReplicaError> {
        self.net.service().dispatcher().membership.join(&view.into()).await.map(drop)
    }

    /// This server's committed record of a key.
    ///
    /// # Errors
    /// When the record is corrupt, or the store failed.
    pub async fn fetch(&self, key: &Bytes) -> Result<Record, ReplicaError> {
        let stored = self.parts.replica.fetch(key).await?;
        if stored.is_incomplete() { Err(ReplicaError::Damaged) } else { Ok(stored.entry().record) }
    }

    /// The current and peak level of each bounded queue, cache and budget.
    #[must_use]
    pub fn levels(&self) -> Vec<Level> {
        let coordinator = &self.net.service().dispatcher().coordinator;
        let mut levels = self.net.levels();
        levels.extend(self.parts.replica.levels());
        levels.push(self.parts.replica.in_use().gauge().level("gc_watched_keys"));
        levels.push(coordinator.read_bytes.level("read_bytes"));
        levels.push(coordinator.background_bytes.level("background_bytes"));
        levels.push(self.parts.clock.level());
        levels.extend(self.metrics().registers.levels());
        levels
    }

    /// Shuts down gracefully. Requests in flight get `grace` to finish, and owners that have not replied get hints.
    /// Then the store is synced and closed. After `Ok` the data directory may be marked clean.
    ///
    /// # Errors
    /// When the store cannot guarantee that everything is on disk.
    pub async fn stop(&self, grace: Duration) -> Result<(), StoreError> {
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
    }
}

impl<S: Socket, T: Store> Drop for Server<S, T> {
    fn drop(&mut self) {
        drop(self.background.take());
        self.engine.iter().for_each(AbortHandle::abort);
        self.net.close_now();
    }
}
