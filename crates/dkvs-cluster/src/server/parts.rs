//! Follows the views: builds each ring's dispatcher and background tasks from the parts that outlive a ring.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::tombstone_gc::message_life;
use dkvs_replica::anti_entropy::AntiEntropy;
use dkvs_replica::membership::{Seat, Views};
use dkvs_replica::{Clock, PerKind, RecordKind, Replica, WallClock, cleanup, expiry, merkle_rebuild, scrub};
use dkvs_storage::Start;
use futures::FutureExt;
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::{Mutex, Notify};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::background::anti_entropy::schedule::{AntiEntropySchedule, repair_older_copy};
use crate::background::eviction::Evictor;
use crate::background::eviction::metrics::EvictionMetrics;
use crate::background::{corruption_repair, hinted_handoff, tombstone_gc};
use crate::config::ServerConfig;
use crate::dispatch::Dispatcher;
use crate::dispatch::current::CurrentDispatcher;
use crate::membership::Membership;
use crate::membership::rollback_detection;
use crate::membership::rollback_detection::disk_check::DiskCheck;
use crate::observation::activity::Activity;
use crate::observation::health::Monitor;
use crate::observation::metrics::Metrics;
use crate::observation::status::Status;
use crate::requests::coordinator::Coordinator;
use crate::requests::register::Registers;
use crate::requests::watch::Watches;
use crate::shared::cluster_clock;
use crate::shared::cluster_clock::ClusterClock;
use crate::shared::datacenters::lag::Lags;
use crate::shared::exclusion::Exclusion;
use crate::shared::kind::is_known_on;
use crate::shared::owners::Owners;
use crate::shared::peers::Peers;

/// Bounds for the timeout of a background call that carries records. No message may outlive `timeout_max`, or one
/// second if that is longer.
pub(super) const CALL_MIN: Duration = Duration::from_secs(1);
const CALL_MAX: Duration = Duration::from_secs(5);

/// How often the *lag* of each other datacenter is stored: the age of the oldest write that it may lack.
const LAG_NOTE_PAUSE: Duration = Duration::from_secs(30);

/// The background tasks of the current ring.
pub(super) type Background = RefCell<Tasks>;

/// Tasks that are aborted when this is dropped.
#[derive(Default)]
pub(super) struct Tasks(JoinSet<()>);

impl Tasks {
    fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        // Boxing makes Tokio's task code compile once for all these tasks.
        self.0.spawn_local(task.boxed_local());
    }
}

/// The state that survives ring changes.
pub(super) struct ServerParts {
    pub(super) config: Rc<ServerConfig>,
    pub(super) replica: Rc<Replica>,
    pub(super) clock: Rc<Clock>,
    pub(super) cluster_clock: Arc<ClusterClock>,
    pub(super) views: Rc<Views>,
    pub(super) lags: Rc<Lags>,
    pub(super) metrics: OnceCell<Arc<Metrics>>,
    /// The number of completed *scrubs*, which read all stored data to find corruption.
    pub(super) scrubs: Rc<Cell<u64>>,
    /// The number of initial keys, which the server's command line gives.
    pub(super) initial_keys: u64,
    pub(super) random: RefCell<StdRng>,
    pub(super) start: Instant,
}

impl ServerParts {
    /// Builds the dispatcher of a ring. `before` is the previous ring's coordinator.
    pub(super) fn dispatcher(&self, peers: Peers, before: Option<&Coordinator>) -> Rc<Dispatcher> {
        let Self { config, replica, clock, views, scrubs, start, .. } = self;
        let interval = config.repair_interval;
        let pace = config.repair_bytes_per_s_max;
        let anti_entropy =
            PerKind::new(|kind| Rc::new(AntiEntropy::new(kind, &peers.ring, peers.me, interval, pace)));
        replica.enter_view(&views.view());
        let metrics = self.metrics.get_or_init(|| {
            let cluster_clock = self.cluster_clock.clone();
            let eviction = EvictionMetrics::new(config.eviction.bytes_max);
            Arc::new(Metrics::new(replica, &peers.endpoint, cluster_clock, eviction))
        });
        let peers = Rc::new(peers);
        // A disk that replaces a lost one knows nothing of the writes that the old disk had yet to send to other
        // datacenters.
        let knows_lags = !views.view().lost.contains(&views.name);
        let far = if knows_lags {
            peers.others().filter_map(|server| peers.far_datacenter(server)).collect()
        } else {
            BTreeSet::new()
        };
        self.lags.enter(&far, peers.ring.is_changing());
        let lags = self.lags.clone();
        let call_max = config.timeout_max.clamp(CALL_MIN, CALL_MAX);
        let owners = Rc::new(Owners {
            peers,
            replica: replica.clone(),
            clock: clock.clone(),
            lags,
            call_max,
            run_len_max: config.run_len_max,
        });
        let membership = Rc::new(Membership {
            owners: owners.clone(),
            anti_entropy: anti_entropy.clone(),
            views: views.clone(),
            metrics: metrics.membership.clone(),
            wish: config.wish(),
            keys: config.endpoint.keys.clone(),
            initial_keys: self.initial_keys,
            has_handed_over: Cell::new(false),
            is_dispensable: Cell::new(false),
            is_count_frozen: Cell::new(false),
            disk_check: Rc::new(DiskCheck::new(owners.clone(), views.clone(), config.ping_interval)),
            claim_checked_at: Cell::new(None),
            entered: views.view(),
            greeted: Notify::new(),
        });
        let mut coordinator = Coordinator::new(owners.clone(), metrics.clock.clone(), config);
        if let Some(before) = before {
            coordinator.inherit_from(before);
        }
        let registers = Rc::new(Registers::new(
            &membership,
            config.clone(),
            metrics.registers.clone(),
            metrics.clock.clone(),
            coordinator.tasks.clone(),
            coordinator.stopping.clone(),
        ));
        let monitor = Rc::new(Monitor {
            owners: owners.clone(),
            config: config.clone(),
            registers: registers.clone(),
            published: metrics.health.clone(),
            cluster_clock: metrics.clock.clone(),
        });
        let status = Status {
            monitor,
            registers: registers.clone(),
            owners: owners.clone(),
            anti_entropy: anti_entropy[RecordKind::QuorumKey].clone(),
            membership: membership.clone(),
            config: config.clone(),
            scrubs: scrubs.clone(),
            start: *start,
            metrics: metrics.clone(),
            activity: Activity::new(metrics.busy_keys.clone()),
        };
        let coordinator = Rc::new(coordinator);
        let metrics = metrics.clone();
        let watches = Watches::new(owners.clone(), registers.clone(), metrics.watches.clone());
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

    /// Starts the background tasks of a ring.
    fn background(&self, dispatcher: &Dispatcher) -> Tasks {
        let gc_seed = self.random.borrow_mut().next_u64();
        let mut tasks = Tasks::default();
        // A rolled-back disk must send nothing, on any ring.
        if dispatcher.owners.peers.check().is_ok() {
            self.start_disk_tasks(dispatcher, gc_seed, &mut tasks);
            self.start_cluster_tasks(dispatcher, &mut tasks);
            start_anti_entropy(dispatcher, &mut tasks);
        }
        tasks
    }

    /// Starts the tasks that keep this server's disk intact and free of garbage, and the clock by which values
    /// expire.
    fn start_disk_tasks(&self, dispatcher: &Dispatcher, gc_seed: u64, tasks: &mut Tasks) {
        let Self { config, replica, views, scrubs, .. } = self;
        let owners = &dispatcher.owners;
        let peers = owners.peers.clone();
        tasks.spawn(dispatcher.metrics.clock.clone().follow(peers.clone(), config.ping_interval));
        tasks.spawn(corruption_repair::run(owners.clone()));
        tasks.spawn(merkle_rebuild::run(replica.clone()));
        let time_elsewhere = move || cluster_clock::witness::time(peers.clone());
        let coordinator = dispatcher.coordinator.clone();
        let remove_parts = async move |key: &Bytes| coordinator.remove_expired_parts(key).await;
        let coordinator = dispatcher.coordinator.clone();
        let is_first_owner = move |key: &[u8]| coordinator.is_first_owner(key);
        tasks.spawn(expiry::run(replica.clone(), time_elsewhere, remove_parts, is_first_owner));
        // Until the view names the disks, an empty disk could approve tombstone GC for a server whose real disk still
        // has old values.
        if !views.view().lacks_disks() {
            let interval = config.reap_interval;
            let life = message_life(config.timeout_max);
            tasks.spawn(tombstone_gc::run(owners.clone(), views.clone(), interval, life, gc_seed));
        }
        if !config.eviction.caches.is_empty() {
            let evictor = Evictor {
                config: config.clone(),
                coordinator: dispatcher.coordinator.clone(),
                registers: dispatcher.registers.clone(),
                metrics: dispatcher.metrics.eviction.clone(),
            };
            tasks.spawn(evictor.run());
        }
        let rate = config.scrub_bytes_per_s;
        let pause = config.scrub_pause;
        tasks.spawn(scrub::run(replica.clone(), rate, pause, scrubs.clone()));
    }

    /// Starts the tasks for membership, registers, failure detection and hinted handoff.
    fn start_cluster_tasks(&self, dispatcher: &Dispatcher, tasks: &mut Tasks) {
        let owners = &dispatcher.owners;
        let peers = &owners.peers;
        let ring = &peers.ring;
        tasks.spawn(dispatcher.membership.clone().run(self.config.timeout_max));
        // Only a membership change leaves copies that this server no longer owns, or hints for a server that has left.
        if !ring.is_first_layout() {
            if !ring.is_changing() {
                tasks.spawn(cleanup::run(self.replica.clone(), ring.clone(), peers.me));
            }
            tasks.spawn(hinted_handoff::run_for_absent(owners.clone()));
        }
        if ring.features().has_met() {
            tasks.spawn(dispatcher.registers.clone().run());
        }
        for server in peers.others() {
            tasks.spawn(peers.clone().watch(server));
            tasks.spawn(hinted_handoff::run(owners.clone(), server));
        }
        tasks.spawn(peers.clone().watch_successor());
        if ring.datacenters().len() > 1 {
            tasks.spawn(note_lags(owners.clone(), self.views.clone(), self.config.wall_clock.clone()));
        }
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
            current.dispatcher().owners.peers.skip_first_passes();
            background.replace(self.background(&current.dispatcher()));
        }
        self.check_disk(&current, &background, start).await;
        current.open();
        loop {
            let dispatcher = current.dispatcher();
            let peers = &dispatcher.owners.peers;
            // A server in another datacenter must also confirm that this disk was not rolled back.
            let awaits_far_witness = peers.check().is_ok() && !peers.far.confirmed.is_set();
            tokio::select! {
                biased;
                () = peers.timeline.reverted.wait(), if peers.check().is_ok() => {
                    exclude_older_copy(&dispatcher, &background);
                }
                () = self.views.news.notified() => self.enter(&current, &background, true),
                is_latest = rollback_detection::far::verify_disk(&dispatcher.membership), if awaits_far_witness => {
                    if is_latest {
                        peers.far.confirmed.set();
                    } else {
                        exclude_older_copy(&dispatcher, &background);
                    }
                }
            }
        }
    }

    /// Asks the peers whether this disk was rolled back, and starts the background tasks if not. Each newer view
    /// begins the check anew, because it has other peers.
    async fn check_disk(&self, current: &CurrentDispatcher, background: &Background, start: Start) {
        let is_new = start == Start::New;
        let is_latest = loop {
            let dispatcher = current.dispatcher();
            if dispatcher.owners.peers.check().is_err() {
                return;
            }
            let checked = async {
                rollback_detection::far::await_far_views(&dispatcher.membership).await;
                rollback_detection::verify_disk(&dispatcher.membership, start, || current.open()).await
            };
            // The first requests need the cluster's time, and the task that keeps it starts only after this check.
            let learn_time = async {
                self.cluster_clock
                    .clone()
                    .follow(dispatcher.owners.peers.clone(), self.config.ping_interval)
                    .await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = self.views.news.notified() => self.enter(current, background, is_new),
                () = learn_time, if !is_new => {}
                is_latest = checked => break is_latest,
            }
        };
        // The replies may have carried a newer view.
        self.enter(current, background, is_new);
        if !is_latest {
            exclude_older_copy(&current.dispatcher(), background);
        } else if !is_new {
            background.replace(self.background(&current.dispatcher()));
        }
    }

    /// Switches to the newest known view. `is_proven` says whether the disk is known not to be rolled back, so that
    /// background tasks may start.
    fn enter(&self, current: &CurrentDispatcher, background: &Background, is_proven: bool) {
        let view = self.views.view();
        let dispatcher = current.dispatcher();
        let before = &dispatcher.owners.peers;
        if view.epoch == before.ring.epoch() {
            return;
        }
        let Ok(ring) = before.ring.next(&view) else { return };
        drop(background.take());
        let me = match self.views.seat(&view, &ring) {
            Seat::Member(me) => me,
            seat @ (Seat::OtherDisk | Seat::Outside) => {
                return dispatcher.membership.leave(seat, ring.id());
            }
        };
        // The check that this disk has lost no votes must be repeated if there were no peers to ask, or only those of a
        // long outdated view.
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

/// Starts a task for each kind of record and each peer.
fn start_anti_entropy(dispatcher: &Dispatcher, tasks: &mut Tasks) {
    let owners = &dispatcher.owners;
    for kind in RecordKind::ALL.into_iter().filter(|kind| is_known_on(*kind, &owners.peers.ring)) {
        let near = Rc::new(Mutex::new(()));
        let far = Rc::new(Mutex::new(()));
        let schedule = |server| AntiEntropySchedule {
            kind,
            server,
            owners: owners.clone(),
            anti_entropy: dispatcher.anti_entropy[kind].clone(),
            registers: dispatcher.registers.clone(),
            exchange_lock: if owners.peers.is_far(server) { far.clone() } else { near.clone() },
        };
        let schedules: Vec<_> = owners.peers.others().map(schedule).map(Rc::new).collect();
        for schedule in &schedules {
            tasks.spawn(schedule.clone().run());
        }
        if kind == RecordKind::QuorumKey {
            tasks.spawn(repair_older_copy(owners.clone(), schedules));
        }
    }
}

fn exclude_older_copy(dispatcher: &Dispatcher, background: &Background) {
    drop(background.take());
    dispatcher.membership.exclude(Exclusion::OlderCopy);
}

/// Stores the lags of other datacenters periodically, until dropped.
async fn note_lags(owners: Rc<Owners>, views: Rc<Views>, wall_clock: WallClock) {
    loop {
        if let Err(error) =
            views.note_reached(&Lags::reached(&owners.lag(), wall_clock(), owners.call_max)).await
        {
            tracing::debug!(%error, "cannot store the lag of other datacenters now");
        }
        sleep(LAG_NOTE_PAUSE).await;
    }
}
