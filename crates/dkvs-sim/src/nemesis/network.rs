//! Lossy networks, and links that are cut or clogged.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::{QUIET, host, server, shuffled};
use crate::faults::{Fault, NetworkFault, Strike};
use crate::host::Host;
use crate::network_faults::Conditions;
use crate::plan::Plan;
use crate::seed::pick;
use crate::world::World;

fn conditions(random: &mut StdRng) -> Conditions {
    let mut some = |max: f64| if random.random_bool(0.5) { random.random_range(0.0..max) } else { 0.0 };
    let (loss, duplication, corruption, delay) = (some(0.3), some(0.5), some(0.1), some(0.5));
    let delay_max = Duration::from_millis(*pick(&[5, 50, 500, 2_000], random));
    Conditions { loss, duplication, corruption, delay, delay_max }
}

pub(super) fn storm(_: &Plan, random: &mut StdRng) -> Option<Fault> {
    Some(Fault::Network(NetworkFault::Storm(conditions(random))))
}

pub(super) fn bad_host(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    Some(Fault::Network(NetworkFault::BadHost(host(plan, random), conditions(random))))
}

/// Returns both directions of all links between `a` and `b`.
pub(super) fn between(a: &[Host], b: &[Host]) -> Vec<(Host, Host)> {
    a.iter().flat_map(|&a| b.iter().flat_map(move |&b| [(a, b), (b, a)])).filter(|(a, b)| a != b).collect()
}

/// Returns a partition that is either steady or comes and goes.
fn cut(pairs: Vec<(Host, Host)>, random: &mut StdRng) -> Option<Fault> {
    let fault = if random.random_bool(0.2) {
        NetworkFault::Flapping(pairs, Duration::from_millis(*pick(&[20, 100, 500], random)))
    } else {
        NetworkFault::Cut(pairs)
    };
    Some(Fault::Network(fault))
}

fn machines(plan: &Plan) -> Vec<Host> {
    (0..usize::from(plan.servers + plan.client_hosts)).collect()
}

/// One server loses all other machines, or only the servers, or only the clients.
pub(super) fn isolation(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let victim = server(plan, random);
    let servers = usize::from(plan.servers);
    let others: Vec<Host> = match random.random_range(0..3) {
        0 => machines(plan),
        1 => (0..servers).collect(),
        _ => (servers..servers + usize::from(plan.client_hosts)).collect(),
    };
    cut(between(&[victim], &others), random)
}

/// Some links break in one direction.
pub(super) fn one_way(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let share = random.random_range(0.05..0.5);
    let machines = machines(plan);
    let pairs = machines.iter().flat_map(|&a| machines.iter().map(move |&b| (a, b)));
    let pairs: Vec<_> = pairs.filter(|(a, b)| a != b && random.random_bool(share)).collect();
    cut(pairs, random)
}

/// Two halves, with clients on both sides.
pub(super) fn split(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let (a, b): (Vec<Host>, Vec<Host>) = machines(plan).into_iter().partition(|_| random.random_bool(0.5));
    cut(between(&a, &b), random)
}

/// Now and then one datacenter loses all others. Its clients stay with it.
pub(super) fn between_datacenters(plan: &Plan, random: &mut StdRng) -> Vec<Strike> {
    let Some(datacenters) = &plan.datacenters else { return Vec::new() };
    let count = random.random_range(usize::from(datacenters.has_only_cuts)..=3);
    let strike = |_| {
        let alone = random.random_range(0..datacenters.copies.len());
        let (a, b): (Vec<Host>, Vec<Host>) =
            machines(plan).into_iter().partition(|&host| datacenters.of_host(host) == alone);
        let [at, lasts] = [1.0, 0.6].map(|most| plan.chaos.mul_f64(random.random_range(0.0..most)));
        Some(Strike { at: QUIET + at, lasts, fault: cut(between(&a, &b), random)? })
    };
    let mut strikes: Vec<_> = (0..count).filter_map(strike).collect();
    strikes.sort_by_key(|strike| strike.at);
    strikes
}

/// Two halves. One server reaches both.
pub(super) fn bridge(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let servers = shuffled(plan, random);
    let (_bridge, others) = servers.split_first()?;
    let (a, b) = others.split_at(others.len() / 2);
    cut(between(a, b), random)
}

/// Each server reaches a majority, and no two reach the same one.
pub(super) fn ring_of_majorities(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let servers = shuffled(plan, random);
    let count = servers.len();
    let reach = (count / 2).div_ceil(2);
    let apart = |a: usize, b: usize| a.abs_diff(b).min(count - a.abs_diff(b));
    let far = (0..count).flat_map(|a| (0..count).map(move |b| (a, b)));
    let pairs = far.filter(|&(a, b)| apart(a, b) > reach).map(|(a, b)| (servers[a], servers[b]));
    cut(pairs.collect(), random)
}

pub(super) fn clog(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let (a, b) = (server(plan, random), host(plan, random));
    (a != b).then_some(Fault::Network(NetworkFault::Clog(a, b)))
}

pub(super) fn narrow(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let bytes_per_s = *pick(&[5_000, 50_000, 500_000], random);
    Some(Fault::Network(NetworkFault::Narrow(server(plan, random), bytes_per_s)))
}

impl NetworkFault {
    pub(super) fn start(&self, world: &mut World) -> bool {
        match self {
            Self::Storm(conditions) => world.shared.network_faults.begin_everywhere(*conditions),
            Self::BadHost(host, conditions) => {
                world.shared.network_faults.begin_at(world.shared.ips[*host], *conditions);
            }
            Self::Cut(pairs) => pairs.iter().for_each(|&(from, to)| world.cut(from, to)),
            Self::Flapping(pairs, period) => world.flap(pairs.clone(), *period),
            Self::Clog(a, b) => world.hold(*a, *b),
            Self::Narrow(host, bytes_per_s) => {
                world.shared.network_faults.set_bandwidth(world.shared.ips[*host], Some(*bytes_per_s));
            }
        }
        true
    }

    pub(super) fn end(&self, world: &mut World) {
        match self {
            Self::Storm(conditions) => world.shared.network_faults.end_everywhere(*conditions),
            Self::BadHost(host, conditions) => {
                world.shared.network_faults.end_at(world.shared.ips[*host], *conditions);
            }
            Self::Cut(pairs) => pairs.iter().for_each(|&(from, to)| world.repair(from, to)),
            Self::Flapping(pairs, _) => world.stop_flapping(pairs),
            Self::Clog(a, b) => world.release(*a, *b),
            Self::Narrow(host, _) => world.shared.network_faults.set_bandwidth(world.shared.ips[*host], None),
        }
    }
}
