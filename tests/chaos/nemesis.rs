//! Faults and their times. One thread breaks the network and another one breaks servers. The seed leads both.
//!
//! Each thread draws its faults from a bag with one of each kind, and fills the bag again when it is empty.
//! So a short run meets nearly all faults, and a long run all combinations.

use std::ops::RangeInclusive;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::network::{self, Place, Rules, SERVERS};
use super::record::{Record, lock};
use super::servers::{SMALL, Servers};

/// The length of a fault, and of the quiet time after it, in milliseconds.
const FAULT_MS: RangeInclusive<u64> = 300..=5_000;
const CALM_MS: RangeInclusive<u64> = 0..=1_500;
/// Longest time until a server works again after a full disk. If it takes longer, the test restarts it.
const RECOVERY_MAX: Duration = Duration::from_secs(3);

/// Gives each thread its own random numbers from one seed.
const NETWORK_STREAM: u64 = 1;
const SERVER_STREAM: u64 = 2;

/// Tells both threads to stop.
#[derive(Default)]
pub(crate) struct Bell {
    rung: Mutex<bool>,
    ring: Condvar,
}

impl Bell {
    pub(crate) fn ring(&self) {
        *lock(&self.rung) = true;
        self.ring.notify_all();
    }

    fn has_rung(&self) -> bool {
        *lock(&self.rung)
    }

    /// Waits for this time, or until the bell rings.
    pub(crate) fn wait(&self, duration: Duration) {
        let waited = self.ring.wait_timeout_while(lock(&self.rung), duration, |rung| !*rung);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }
}

#[derive(Clone, Copy, Debug)]
enum NetworkFault {
    Loss,
    Duplication,
    LossAndDuplication,
    /// One server cannot reach another, but the other direction works.
    OneWay,
    /// One server receives nothing.
    Deaf,
    /// One server cannot send.
    Mute,
    /// Servers and clients are in two groups that cannot reach each other.
    Split,
    /// Servers are in two such groups, and clients reach all servers.
    ServersSplit,
    /// Every server reaches only its two neighbours. Each is in a majority, but no two are in the same one.
    MajoritiesRing,
    /// Clients reach only some of the servers.
    ClientsCut,
    Slow,
}

const NETWORK_FAULTS: [NetworkFault; 11] = [
    NetworkFault::Loss,
    NetworkFault::Duplication,
    NetworkFault::LossAndDuplication,
    NetworkFault::OneWay,
    NetworkFault::Deaf,
    NetworkFault::Mute,
    NetworkFault::Split,
    NetworkFault::ServersSplit,
    NetworkFault::MajoritiesRing,
    NetworkFault::ClientsCut,
    NetworkFault::Slow,
];

#[derive(Clone, Copy, Debug)]
enum ServerFault {
    Kill,
    /// Kills a server again and again, also during its start.
    KillOften,
    KillTwo,
    KillAll,
    Pause,
    PauseTwo,
    Stop,
    FullDisk,
}

const SERVER_FAULTS: [ServerFault; 8] = [
    ServerFault::Kill,
    ServerFault::KillOften,
    ServerFault::KillTwo,
    ServerFault::KillAll,
    ServerFault::Pause,
    ServerFault::PauseTwo,
    ServerFault::Stop,
    ServerFault::FullDisk,
];

/// All faults in random order, and then again in another order.
struct Bag<F: 'static> {
    all: &'static [F],
    left: Vec<F>,
}

impl<F: Copy> Bag<F> {
    fn new(all: &'static [F]) -> Self {
        Self { all, left: Vec::new() }
    }

    fn draw(&mut self, random: &mut StdRng) -> F {
        if self.left.is_empty() {
            self.left = self.all.to_vec();
            self.left.shuffle(random);
        }
        self.left.pop().expect("there are faults")
    }
}

fn ms(random: &mut StdRng, range: RangeInclusive<u64>) -> Duration {
    Duration::from_millis(random.random_range(range))
}

/// Breaks the network until the bell rings, and then removes all faults.
pub(crate) fn break_network(seed: u64, record: &Record, bell: &Bell) {
    let mut random = StdRng::seed_from_u64(seed ^ NETWORK_STREAM);
    let mut bag = Bag::new(&NETWORK_FAULTS);
    let whole = vec![Rules::default(); SERVERS];
    let change = |from: &[Rules], to: &[Rules]| {
        for (server, (before, after)) in from.iter().zip(to).enumerate().filter(|(_, (a, b))| a != b) {
            if let Err(error) = network::apply(server, before, after) {
                record.trouble(format_args!("the nemesis failed: {error}"));
            }
        }
    };
    while !bell.has_rung() {
        bell.wait(ms(&mut random, CALM_MS));
        let fault = bag.draw(&mut random);
        let rules = rules(fault, &mut random);
        record.note(format_args!("network: {fault:?} {}", shown(&rules)));
        change(&whole, &rules);
        bell.wait(ms(&mut random, FAULT_MS));
        change(&rules, &whole);
        record.note("network: whole");
    }
}

fn shown(rules: &[Rules]) -> String {
    let whole = Rules::default();
    let changed = rules.iter().enumerate().filter(|(_, rules)| **rules != whole);
    changed.map(|(server, rules)| format!("[{} {rules:?}]", 1 + server)).collect()
}

fn rules(fault: NetworkFault, random: &mut StdRng) -> Vec<Rules> {
    let mut rules = vec![Rules::default(); SERVERS];
    // Either one server has a bad link, or all have.
    let victims: Vec<usize> =
        if random.random_bool(0.5) { (0..SERVERS).collect() } else { vec![random.random_range(0..SERVERS)] };
    let others = |server: usize| Place::all().filter(move |place| *place != Place::Server(server));
    match fault {
        NetworkFault::Loss => lose(&mut rules, &victims, random),
        NetworkFault::Duplication => repeat(&mut rules, &victims, random),
        NetworkFault::LossAndDuplication => {
            lose(&mut rules, &victims, random);
            repeat(&mut rules, &victims, random);
        }
        NetworkFault::OneWay => {
            let pair: Vec<usize> = rand::seq::index::sample(random, SERVERS, 2).into_vec();
            cut(&mut rules, Place::Server(pair[0]), Place::Server(pair[1]), random);
        }
        NetworkFault::Deaf => {
            let server = random.random_range(0..SERVERS);
            rules[server].not_from = others(server).collect();
        }
        NetworkFault::Mute => {
            let server = random.random_range(0..SERVERS);
            rules[server].not_to = others(server).collect();
        }
        NetworkFault::Split => {
            let side: Vec<(Place, bool)> =
                Place::all().map(|place| (place, random.random_bool(0.5))).collect();
            split(&mut rules, &side, random);
        }
        NetworkFault::ServersSplit => {
            let apart = rand::seq::index::sample(random, SERVERS, 2).into_vec();
            let side: Vec<(Place, bool)> =
                (0..SERVERS).map(|server| (Place::Server(server), apart.contains(&server))).collect();
            split(&mut rules, &side, random);
        }
        NetworkFault::MajoritiesRing => {
            for (server, rules) in rules.iter_mut().enumerate() {
                let clockwise = |other: usize| (SERVERS + other - server) % SERVERS;
                let is_far = |other: &usize| (2..SERVERS - 1).contains(&clockwise(*other));
                let far = (0..SERVERS).filter(is_far).map(Place::Server);
                rules.not_from = far.collect();
            }
        }
        NetworkFault::ClientsCut => {
            for client in Place::all().filter(|place| matches!(place, Place::Client(_))) {
                for server in (0..SERVERS).map(Place::Server) {
                    if random.random_bool(0.4) {
                        cut(&mut rules, client, server, random);
                        cut(&mut rules, server, client, random);
                    }
                }
            }
        }
        NetworkFault::Slow => {
            for &server in &victims {
                rules[server].kbit = Some(*[64, 256, 1_000, 4_000].choose(random).expect("one of four"));
            }
        }
    }
    rules
}

fn lose(rules: &mut [Rules], victims: &[usize], random: &mut StdRng) {
    let (lost_in, lost_out) = (random.random_range(0..=30), random.random_range(0..=30));
    for &server in victims {
        rules[server].lost_in = lost_in;
        rules[server].lost_out = lost_out;
    }
}

fn repeat(rules: &mut [Rules], victims: &[usize], random: &mut StdRng) {
    let twice = random.random_range(5..=50);
    victims.iter().for_each(|&server| rules[server].twice = twice);
}

/// Stops all packets from one place to another.
fn cut(rules: &mut [Rules], from: Place, to: Place, random: &mut StdRng) {
    match (from, to) {
        // Use the filter of the sender or the receiver.
        (Place::Server(sender), Place::Server(_)) if random.random_bool(0.5) => rules[sender].not_to.push(to),
        (_, Place::Server(receiver)) => rules[receiver].not_from.push(from),
        (Place::Server(sender), Place::Client(_)) => rules[sender].not_to.push(to),
        (Place::Client(_), Place::Client(_)) => {}
    }
}

/// Stops all packets from one side to the other.
fn split(rules: &mut [Rules], side: &[(Place, bool)], random: &mut StdRng) {
    for &(from, from_side) in side {
        for &(to, to_side) in side {
            if from_side != to_side {
                cut(rules, from, to, random);
            }
        }
    }
}

/// Breaks servers until the bell rings, and leaves them as they are.
pub(crate) fn break_servers(
    seed: u64,
    servers: &mut Servers,
    record: &Record,
    bell: &Bell,
    works: &dyn Fn(usize) -> bool,
) {
    let mut random = StdRng::seed_from_u64(seed ^ SERVER_STREAM);
    let mut bag = Bag::new(&SERVER_FAULTS);
    while !bell.has_rung() {
        bell.wait(ms(&mut random, CALM_MS));
        servers.fallen(record);
        let fault = bag.draw(&mut random);
        let two = rand::seq::index::sample(&mut random, SERVERS, 2).into_vec();
        let duration = ms(&mut random, FAULT_MS);
        let named: Vec<usize> = two.iter().map(|server| 1 + server).collect();
        record.note(format_args!("servers: {fault:?} (of {named:?}) for {duration:?}"));
        let mut kill = |which: &[usize]| {
            servers.kill(which);
            bell.wait(duration);
            servers.start(which)
        };
        let done = match fault {
            ServerFault::Kill => kill(&two[..1]),
            ServerFault::KillTwo => kill(&two),
            ServerFault::KillAll => kill(&(0..SERVERS).collect::<Vec<_>>()),
            ServerFault::KillOften => {
                for _ in 0..random.random_range(2..=5) {
                    servers.kill(&two[..1]);
                    servers.fleet.launch(two[0]);
                    bell.wait(ms(&mut random, 0..=400));
                }
                servers.kill(&two[..1]);
                servers.start(&two[..1])
            }
            ServerFault::Pause => pause(servers, &two[..1], bell, duration),
            ServerFault::PauseTwo => pause(servers, &two, bell, duration),
            ServerFault::Stop => servers.terminate(two[0]).and_then(|()| {
                bell.wait(duration / 4);
                servers.start(&two[..1])
            }),
            ServerFault::FullDisk => {
                servers.fill_disk();
                bell.wait(duration);
                let killed = random.random_bool(0.3);
                if killed {
                    servers.kill(&[SMALL]);
                }
                servers.free_disk();
                if killed { servers.start(&[SMALL]) } else { recover(servers, record, bell, works) }
            }
        };
        record.note("servers: all run");
        if let Err(why) = done {
            record.trouble(why);
        }
    }
}

fn pause(servers: &Servers, which: &[usize], bell: &Bell, duration: Duration) -> Result<(), String> {
    servers.signal(which, "STOP");
    bell.wait(duration);
    servers.signal(which, "CONT");
    Ok(())
}

/// Waits until a server works again after a full disk, and restarts it if needed.
fn recover(
    servers: &mut Servers,
    record: &Record,
    bell: &Bell,
    works: &dyn Fn(usize) -> bool,
) -> Result<(), String> {
    let deadline = Instant::now() + RECOVERY_MAX;
    while Instant::now() < deadline && !bell.has_rung() {
        if works(SMALL) {
            record.note("servers: there is room again, and it works again");
            return Ok(());
        }
        bell.wait(Duration::from_millis(100));
    }
    record.note("servers: there is room again; it needs another start");
    servers.terminate(SMALL)?;
    servers.start(&[SMALL])
}
