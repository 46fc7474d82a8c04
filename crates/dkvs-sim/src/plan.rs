//! The plan of a run, drawn from its seed: servers, clients, keys, quorums, the speed of the network, the
//! habits of clients, and the faults.
//!
//! Each seed draws everything at random (*swarm testing*, Groce et al. 2012). A run with one-way partitions
//! alone finds bugs that a run with all faults at once hides.

mod absence;
mod datacenters;
mod keys;
mod merging;
mod read_cache;
mod redis;
mod registers;

use std::time::Duration;

use dkvs::ClientConfig;
use dkvs_cluster::config::TABLE_BYTES_MAX_DEFAULT;
use dkvs_core::numbering::Numbering;
use dkvs_net::EndpointConfig;
use dkvs_proto::limits::DATAGRAM_LEN_MIN;
use dkvs_storage::Durability;
use rand::RngExt;
use rand::rngs::StdRng;

pub(crate) use self::absence::{Absence, AbsenceKind};
pub(crate) use self::datacenters::NAMES as DATACENTERS;
pub use self::datacenters::{DatacenterPlan, ScopePlan};
pub(crate) use self::keys::{KEY_PREFIX, SORT_KEYS};
pub use self::keys::{KeyPlan, QuorumPlan, Rests};
pub use self::merging::{MergingKeyPlan, MergingPlan, Theme};
pub use self::read_cache::ReadCachePlan;
pub(crate) use self::redis::DB as REDIS_DB;
pub use self::redis::{Form, RedisPlan, Shape};
pub(crate) use self::registers::lock_name;
pub use self::registers::{RegisterPlan, Work};
use crate::faults::Strike;
use crate::history::ValueId;
use crate::seed::{self, pick};

/// Bounds of a step of time, in whole milliseconds.
const TICK_MIN: Duration = Duration::from_millis(1);
const TICK_MAX: Duration = Duration::from_millis(10);

/// Differences between the longest and the shortest latency. Few are small: a fast network needs short steps, so its
/// run takes several times as long.
const LATENCY_SPREADS_MS: [u64; 5] = [3, 25, 15, 50, 200];

/// Mean pause of a worker in a crowded run.
const CROWDED_THINK: Duration = Duration::from_millis(30);

/// A system may keep unflushed writes in memory for this long.
const WRITTEN_BACK: Duration = Duration::from_secs(30);

/// The nodes of each server at first.
pub(crate) const NODES: u32 = 16;

/// One seed in so many has a cluster in which most servers are not neighbors.
const LARGE_EVERY: u64 = 500;
const LARGE_SERVERS: u16 = 30;

/// The copies of each key, if servers come and go.
pub(crate) const COPIES: u16 = 3;

/// Part of the runs with changes and without other lost disks in which most disks are lost at once.
const DISASTERS: f64 = 0.3;

/// The least time of the faults in these runs.
const DISASTER_CHAOS_MIN: Duration = Duration::from_secs(30);

/// Part of the runs with lost disks in which they are swapped.
const SWAPS: f64 = 0.7;
const SWAPS_CHAOS_MIN: Duration = Duration::from_secs(15);

/// Servers want this much free space on their disks.
pub(crate) const DISK_FREE_BYTES_MIN: u64 = 1 << 20;

/// A limit for background work that no run reaches.
pub(crate) const BACKGROUND_BYTES_PLENTY: usize = 256 << 20;

/// A limit for hints that no run reaches.
pub(crate) const HINT_BYTES_PLENTY: u64 = 256 << 20;

/// Time between two moments at which workers begin operations, if they keep in step, and the least number of them on a
/// machine then.
const BEAT: Duration = Duration::from_millis(50);
const WORKERS_IN_STEP: u16 = 3;

/// The number of the first initial value. Writes of clients count from 1.
const FIRST_GIVEN: ValueId = 1_000_000_000;

/// Settings that override the seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wishes {
    /// Operations before the faults end.
    pub steps: Option<usize>,
    /// Servers.
    pub servers: Option<u16>,
    /// Whether servers come and go.
    pub changes: bool,
    /// Whether clients use registers only.
    pub registers: bool,
    /// Whether there are two or three datacenters. They decide the number of servers.
    pub datacenters: bool,
    /// Whether clients also wait for keys: with watches, locks and blocking pops.
    pub watches: bool,
    /// Whether all keys are items, and clients read and delete ranges in place of using registers.
    pub items: bool,
    /// Whether only Redis clients work, on collections with tiny pages.
    pub collections: bool,
    /// Whether only Redis clients work, on the keys of a bundle with tiny pages.
    pub bundles: bool,
    /// Whether only Redis clients work, on a stream with consumer groups and tiny pages.
    pub streams: bool,
    /// Whether clients use only counters, sets and hashes that merge.
    pub merging: bool,
    /// Whether all clients cache their reads, and readers make hits frequent.
    pub cache: bool,
}

/// Frequencies of the clients' operations, relative to each other.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// Gets.
    pub get: u32,
    /// Puts and deletes without a context.
    pub blind: u32,
    /// Puts and deletes with the last context that the worker has seen, however old.
    pub with_context: u32,
    /// A get, followed at once by a put with its context.
    pub update: u32,
    /// Part of the writes that are deletions.
    pub deletes: f64,
    /// Part of the values that are too long for a datagram.
    pub large: f64,
}

/// Values that expire.
#[derive(Clone, Debug)]
pub struct ExpiryPlan {
    /// Part of the new values that expire.
    pub share: f64,
    /// Each value has one of these times to live.
    pub ttls: Vec<Duration>,
    /// Largest difference between clocks that servers expect, in milliseconds. They keep the bytes of an
    /// expired value for this long.
    pub clock_skew_ms_max: u64,
}

/// An initial pair. Its servers get it at each start.
#[derive(Clone, Debug)]
pub struct GivenPlan {
    /// The key's place in the plan.
    pub key: usize,
    /// The value's number. No write has the same.
    pub value: ValueId,
    /// The value's length.
    pub len: usize,
    /// The servers that get the pair. They need not own the key.
    pub servers: Vec<usize>,
}

/// Limits so small that the run reaches them. Operations may then fail as overloaded without any fault.
#[derive(Clone, Debug)]
pub struct Scarcity {
    /// The transport of servers.
    pub server: EndpointConfig,
    /// The transport of clients.
    pub client: EndpointConfig,
    /// Memory for a server's entries, in bytes.
    pub table_bytes_max: usize,
    /// Bytes of changes that may wait for their commits.
    pub change_bytes_max: usize,
    /// Bytes held for owners that answer after the client has its own answer.
    pub background_bytes_max: usize,
}

/// The plan of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// As in [`Wishes`].
    pub watches: bool,
    /// The seed of the plan.
    pub seed: u64,
    /// Servers.
    pub servers: u16,
    /// The datacenters, if there are any.
    pub datacenters: Option<DatacenterPlan>,
    /// Machines with clients.
    pub client_hosts: u16,
    /// Workers on each machine. They share a client.
    pub workers_per_host: u16,
    /// The keys.
    pub keys: Vec<KeyPlan>,
    /// Their types, if they merge.
    pub merging: Option<MergingPlan>,
    /// The registers.
    pub registers: RegisterPlan,
    /// The numbering of the Redis databases. The plan names a database by its stored number.
    pub numbering: Numbering,
    /// The Redis front ends and their clients.
    pub redis: RedisPlan,
    /// The caches of reads.
    pub read_cache: ReadCachePlan,
    /// Initial pairs of servers.
    pub given: Vec<GivenPlan>,
    /// The operations of clients.
    pub mix: Mix,
    /// Values that expire, if there are any.
    pub expiry: Option<ExpiryPlan>,
    /// Operations before the faults end.
    pub steps: usize,
    /// Mean pause of a worker between operations.
    pub think: Duration,
    /// Workers begin their operations at multiples of this time. So servers get several requests in one tick.
    pub beat: Option<Duration>,
    /// Duration of the faults, if operations take no time.
    pub chaos: Duration,
    /// Timeout of an operation.
    pub timeout: Duration,
    /// The servers' durability level.
    pub durability: Durability,
    /// Time between background flushes. With [`Durability::Interval`] or [`Durability::Memory`], a power cut
    /// may lose the writes of this time.
    pub flush_interval: Duration,
    /// Speed of the scrub in bytes a second, and the pause between scrubs. Speed 0 turns it
    /// off.
    pub scrub: (u64, Duration),
    /// Bytes of hints that a server keeps for each other one.
    pub hint_bytes_max: u64,
    /// Time between rounds of anti-entropy; `None` turns it off.
    pub repair_interval: Option<Duration>,
    /// Bytes of records that anti-entropy moves in a second; 0 for no limit.
    pub repair_bytes_per_s_max: u64,
    /// The bytes after which a run of anti-entropy ends. With 1, each run has one entry.
    pub run_len_max: usize,
    /// Time between rounds of tombstone GC; `None` to keep them. If tombstones are collected, no
    /// disk goes back to an older copy, because deleted values might return with it.
    pub reap_interval: Option<Duration>,
    /// Time between pings to a silent server.
    pub ping_interval: Duration,
    /// Whether clients stop when the faults have ended. Then servers must make their copies equal by
    /// themselves.
    pub quiet: bool,
    /// The transport of servers and clients.
    pub endpoint: EndpointConfig,
    /// Smaller limits, in runs that test limits.
    pub scarcity: Option<Scarcity>,
    /// Shortest and longest latency of the network. Most datagrams take a fifth of the way between the two.
    pub latency: (Duration, Duration),
    /// Length of a step of time. Each step looks at every machine, so steps finer than the network only cost
    /// time.
    pub tick: Duration,
    /// Whether disks may be damaged. Then every write needs at least two acknowledgements.
    pub damage: bool,
    /// Whether one host looks like a valid peer and sends nonsense.
    pub byzantine: bool,
    /// Whether some requests and answers arrive late. Then clients prefer puts without a context: if such a
    /// put takes effect twice, it replaces values that must stay.
    pub late: bool,
    /// The share of cache misses that a store answers without a wait.
    pub page_cache_hits: f64,
    /// Whether, in a run with late messages, servers also admit just one request at a time. They
    /// refuse the others, and a late copy may arrive when there is capacity again.
    pub is_crowded: bool,
    /// Whether the run tests forgotten deletions with disks that are flushed late. Its only faults are power
    /// cuts of owners.
    pub is_flushed_late: bool,
    /// The first members, if servers come and go. The others are there, and nobody has added them yet.
    pub members: Option<u16>,
    /// Whether members lose their disks for good, one at a time. Then every write needs at least two
    /// acknowledgements.
    pub loses_disks: bool,
    /// Whether these disks are emptied, swapped and put back at any moment, and nobody tells the cluster. Then
    /// every read needs two answers too.
    pub swaps_disks: bool,
    /// Whether the operator adds and removes servers. Otherwise only disks change.
    pub has_commands: bool,
    /// Whether half of the members or more lose their disks at once, and the others have to go on alone. Then every
    /// write and read needs all copies.
    pub has_disaster: bool,
    /// The faults, in the order in which they strike. `nemesis::strikes` draws them from the rest of the
    /// plan.
    pub strikes: Vec<Strike>,
}

impl Scarcity {
    /// Returns the usual limits.
    fn none(usual: &EndpointConfig) -> Self {
        Self {
            server: usual.clone(),
            client: usual.clone(),
            table_bytes_max: TABLE_BYTES_MAX_DEFAULT,
            change_bytes_max: 256 << 20,
            background_bytes_max: BACKGROUND_BYTES_PLENTY,
        }
    }
}

impl Plan {
    /// Draws the plan of a seed, without its faults.
    #[must_use]
    pub fn of(seed: u64, wishes: Wishes) -> Self {
        let mut random = seed::random(seed, "plan", 0);
        let random = &mut random;
        let servers = random.random_range(3..=7);
        let servers = if seed % LARGE_EVERY == LARGE_EVERY - 1 { LARGE_SERVERS } else { servers };
        let servers = wishes.servers.unwrap_or(servers).max(1);
        let datacenters = wishes.datacenters.then(|| DatacenterPlan::of(seed, wishes.changes));
        let servers = datacenters
            .as_ref()
            .map_or(servers, |plan| u16::try_from(plan.of_servers.len()).unwrap_or(servers));
        let damage = servers >= 3 && random.random_bool(0.4);
        let client_hosts = random.random_range(1..=3);
        let client_hosts = if datacenters.is_some() { client_hosts.max(2) } else { client_hosts };
        let workers_per_host = random.random_range(1..=3);
        let workers = usize::from(client_hosts * workers_per_host);
        let keys: Vec<KeyPlan> =
            (0..random.random_range(1..=6)).map(|i| keys::key(i, servers, workers, damage, random)).collect();
        let durability = match random.random_range(0..10) {
            0..=6 => Durability::Fsync,
            7 | 8 => Durability::Interval,
            _ => Durability::Memory,
        };
        let latency_min = Duration::from_millis(random.random_range(0..=2));
        let latency_max = latency_min + Duration::from_millis(*pick(&LATENCY_SPREADS_MS, random));
        let tick =
            Duration::from_millis(u64::from(latency_max.subsec_millis()) / 5).clamp(TICK_MIN, TICK_MAX);
        // Within a step, machines act one after the other, each at its own time. A message must not arrive in
        // the same step at an earlier time. Timers count in milliseconds, so the shortest step has one time
        // only.
        let latency_min = if tick > TICK_MIN { latency_min.max(tick) } else { latency_min };
        let steps = random.random_range(50..=500);
        let steps = wishes.steps.unwrap_or(steps);
        // The network must meet the timeout in good times, or the run would only test the timeout.
        let timeout = Duration::from_millis(*pick(&[300, 1_000, 1_000, 3_000], random)).max(latency_max * 15);
        let chaos = Duration::from_secs(*pick(&[3, 10, 30], random));
        let per_worker = steps.div_ceil(workers).max(1);
        let mut plan = Self {
            seed,
            watches: wishes.watches,
            servers,
            datacenters: None,
            client_hosts,
            workers_per_host,
            given: given(keys.len(), servers, &mut seed::random(seed, "given", 0)),
            keys,
            merging: None,
            registers: RegisterPlan::default(),
            numbering: numbering(&mut seed::random(seed, "numbering", 0)),
            redis: RedisPlan::default(),
            read_cache: ReadCachePlan::of(seed, wishes.cache),
            mix: mix(random),
            expiry: expiry(chaos, &mut seed::random(seed, "expiry", 0)),
            steps,
            think: chaos / u32::try_from(per_worker).unwrap_or(u32::MAX),
            beat: seed::random(seed, "beat", 0).random_bool(0.3).then_some(BEAT),
            timeout,
            chaos,
            durability,
            flush_interval: Duration::from_millis(*pick(&[50, 500], random)),
            endpoint: endpoint(random),
            scrub: scrub(&mut seed::random(seed, "scrub", 0)),
            hint_bytes_max: *pick(
                &[HINT_BYTES_PLENTY, HINT_BYTES_PLENTY, HINT_BYTES_PLENTY, 300],
                &mut seed::random(seed, "hint budget", 0),
            ),
            repair_interval: repair_interval(&mut seed::random(seed, "repair", 0)),
            repair_bytes_per_s_max: *pick(&[0, 64 << 10], &mut seed::random(seed, "repair pace", 0)),
            run_len_max: *pick(&[1, 300, usize::MAX], &mut seed::random(seed, "runs", 0)),
            reap_interval: reap_interval(&mut seed::random(seed, "reap", 0)),
            ping_interval: ping_interval(latency_max, &mut seed::random(seed, "pings", 0)),
            quiet: seed::random(seed, "is quiet", 0).random_bool(0.3),
            scarcity: None,
            latency: (latency_min, latency_max),
            tick,
            damage,
            byzantine: seed::random(seed, "has mad peer", 0).random_bool(0.25),
            page_cache_hits: *pick(&[0.0, 0.0, 0.5, 0.95], &mut seed::random(seed, "page cache", 0)),
            late: seed::random(seed, "has late messages", 0).random_bool(0.4),
            is_crowded: false,
            is_flushed_late: false,
            members: None,
            loses_disks: false,
            swaps_disks: false,
            has_commands: true,
            has_disaster: false,
            strikes: Vec::new(),
        };
        if plan.beat.is_some() {
            plan.workers_per_host = plan.workers_per_host.max(WORKERS_IN_STEP);
        }
        if plan.late {
            plan.mix.blind += 3;
            plan.mix.large =
                plan.mix.large.max(*pick(&[0.0, 0.3], &mut seed::random(seed, "late values", 0)));
        }
        let processes = usize::from(plan.servers + plan.client_hosts);
        if plan.repair_interval.is_none() {
            // If the budget for hints is used up, only anti-entropy brings a write to its owner.
            plan.hint_bytes_max = HINT_BYTES_PLENTY;
        }
        plan.scarcity =
            scarcity(&plan.endpoint, processes, plan.servers, &mut seed::random(seed, "scarcity", 0));
        if plan.late && seed::random(seed, "late and crowded", 0).random_bool(0.4) {
            plan.crowd();
        }
        keys::loosen(&mut plan.keys, &mut seed::random(seed, "sloppy", 0));
        keys::retire(&mut plan.keys, plan.chaos, &mut seed::random(seed, "retired keys", 0));
        if plan.reap_interval.is_some() {
            plan.mix.deletes = plan.mix.deletes.max(0.3);
            keys::rest(&mut plan.keys, plan.timeout, &mut seed::random(seed, "rests", 0));
            plan.is_flushed_late = plan.damage && seed::random(seed, "is flushed late", 0).random_bool(0.3);
        }
        if plan.is_flushed_late {
            plan.durability = Durability::Memory;
            plan.flush_interval = WRITTEN_BACK;
        } else if plan.durability == Durability::Memory {
            plan.flush_interval =
                *pick(&[plan.flush_interval, WRITTEN_BACK], &mut seed::random(seed, "written back", 0));
        }
        if wishes.changes {
            plan.let_servers_change(&mut seed::random(seed, "members", 0));
        }
        datacenters.into_iter().for_each(|datacenters| plan.spread_over(datacenters));
        plan.add_registers(wishes.registers || wishes.collections || wishes.bundles || wishes.streams);
        if wishes.items {
            keys::make_items(&mut plan.keys, &mut seed::random(seed, "items", 0));
            plan.given.clear();
            plan.registers.workers_per_host = 0;
        } else if wishes.merging {
            plan.merging = Some(MergingPlan::of(&mut plan));
            plan.keys.iter_mut().for_each(|key| key.sloppy = 0.0);
            plan.given.clear();
            plan.registers.workers_per_host = 0;
        } else if wishes.streams {
            plan.redis = RedisPlan::of(&plan).with_stream(&plan);
            plan.registers.workers_per_host = 0;
        } else if wishes.bundles {
            plan.redis = RedisPlan::of(&plan).with_bundle(&plan);
            plan.registers.workers_per_host = 0;
        } else if wishes.collections {
            plan.redis = RedisPlan::of(&plan).with_collections(&plan);
            plan.registers.workers_per_host = 0;
        } else {
            plan.redis = RedisPlan::of(&plan);
        }
        plan
    }

    fn add_registers(&mut self, is_alone: bool) {
        let names: Vec<_> = self.keys.iter().map(|key| key.name.as_str()).collect();
        let pause = self.think / u32::from(self.client_hosts * self.workers_per_host);
        self.registers = RegisterPlan::of(self.seed, &names, self.client_hosts, pause, is_alone);
        if is_alone {
            self.keys.iter_mut().for_each(|key| key.retires = Some(Duration::ZERO));
        }
    }

    /// Makes a run in which servers come and go. Disks are not damaged, since the checkers know damage by the owners of
    /// a key, and these change. In half of the runs, some disks are lost as a whole; in some of the others, most disks
    /// are lost at once. There are always enough servers for each request.
    fn let_servers_change(&mut self, random: &mut StdRng) {
        self.servers = self.servers.max(COPIES + 1);
        (self.damage, self.byzantine, self.is_flushed_late) = (false, false, false);
        self.given.clear();
        // A request that meets a change learns the new servers first, and then asks the owners of two layouts.
        self.timeout = self.timeout.max(self.latency.1 * 30);
        self.loses_disks = seed::random(self.seed, "lost disks", 0).random_bool(0.5);
        let swaps = &mut seed::random(self.seed, "swapped disks", 0);
        self.swaps_disks = self.loses_disks && swaps.random_bool(SWAPS);
        self.has_commands = !self.swaps_disks || swaps.random_bool(0.7);
        if self.swaps_disks && self.reap_interval.is_none() && swaps.random_bool(0.5) {
            // A disk that returns can only do harm if tombstones were forgotten meanwhile.
            self.reap_interval = Some(Duration::from_millis(200));
            self.mix.deletes = self.mix.deletes.max(0.3);
            keys::rest(&mut self.keys, self.timeout, swaps);
        }
        let servers_min = usize::from(self.servers) - 1;
        let w_min = if self.loses_disks { 2 } else { 1 };
        for quorum in self.keys.iter_mut().flat_map(|key| &mut key.quorums) {
            quorum.n = quorum.n.clamp(w_min, servers_min);
            // Only gets restore the extra copies of a lost disk. So each quorum then needs one of the first owners.
            let extra = if self.loses_disks { quorum.n.saturating_sub(usize::from(COPIES)) } else { 0 };
            let least = (extra + 1).max(if self.swaps_disks { 2 } else { 1 });
            (quorum.r, quorum.w) =
                (quorum.r.clamp(least, quorum.n), quorum.w.clamp(least.max(w_min), quorum.n));
        }
        self.has_disaster =
            !self.loses_disks && seed::random(self.seed, "disaster", 0).random_bool(DISASTERS);
        if self.has_disaster {
            let copies = usize::from(COPIES);
            for key in &mut self.keys {
                key.sloppy = 0.0;
                key.quorums =
                    vec![QuorumPlan { n: copies, r: copies, w: copies, sloppy: false, scoped: None }];
            }
            // The first change has to end before, and servers are added again after it.
            let longer = self.chaos.max(DISASTER_CHAOS_MIN);
            self.think = self.think.mul_f64(longer.div_duration_f64(self.chaos));
            self.chaos = longer;
        }
        if self.swaps_disks {
            // A replacement takes seconds.
            let longer = self.chaos.max(SWAPS_CHAOS_MIN);
            self.think = self.think.mul_f64(longer.div_duration_f64(self.chaos));
            self.chaos = longer;
        }
        self.members = Some(random.random_range(self.members_min()..=self.servers));
    }

    /// The least number of members, if servers come and go.
    pub(crate) fn members_min(&self) -> u16 {
        if self.datacenters.is_some() {
            return COPIES;
        }
        let n_max = self.keys.iter().map(KeyPlan::n_max).max().unwrap_or(1);
        u16::try_from(n_max).expect("a key has fewer copies than there are servers").max(COPIES)
    }

    /// Makes a crowded run: servers admit one request at a time, and clients work fast on a single
    /// key.
    fn crowd(&mut self) {
        let scarcity = self.scarcity.get_or_insert_with(|| Scarcity::none(&self.endpoint));
        scarcity.server.requests_max = 1;
        self.keys.truncate(1);
        self.given.retain(|given| given.key == 0);
        self.mix.blind += 6;
        self.think = self.think.min(CROWDED_THINK);
        self.is_crowded = true;
    }

    /// The transport of servers.
    #[must_use]
    pub fn server_endpoint(&self) -> EndpointConfig {
        self.scarcity.as_ref().map_or(&self.endpoint, |scarcity| &scarcity.server).clone()
    }

    /// The transport of clients.
    #[must_use]
    pub fn client_endpoint(&self) -> EndpointConfig {
        self.scarcity.as_ref().map_or(&self.endpoint, |scarcity| &scarcity.client).clone()
    }

    /// How long clients wait for a sign of life. The network must meet this in good times, or the run would
    /// only test this limit.
    #[must_use]
    pub fn silence_max(&self) -> Duration {
        ClientConfig::default().silence_max.max(self.latency.1 * 4)
    }

    /// Returns the longest time that a task may take in this run, if it usually takes up to `longest`. With
    /// few sessions, a server cannot admit a new client until it may forget an old session, a minute after
    /// its last message.
    #[must_use]
    pub fn wait_max(&self, longest: Duration) -> Duration {
        if self.scarcity.is_some() { longest + Duration::from_secs(120) } else { longest }
    }

    /// The latest end of the faults. Operations that time out take longer than planned.
    #[must_use]
    pub fn chaos_max(&self) -> Duration {
        self.chaos * 2
    }

    /// Workers on all hosts.
    #[must_use]
    pub fn workers(&self) -> usize {
        usize::from(self.client_hosts * self.workers_per_host)
    }

    /// Workers on registers, on all hosts.
    #[must_use]
    pub fn register_workers(&self) -> usize {
        usize::from(self.client_hosts * self.registers.workers_per_host)
    }

    /// Readers on all hosts.
    pub(crate) fn readers(&self) -> usize {
        usize::from(self.client_hosts * self.read_cache.readers_per_host)
    }

    /// Redis clients on all hosts.
    #[must_use]
    pub fn redis_workers(&self) -> usize {
        usize::from(self.client_hosts * self.redis.connections_per_host)
    }
}

fn numbering(random: &mut StdRng) -> Numbering {
    if random.random_bool(0.2) { Numbering::Closed } else { Numbering::Bundles }
}

/// Short datagrams send more over TCP, and short queues lose more on this side.
fn endpoint(random: &mut StdRng) -> EndpointConfig {
    let default = EndpointConfig { is_simulated: true, ..EndpointConfig::default() };
    EndpointConfig {
        datagram_len_max: *pick(&[default.datagram_len_max, DATAGRAM_LEN_MIN], random),
        requests_max: *pick(&[default.requests_max, 64], random),
        retransmit_min: Duration::from_millis(*pick(&[10, 25, 50], random)),
        ..default
    }
}

/// In half of the runs, only reads find corruption.
fn scrub(random: &mut StdRng) -> (u64, Duration) {
    let pause = Duration::from_millis(*pick(&[200, 1_000, 5_000], random));
    (*pick(&[0, 0, 10_000, 4 << 20], random), pause)
}

/// The network must meet the ping's timeout in good times, or the run would only test pings.
fn ping_interval(latency_max: Duration, random: &mut StdRng) -> Duration {
    Duration::from_millis(*pick(&[200, 1_000, 3_000], random)).max(latency_max * 4)
}

/// In half of the runs servers compare, often or rarely. In the others, hints must be enough.
fn repair_interval(random: &mut StdRng) -> Option<Duration> {
    let interval = Duration::from_millis(*pick(&[200, 1_000, 5_000], random));
    random.random_bool(0.5).then_some(interval)
}

/// In three runs of ten, servers forget deletions.
fn reap_interval(random: &mut StdRng) -> Option<Duration> {
    let interval = Duration::from_millis(*pick(&[50, 200, 1_000], random));
    random.random_bool(0.3).then_some(interval)
}

/// In four runs of ten, some keys have one or two initial values. Each value is on one server, some, or all.
fn given(keys: usize, servers: u16, random: &mut StdRng) -> Vec<GivenPlan> {
    if !random.random_bool(0.4) {
        return Vec::new();
    }
    let mut given = Vec::new();
    for key in (0..keys).filter(|_| random.random_bool(0.6)).collect::<Vec<_>>() {
        for _ in 0..random.random_range(1..=2) {
            let share = *pick(&[0.3, 0.6, 1.0], random);
            let servers = (0..usize::from(servers)).filter(|_| random.random_bool(share)).collect();
            let value = FIRST_GIVEN + given.len() as ValueId;
            given.push(GivenPlan { key, value, len: random.random_range(0..200), servers });
        }
    }
    given
}

/// In four runs of ten, some or all values expire: during the faults, or within the error of a clock.
fn expiry(chaos: Duration, random: &mut StdRng) -> Option<ExpiryPlan> {
    if !random.random_bool(0.4) {
        return None;
    }
    let longest = *pick(&[chaos / 10, chaos, Duration::from_secs(3_600)], random);
    let ttls = (0..3).map(|_| longest.mul_f64(random.random_range(0.01..1.0))).collect();
    let clock_skew_ms_max = *pick(&[0, 1_000, 60_000], random);
    Some(ExpiryPlan { share: *pick(&[0.1, 0.5, 1.0], random), ttls, clock_skew_ms_max })
}

/// In one run of three, half of the limits are small. A read from all owners always fits, but two at once
/// may not.
fn scarcity(usual: &EndpointConfig, processes: usize, servers: u16, random: &mut StdRng) -> Option<Scarcity> {
    if !random.random_bool(0.33) {
        return None;
    }
    let mut limit = |small: &[usize], usual: usize| {
        if random.random_bool(0.5) { *pick(small, random) } else { usual }
    };
    let none = Scarcity::none(usual);
    // A step that needs all servers calls them at once.
    let calls_min = usize::from(servers + 1).max(8);
    // The view of a large cluster goes by TCP, so such a step needs a connection from each server in time.
    let streams_min = usize::from(servers).div_ceil(8);
    let server = EndpointConfig {
        calls_max: limit(&[calls_min, 2 * calls_min], usual.calls_max),
        requests_max: limit(&[1, 2, 4], usual.requests_max),
        // A byzantine peer that fills the session table must have more sessions than any other machine.
        sessions_max: limit(&[3 * processes, 4 * processes], usual.sessions_max),
        streams_max: limit(&[streams_min, 2 * streams_min, 4 * streams_min], usual.streams_max),
        stream_bytes_max: limit(&[16 << 10], usual.stream_bytes_max),
        // An open connection takes a place until it has been idle for this time.
        stream_idle_max: Duration::from_secs(1),
        ..usual.clone()
    };
    let client = EndpointConfig { calls_max: limit(&[1, 2], usual.calls_max), ..usual.clone() };
    Some(Scarcity {
        server,
        client,
        table_bytes_max: limit(&[1, 2 << 10], none.table_bytes_max),
        change_bytes_max: limit(&[8 << 10], none.change_bytes_max),
        background_bytes_max: limit(&[0, 4 << 10, 64 << 10], none.background_bytes_max),
    })
}

fn mix(random: &mut StdRng) -> Mix {
    Mix {
        get: random.random_range(1..=6),
        blind: random.random_range(0..=3),
        with_context: random.random_range(0..=3),
        update: random.random_range(1..=4),
        deletes: *pick(&[0.0, 0.1, 0.3], random),
        large: *pick(&[0.0, 0.0, 0.05, 0.3], random),
    }
}
