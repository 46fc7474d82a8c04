//! The partitions that servers share, compared with the preference lists.

use dkvs_core::ring::placement::{other_holders, shared_partitions};
use dkvs_core::ring::position::{Partition, Position};
use dkvs_core::ring::{Node, Ring, servers};

use crate::core::story::{names, server};

/// Five servers with one node each. The preference list of partition 0 is A B C D E.
fn ring() -> Ring {
    let servers = servers::parse("a 1 1\nb 1 1\nc 1 1\nd 1 1\ne 1 1\n", "").expect("a valid list");
    let node = |(name, byte)| Node { token: Position::from_bytes([byte; 20]), server: server(name) };
    Ring::with_tokens(servers, [("A", 10), ("B", 20), ("C", 30), ("D", 40), ("E", 50)].map(node).to_vec())
}

#[test]
fn two_servers_share_exactly_the_partitions_that_both_own() {
    for n in [1, 3, 5] {
        let ring = ring().with_copies(n);
        for me in ring.servers().indices() {
            let shared = shared_partitions(&ring, me);
            assert_eq!(shared.len(), 5);
            for partition in Partition::all().step_by(97) {
                let owners = ring.owners(partition, n);
                for other in ring.servers().indices() {
                    let is_shared = me != other && owners.contains(&me) && owners.contains(&other);
                    assert_eq!(shared[other.as_usize()].contains(partition), is_shared, "{me} {other} {n}");
                }
            }
        }
    }
}

#[test]
fn a_key_may_be_held_by_its_owners_and_by_all_that_come_before_a_holder() {
    for (me, n, others) in [
        ("A", 3, "B C"),
        ("B", 3, "A C"),
        ("D", 3, "A B C"),
        ("E", 3, "A B C D"),
        ("A", 1, ""),
        ("C", 1, "A B"),
        ("A", 9, "B C D E"),
    ] {
        let found = other_holders(&ring().with_copies(n), server(me), Partition::new(0));
        assert_eq!(names(found), others, "seen from {me}, n = {n}");
    }
}
