//! Follows the views: builds each ring's dispatcher and background tasks from the parts that outlive a ring.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::tombstone_gc::message_life;
use dkvs_replica::anti_entropy::AntiEntropy;
use dkvs_replica::membership::{Seat, Views};
use dkvs_replica::{Clock, Replica, cleanup, expiry, merkle_rebuild, scrub};
use dkvs_storage::{Keyspace, Start};
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::{Mutex, Notify};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster_clock::ClusterClock;
use crate::config::ServerConfig;
use crate::coordinator::Coordinator;
use crate::datacenters::lag::Lags;
use crate::dispatch::Dispatcher;
use crate::dispatch::current::CurrentDispatcher;
use crate::exclusion::Exclusion;
use crate::membership::Membership;
use crate::metrics::Metrics;
use crate::owners::Owners;
use crate::peers::Peers;
use crate::register::Registers;
use crate::status::Status;
use crate::watch::Watches;
use crate::{
    anti_entropy, cluster_clock, corruption_repair, hinted_handoff, rollback_detection, tombstone_gc,
};

/// Bounds of the timeout of a background call with records. No message may outlive `timeout_max` or a second.
pub(super) const CALL_MIN: Duration = Duration::from_secs(1);
const CALL_MAX: Duration = Duration::from_secs(5);

/// The time between two notes of the lag of other datacenters.
const LAG_NOTE_PAUSE: Duration = Duration::from_secs(30);

/// The background tasks of the current ring. Dropping the set aborts them.
pub(super) type Background = RefCell<JoinSet<()>>;

/// The state that survives ring changes.
pub(super) struct Parts {
    pub(super) config: Rc<ServerConfig>,
    pub(super) replica: Rc<Replica>,
    pub(super) clock: Rc<Clock>,
    pub(super) views: Rc<Views>,
    pub(super) lags: Rc<Lags>,
    pub(super) metrics: OnceCell<Arc<Metrics>>,
    pub(super) scrubs: Rc<Cell<u64>>,
    /// The number of initial keys.
    pub(super) given: u64,
    pub(super) random: RefCell<StdRng>,
    pub(super) start: Instant,
}

impl Parts {
    /// Builds the dispatcher of a ring. `before` is the previous ring's coordinator.
    pub(super) fn dispatcher(&self, peers: Peers, before: Option<&Coordinator>) -> Rc<Dispatcher> {
        let Self { config, replica, clock, views, scrubs, start, .. } = self;
        let interval = config.repair_interval;
        let pace = config.repair_bytes_per_s_max;
        let [anti_entropy, register_anti_entropy] = [Keyspace::Records, Keyspace::Registers]
            .map(|keyspace| Rc::new(AntiEntropy::new(keyspace, &peers.ring, peers.me, interval, pace)));
        replica.enter_view(&views.view());
        let metrics = self.metrics.get_or_init(|| {
            let cluster_clock = ClusterClock::new(config);
            Arc::new(Metrics::new(replica, peers.endpoint.counters().clone(), cluster_clock))
        });
        let peers = Rc::new(peers);
        // A disk that replaces a lost one knows nothing of the writes that the old one had yet to send across.
        let knows_lags = !views.view().lost.contains(&views.name);
        let far =
            peers.others().filter_map(|server| peers.far_datacenter(server)).filter(|_| knows_lags).collect();
        self.lags.enter(&far, peers.ring.is_changing());
        let lags = self.lags.clone();
        let call_max = config.timeout_max.clamp(CALL_MIN, CALL_MAX);
        let owners =
            Rc::new(Owners { peers, replica: replica.clone(), clock: clock.clone(), lags, call_max });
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
            is_count_frozen: Cell::new(false),
            entered: views.view(),
            greeted: Notify::new(),
        });
        let coordinator = before
            .map(|before| before.follow(owners.clone()))
            .unwrap_or_else(|| Coordinator::new(owners.clone(), config));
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
        let coordinator = Rc::new(coordinator);
        let metrics = metrics.clone();
        let watches = Watches::new(owners.clone(), registers.clone(), metrics.clone());
        Rc::new(Dispatcher {
            owners,
            coordinator,
            registers,
            watches,
            anti_entropy,
            membership,
            status,
            metrics,
        })
    }

    fn background(&self, dispatcher: &Dispatcher) -> JoinSet<()> {
        let Self { config, replica, clock, views, scrubs, .. } = self;
        let owners = &dispatcher.owners;
        let anti_entropy = &dispatcher.anti_entropy;
        let ring = &owners.peers.ring;
        let me = owners.peers.me;
        let number = self.random.borrow_mut().next_u64();
        let message_life = message_life(config.timeout_max);
        let scrub_rate = config.scrub_bytes_per_s;
        let scrub_pause = config.scrub_pause;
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
            cluster_clock::witness::time(peers.clone())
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
        background.spawn_local(owners.peers.clone().watch_successor());
        if ring.datacenters().len() > 1 {
            background.spawn_local(note_lags(owners.clone(), views.clone()));
        }
        for compared in compared {
            // Anti-entropy exchanges with one near and one far peer at a time.
            let [near, far] = [(); 2].map(|()| Rc::new(Mutex::new(())));
            for server in owners.peers.others() {
                let outgoing = if owners.peers.is_far(server) { &far } else { &near };
                let compared = compared.clone();
                let outgoing = outgoing.clone();
                background.spawn_local(anti_entropy::run(owners.clone(), compared, outgoing, server));
            }
        }
        background
    }

    /// Runs rollback detection, opens the dispatcher, and then enters each newer view.
    pub(super) async fn follow_views(
        self: Rc<Self>,
        current: Rc<CurrentDispatcher>,
        background: Rc<Background>,
        start: Start,
    ) {
        // A new disk holds no stale data, so its background tasks can start at once.
        if start == Start::New {
            current.dispatcher().owners.peers.skip_first_rounds();
            background.replace(self.background(&current.dispatcher()));
        }
        loop {
            let dispatcher = current.dispatcher();
            if dispatcher.owners.peers.check().is_err() {
                break;
            }
            let checked = async {
                rollback_detection::far::await_far_views(&dispatcher.membership).await;
                rollback_detection::is_latest(&dispatcher.membership, start, || current.open()).await
            };
            tokio::select! {
                biased;
                () = self.views.news.notified() => self.enter(&current, &background, start == Start::New),
                is_latest = checked => {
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
            let dispatcher = current.dispatcher();
            let peers = &dispatcher.owners.peers;
            let is_due = peers.check().is_ok() && !peers.far.confirmed.is_cancelled();
            tokio::select! {
                biased;
                () = self.views.news.notified() => self.enter(&current, &background, true),
                is_latest = rollback_detection::far::is_latest(&dispatcher.membership), if is_due => {
                    if is_latest {
                        peers.far.confirmed.cancel();
                    } else {
                        drop(background.take());
                        dispatcher.membership.exclude(Exclusion::OlderCopy);
                    }
                }
            }
        }
    }

    /// Switches to the newest known view. `is_proven` says whether background tasks may start.
    fn enter(&self, current: &CurrentDispatcher, background: &Background, is_proven: bool) {
        let view = self.views.view();
        let dispatcher = current.dispatcher();
        let before = &dispatcher.owners.peers;
        if view.epoch == before.ring.epoch() {
            return;
        }
        let Ok(ring) = before.ring.next(&view) else { return };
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
        let epoch = view.epoch;
        let servers = ring.servers().len();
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

/// Stores the lags now and then, until dropped.
async fn note_lags(owners: Rc<Owners>, views: Rc<Views>) {
    loop {
        if let Err(error) =
            views.note_reached(&Lags::reached(&owners.lag(), owners.clock.now(), owners.call_max)).await
        {
            tracing::debug!(%error, "cannot store the lag of other datacenters now");
        }
        sleep(LAG_NOTE_PAUSE).await;
    }
}
