//! The numbers of databases, and how a view comes by its numbering, as tables.

use std::collections::BTreeSet;

use dkvs_core::eviction::{Cache, Eviction};
use dkvs_core::keyspace::Keyspace::{self, Bundle, Quorum, Registers};
use dkvs_core::membership::view::{Features, Layout, View, Wish};
use dkvs_core::numbering::Numbering::{Bundles, Closed, Undecided};
use dkvs_core::numbering::{self, ClosedDatabase, parse};
use dkvs_core::register::bundle::{bundle_key, is_bundle};
use dkvs_core::register::name_of;
use dkvs_core::ring::{Ring, servers};

const NEW: Wish = Wish { protocol: 20, is_new: true };
const OLD: Wish = Wish { protocol: 20, is_new: false };

/// The views of release 0.6.0 with old numbers, in the modes `quorum`, `atomic` and `bundle`.
const OLD_VIEWS: [u16; 3] = [0x0013, 0x8013, 0x8093];

fn layout(count: u16) -> Layout {
    let lines = Vec::from_iter((1..=count).map(|host| format!("host{host} 1 16")));
    Layout { copies: 3, servers: servers::parse(&lines.join("\n"), "").expect("a list") }
}

/// The view of three servers that have met.
fn met(wish: Wish) -> View {
    View::first(layout(3)).granted(wish).expect("a first view")
}

fn growing(view: &View) -> View {
    view.changed(layout(4), &BTreeSet::new(), [].into()).expect("a possible change")
}

#[test]
fn each_keyspace_has_one_number() {
    let numbers = [0, 15, 16, 31, 100, 101, 115, 116];
    let keyspaces =
        [Bundle(32), Bundle(47), Bundle(16), Bundle(31), Quorum, Registers(1), Registers(15), Registers(0)];
    assert_eq!(numbers.map(numbering::keyspace), keyspaces.map(Some));
    assert_eq!(keyspaces.map(numbering::number), numbers);
    assert_eq!([32, 47, 99, 117, 255].map(numbering::keyspace), [None; 5]);
}

#[test]
fn only_the_numbers_0_to_15_depend_on_the_numbering() {
    for numbering in [Undecided, Bundles, Closed] {
        let bundles = if numbering == Bundles { 16..48 } else { 16..32 };
        assert_eq!(numbering.stored_bundles(), bundles);
        let mut listed = Vec::from_iter(numbering.databases().map(|(_, keyspace)| keyspace));
        listed.sort_unstable();
        let expected = [Quorum].into_iter().chain((0..bundles.end).map(Keyspace::stored));
        assert_eq!(listed, Vec::from_iter(expected), "{numbering:?}");
    }
}

#[test]
fn a_closed_database_names_the_place_of_its_keys() {
    let refusal = |keyspace| Closed.check(keyspace).unwrap_err().to_string();
    assert!(refusal(Bundle(47)).contains("database 15 is closed"));
    assert!(refusal(Bundle(47)).contains("Its keys are in database 115. "));
    assert!(
        refusal(Bundle(32)).contains("100, or in 116 if redis_db0 was atomic, or in 16 if it was bundle")
    );
}

#[test]
fn numbers_are_read() {
    assert_eq!(["0", "31", "100", "116"].map(parse), [0, 31, 100, 116].map(Ok));
    assert_eq!(["32", "99", "117", "256", "-1", ""].map(|text| parse(text).ok()), [None; 6]);
    assert_eq!(["116", "32"].map(|text| text.parse().ok()), [Some(Cache::Database(116)), None]);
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
    let eviction = Eviction { caches: [17, 102, 2].map(Cache::Database).into(), bytes_max: 1 };
    assert_eq!(Vec::from_iter(eviction.keyspaces()), [Bundle(17), Registers(2), Bundle(34)]);
    assert_eq!([Bundles, Closed].map(|it| eviction.check_open(it)), [Ok(()), Err(ClosedDatabase(2))]);
}

#[test]
fn views_and_wishes_keep_their_bits() {
    assert_eq!([NEW, OLD].map(|wish| met(wish).protocol), [0x0094, 0x0014]);
    assert_eq!([NEW, OLD].map(Wish::bits), [0x1014, 0x0014]);
    assert_eq!(
        [0x1013, 0x2013, 0x4013, 0x8013].map(|bits| Wish::from_bits(bits).is_new),
        [true, false, false, false]
    );
    assert_eq!([1, 0x0093].map(|bits| Features(bits).numbering()), [Undecided, Bundles]);
}

#[test]
fn no_view_changes_what_database_0_is_at_a_server_of_the_last_release() {
    for bits in OLD_VIEWS {
        let old = View { protocol: bits, ..met(OLD) };
        assert_eq!(old.features().numbering(), Closed);
        let grown = growing(&old).finished().unwrap();
        for view in [old.with_registers_recovered().unwrap(), grown, old.granted(NEW).unwrap()] {
            assert_eq!(view.protocol & 0x8080, bits & 0x8080);
        }
    }
}

#[test]
fn founders_open_the_low_numbers_only_if_all_are_new() {
    for (one, other, expected) in [
        (NEW, NEW, Bundles),
        (NEW, OLD, Closed),
        (OLD, OLD, Closed),
        (NEW, Wish { protocol: 1, ..NEW }, Undecided),
    ] {
        for shared in [one.and(other), other.and(one)] {
            assert_eq!(Features(1).granted(shared).numbering(), expected, "{one:?}, {other:?}");
        }
    }
}

#[test]
fn no_wish_changes_the_numbering_once_the_servers_have_met() {
    assert_eq!(met(Wish { protocol: 19, ..NEW }).features().granted(OLD).numbering(), Bundles);
    assert_eq!(met(Wish { protocol: 18, ..OLD }).features().granted(NEW).numbering(), Closed);
}

#[test]
fn renumbering_needs_protocol_20_and_a_single_layout() {
    let closed = met(OLD);
    for view in [View::first(layout(3)), met(Wish { protocol: 19, ..OLD }), growing(&closed)] {
        assert_eq!(view.renumbered(true), None);
    }
    let open = closed.renumbered(true).unwrap();
    assert_eq!((open.epoch, open.features().numbering()), (closed.epoch + 1, Bundles));
    assert_eq!(open.renumbered(false).unwrap().features().numbering(), Closed);
}

#[test]
fn a_new_setting_keeps_the_others_and_is_no_membership_change() {
    let view = met(Wish { protocol: 18, ..OLD }).granted(OLD).unwrap().renumbered(true).unwrap();
    assert!(view.is_first_layout() && Ring::of(&view).unwrap().first_id().is_some());

    let grown = growing(&view).finished().unwrap();
    assert!(
        !grown.is_first_layout() && !grown.granted(Wish { protocol: 21, ..OLD }).unwrap().is_first_layout()
    );
    let recovered = grown.with_registers_recovered().unwrap();
    assert_eq!(recovered.features().numbering(), Bundles);
    let renumbered = recovered.renumbered(false).unwrap();
    assert!(!renumbered.is_first_layout());
    assert_eq!(renumbered.features().recoveries(), 1);
}
