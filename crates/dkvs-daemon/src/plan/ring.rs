//! The ring of a plan: the servers of each machine, their zones, and a COUNT of virtual nodes that loads them evenly.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use dkvs::machines;
use dkvs_core::membership::view::Layout;
use dkvs_core::quorum::N_DEFAULT;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{OwnCopies, SERVERS_MAX, ServerEntry, ServerList, Zone};

/// The highest acceptable ratio of the busiest server's share of the keys to the mean share.
pub(super) const IMBALANCE_MAX: f64 = 1.1;

/// The COUNTs that are tried. A larger one costs memory, and time at each membership change.
const COUNTS: [u32; 12] = [64, 96, 128, 160, 192, 256, 320, 384, 512, 640, 768, 1_024];

/// Gives each machine `count` servers, with `nodes` virtual nodes each. If `nodes` is `None`, they get the lowest of
/// [`COUNTS`] that spreads the keys evenly enough.
pub(super) fn servers(
    hosts: &ServerList,
    count: u16,
    nodes: Option<u32>,
    copies: &OwnCopies,
) -> anyhow::Result<ServerList> {
    let total = hosts.len() * usize::from(count);
    ensure!(total <= SERVERS_MAX, "that makes {total} servers; allowed are {SERVERS_MAX}");
    let mut entries = Vec::new();
    for host in hosts {
        let zone = if count > 1 { Some(zone_of_machine(host)) } else { host.zone.clone() };
        let server = |name| ServerEntry { name, nodes: host.nodes, zone: zone.clone() };
        entries.extend(machines::names(&host.name, count)?.into_iter().map(server));
    }
    for datacenter in hosts.iter().map(ServerEntry::datacenter).collect::<BTreeSet<_>>() {
        let there = || entries.iter().filter(|entry| entry.datacenter() == datacenter);
        let zones = there().map(|entry| &entry.zone).collect::<BTreeSet<_>>().len();
        ensure!(
            count == 1 || zones >= (there().count() / usize::from(count)).min(N_DEFAULT),
            "with fewer than three zones, two copies of a key could share a machine: name three zones, or none"
        );
    }
    let small = Layout { copies: N_DEFAULT, servers: hosts.clone() }
        .datacenters()
        .into_iter()
        .filter(|it| it.copies < N_DEFAULT);
    let copies: OwnCopies = small.map(|it| (it.name, it.copies)).chain(copies.clone()).collect();
    // Checking the copies against the hosts ensures that no two copies of a key must share a machine.
    hosts.clone().with_own_copies(copies.clone())?;
    let with = |nodes| {
        let list =
            ServerList::new(entries.iter().map(|entry| ServerEntry { nodes, ..entry.clone() }).collect())?;
        anyhow::Ok(list.with_own_copies(copies.clone())?)
    };
    let mut best = with(nodes.unwrap_or(COUNTS[0]))?;
    let mut lowest = imbalance(&best);
    for &more in &COUNTS[1..] {
        if nodes.is_some() || lowest < IMBALANCE_MAX {
            break;
        }
        let list = with(more)?;
        let found = imbalance(&list);
        if found < lowest {
            best = list;
            lowest = found;
        }
    }
    Ok(best)
}

/// The zone that a machine's servers share: the one that it was given, or one of its own.
fn zone_of_machine(host: &ServerEntry) -> Zone {
    match &host.zone {
        Some(zone) if !zone.local_name().is_empty() => zone.clone(),
        Some(_) | None => Zone::of_machine(host.name.host(), host.zone.as_ref()),
    }
}

/// The busiest server's share of the keys, divided by the mean in its datacenter.
pub(super) fn imbalance(servers: &ServerList) -> f64 {
    let mut by_datacenter = BTreeMap::<_, Vec<f64>>::new();
    for (entry, share) in servers.iter().zip(Ring::new(servers.clone()).shares()) {
        by_datacenter.entry(entry.datacenter()).or_default().push(share);
    }
    let of = |shares: &Vec<f64>| {
        shares.iter().copied().fold(0.0, f64::max) * shares.len() as f64 / shares.iter().sum::<f64>()
    };
    by_datacenter.values().map(of).fold(0.0, f64::max)
}
