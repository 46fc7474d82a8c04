//! Placement by machine: the servers with one host fail together, so they should not share the copies of a key.
//!
//! Hosts are compared as the list spells them, so a machine under two names counts as two. A cluster or datacenter on
//! a single host is left alone: no placement could make it survive that machine.

use super::servers::{ServerEntry, ServerList, Zone};
use super::{Partition, Ring, ServerIndex};
use crate::membership::view::Layout;

/// The copies of one key that a machine holds, where they are enough to acknowledge a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exposure {
    /// The key's copies on the machine.
    pub held: usize,
    /// All copies of the key in the machine's datacenter.
    pub copies: usize,
}

impl Layout {
    /// The layout that follows this one when it gets `servers`, with [zones by machine](Layout::zoned_by_machine). If N
    /// is the default for the present number of servers, it grows with them.
    #[doc(hidden)]
    #[must_use]
    pub fn grown_to(&self, servers: ServerList) -> Self {
        let grows = servers.datacenters().len() < 2 && self.copies == Self::new(self.servers.clone()).copies;
        let usual = Self::new(servers);
        let copies = if grows { usual.copies.max(self.copies) } else { self.copies };
        Self { copies, ..usual }.zoned_by_machine()
    }

    /// Gives a zone to each server that has none and shares its machine. That is the zone of another server there, or
    /// else one for the machine alone.
    #[doc(hidden)]
    #[must_use]
    pub fn zoned_by_machine(&self) -> Self {
        let zoned = |entry: &ServerEntry| {
            let host = entry.name.host();
            let (beside, elsewhere): (Vec<_>, Vec<_>) =
                datacenter_of(&self.servers, entry).partition(|other| other.name.host() == host);
            if named_zone(entry).is_some() || beside.len() == 1 || elsewhere.is_empty() {
                return entry.clone();
            }
            let shared = beside.into_iter().find_map(named_zone).cloned();
            let zone = shared.unwrap_or_else(|| Zone::of_machine(host, entry.zone.as_ref()));
            ServerEntry { zone: Some(zone), ..entry.clone() }
        };
        let servers = self.servers.edited(self.servers.iter().map(zoned).collect());
        Self {
            copies: self.copies,
            servers: servers.expect("the servers and their datacenters are the same"),
        }
    }
}

impl Ring {
    /// Whether the loss of this server's machine could take acknowledged writes with it: the machine holds a majority
    /// of some key's copies. A datacenter that keeps one copy relies on the other datacenters, and is not exposed.
    #[doc(hidden)]
    #[must_use]
    pub fn exposure(&self, server: ServerIndex) -> Option<Exposure> {
        let goal = self.goal();
        let entry = &self.servers[server];
        let host = entry.name.host();
        let has_one_host = datacenter_of(&self.servers, entry).all(|other| other.name.host() == host);
        let datacenter = goal.serving(entry.datacenter());
        let copies = datacenter.map_or(goal.copies, |datacenter| goal.datacenters[datacenter].copies);
        if has_one_host || copies == 1 && goal.copies > 1 {
            return None;
        }
        let is_here = |owner: &ServerIndex| self.servers[*owner].name.host() == host;
        let held = |end| goal.owners_in(Partition::new(end), datacenter, copies).filter(is_here).count();
        let held = goal.table.ends().map(held).max()?;
        if 2 * held > copies { Some(Exposure { held, copies }) } else { None }
    }
}

/// The servers in the datacenter of `entry`, which are all servers in a list without datacenters.
fn datacenter_of<'a>(
    servers: &'a ServerList,
    entry: &'a ServerEntry,
) -> impl Iterator<Item = &'a ServerEntry> {
    servers.iter().filter(|other| other.datacenter() == entry.datacenter())
}

/// A server's zone, unless that only names a datacenter.
fn named_zone(entry: &ServerEntry) -> Option<&Zone> {
    entry.zone.as_ref().filter(|zone| !zone.local_name().is_empty())
}
