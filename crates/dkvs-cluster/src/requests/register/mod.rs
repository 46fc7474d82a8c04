//! Registers: linearizable keys, by CASPaxos. [`dkvs_core::register`] has the idea and the rules.
//!
//! ```text
//!   Propose ──> queue ──> proposer ──> votes ──> acceptor      here, and on the other owners
//!   ReadRegisters ─────────────────────────────> acceptor
//! ```
//! - [`queue`] admits commands, and queues them by key. Commands that wait together share a proposal. A [`reservation`]
//!   holds them back for a transaction.
//! - [`proposer`] drives the two phases, [`apply`] runs the commands, and [`votes`] sends the phases in batches.
//!   The answers to a phase collect in its [`ballot_box`].
//! - [`backpressure`] paces long states, and [`overtime`] lets commands wait for slow owners.
//! - [`acceptor`] answers proposers and direct reads.
//! - [`repropose`] writes a state again under a new ballot, which is how [`crate::background::anti_entropy`] and
//!   [`sweep`] repair registers. [`copies`] sends decided states in bulk instead.
//! - [`runs`] decides changes of many registers together.
//! - [`sweep`] expires values, collects tombstones and repairs corruption. [`evict`] deletes for eviction.
//! - [`pages`] transfers and garbage-collects the pages of large collections. [`bundles`] are trees of pages too.
//!
//! A *group* is the registers that have the same owners, and a *round* is a proposer's ballot for a whole group. A
//! [`Registers`] belongs to one ring. A new view ends its rounds and its commands, and clients repeat those.

mod queue;

mod reservation;

mod proposer;

mod backpressure;

mod full_disk;

mod overtime;

mod apply;

mod votes;

mod ballot_box;

mod acceptor;

mod pages;

mod bundles;

mod repropose;

mod copies;

mod runs;

mod sweep;

mod evict;

pub(crate) mod metrics;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::OpId;
use dkvs_core::eviction::EvictionGoal;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_core::register::DATABASES;
use dkvs_core::register::bundle::is_bundle;
use dkvs_core::register::clocks::Time;
use dkvs_core::register::proposer::Rounds;
use dkvs_core::register::state::EXPIRY_GRACE_MS;
use dkvs_core::ring::groups::{Group, GroupId};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{Outcome, VoteCount};
use dkvs_replica::membership::Views;
use futures::FutureExt;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::metrics::RegisterMetrics;
use self::pages::catch_up::CatchUps;
pub(crate) use self::pages::largest::Largest;
use self::pages::missed::Missed;
pub(crate) use self::queue::decode;
use self::queue::{Queue, QueuedCommand, Request};
use self::votes::{UnsentQuestions, VoteOutbox};
use crate::config::ServerConfig;
use crate::membership::Membership;
use crate::membership::rollback_detection::disk_check::DiskCheck;
use crate::requests::key::check_len;
use crate::shared::cluster_clock::ClusterClock;
use crate::shared::owners::Owners;

/// Timeout of a call to another server.
const CALL_MAX: Duration = Duration::from_secs(2);

/// This server's part in registers, on one ring.
pub(crate) struct Registers {
    owners: Rc<Owners>,
    views: Rc<Views>,
    config: Rc<ServerConfig>,
    pub(crate) metrics: Arc<RegisterMetrics>,
    clock: Arc<ClusterClock>,
    /// Shutdown cancels these tasks with `stopping`, and waits for them. The coordinator shares both.
    tasks: TaskTracker,
    stopping: CancellationToken,
    rounds: RefCell<Rounds>,
    /// When and how the full disks of other owners have last refused a put, by group.
    full_groups: RefCell<BTreeMap<GroupId, (Instant, Outcome)>>,
    /// The registers that have a task.
    queues: RefCell<BTreeMap<Bytes, Rc<RefCell<Queue>>>>,
    /// The unanswered requests that carry several changes, by batch id. Their clients may ask for the outcomes so far.
    batches: RefCell<BTreeMap<OpId, Weak<Request>>>,
    /// The reproposals in flight to distant owners (in another datacenter, or at least 20 ms away), with the later
    /// commands that share their outcome.
    crossing: RefCell<BTreeMap<Bytes, Vec<QueuedCommand>>>,
    /// The messages in flight to each acceptor, indexed by `ServerIndex`.
    outboxes: Vec<VoteOutbox>,
    unsent: UnsentQuestions,
    /// Keeps a disk that has lost votes from casting more.
    pub(crate) disk_check: Rc<DiskCheck>,
    catch_ups: CatchUps,
    missed: Missed,
    /// The sizes to which eviction requires bundles to shrink, by database.
    eviction_goals: RefCell<BTreeMap<u8, EvictionGoal>>,
    start: Instant,
}

impl Registers {
    pub(crate) fn new(
        Membership { owners, views, disk_check, .. }: &Membership,
        config: Rc<ServerConfig>,
        metrics: Arc<RegisterMetrics>,
        clock: Arc<ClusterClock>,
        tasks: TaskTracker,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            outboxes: owners.peers.ring.servers().iter().map(|_| VoteOutbox::default()).collect(),
            disk_check: disk_check.clone(),
            catch_ups: CatchUps::new(config.repair_bytes_per_s_max),
            missed: Missed::new(owners.replica.voting()),
            owners: owners.clone(),
            views: views.clone(),
            config,
            metrics,
            clock,
            tasks,
            stopping,
            rounds: RefCell::default(),
            full_groups: RefCell::default(),
            queues: RefCell::default(),
            batches: RefCell::default(),
            crossing: RefCell::default(),
            eviction_goals: RefCell::default(),
            unsent: UnsentQuestions::default(),
            start: Instant::now(),
        }
    }

    /// Runs the background work of registers, until dropped.
    pub(crate) async fn run(self: Rc<Self>) {
        let others = async {
            self.disk_check.confirm().await;
            let tell_counter = self.disk_check.tell_counter();
            tokio::join!(biased; tell_counter, self.find_missed(), self.repair_corrupt(), self.sweep());
        };
        tokio::join!(biased; self.publish_totals(), self.maintain_pages(), others);
    }

    /// Fails unless the servers have met, and this one is still on the ring. Call it again after every wait.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let peers = &self.owners.peers;
        peers.check()?;
        let refusal = || Refusal::invalid("registers need all servers to have met");
        if peers.ring.features().has_met() { Ok(()) } else { Err(refusal()) }
    }

    /// The cluster's time. `None` until enough other servers have reported their clocks.
    pub(crate) fn confirmed_time(&self) -> Option<Time> {
        self.clock.confirmed_time(&self.owners.peers)
    }

    /// The time before which every proposer considers a value expired. 0 while the cluster's time is not known.
    pub(crate) fn expired_before(&self) -> WallMs {
        self.confirmed_time().map_or(0, |time| time.earliest.saturating_sub(EXPIRY_GRACE_MS))
    }

    pub(crate) fn group(&self, name: &[u8]) -> &Group {
        self.owners.peers.ring.group(self.owners.replica.partition_of_register(name))
    }

    /// The group of a register. Fails if the name is invalid, or this server is not an owner.
    fn own_group(&self, name: &[u8]) -> Result<&Group, Refusal> {
        check_name(name)?;
        Some(self.group(name))
            .filter(|group| group.owners.contains(&self.owners.peers.me))
            .ok_or(Refusal::NotOwner)
    }

    /// Refuses a client's request for a bundle whose database is closed.
    fn check_open(&self, name: &[u8]) -> Result<(), Refusal> {
        let numbering = self.owners.peers.ring.features().numbering();
        let checked = name.first().map_or(Ok(()), |db| numbering.check(Keyspace::stored(*db)));
        checked.map_err(Refusal::invalid)
    }

    /// The first owner that is able to propose, as far as this server knows.
    fn proposer(&self, group: &Group) -> Option<ServerIndex> {
        let peers = &self.owners.peers;
        let is_able = |&owner: &ServerIndex| {
            owner == peers.me || peers.is_up(owner) && !self.outboxes[owner.as_usize()].is_suspected.get()
        };
        group.owners.iter().copied().find(is_able)
    }

    /// The vote counter that a message to `server` carries.
    fn vote_count_for(&self, server: ServerIndex) -> VoteCount {
        self.disk_check.vote_count_for(server, self.disk_check.vote_count())
    }

    fn spawn(&self, work: impl Future<Output = ()> + 'static) {
        // Box the future first: Tokio and the wrappers move it about ten times, and a proposer's future is several
        // kilobytes.
        let work = work.boxed_local();
        self.tasks.spawn_local(self.stopping.clone().run_until_cancelled_owned(work));
    }
}

pub(crate) fn check_name(name: &[u8]) -> Result<(), Refusal> {
    check_len("key", name.len().saturating_sub(1), KEY_LEN_MAX)?;
    match name.first() {
        Some(db) if *db < DATABASES || is_bundle(name) => Ok(()),
        Some(_) | None => {
            Err(Refusal::Invalid(format!("registers are in the namespaces 0 to {}", DATABASES - 1)))
        }
    }
}
