//! The ring of a plan: the servers of each machine, their zones, and a COUNT that loads them evenly.

use std::collections::BTreeSet;

use anyhow::ensure;
use dkvs::machines;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{SERVERS_MAX, ServerEntry, ServerList, Zone};

/// The busiest server should have less than this times the mean share of the keys.
pub(super) const IMBALANCE_MAX: f64 = 1.1;

/// The COUNTs that are tried. A larger one costs memory, and time at each membership change.
const COUNTS: [u32; 12] = [64, 96, 128, 160, 192, 256, 320, 384, 512, 640, 768, 1_024];

/// Gives each machine `count` servers. Without `nodes`, they get the lowest COUNT that is even enough.
pub(super) fn servers(hosts: &ServerList, count: u16, nodes: Option<u32>) -> anyhow::Result<ServerList> {
    let total = hosts.len() * usize::from(count);
    ensure!(total <= SERVERS_MAX, "that makes {total} servers; allowed are {SERVERS_MAX}");
    let mut entries = Vec::new();
    for host in hosts {
        let zone = host.zone.clone().or_else(|| (count > 1).then(|| Zone::of_host(host.name.host())));
        let server = |name| ServerEntry { name, nodes: host.nodes, zone: zone.clone() };
        entries.extend(machines::names(&host.name, count)?.into_iter().map(server));
    }
    let zones = entries.iter().map(|entry| &entry.zone).collect::<BTreeSet<_>>().len();
    ensure!(
        count == 1 || zones >= hosts.len().min(3),
        "with fewer than three zones, two copies of a key could share a machine: name three zones, or none"
    );
    let with =
        |nodes| ServerList::new(entries.iter().map(|entry| ServerEntry { nodes, ..entry.clone() }).collect());
    let mut best = with(nodes.unwrap_or(COUNTS[0]))?;
    let mut lowest = imbalance(&best);
    for &more in &COUNTS[1..] {
        if nodes.is_some() || lowest < IMBALANCE_MAX {
            break;
        }
        let list = with(more)?;
        let found = imbalance(&list);
        if found < lowest {
            (best, lowest) = (list, found);
        }
    }
    Ok(best)
}

/// The busiest server's share of the keys, divided by the mean.
pub(super) fn imbalance(servers: &ServerList) -> f64 {
    let shares = Ring::new(servers.clone()).shares();
    shares.iter().copied().fold(0.0, f64::max) * shares.len() as f64 / shares.iter().sum::<f64>()
}
