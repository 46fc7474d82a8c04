//! Finds hosts that hold several copies of a key, which would fail together.
//!
//! Hosts are compared as `servers.txt` spells them, so a machine that is listed under two names counts as two.

use std::collections::{BTreeMap, BTreeSet};

use dkvs::servers::Host;
use dkvs::{Partition, Ring};

/// A warning for each host with several owners of some keys. A cluster on a single host gets none.
pub(super) fn warnings(ring: &Ring) -> Vec<String> {
    let hosts: BTreeSet<&Host> = ring.servers().iter().map(|server| server.name.host()).collect();
    if hosts.len() == 1 {
        return Vec::new();
    }
    let copies = ring.copies();
    let mut partitions = BTreeMap::<&Host, usize>::new();
    for (range, _) in ring.ranges_with_owners() {
        let owners = ring.owners(Partition::new(*range.start()), copies);
        let mut seen = BTreeSet::new();
        let owner_hosts = owners.iter().map(|&owner| ring.servers()[owner].name.host());
        for host in owner_hosts.filter(|host| !seen.insert(*host)).collect::<BTreeSet<_>>() {
            *partitions.entry(host).or_default() += range.len();
        }
    }
    let advice = if hosts.len() < copies {
        format!("{copies} copies need {copies} hosts")
    } else {
        "give all servers of a host the same zone, with 'dkvs-client cluster zone'".into()
    };
    let all = Partition::all().count();
    let warning = |(host, shared): (&Host, usize)| {
        let percent = (100 * shared).div_ceil(all);
        format!("{percent} % of the keys have several owners on {host}, which would fail together: {advice}")
    };
    partitions.into_iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings_for(servers: &str) -> Vec<String> {
        let list = dkvs::servers::parse(&servers.replace(", ", "\n"), "test").unwrap();
        warnings(&Ring::new(list).with_copies(3))
    }

    #[test]
    fn owners_on_one_host_get_a_warning_if_there_are_other_hosts() {
        let warnings = warnings_for("a 1 64, a 2 64, b 1 64, c 1 64");
        let [warning] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(warning.contains("several owners on a,") && warning.contains("cluster zone"), "{warning}");
        assert_eq!(
            warnings_for("a 1 64, a 2 64, b 1 64"),
            ["100 % of the keys have several owners on a, which would fail together: 3 copies need 3 hosts"]
        );
    }

    #[test]
    fn a_single_host_separate_hosts_and_zones_by_host_get_none() {
        for servers in [
            "a 1 64, a 2 64, a 3 64",
            "a 1 64, b 1 64, c 1 64, d 1 64",
            "a 1 64 a, a 2 64 a, b 1 64 b, b 2 64 b, c 1 64",
        ] {
            assert_eq!(warnings_for(servers), [""; 0], "{servers}");
        }
    }
}
