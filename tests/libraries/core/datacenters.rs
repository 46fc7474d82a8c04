//! Placement and scopes on rings with datacenters.

use std::collections::{BTreeMap, BTreeSet};

use dkvs_core::membership::view::Layout;
use dkvs_core::membership::view::View;
use dkvs_core::quorum::scope::{Numbers, Quorums, Scope, Scoped};
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::{Ring, servers};

/// `count` servers of one host, in two racks.
fn lines(host: &str, count: u16, datacenter: &str) -> String {
    (1..=count).map(|port| format!("{host} {port} 8 {datacenter}rack-{}\n", port % 2)).collect()
}

fn layout(text: &str) -> Layout {
    Layout::new(servers::parse(text, "list").expect("a valid list"))
}

fn owners(ring: &Ring, partition: Partition, host: &str) -> Vec<String> {
    let names =
        ring.owners(partition, ring.copies()).iter().map(|&owner| ring.servers()[owner].name.to_string());
    names.filter(|name| name.starts_with(host)).collect()
}

#[test]
#[ignore = "second tier"]
fn naming_a_datacenter_moves_no_key_and_neither_does_adding_others() {
    let ring = |text: &str| Ring::new(layout(text).servers);
    let (plain, eu) = (ring(&lines("m", 7, "")), lines("m", 7, "eu/"));
    let (named, all) =
        (ring(&eu), ring(&(eu + &lines("z", 4, "us/") + &lines("a", 3, "asia/") + "copies us=2 asia=1")));
    for partition in Partition::all() {
        for ring in [&named, &all] {
            assert_eq!(owners(ring, partition, "m"), owners(&plain, partition, "m"));
        }
        assert_eq!(["m", "z", "a"].map(|host| owners(&all, partition, host).len()), [3, 2, 1]);
        assert_eq!(
            owners(&all, partition, "")[..3],
            owners(&all, partition, "m"),
            "the largest proposes first"
        );
    }
}

#[test]
fn a_list_with_copies_reads_back_from_its_text() {
    let list = layout(&(lines("a", 3, "eu/") + &lines("b", 3, "us/") + "copies us=2")).servers;
    assert_eq!(servers::parse(&list.to_string(), "list"), Ok(list.clone()));
    assert_ne!(Ring::new(list.clone()).id(), Ring::new(list.without_own_copies()).id());
}

/// For each count, its layout, its datacenter and its W of N.
fn counts(ring: &Ring, scope: Scope, home: &str) -> String {
    let scoped = Scoped { scope, home: ring.datacenter_named(home) };
    let quorums = Quorums::of(ring, scoped, Numbers::default(), None).expect("default quorums");
    let texts = quorums.counts().iter().map(|count| {
        let name = count.datacenter.map_or("all", |it| &ring.layouts()[count.layout].datacenters()[it].name);
        format!("{} {name} {}/{}", ["old", "new"][count.layout], count.quorum.w(), count.quorum.n())
    });
    texts.collect::<Vec<_>>().join(", ")
}

#[test]
fn a_scope_counts_where_it_says_and_only_the_clients_that_move_need_two_datacenters() {
    let eu = lines("a", 3, "eu/");
    let both = layout(&(eu.clone() + &lines("b", 2, "us/") + "copies us=2"));
    let steady = Ring::new(both.servers.clone());
    let view =
        View::first(layout(&eu)).changed(both, &BTreeSet::new(), BTreeMap::new()).expect("a valid change");
    let growing = Ring::of(&view).expect("a valid view");
    for (ring, scope, home, expected) in [
        (&steady, Scope::Local, "eu", "old eu 2/3"),
        (&steady, Scope::Local, "us", "old us 2/2"),
        (&steady, Scope::Local, "gone", "old eu 2/3"),
        (&steady, Scope::Each, "us", "old eu 2/3, old us 2/2"),
        (&steady, Scope::Global, "us", "old all 3/5"),
        (&growing, Scope::Local, "eu", "old eu 2/3, new eu 2/3"),
        (&growing, Scope::Local, "us", "old eu 2/3, new us 2/2"),
        (&growing, Scope::Global, "eu", "old all 2/3, new all 3/5"),
    ] {
        assert_eq!(counts(ring, scope, home), expected, "{scope} in {home}");
    }
}
