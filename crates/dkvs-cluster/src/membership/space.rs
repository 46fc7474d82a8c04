//! Checks that the servers have disk space for the data that a membership change gives them.
//!
//! Keys spread evenly, so a new server receives data in proportion to its share of the ring. A bundle does not spread:
//! each new owner receives all of it, including an existing member that takes it over from a leaving server.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_core::membership::view::View;
use dkvs_core::numbering;
use dkvs_core::register::bundle::is_bundle;
use dkvs_core::register::partition_of;
use dkvs_core::ring::Ring;
use dkvs_core::ring::position::{PARTITIONS, Partition};
use dkvs_core::ring::servers::ServerName;
use dkvs_net::join::join_all_local;

use super::Membership;
use super::disks::Standings;

/// A bundle takes this many times its bytes on a disk, with its replaced pages and the store's reserve.
const BUNDLE_DISK_FACTOR: u64 = 3;

/// The bytes of each bundle, by the name of its register.
type BundleLens = BTreeMap<Bytes, u64>;

impl Membership {
    pub(super) async fn check_space(
        &self,
        view: &View,
        next: &View,
        standings: &Standings,
    ) -> Result<(), String> {
        let bundles =
            if view.features().has_met() { self.bundle_lens(standings).await } else { BundleLens::new() };
        check_space(view, next, standings, &bundles)
    }

    /// Fetches the sizes of the bundles from the members that hold data. `standings` has each server's report of its
    /// disk.
    async fn bundle_lens(&self, standings: &Standings) -> BundleLens {
        let servers = self.owners.peers.ring.servers();
        let holding = standings.iter().filter(|(_, standing)| standing.bytes > 0);
        let asked = holding.filter_map(|(name, _)| servers.position(name));
        let answers = join_all_local(asked.map(|server| self.owners.largest_collections(server))).await;
        let mut lens = BundleLens::new();
        for size in answers.into_iter().flatten().flatten().filter(|size| is_bundle(&size.name)) {
            let len = lens.entry(size.name).or_default();
            *len = size.len.max(*len);
        }
        lens
    }
}

fn check_space(view: &View, next: &View, standings: &Standings, bundles: &BundleLens) -> Result<(), String> {
    let ring = Ring::of(next).map_err(|error| error.to_string())?;
    let old = &ring.layouts()[0];
    let new = ring.layouts().last().expect("a ring has a layout");
    // `all` is the size of one copy of the data, and `spread` is the part of it that is not in bundles.
    let all = estimate_stored(view, next, standings) / view.old.all_copies() as u128;
    let spread = all.saturating_sub(bundles.values().map(|len| u128::from(*len)).sum());
    let has_nothing =
        |name: &ServerName| view.old.servers.position(name).is_none() || next.lost.contains(name);
    for name in next.goal().servers.iter().map(|entry| &entry.name) {
        let Some(free) = standings.get(name).and_then(|standing| standing.free) else { continue };
        let Some(server) = ring.servers().position(name) else { continue };
        let owns = |partition: &Partition| new.owners(*partition, new.copies()).any(|owner| owner == server);
        let has_owned = |partition| {
            !has_nothing(name) && old.owners(partition, old.copies()).any(|owner| owner == server)
        };
        let gains = |partition: Partition| owns(&partition) && !has_owned(partition);
        let gained: Vec<_> = bundles.iter().filter(|(bundle, _)| gains(partition_of(bundle))).collect();
        let part = if has_nothing(name) { Partition::all().filter(owns).count() } else { 0 };
        let bundled: u128 = gained.iter().map(|(_, len)| u128::from(**len * BUNDLE_DISK_FACTOR)).sum();
        let coming = spread * part as u128 / PARTITIONS as u128 + bundled;
        if coming > free.into() {
            let mut reason =
                format!("{name} has room for {} MiB, and {} MiB would come", free >> 20, coming >> 20);
            if let Some((bundle, len)) = gained.iter().max_by_key(|(_, len)| len) {
                let mib = (*len * BUNDLE_DISK_FACTOR) >> 20;
                let (db, _) = numbering::shown(bundle);
                reason += &format!(", of which the bundle of Redis database {db} needs {mib} MiB");
            }
            return Err(reason);
        }
    }
    Ok(())
}

/// Estimates the bytes of all copies in the old layout. A server that is down or has lost its disk is assumed to hold
/// as much per virtual node as the others.
fn estimate_stored(view: &View, next: &View, standings: &Standings) -> u128 {
    let mut all_nodes = 0;
    let mut known_nodes = 0;
    let mut known_bytes = 0;
    for entry in view.old.servers.iter() {
        all_nodes += u128::from(entry.nodes);
        if let Some(standing) = standings.get(&entry.name)
            && !next.lost.contains(&entry.name)
        {
            known_nodes += u128::from(entry.nodes);
            known_bytes += u128::from(standing.bytes);
        }
    }
    known_bytes * all_nodes / known_nodes.max(1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dkvs_core::membership::view::{DiskId, FIRST_PROTOCOL, Layout};
    use dkvs_core::register::bundle::bundle_key;
    use dkvs_core::register::name_of;
    use dkvs_core::ring::servers::parse;
    use dkvs_proto::message::view::{Standing, ViewReport};

    use super::*;

    fn change(before: &str, goal: &str) -> (View, View) {
        let layout = |hosts: &str| {
            let lines: Vec<_> = hosts.chars().map(|host| format!("{host} 1 64")).collect();
            Layout::new(parse(&lines.join("\n"), "test").unwrap())
        };
        let view = View::first(layout(before));
        let next = view.changed(layout(goal), &BTreeSet::new(), BTreeMap::new()).unwrap();
        (view, next)
    }

    fn standing(view: &View, host: char, mib: u64, free_mib: u64) -> (ServerName, Standing) {
        let standing = Standing {
            view: ViewReport::from(view),
            disk: DiskId::from_bits(1),
            entries: 0,
            is_done: false,
            left: 0,
            protocol: FIRST_PROTOCOL,
            bytes: mib << 20,
            free: Some(free_mib << 20),
        };
        (ServerName::new(&host.to_string(), 1).unwrap(), standing)
    }

    #[test]
    fn a_new_server_needs_the_same_space_while_a_member_is_down() {
        let (view, next) = change("abc", "abd");
        for answering in ["abc", "ab"] {
            let check = |free_mib| {
                let members = answering.chars().map(|host| standing(&view, host, 900, 0));
                let standings = members.chain([standing(&view, 'd', 0, free_mib)]).collect();
                check_space(&view, &next, &standings, &BundleLens::new())
            };
            assert_eq!(check(901), Ok(()));
            assert_eq!(check(800), Err("d:1 has room for 800 MiB, and 900 MiB would come".into()));
        }
    }

    #[test]
    fn only_the_member_that_takes_over_a_bundle_needs_space_for_all_of_it() {
        let bundle = name_of(16, &bundle_key(16));
        let ring = Ring::of(&change("abcd", "abc").0).unwrap();
        let owners = &ring.group(partition_of(&bundle)).owners;
        let owners: String =
            owners.iter().flat_map(|owner| ring.servers()[*owner].name.to_string().chars().next()).collect();
        let heir = "abcd".chars().find(|host| !owners.contains(*host)).unwrap();
        let (view, next) = change("abcd", &"abcd".replace(&owners[..1], ""));
        let check = |free_mib| {
            let members = owners.chars().map(|host| standing(&view, host, 9_000, 0));
            let standings = members.chain([standing(&view, heir, 0, free_mib)]).collect();
            check_space(&view, &next, &standings, &[(bundle.clone(), 9_000 << 20)].into())
        };
        assert_eq!(check(27_000), Ok(()));
        let reason =
            "26999 MiB, and 27000 MiB would come, of which the bundle of Redis database 16 needs 27000 MiB";
        assert_eq!(check(26_999), Err(format!("{heir}:1 has room for {reason}")));
    }
}
