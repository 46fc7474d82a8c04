//! One seed from start to end.
//!
//! ```text
//!   0         chaos: clients at work, faults striking            until the clients have made their steps
//!             the faults end; servers that are down or poisoned start; a lost disk is replaced
//!             Redis clients have their second rush, under short faults
//!             a front end is paused or cut off for seconds, and its clients fail over
//!             only the link between a bundle's writer and another front end is cut
//!   healed    all faults end for good
//!   settled   SETTLE later: from here on every operation must succeed
//!   calm      clients finish (in quiet runs at once); all hints are delivered; the disks are read
//!             the auditor reads every key with R = N
//!   end       the disks are read
//!   registers servers that do not vote are cured; the auditor reads and changes every register
//!             the invariants are asked
//! ```

mod progress;
mod redis;
mod registers;
mod writers;

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, SystemTime};

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerEntry, ServerIndex, ServerList, ServerName};
use dkvs_replica::Target;
use dkvs_storage::Durability;
use tokio::sync::Notify;
use turmoil::Sim;

use crate::clock::SkewedClock;
use crate::disk::Disk;
use crate::faults::Strike;
pub use crate::history::SETTLE;
use crate::history::{Action, History, Outcome, Violation};
use crate::host::PORT;
use crate::nemesis::{self, Nemesis};
use crate::network_faults::NetworkFaults;
use crate::plan::{
    BACKGROUND_BYTES_PLENTY, DatacenterPlan, HINT_BYTES_PLENTY, NODES, Plan, Scarcity, Wishes,
};
use crate::recorder::Recorder;
use crate::shared::{ServerParts, Shared};
use crate::swaps::Swaps;
use crate::trace::Trace;
use crate::world::World;
use crate::{invariants, seed, server, workload};

/// Time for normal operations after the faults. Then clients must finish.
const CALM: Duration = Duration::from_secs(2);

/// Servers write refused hints within this time after their disk has space again.
const HINTS_LATE: Duration = Duration::from_secs(2);

/// Pause between two looks at the disks.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// Time for clients to finish and for the auditor to read everything.
const WIND_UP: Duration = Duration::from_secs(30);

/// A membership change may take this much longer for each server. An old server exchanges with one new server at a
/// time, and on the slowest links an exchange takes seconds.
const EXCHANGE: Duration = Duration::from_secs(5);

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The digest of everything that happened.
    pub hash: u64,
    /// Events in it.
    pub events: u64,
    /// Simulated time.
    pub simulated: Duration,
    /// The requests and answers of clients.
    pub history: History,
    /// The broken promises.
    pub violations: Vec<Violation>,
}

/// Runs a seed.
#[must_use]
pub fn run(seed: u64, wishes: Wishes, shown: bool) -> Report {
    let mut plan = Plan::of(seed, wishes);
    plan.strikes = nemesis::strikes(&plan);
    run_plan(plan, shown)
}

/// Runs a plan.
#[must_use]
pub fn run_plan(plan: Plan, shown: bool) -> Report {
    watch_panics();
    PANICS.take();
    let (seed, is_scarce) = (plan.seed, plan.scarcity.is_some());
    SEED.set(seed);
    let trace = Arc::new(Trace::new(shown));
    let recorder = Arc::new(Recorder::default());
    let ran =
        catch_unwind(AssertUnwindSafe(|| Simulation::new(plan, trace.clone(), recorder.clone()).finish()));
    let (simulated, mut violations) = match ran {
        Ok(ended) => ended,
        Err(_) => (Duration::ZERO, vec![]),
    };
    let panics = PANICS.take();
    violations.extend(panics.into_iter().map(|what| Violation { invariant: "no_panic", what }));
    let history = recorder.take();
    if !is_scarce {
        violations.extend(progress::check(&history));
    }
    violations.extend(invariants::check(&history));
    Report { seed, hash: trace.hash(), events: trace.events(), simulated, history, violations }
}

struct Simulation {
    world: World,
    nemesis: Nemesis,
    swaps: Swaps,
    shared: Arc<Shared>,
    violations: Vec<Violation>,
}

impl Simulation {
    fn new(plan: Plan, trace: Arc<Trace>, recorder: Arc<Recorder>) -> Self {
        trace.note(0, format_args!("{plan:?}"));
        let mut sim = turmoil::Builder::new()
            .epoch(SystemTime::UNIX_EPOCH)
            .simulation_duration(Duration::from_secs(24 * 3_600))
            .tick_duration(plan.tick)
            .min_message_latency(plan.latency.0)
            .max_message_latency(plan.latency.1)
            .tcp_capacity(4_096)
            .udp_capacity(4_096)
            .enable_random_order()
            .rng_seed(seed::derive(plan.seed, "turmoil", 0))
            .build();
        let servers = usize::from(plan.servers);
        let clients = usize::from(plan.client_hosts);
        let auditor = servers + clients;
        let name = |host: usize| match host {
            host if host < servers => format!("server-{host}"),
            host if host < auditor => format!("client-{}", host - servers),
            _ => "auditor".into(),
        };
        let ips: Vec<IpAddr> = (0..=auditor).map(|host| sim.lookup(name(host))).collect();
        let shared = Arc::new(shared(plan, ips.clone(), trace, recorder));
        for host in 0..=auditor {
            let shared = shared.clone();
            register(&mut sim, &name(host), move || {
                let (shared, clients_start) = (shared.clone(), servers);
                async move {
                    if host < clients_start {
                        let me = shared.ring.servers().indices().nth(host).ok_or("no such server")?;
                        server::run(shared, me).await
                    } else if host < auditor {
                        workload::run(shared, host).await
                    } else {
                        workload::audit(shared, host).await
                    }
                }
            });
        }
        if let Some(datacenters) = &shared.plan.datacenters {
            set_distances(&sim, datacenters, &ips, &shared.plan);
        }
        Self {
            world: World::new(sim, shared.clone()),
            nemesis: Nemesis::default(),
            swaps: Swaps::new(&shared.plan),
            shared,
            violations: Vec::new(),
        }
    }

    fn finish(mut self) -> (Duration, Vec<Violation>) {
        let is_quiet = self.chaos() && self.calm() && self.audit_watches() && self.damage_goes();
        if is_quiet {
            self.census();
            if self.shared.plan.merging.is_none() && self.audit_registers() {
                self.audit_pages();
            }
        }
        (self.world.sim.elapsed(), self.violations)
    }

    /// Runs one step of time. Returns `false` if the program of a machine ended with an error, which must
    /// never happen.
    fn step(&mut self) -> bool {
        self.nemesis.end_due(&mut self.world);
        self.world.tend();
        self.swaps.tend(&mut self.world);
        match self.world.sim.step() {
            Ok(_) => true,
            Err(error) => {
                let what = error.to_string();
                self.violations.push(Violation { invariant: "programs_go_on", what });
                false
            }
        }
    }

    fn steps(&mut self, duration: Duration) -> bool {
        let end = self.world.sim.elapsed() + duration;
        while self.world.sim.elapsed() < end {
            if !self.step() {
                return false;
            }
        }
        true
    }

    /// Lets faults strike, each at its time, as long as `goes_on` says.
    fn strike_while(&mut self, strikes: Vec<Strike>, goes_on: impl Fn(Duration) -> bool) -> bool {
        let mut strikes = strikes.into_iter().peekable();
        while goes_on(self.world.sim.elapsed()) {
            while let Some(strike) = strikes.next_if(|strike| strike.at <= self.world.sim.elapsed()) {
                self.nemesis.strike(&mut self.world, strike);
            }
            if !self.step() {
                return false;
            }
        }
        true
    }

    fn chaos(&mut self) -> bool {
        let shared = self.shared.clone();
        if !self.strike_while(shared.plan.strikes.clone(), |time| shared.is_chaos(time)) {
            return false;
        }
        self.nemesis.heal_but_clocks(&mut self.world);
        let is_whole = |shared: &Shared| !shared.is_disk_lost.load(Ordering::Relaxed);
        // The replacement is a membership change, which may add many servers too.
        let longest = shared.plan.wait_max(2 * WIND_UP + EXCHANGE * u32::from(shared.plan.servers));
        if !self.wait("the lost disk is replaced", longest, is_whole) {
            return false;
        }
        if !self.second_rush() || !self.absence() || !self.cut_single_link() {
            return false;
        }
        self.nemesis.heal(&mut self.world);
        let healed = self.world.now();
        self.shared.recorder.with(|history| history.healed = Some(healed));
        self.shared.healed.store(true, Ordering::Relaxed);
        true
    }

    fn calm(&mut self) -> bool {
        if !self.shared.plan.quiet && !self.steps(SETTLE + CALM) {
            return false;
        }
        self.shared.stopping.store(true, Ordering::Relaxed);
        let asked = self.shared.plan.wait_max(WIND_UP + EXCHANGE * u32::from(self.shared.plan.servers));
        let is_settled = |shared: &Shared| shared.is_settled.load(Ordering::Relaxed);
        if self.shared.plan.members.is_some() && !self.wait("the servers stay", asked, is_settled) {
            return false;
        }
        // A Redis client may wait for several replies in a row, and the last one then reads all keys.
        let asked = self.shared.plan.redis.patience(10 * WIND_UP);
        if !self.wait("Redis clients finish", asked, Shared::is_redis_done) {
            return false;
        }
        // Background work of the last operation ends by its deadline.
        let (asked, timeout) = (WIND_UP, self.shared.plan.timeout);
        if !self.wait("clients finish", asked, Shared::have_workers_finished)
            || !self.steps(timeout + HINTS_LATE)
        {
            return false;
        }
        let asked = self.shared.plan.wait_max(WIND_UP);
        if !self.until_none("progress", asked, undelivered) {
            return false;
        }
        if self.shared.plan.members.is_some() && !self.until_none("only_owners_keep_copies", asked, surplus) {
            return false;
        }
        self.quiet_census();
        if self.shared.plan.repair_interval.is_some() && !self.owners_agree() {
            return false;
        }
        if self.shared.plan.repair_interval.is_some() && !self.tombstones_go() {
            return false;
        }
        let sweep = self.shared.sweeps_wanted.fetch_add(1, Ordering::Relaxed) + 1;
        let is_swept = move |shared: &Shared| shared.sweeps_done.load(Ordering::Relaxed) >= sweep;
        let asked = self.shared.plan.wait_max(WIND_UP);
        self.wait("every key can be read with R = N", asked, is_swept)
    }

    /// Lets the watchers of the next kind of keys reach their final states.
    fn audit_watches(&mut self) -> bool {
        let audits = self.shared.watch_audits_wanted.fetch_add(1, Ordering::Relaxed) + 1;
        let wanted =
            if self.shared.plan.watches { audits * usize::from(self.shared.plan.client_hosts) } else { 0 };
        let is_done = |shared: &Shared| shared.watch_audits_done.load(Ordering::Relaxed) >= wanted;
        self.wait("watchers finish", self.shared.plan.wait_max(WIND_UP), is_done)
    }

    fn wait(&mut self, what: &str, longest: Duration, is_done: impl Fn(&Shared) -> bool) -> bool {
        self.until_none("progress", longest, |shared| (!is_done(shared)).then(|| format!("not so: {what}")))
    }

    /// Waits until servers have made all owners equal by themselves and no hint is left.
    fn owners_agree(&mut self) -> bool {
        let longest = self.shared.plan.wait_max(WIND_UP) + self.scrub_takes();
        self.until_none("owners_agree_with_nobody_reading", longest, disagreement)
    }

    /// Waits until the scrub has found all corruption, in runs that have one. Reads do not find it while the server has
    /// the record in memory.
    fn damage_goes(&mut self) -> bool {
        let longest = self.shared.plan.wait_max(WIND_UP) + self.scrub_takes();
        self.shared.plan.scrub.0 == 0 || self.until_none("no_damaged_record_stays", longest, unreadable)
    }

    /// Returns the longest time that a scrub needs to find all corruption.
    fn scrub_takes(&self) -> Duration {
        let (bytes_per_s, pause) = self.shared.plan.scrub;
        let most = self.shared.servers.iter().map(|parts| parts.disk.record_bytes()).max();
        most.unwrap_or(0)
            .checked_div(bytes_per_s)
            .map_or(Duration::ZERO, |s| pause + Duration::from_secs(s + 1))
    }

    /// Waits until servers have forgotten all tombstones, in runs where they do.
    fn tombstones_go(&mut self) -> bool {
        let longest = self.shared.plan.wait_max(WIND_UP) + self.collection_takes();
        self.shared.plan.reap_interval.is_none() || self.until_none("tombstones_are_forgotten", longest, left)
    }

    /// Returns the time that tombstone GC needs for a few rounds.
    fn collection_takes(&self) -> Duration {
        let waits = 2 * self.shared.plan.timeout.max(Duration::from_secs(1));
        // A leader has one time slot in each cycle, and a few tombstones wait for as many slots as a cycle has.
        let cycle = dkvs_core::membership::neighbors::intervals_per_lap(self.shared.servers.len() - 1);
        self.shared
            .plan
            .reap_interval
            .map_or(Duration::ZERO, |interval| 4 * (interval * cycle * cycle + waits))
    }

    /// Looks again and again until there is no problem.
    fn until_none(
        &mut self,
        invariant: &'static str,
        longest: Duration,
        amiss: impl Fn(&Shared) -> Option<String>,
    ) -> bool {
        let end = self.world.sim.elapsed() + longest;
        while let Some(amiss) = amiss(&self.shared) {
            if self.world.sim.elapsed() > end {
                let what = format!("{longest:?} after all faults have ended: {amiss}");
                self.violations.push(Violation { invariant, what });
                return false;
            }
            if !self.steps(LOOK_PAUSE) {
                return false;
            }
        }
        true
    }

    /// Notes the contents of all disks before the auditor reads everything.
    fn quiet_census(&mut self) {
        if self.shared.plan.members.is_some() {
            tell_owners(&self.shared);
        }
        for (holder, parts) in self.shared.members() {
            let (records, damaged) = parts.disk.census();
            let now = self.world.now();
            self.shared.recorder.with(|history| {
                history.quiet_at = now;
                history.quiet_disks.insert(holder, records);
                history.quiet_damaged.extend(damaged.into_iter().map(|key| (holder, key)));
            });
        }
    }

    fn census(&mut self) {
        for (server, parts) in self.shared.members() {
            let (records, damaged) = parts.disk.census();
            self.shared.recorder.with(|history| history.disks.insert(server, records));
            // Without a scrub, a server may have the record in memory and never look at the disk.
            if self.shared.plan.scrub.0 == 0 {
                let damaged = damaged.into_iter().map(|key| (server, key));
                self.shared.recorder.with(|history| history.damaged.extend(damaged));
            }
        }
    }
}

/// Returns a difference between the owners of a key. It counts the cluster's n owners, even if requests used
/// another n.
fn disagreement(shared: &Shared) -> Option<String> {
    let disks: Vec<_> = shared.servers.iter().map(|parts| parts.disk.census()).collect();
    for key in &shared.plan.keys {
        let owners = shared.owners(&key.name, shared.copies());
        let copy = |owner: &ServerIndex| {
            let (records, damaged) = &disks[owner.as_usize()];
            let mut record = records.get(&key.name).cloned().unwrap_or_default();
            // Each server drops the bytes of expired values in its own time.
            record.drop_expired(WallMs::MAX);
            (!damaged.contains(&key.name)).then_some(record)
        };
        // Without a scrub, a corrupt copy stays unnoticed while its server has the record in memory.
        let is_scrubbed = shared.plan.scrub.0 > 0;
        let copies: Vec<_> = owners
            .iter()
            .map(|owner| (owner, copy(owner)))
            .filter(|(_, copy)| copy.is_some() || is_scrubbed)
            .collect();
        if copies.iter().any(|(_, copy)| copy.is_none() || *copy != copies[0].1) {
            return Some(format!("{} at its owners: {copies:?}", key.name));
        }
    }
    let mut keeping = shared.members().filter(|(_, parts)| has_hints(&parts.disk));
    keeping.next().map(|(server, _)| format!("server {server} still keeps something for others"))
}

/// Returns a key that should be forgotten: all copies that are left hold only tombstones. Keys with an
/// initial value are never forgotten. Copies beyond the cluster's n are not made equal to the others, so they
/// do not count.
fn left(shared: &Shared) -> Option<String> {
    let is_given = |place| shared.plan.given.iter().any(|given| given.key == place);
    let keys = shared.plan.keys.iter().enumerate();
    let keys: Vec<_> =
        keys.filter(|(place, key)| !is_given(*place) && !shared.has_extra_copies(key)).collect();
    let disks: Vec<_> = shared.members().map(|(server, parts)| (server, parts.disk.census().0)).collect();
    keys.iter().find_map(|(_, key)| {
        let held: Vec<_> =
            disks.iter().filter_map(|(server, disk)| Some((server, disk.get(&key.name)?))).collect();
        // Each server drops expired values in its own time.
        let is_left = !held.is_empty() && held.iter().all(|(_, record)| record.is_deleted(0));
        is_left.then(|| format!("there are tombstones of {}: {held:?}", key.name))
    })
}

/// Names a corrupt copy at one of its key's owners. Initial pairs may lie on other servers, where they are never read.
fn unreadable(shared: &Shared) -> Option<String> {
    shared.members().find_map(|(server, parts)| {
        let (_, damaged) = parts.disk.census();
        let mut keys = shared.plan.keys.iter().filter(|key| damaged.contains(&key.name));
        let key = keys.find(|key| shared.owners(&key.name, key.n_max()).contains(&server))?;
        Some(format!("{server}'s copy of {} cannot be read", key.name))
    })
}

/// Names a value on a server that does not own its key, if no request has asked for extra copies.
fn surplus(shared: &Shared) -> Option<String> {
    shared.members().find_map(|(server, parts)| {
        let (records, _) = parts.disk.census();
        let has_value = |name: &String| records.get(name).is_some_and(|record| !record.is_deleted(u64::MAX));
        let mut keys =
            shared.plan.keys.iter().filter(|key| !shared.has_extra_copies(key) && has_value(&key.name));
        let key = keys.find(|key| !shared.owners(&key.name, shared.copies()).contains(&server))?;
        Some(format!("server {server} keeps {}, and is no owner", key.name))
    })
}

/// Names a hint that was not delivered.
fn undelivered(shared: &Shared) -> Option<String> {
    let hints =
        |(holder, parts): (ServerIndex, &ServerParts)| parts.disk.kept().pop().map(|kept| (holder, kept));
    let (holder, kept) = shared.members().find_map(hints)?;
    Some(format!("server {holder} still keeps {kept:?}"))
}

fn has_hints(disk: &Disk) -> bool {
    !disk.kept().is_empty()
}

/// Links between datacenters take the longer latencies. Those within one keep some jitter: without it, two servers that
/// retry in step can keep one of them out of a full admission queue forever.
fn set_distances(sim: &Sim<'_>, datacenters: &DatacenterPlan, ips: &[IpAddr], plan: &Plan) {
    let (least, most) = plan.latency;
    for (one, other) in (0..ips.len()).flat_map(|one| (0..one).map(move |other| (one, other))) {
        let is_far = datacenters.of_host(one) != datacenters.of_host(other);
        let (least, most) = if is_far {
            (least.max(most / 4), most)
        } else {
            (least, (most / 5).max(least + 3 * plan.tick).min(most))
        };
        sim.set_link_latency(ips[one], ips[other], least);
        sim.set_link_max_message_latency(ips[one], ips[other], most);
    }
}

fn register<F, Fut>(sim: &mut Sim<'static>, name: &str, program: F)
where
    F: Fn() -> Fut + 'static,
    Fut: Future<Output = turmoil::Result> + 'static,
{
    sim.host(name, program);
}

fn shared(plan: Plan, ips: Vec<IpAddr>, trace: Arc<Trace>, recorder: Arc<Recorder>) -> Shared {
    let servers = usize::from(plan.servers);
    let addresses: Vec<SocketAddr> = ips.iter().take(servers).map(|&ip| SocketAddr::new(ip, PORT)).collect();
    let entry = |address: &SocketAddr| {
        ServerEntry::new(
            ServerName::new(&address.ip().to_string(), PORT).expect("an address is a name"),
            NODES,
        )
    };
    let ring_of = |servers: usize, datacenters: Option<&DatacenterPlan>| {
        let zoned = |(server, address)| ServerEntry {
            zone: datacenters.and_then(|plan| plan.zone(server)),
            ..entry(address)
        };
        let entries = addresses.iter().take(servers).enumerate().map(zoned).collect();
        Arc::new(Ring::new(match datacenters {
            Some(plan) => plan.list(entries),
            None => ServerList::new(entries).expect("distinct servers"),
        }))
    };
    let ring = ring_of(servers, plan.datacenters.as_ref());
    if let Some(DatacenterPlan { of_servers, has_only_cuts, .. }) = plan.datacenters.clone() {
        recorder.with(|history| (history.datacenters, history.has_only_cuts) = (of_servers, has_only_cuts));
    }
    server::tell_given(&plan, &ring, &recorder);
    let bytes_kept_ms = plan.expiry.as_ref().map_or(0, |expiry| expiry.clock_skew_ms_max);
    recorder.with(|history| history.bytes_kept_ms = bytes_kept_ms);
    recorder.with(|history| history.is_flushed = plan.durability == Durability::Fsync);
    recorder.with(|history| history.hints_are_scarce = plan.hint_bytes_max < HINT_BYTES_PLENTY);
    let is_scarce = |scarcity: &Scarcity| scarcity.background_bytes_max < BACKGROUND_BYTES_PLENTY;
    recorder.with(|history| history.background_is_scarce = plan.scarcity.as_ref().is_some_and(is_scarce));
    let named = |index: ServerIndex| (Target::of(&ring.servers()[index].name), index);
    recorder.with(|history| history.targets = ring.servers().indices().map(named).collect());
    recorder.with(|history| history.servers_change = plan.members.is_some());
    recorder.with(|history| history.registers.is_scarce = plan.scarcity.is_some());
    recorder.with(|history| history.registers.has_blocking_pops = plan.watches);
    recorder.with(|history| history.registers.has_small_bundle = plan.redis.fills);
    recorder.with(|history| history.registers.has_evicting_bundle = plan.redis.eviction.is_some());
    let members = usize::from(plan.members.unwrap_or(plan.servers));
    let first = ring_of(members, plan.datacenters.as_ref().filter(|plan| !plan.starts_unnamed));
    let part = |server: usize| ServerParts {
        disk: Disk::new(
            u16::try_from(server).expect("servers are counted in 16 bits"),
            plan.flush_interval,
            seed::random(plan.seed, "disk", server as u64),
            recorder.clone(),
            trace.clone(),
        ),
        clock: Arc::new(SkewedClock::default()),
        wake: Notify::new(),
        stop: Default::default(),
        starts: Default::default(),
        is_alone: AtomicBool::new(server >= members),
        must_empty: Default::default(),
        must_lose: Default::default(),
        standing: Default::default(),
        put_back: Default::default(),
        disk_id: Default::default(),
    };
    let shared = Shared {
        servers: (0..servers).map(part).collect(),
        renewals: ips.iter().map(|_| AtomicU64::default()).collect(),
        network_faults: Arc::new(NetworkFaults::new(seed::random(plan.seed, "weather", 0))),
        ring,
        known: Mutex::new(first.clone()),
        first,
        addresses,
        ips,
        trace,
        recorder,
        plan,
        steps: Default::default(),
        healed: Default::default(),
        stopping: Default::default(),
        is_settled: Default::default(),
        is_disk_lost: Default::default(),
        finished: Default::default(),
        second_rush: AtomicU64::new(u64::MAX),
        has_script_begun: AtomicBool::new(false),
        scripts_stalled_until: Default::default(),
        absence_begins: AtomicU64::new(u64::MAX),
        is_absence_judged: AtomicBool::new(false),
        only_read_at: AtomicUsize::new(usize::MAX),
        redis_finished: Default::default(),
        sweeps_wanted: Default::default(),
        sweeps_done: Default::default(),
        watch_audits_wanted: Default::default(),
        watch_audits_done: Default::default(),
        last_puts: Default::default(),
        register_task: Default::default(),
        register_rests: Default::default(),
    };
    if shared.plan.members.is_none() {
        tell_owners(&shared);
    }
    shared
}

/// Notes the owners of all keys in the history.
fn tell_owners(shared: &Shared) {
    for key in &shared.plan.keys {
        for n in key.quorums.iter().map(|quorum| quorum.n).chain([key.n_max()]) {
            let owners = shared.owners(&key.name, n);
            shared.recorder.with(|history| history.owners.insert((key.name.clone(), n), owners));
        }
    }
}

/// Counts the operations of a history by outcome: acknowledged writes, reads, failed, unknown, unavailable.
#[must_use]
pub fn tally(history: &History) -> [usize; 5] {
    let mut tally = [0; 5];
    for operation in &history.operations {
        match (&operation.action, &operation.outcome) {
            (Action::Write { .. } | Action::Read, Outcome::Written { .. }) => tally[0] += 1,
            (_, Outcome::Read { .. } | Outcome::NotShown) => tally[1] += 1,
            (_, Outcome::Failed) => tally[2] += 1,
            (_, Outcome::Unknown) => tally[3] += 1,
            (_, Outcome::Unavailable | Outcome::Pending) => tally[4] += 1,
        }
    }
    tally
}

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    static SEED: Cell<u64> = const { Cell::new(0) };
}

/// Notes every panic, even in a task whose result is never read.
fn watch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.with_borrow_mut(|panics| panics.push(info.to_string()));
            before(info);
            // Then no report follows.
            #[expect(clippy::print_stderr)]
            if cfg!(panic = "abort") {
                eprintln!("seed {} has panicked, which ends the sweep", SEED.get());
            }
        }));
    });
}
