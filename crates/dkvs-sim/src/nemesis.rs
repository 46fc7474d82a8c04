//! Draws the faults of a run, starts them and ends them.
//!
//! Several faults may be under way at once. Each kind has a file here. To add a fault, add a variant in
//! [`crate::faults`].
//!
//! # Limits of damage
//! No store survives the loss of every copy, so `World::may_damage` limits the damage. In a run with damaged
//! disks every write needs at least two acknowledgements, and only one server has a damaged disk at a time.
//! The next one may be damaged after that server is back and the auditor has read every key with R = N. So at
//! most W - 1 of the servers that acknowledged a record ever lose it.
//!
//! These faults count as damage: an older copy or a snapshot put back, a flipped bit in a record, and a power cut that
//! takes acknowledged writes. A killed process is no damage, and neither is a power cut with `fsync`. They may hit
//! all servers at once. The loss of a whole disk is a membership change, so it belongs to the runs with changes.

mod clock;

mod disk;

mod late;

mod network;

mod owners;

mod merging;

mod process;

pub(crate) mod redis;

mod registers;

pub(crate) mod writers;

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use crate::faults::{DiskFault, Fault, Strike};
use crate::plan::Plan;
use crate::seed::{self, pick};
use crate::world::World;

/// No fault strikes earlier. By then the servers are up and have greeted each other.
const QUIET: Duration = Duration::from_millis(200);

/// Draws the faults of a run, in the order in which they strike.
pub(crate) fn strikes(plan: &Plan) -> Vec<Strike> {
    let cuts =
        network::between_datacenters(plan, &mut seed::random(plan.seed, "cuts between datacenters", 0));
    if plan.datacenters.as_ref().is_some_and(|datacenters| datacenters.has_only_cuts) {
        return cuts;
    } else if plan.is_flushed_late {
        return owners::power_cuts(plan);
    }
    let mut strikes = mixed(plan, &KINDS, &mut seed::random(plan.seed, "nemesis", 0));
    let mut random = seed::random(plan.seed, "outages", 0);
    if random.random_bool(OUTAGE_RUNS) {
        strikes.extend(mixed(plan, &OUTAGES, &mut random));
    }
    strikes.extend(late::plan(plan, &mut seed::random(plan.seed, "late", 0)));
    strikes.extend(cuts);
    strikes.extend(disk::rollback(plan));
    strikes.extend(owners::plan(plan));
    strikes.extend(registers::plan(plan));
    clock::vary(plan, &mut strikes);
    merging::add_theme(plan, &mut strikes);
    if plan.reap_interval.is_some() {
        strikes.retain(|strike| {
            !matches!(strike.fault, Fault::Disk(DiskFault::Restore(_) | DiskFault::RollBack(_)))
        });
    }
    strikes.sort_by_key(|strike| strike.at);
    strikes
}

/// Draws faults of a few kinds, at random times.
fn mixed(plan: &Plan, kinds: &[FaultDraw], random: &mut StdRng) -> Vec<Strike> {
    let kinds: Vec<FaultDraw> = kinds.iter().copied().filter(|_| random.random_bool(0.4)).collect();
    if kinds.is_empty() {
        return Vec::new();
    }
    let gap_max = plan.chaos / *pick(&[3, 10, 30], random);
    let lasts_max = plan.chaos / *pick(&[1, 3, 10, 30], random);
    let mut strikes = Vec::new();
    let mut at = QUIET;
    while at < plan.chaos_max() {
        at += gap_max.mul_f64(random.random_range(0.0..1.0));
        let lasts = lasts_max.mul_f64(random.random_range(0.0..1.0));
        if let Some(fault) = pick(&kinds, random)(plan, random) {
            strikes.push(Strike { at, lasts, fault });
        }
    }
    strikes
}

/// The faults under way.
#[derive(Debug, Default)]
pub(crate) struct Nemesis {
    under_way: Vec<UnderWay>,
}

/// A fault under way, and its end.
#[derive(Debug)]
struct UnderWay {
    until: Duration,
    strike: Strike,
}

impl Nemesis {
    /// Starts a fault.
    pub(crate) fn strike(&mut self, world: &mut World, strike: Strike) {
        world.note(format_args!("strike: {:?} for {:?}", strike.fault, strike.lasts));
        if strike.fault.start(world) {
            self.under_way.push(UnderWay { until: world.sim.elapsed() + strike.lasts, strike });
        }
    }

    /// Ends the faults whose time is over.
    pub(crate) fn end_due(&mut self, world: &mut World) {
        let now = world.sim.elapsed();
        for UnderWay { strike, .. } in self.under_way.extract_if(.., |strike| strike.until <= now) {
            end(world, &strike);
        }
    }

    /// Like [`Nemesis::heal`], but clocks stay wrong.
    pub(crate) fn heal_but_clocks(&mut self, world: &mut World) {
        let is_of_clock = |under_way: &mut UnderWay| matches!(under_way.strike.fault, Fault::Clock(_));
        let of_clocks = self.under_way.extract_if(.., is_of_clock).collect();
        self.heal(world);
        self.under_way = of_clocks;
    }

    /// Ends all faults, and starts every server that is down or takes no writes.
    pub(crate) fn heal(&mut self, world: &mut World) {
        world.note(format_args!("heal"));
        for UnderWay { strike, .. } in self.under_way.drain(..) {
            end(world, &strike);
        }
        world.start_all();
    }
}

fn end(world: &mut World, strike: &Strike) {
    world.note(format_args!("end: {:?}", strike.fault));
    strike.fault.end(world);
}

/// Draws a fault of one kind; `None` if the run has no use for it.
type FaultDraw = fn(&Plan, &mut StdRng) -> Option<Fault>;

const KINDS: [FaultDraw; 16] = [
    network::storm,
    network::bad_host,
    network::isolation,
    network::one_way,
    network::split,
    network::bridge,
    network::ring_of_majorities,
    network::clog,
    process::kill,
    process::power_cut,
    process::stop,
    process::pause,
    disk::damage,
    disk::slow,
    disk::failing,
    clock::wrong,
];

/// These stop most work, so only a share of the runs may draw them.
const OUTAGES: [FaultDraw; 2] = [network::narrow, disk::unreadable];
const OUTAGE_RUNS: f64 = 0.3;

impl Fault {
    /// Starts the fault. Returns whether there is anything to undo. If the world does not allow the fault
    /// now, nothing happens.
    fn start(&self, world: &mut World) -> bool {
        match self {
            Self::Network(fault) => fault.start(world),
            Self::Process(fault) => fault.start(world),
            Self::Disk(fault) => fault.start(world),
            Self::Clock(fault) => fault.start(world),
            Self::Late(fault) => fault.start(world),
            Self::Owners(fault) => fault.start(world),
        }
    }

    /// Undoes the fault.
    fn end(&self, world: &mut World) {
        match self {
            Self::Network(fault) => fault.end(world),
            Self::Process(fault) => fault.end(world),
            Self::Disk(fault) => fault.end(world),
            Self::Clock(fault) => fault.end(world),
            Self::Late(fault) => fault.end(world),
            Self::Owners(fault) => fault.end(world),
        }
    }
}

/// Draws a server.
fn server(plan: &Plan, random: &mut StdRng) -> usize {
    random.random_range(0..usize::from(plan.servers))
}

/// Draws a server or a machine with clients.
fn host(plan: &Plan, random: &mut StdRng) -> usize {
    random.random_range(0..usize::from(plan.servers + plan.client_hosts))
}

/// Returns all servers in random order.
fn shuffled(plan: &Plan, random: &mut StdRng) -> Vec<usize> {
    use rand::seq::SliceRandom;
    let mut servers: Vec<usize> = (0..usize::from(plan.servers)).collect();
    servers.shuffle(random);
    servers
}
