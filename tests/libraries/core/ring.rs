//! The laws of the ring, each against plain code that is obviously right, and its known answers.

use std::collections::BTreeSet;

use dkvs_core::membership::view::{Layout, View};
use dkvs_core::ring::position::{PARTITIONS, Partition, Position};
use dkvs_core::ring::servers::{self, ServerEntry, ServerIndex, ServerList, ServerName, Zone};
use dkvs_core::ring::{Node, Ring};
use proptest::prelude::*;

fn ring(servers_txt: &str) -> Ring {
    Ring::new(servers::parse(servers_txt, "servers.txt").expect("a valid list"))
}

/// 127.0.0.1 with the counts of the worked examples on ports from 1234.
fn four_servers() -> Ring {
    ring("127.0.0.1 1234 1\n127.0.0.1 1235 2\n127.0.0.1 1236 3\n127.0.0.1 1237 2\n")
}

fn names<'a>(ring: &'a Ring, list: &[ServerIndex]) -> Vec<&'a ServerName> {
    list.iter().map(|&server| &ring.servers()[server].name).collect()
}

fn ports(ring: &Ring, list: &[ServerIndex]) -> Vec<u16> {
    names(ring, list).into_iter().map(ServerName::port).collect()
}

/// The walk as it is told, one node after the other.
fn plain_walk(ring: &Ring, partition: Partition) -> Vec<ServerIndex> {
    let (before, from): (Vec<Node>, Vec<Node>) =
        ring.nodes().iter().partition(|node| node.token.partition() < partition);
    let mut list = Vec::new();
    for node in from.into_iter().chain(before) {
        if !list.contains(&node.server) {
            list.push(node.server);
        }
    }
    list
}

mod known_answers {
    use super::*;

    #[test]
    fn a_token_is_the_sha1_of_ip_port_and_number() {
        let ring = four_servers();
        let tokens: Vec<(u16, String)> = ring
            .nodes()
            .iter()
            .map(|node| (ring.servers()[node.server].name.port(), node.token.to_string()))
            .collect();
        let expected = [
            (1237, "05f929071339f796a97abc59a095e0cb206abb7a"),
            (1235, "1bcd2db55b43d8c6b50583892f141a6bb3224c04"),
            (1237, "413518e3f53d2922b8df4dc02d0121f0fe781b0b"),
            (1236, "5f26268754fcf2a51fcfacaaa2aaf4f0d83f6d67"),
            (1236, "93149f866bf3acc9710375cb46706bf09960a6ab"),
            (1234, "aa66f3e5a8d9cdc5c0bd49708bc59847e6915634"),
            (1235, "c484ea9b3b14d139b1456032a49990367b857fe6"),
            (1236, "ee482fd6bcd8a1eb2a929a0d284b563404b64d19"),
        ];
        assert_eq!(tokens, expected.map(|(port, token)| (port, token.to_owned())));
        assert_eq!(Position::of_key(b"127.0.0.1 1236 1"), ring.nodes()[4].token);
    }

    #[test]
    fn keys_live_where_the_walk_from_their_hash_leads() {
        let ring = four_servers();
        assert_eq!(Position::of_key(b"a").to_string(), "86f7e437faa5a7fce15d1ddcb9eaeaea377667b8");
        assert_eq!(ports(&ring, ring.owners_of_key(b"a", 3)), [1236, 1234, 1235]);
        assert_eq!(Position::of_key(b"cc").to_string(), "bdb480de655aa6ec75ca058c849c4faf3c0f75b1");
        assert_eq!(ports(&ring, ring.owners_of_key(b"cc", 3)), [1235, 1236, 1237]);
    }

    #[test]
    fn the_worked_example_on_a_ring_of_256() {
        let servers = servers::parse("a 1 3\nb 1 2\nc 1 2\nd 1 1\ne 1 1\n", "example").unwrap();
        let places = [(0, 25), (0, 96), (0, 170), (1, 48), (1, 83), (2, 60), (2, 224), (3, 128), (4, 188)];
        let at = |byte: u8| Position::from_bytes(std::array::from_fn(|i| if i == 0 { byte } else { 0 }));
        let nodes =
            places.map(|(server, byte)| Node { token: at(byte), server: ServerIndex::new(server) }).to_vec();
        let ring = Ring::with_tokens(servers, nodes);
        let hosts = |byte: u8, n| {
            let names = names(&ring, ring.owners(at(byte).partition(), n));
            names.iter().map(|name| name.host().to_string()).collect::<String>()
        };
        assert_eq!(hosts(32, 4), "bcad");
        assert_eq!(hosts(224, 5), "cabde");
        assert_eq!(hosts(188, 5), "ecabd");
        assert_eq!(hosts(170, 5), "aecbd");
        assert_eq!(hosts(128, 5), "daecb");
        assert_eq!(hosts(225, 1), "a", "past the last token the walk goes on at the first");
    }

    #[test]
    fn the_fingerprint_of_the_four_servers_stays_what_it_is() {
        // printf 'dkvs ring 1\n127.0.0.1 1234 1\n127.0.0.1 1235 2\n127.0.0.1 1236 3\n127.0.0.1 1237 2\n' | sha256sum
        assert_eq!(four_servers().id().to_string(), "7ed67dd6de631d9b");
    }
}

mod fingerprint {
    use super::*;

    #[test]
    fn lists_in_another_order_make_the_same_ring() {
        let shuffled = ring("127.0.0.1 1237 2\n127.0.0.1\t1236 3 #\n\n127.0.0.1 1234 1\n127.0.0.1 1235 2");
        let ring = four_servers();
        assert_eq!(shuffled.id(), ring.id());
        assert_eq!(shuffled.nodes(), ring.nodes());
        assert_eq!(shuffled.servers(), ring.servers());
    }

    #[test]
    fn another_count_server_or_token_makes_another_id() {
        let id = ring("a 1 1\nb 1 1").id();
        let server = |number| ServerIndex::new(number);
        let node = |byte, number| Node { token: Position::from_bytes([byte; 20]), server: server(number) };
        let by_hand = |nodes| Ring::with_tokens(servers::parse("a 1 1\nb 1 1", "").unwrap(), nodes).id();
        let ids = [
            id,
            ring("a 1 1\nb 1 2").id(),
            ring("a 1 1\nb 2 1").id(),
            ring("a 1 1").id(),
            by_hand(vec![node(1, 0), node(2, 1)]),
            by_hand(vec![node(1, 1), node(2, 0)]),
            by_hand(vec![node(1, 0), node(3, 1)]),
        ];
        assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len(), "{ids:?}");
        assert_eq!(by_hand(vec![node(1, 0), node(2, 1)]), by_hand(vec![node(2, 1), node(1, 0)]));
    }
}

mod given_tokens {
    use super::*;

    fn with_servers_of(nodes: &[u16]) -> Ring {
        let token = Position::from_bytes([7; 20]);
        let nodes = nodes.iter().map(|&server| Node { token, server: ServerIndex::new(server) }).collect();
        Ring::with_tokens(servers::parse("a 1 1\nb 1 1", "").expect("a valid list"), nodes)
    }

    #[test]
    fn equal_tokens_come_in_the_order_of_their_servers() {
        let ring = with_servers_of(&[1, 0]);
        assert!(Partition::all().all(|partition| ports(&ring, ring.owners(partition, 2)) == [1, 1]));
        assert_eq!(ring.owners_of_key(b"any", 1), [ServerIndex::new(0)]);
    }

    #[test]
    #[should_panic(expected = "servers must have the nodes they list, but have [2, 0]")]
    fn a_server_without_its_nodes_is_a_bug() {
        let _ = with_servers_of(&[0, 0]);
    }

    #[test]
    #[should_panic(expected = "belongs to no server of the list")]
    fn a_node_without_a_server_is_a_bug() {
        let _ = with_servers_of(&[0, 1, 2]);
    }
}

/// One to eight servers with one to forty nodes each, on hashed tokens.
fn hashed_ring() -> impl Strategy<Value = Ring> {
    let servers = prop::collection::btree_map(1_u16..=u16::MAX, 1_u32..=40, 1..=8);
    servers.prop_map(|servers| {
        let entries = servers.into_iter().map(|(port, nodes)| loopback(port, nodes)).collect();
        Ring::new(ServerList::new(entries).expect("distinct ports"))
    })
}

/// A ring whose tokens crowd: into few partitions, the first and the last among them, and onto equal digests.
fn crowded_ring() -> impl Strategy<Value = Ring> {
    let token = (prop_oneof![Just(0_u16), Just(1), Just(u16::MAX), 100_u16..110], 0_u8..3);
    let tokens_of_one = prop::collection::vec(token, 1..12);
    prop::collection::vec(tokens_of_one, 1..=6).prop_map(|servers| {
        let count = |tokens: &Vec<_>| u32::try_from(tokens.len()).expect("a small number");
        let entries = (1..).zip(&servers).map(|(port, tokens)| loopback(port, count(tokens)));
        let list = ServerList::new(entries.collect()).expect("distinct ports");
        let nodes = (0..).zip(&servers).flat_map(|(server, tokens)| {
            tokens.iter().map(move |&(partition, last)| {
                let mut bytes = [0; 20];
                bytes[..2].copy_from_slice(&partition.to_be_bytes());
                bytes[19] = last;
                Node { token: Position::from_bytes(bytes), server: ServerIndex::new(server) }
            })
        });
        Ring::with_tokens(list, nodes.collect())
    })
}

fn loopback(port: u16, nodes: u32) -> ServerEntry {
    ServerEntry::new(ServerName::new("127.0.0.1", port).expect("a valid name"), nodes)
}

/// Passes over each server whose zone has a copy already, until all zones have one.
fn walk_over_zones(ring: &Ring, mut walk: Vec<ServerIndex>) -> Vec<ServerIndex> {
    let (mut list, mut has_copy) = (Vec::new(), BTreeSet::new());
    while !walk.is_empty() {
        let zone_of = |server: ServerIndex| ring.servers()[server].zone.clone();
        match walk.iter().position(|&server| zone_of(server).is_none_or(|zone| !has_copy.contains(&zone))) {
            Some(place) => {
                let server = walk.remove(place);
                has_copy.extend(zone_of(server));
                list.push(server);
            }
            None => has_copy.clear(),
        }
    }
    list
}

fn any_ring() -> impl Strategy<Value = Ring> {
    prop_oneof![hashed_ring(), crowded_ring()]
}

/// Some of 24 servers, so that two such layouts overlap, and most have more than [`Ring::QUICK_OWNERS`].
fn zoned_layout() -> impl Strategy<Value = Layout> {
    let servers = prop::collection::btree_map(1_u16..=24, (1_u32..4, prop::option::of("[abc]")), 1..20);
    servers.prop_map(|servers| {
        let entry = |(port, (nodes, zone)): (u16, (u32, Option<String>))| ServerEntry {
            zone: zone.and_then(|zone| Zone::new(&zone)),
            ..loopback(port, nodes)
        };
        Layout::new(ServerList::new(servers.into_iter().map(entry).collect()).expect("distinct ports"))
    })
}

/// Where the plain walk can change: at every token's partition, just before and just after, and at the ends.
fn telling_partitions(ring: &Ring) -> impl Iterator<Item = Partition> {
    let around = |node: &Node| {
        let here = node.token.partition().number();
        [here.saturating_sub(1), here, here.saturating_add(1)]
    };
    let numbers: BTreeSet<u16> = ring.nodes().iter().flat_map(around).chain([0, u16::MAX]).collect();
    numbers.into_iter().map(Partition::new)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_table_is_the_plain_walk_where_walks_begin(ring in any_ring()) {
        for partition in telling_partitions(&ring) {
            prop_assert_eq!(ring.preference_list(partition), plain_walk(&ring, partition), "{:?}", partition);
        }
    }

    #[test]
    fn copies_go_to_different_zones_while_there_are_enough(layout in zoned_layout()) {
        let ring = Ring::of_layout(layout);
        for partition in telling_partitions(&ring) {
            let expected = walk_over_zones(&ring, plain_walk(&ring, partition));
            prop_assert!(expected.starts_with(ring.owners(partition, Ring::QUICK_OWNERS)), "{:?}", partition);
            prop_assert_eq!(ring.preference_list(partition), expected, "{:?}", partition);
        }
    }

    #[test]
    fn the_next_ring_is_the_one_that_is_built_anew(
        before in prop_oneof![zoned_layout().prop_map(Ring::of_layout), crowded_ring()],
        old in zoned_layout(), new in prop::option::of(zoned_layout()),
    ) {
        let view = View { epoch: 2, new, ..View::first(old) };
        let (next, anew) = (before.next(&view).expect("few servers"), Ring::of(&view).expect("few servers"));
        let goal = Ring::of_layout(view.goal().clone());
        prop_assert_eq!((next.id(), next.nodes()), (anew.id(), anew.nodes()));
        for partition in telling_partitions(&goal) {
            let list = names(&next, next.preference_list(partition));
            prop_assert_eq!(list, names(&goal, goal.preference_list(partition)), "{:?}", partition);
            let old_owners = |ring: &Ring| ring.layouts()[0].owners(partition, 3).collect::<Vec<_>>();
            prop_assert_eq!(old_owners(&next), old_owners(&anew), "{:?}", partition);
        }
    }

    #[test]
    fn a_preference_list_names_every_server_once(ring in any_ring()) {
        let mut lists = Vec::from_iter(Partition::all().map(|partition| ring.preference_list(partition)));
        lists.dedup();
        for list in lists {
            prop_assert_eq!(list.len(), ring.servers().len());
            prop_assert!(list.iter().copied().collect::<BTreeSet<_>>().into_iter().eq(ring.servers().indices()));
        }
    }

    #[test]
    fn the_owners_for_n_come_first_among_the_owners_for_more(
        ring in any_ring(), key in any::<[u8; 8]>(), n in 1_usize..10,
    ) {
        let (fewer, more) = (ring.owners_of_key(&key, n), ring.owners_of_key(&key, n + 1));
        prop_assert!(more.starts_with(fewer));
        prop_assert_eq!(fewer.len(), n.min(ring.servers().len()));
        prop_assert_eq!(fewer, ring.owners(Partition::of_key(&key), n));
    }

    #[test]
    fn positions_compare_as_their_digits_and_contain_their_partition(a in any::<[u8; 20]>(), b in any::<[u8; 20]>()) {
        let (a, b) = (Position::from_bytes(a), Position::from_bytes(b));
        prop_assert_eq!(a.cmp(&b), a.to_string().cmp(&b.to_string()));
        prop_assert!(a > b || a.partition() <= b.partition());
        prop_assert!(a.to_string().starts_with(&a.partition().to_string()));
    }
}

proptest! {
    // Each case asks the plain walk about all 65,536 partitions.
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    #[ignore = "second tier"]
    fn the_table_is_the_plain_walk_for_every_partition(ring in any_ring()) {
        for partition in Partition::all() {
            prop_assert_eq!(ring.preference_list(partition), plain_walk(&ring, partition), "{:?}", partition);
        }
    }
}

mod growth {
    use super::*;

    const NODES: u32 = 256;

    /// `servers` equal servers, and the same with one more.
    fn before_and_after(servers: u8, first_port: u16, newcomer: &ServerName) -> (Ring, Ring) {
        let mut entries: Vec<ServerEntry> =
            (0..u16::from(servers)).map(|i| loopback(first_port + i, NODES)).collect();
        let before = Ring::new(ServerList::new(entries.clone()).expect("distinct ports"));
        entries.push(ServerEntry::new(newcomer.clone(), NODES));
        (before, Ring::new(ServerList::new(entries).expect("distinct names")))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        /// Lists before are the lists after without the newcomer. So a key's owners after are owners before or the
        /// newcomer, for every n, and nothing moves between servers that stayed.
        #[test]
        #[ignore = "second tier"]
        fn a_server_that_joins_moves_nothing_between_those_that_stay(
            servers in 1_u8..10, first_port in 1_u16..60_000, newcomer in "(127\\.0\\.0\\.0|10\\.0\\.0\\.1)",
        ) {
            let newcomer = ServerName::new(&newcomer, 1).expect("a valid name");
            let (before, after) = before_and_after(servers, first_port, &newcomer);
            for partition in Partition::all() {
                let stayed = names(&after, after.preference_list(partition)).into_iter().filter(|&n| *n != newcomer);
                prop_assert!(stayed.eq(names(&before, before.preference_list(partition))), "{:?}", partition);
                for n in 1..=usize::from(servers) {
                    let old = names(&before, before.owners(partition, n));
                    let new = names(&after, after.owners(partition, n));
                    prop_assert!(new.into_iter().all(|name| *name == newcomer || old.contains(&name)));
                }
            }
        }

        /// One of S + 1 equal servers owns 1/(S + 1) of the ring in expectation. Its share is the sum of V gaps
        /// between tokens, nearly independent and exponential, so it strays by a factor of 1/sqrt(V): 6.25 % for 256
        /// nodes. Six times that is passed about once in a million rings; proptest draws new ones every run.
        #[test]
        fn a_server_that_joins_s_equal_ones_takes_one_part_in_s_plus_one(
            servers in 1_u8..10, first_port in 1_u16..60_000,
        ) {
            let newcomer = ServerName::new("10.0.0.1", 1).expect("a valid name");
            let (before, after) = before_and_after(servers, first_port, &newcomer);
            let first = |ring: &Ring, partition| names(ring, ring.owners(partition, 1))[0].clone();
            let moved = Partition::all().filter(|&partition| first(&before, partition) != first(&after, partition));
            let relative = moved.count() as f64 / PARTITIONS as f64 * f64::from(servers + 1);
            let tolerance = 6.0 / f64::from(NODES).sqrt();
            prop_assert!((relative - 1.0).abs() < tolerance, "{relative:.3} of the fair share moved");
        }
    }
}

/// Then every partition holds tokens, mostly several, and has a row of the table to itself.
#[test]
fn a_ring_may_have_more_nodes_than_partitions() {
    let ring = ring("10.0.0.1 7000 65536\n10.0.0.2 7000 65536\n10.0.0.3 7000 65536\n10.0.0.4 7000 65536\n");
    assert_eq!(ring.nodes().len(), 4 * 65_536);
    for partition in [0, 1, 2, 30_000, 65_534, 65_535].map(Partition::new) {
        assert_eq!(ring.preference_list(partition), plain_walk(&ring, partition), "{partition:?}");
    }
}

/// First owners over fair share, of the busiest server.
fn busiest(ring: &Ring) -> f64 {
    let mut partitions = vec![0_u32; ring.servers().len()];
    for partition in Partition::all() {
        partitions[ring.owners(partition, 1)[0].as_usize()] += 1;
    }
    let most = partitions.iter().max().copied().expect("a ring has servers");
    f64::from(most) * partitions.len() as f64 / PARTITIONS as f64
}

/// The addresses are fixed and so are the figures. A share strays by 1/sqrt(128) = 8.8 %; the bound is four times
/// that.
#[test]
fn the_busiest_of_ten_servers_of_128_nodes_has_at_most_135_percent_of_its_fair_share() {
    let on_ports: String = (1234..1244).map(|port| format!("127.0.0.1 {port} 128\n")).collect();
    let on_hosts: String = (1..11).map(|host| format!("10.0.0.{host} 7000 128\n")).collect();
    for (kind, list) in [("ten ports", on_ports), ("ten hosts", on_hosts)] {
        let busiest = busiest(&ring(&list));
        println!("{kind}, 128 nodes each: the busiest server has {busiest:.3} of its fair share");
        assert!((1.0..=1.35).contains(&busiest), "{kind}: {busiest}");
    }
}

#[test]
fn a_server_with_three_times_the_nodes_gets_three_times_the_partitions() {
    let ring = ring("10.0.0.1 7000 512\n10.0.0.2 7000 1536\n");
    let big =
        Partition::all().filter(|&partition| ring.owners(partition, 1)[0] == ServerIndex::new(1)).count();
    let share = big as f64 / PARTITIONS as f64;
    assert!((0.70..0.80).contains(&share), "{share}");
}
