//! The numbers of databases, and how a view comes by its numbering, as tables.

use std::collections::BTreeSet;

use dkvs_core::eviction::{Cache, Eviction};
use dkvs_core::keyspace::Keyspace::{self, Bundle, Quorum, Registers};
use dkvs_core::membership::view::{Features, Layout, View, Wish};
use dkvs_core::numbering::Numbering::{self, Bundles, Undecided};
use dkvs_core::numbering::{Db0, parse};
use dkvs_core::register::bundle::{bundle_key, is_bundle};
use dkvs_core::register::name_of;
use dkvs_core::ring::{Ring, servers};

const OLD_QUORUM: Numbering = Numbering::Old(Db0::Quorum);
const OLD_ATOMIC: Numbering = Numbering::Old(Db0::Atomic);
const OLD_BUNDLE: Numbering = Numbering::Old(Db0::Bundle);
const DECIDED: [Numbering; 4] = [Bundles, OLD_QUORUM, OLD_ATOMIC, OLD_BUNDLE];
const ALL: [Numbering; 5] = [Undecided, Bundles, OLD_QUORUM, OLD_ATOMIC, OLD_BUNDLE];

fn layout(count: u16) -> Layout {
    let lines = Vec::from_iter((1..=count).map(|host| format!("host{host} 1 16")));
    Layout { copies: 3, servers: servers::parse(&lines.join("\n"), "").expect("a list") }
}

/// A wish as another server receives it.
fn wish(protocol: u16, numbering: Numbering) -> Wish {
    Wish::from_bits(Wish { protocol, numbering }.bits())
}

/// The view of three servers that have met.
fn met(protocol: u16, numbering: Numbering) -> View {
    View::first(layout(3)).granted(wish(protocol, numbering)).expect("a first view")
}

fn growing(view: &View) -> View {
    view.changed(layout(4), &BTreeSet::new(), [].into()).expect("a possible change")
}

#[test]
fn only_the_numbers_0_to_15_depend_on_the_numbering() {
    for (numbering, expected) in [
        (Undecided, [None; 3]),
        (Bundles, [Bundle(32), Bundle(33), Bundle(47)].map(Some)),
        (OLD_QUORUM, [Quorum, Registers(1), Registers(15)].map(Some)),
        (OLD_ATOMIC, [Registers(0), Registers(1), Registers(15)].map(Some)),
        (OLD_BUNDLE, [Bundle(16), Registers(1), Registers(15)].map(Some)),
    ] {
        assert_eq!([0, 1, 15].map(|number| numbering.keyspace(number)), expected, "{numbering:?}");
        assert_eq!(
            [16, 31, 100, 101, 115, 116].map(|number| numbering.keyspace(number)),
            [Bundle(16), Bundle(31), Quorum, Registers(1), Registers(15), Registers(0)].map(Some)
        );
        assert_eq!([32, 47, 99, 117, 255].map(|number| numbering.keyspace(number)), [None; 5]);
    }
}

#[test]
fn keys_are_shown_under_their_lowest_number() {
    for (numbering, quorum_keys, stored) in [
        (Undecided, 100, [116, 101, 16, 0, 15]),
        (Bundles, 100, [116, 101, 16, 0, 15]),
        (OLD_QUORUM, 0, [116, 1, 16, 0, 15]),
        (OLD_ATOMIC, 100, [0, 1, 16, 0, 15]),
        (OLD_BUNDLE, 100, [116, 1, 0, 0, 15]),
    ] {
        assert_eq!(numbering.number(Quorum), Some(quorum_keys));
        assert_eq!([0, 1, 16, 32, 47].map(|db| numbering.number_of_stored(db)), stored, "{numbering:?}");
        assert_eq!(numbering.number(Bundle(32)).is_some(), numbering == Bundles);
    }
}

#[test]
fn each_keyspace_in_use_is_listed_once() {
    for numbering in ALL {
        let bundles = if numbering == Bundles { 16..48 } else { 16..32 };
        assert_eq!(numbering.stored_bundles(), bundles);
        let mut listed = Vec::from_iter(numbering.databases().map(|(_, keyspace)| keyspace));
        listed.sort_unstable();
        let expected = [Quorum].into_iter().chain((0..bundles.end).map(Keyspace::stored));
        assert_eq!(listed, Vec::from_iter(expected), "{numbering:?}");
    }
}

#[test]
fn numbers_and_names_are_read() {
    assert_eq!(["0", "31", "100", "116"].map(parse), [0, 31, 100, 116].map(Ok));
    assert_eq!(["32", "99", "117", "256", "-1", ""].map(|text| parse(text).ok()), [None; 6]);
    assert_eq!(["116", "32"].map(|text| text.parse().ok()), [Some(Cache::Database(116)), None]);
    let names = ["undecided", "own", "quorum", "atomic", "bundle"];
    assert_eq!(ALL.map(Numbering::name), names);
    assert_eq!(names.map(Numbering::named), ALL.map(Some));
    assert_eq!(Numbering::named("bundles"), None);
}

#[test]
fn bundles_keep_their_stored_names() {
    assert_eq!([16, 32, 47].map(bundle_key), [*b"16", *b"32", *b"47"]);
    assert_eq!(
        [15, 16, 47, 48].map(|db| is_bundle(&name_of(db, &bundle_key(db)))),
        [false, true, true, false]
    );
}

#[test]
fn a_cache_is_what_its_number_names() {
    let eviction = Eviction { caches: [0, 2, 17].map(Cache::Database).into(), bytes_max: 1 };
    for (numbering, expected) in [
        (Undecided, &[Bundle(17)][..]),
        (Bundles, &[Bundle(32), Bundle(34), Bundle(17)]),
        (OLD_QUORUM, &[Quorum, Registers(2), Bundle(17)]),
        (OLD_BUNDLE, &[Bundle(16), Registers(2), Bundle(17)]),
    ] {
        assert_eq!(Vec::from_iter(eviction.keyspaces(numbering)), expected);
        assert_eq!(eviction.covers(Bundle(16), numbering), numbering == OLD_BUNDLE);
    }
    let is_low = |cache| Eviction { caches: vec![cache], bytes_max: 1 }.has_low_numbers();
    assert_eq!(
        [Cache::Database(15), Cache::Database(16), Cache::QuorumKeys].map(is_low),
        [true, false, false]
    );
}

#[test]
fn views_and_wishes_keep_their_bits() {
    for (numbering, in_view, in_wish) in [
        (Bundles, 0x0093, 0x1013),
        (OLD_QUORUM, 0x0013, 0x4013),
        (OLD_ATOMIC, 0x8013, 0x8013),
        (OLD_BUNDLE, 0x8093, 0x2013),
    ] {
        assert_eq!(met(19, numbering).protocol, in_view, "{numbering:?}");
        assert_eq!((Features(in_view).protocol(), Features(in_view).numbering()), (19, numbering));
        assert_eq!(wish(19, numbering).bits(), in_wish);
    }
    assert_eq!(wish(19, Undecided).bits(), 19);
    assert_eq!(Features(1).numbering(), Undecided);
}

#[test]
fn founders_get_the_numbering_that_all_wish_or_else_quorum_keys() {
    for (one, other, expected) in [
        (wish(19, Bundles), wish(19, Bundles), Bundles),
        (wish(19, Bundles), wish(19, OLD_QUORUM), OLD_QUORUM),
        (wish(19, Bundles), wish(19, OLD_ATOMIC), OLD_QUORUM),
        (wish(19, Bundles), wish(18, Undecided), OLD_QUORUM),
        (wish(19, Bundles), wish(18, Bundles), OLD_QUORUM),
        (wish(19, OLD_ATOMIC), wish(18, OLD_ATOMIC), OLD_ATOMIC),
        (wish(19, OLD_BUNDLE), wish(19, OLD_BUNDLE), OLD_BUNDLE),
        (wish(19, OLD_BUNDLE), wish(19, OLD_ATOMIC), OLD_QUORUM),
        (wish(19, OLD_ATOMIC), wish(1, OLD_ATOMIC), Undecided),
    ] {
        for shared in [one.and(other), other.and(one)] {
            assert_eq!(Features(1).granted(shared).numbering(), expected, "{one:?}, {other:?}");
        }
    }
}

#[test]
fn no_wish_changes_the_numbering_once_the_servers_have_met() {
    for wished in ALL {
        for numbering in DECIDED {
            assert_eq!(met(19, numbering).features().granted(wish(19, wished)).numbering(), numbering);
        }
        let upgraded = met(18, OLD_ATOMIC).granted(wish(19, wished)).unwrap();
        assert_eq!((upgraded.features().protocol(), upgraded.features().numbering()), (19, OLD_ATOMIC));
    }
}

#[test]
fn renumbering_needs_protocol_19_and_a_single_layout() {
    let old = met(19, OLD_BUNDLE);
    for view in [View::first(layout(3)), met(18, OLD_BUNDLE), growing(&old)] {
        assert_eq!(view.renumbered(Bundles), None);
    }
    assert_eq!(old.renumbered(Undecided), None);
    let new = old.renumbered(Bundles).unwrap();
    assert_eq!((new.epoch, new.features().numbering()), (old.epoch + 1, Bundles));
    assert_eq!(new.renumbered(OLD_ATOMIC).unwrap().features().numbering(), OLD_ATOMIC);
}

#[test]
fn a_new_setting_keeps_the_others_and_is_no_membership_change() {
    let view = met(18, OLD_QUORUM).granted(wish(19, Undecided)).unwrap().renumbered(Bundles).unwrap();
    assert!(view.is_first_layout() && Ring::of(&view).unwrap().first_id().is_some());

    let grown = growing(&view).finished().unwrap();
    assert!(!grown.is_first_layout() && !grown.granted(wish(20, Undecided)).unwrap().is_first_layout());
    let recovered = grown.with_registers_recovered().unwrap();
    assert_eq!(recovered.features().numbering(), Bundles);
    let renumbered = recovered.renumbered(OLD_QUORUM).unwrap();
    assert!(!renumbered.is_first_layout());
    assert_eq!(renumbered.features().recoveries(), 1);
}
