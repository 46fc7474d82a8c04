//! Views: the steps of a membership change, and the quorums while two layouts are in force.

use std::collections::{BTreeMap, BTreeSet};

use dkvs_core::membership::view::{DiskId, Layout, View, Wish};
use dkvs_core::quorum::scope::{Numbers, Quorums, Scoped};
use dkvs_core::quorum::slots::{Needed, Slots};
use dkvs_core::quorum::{Answer, Progress, QuorumError};
use dkvs_core::ring::Ring;
use dkvs_core::ring::placement::{other_holders, shared_partitions};
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::{self, ServerIndex, ServerList, ServerName};
use proptest::prelude::*;

/// The servers with these letters.
fn list(letters: &str) -> ServerList {
    let line = |letter: char| format!("{} 1 16\n", letter.to_ascii_lowercase());
    servers::parse(&letters.chars().map(line).collect::<String>(), "").expect("a valid list")
}

fn layout(copies: usize, letters: &str) -> Layout {
    Layout { copies, servers: list(letters) }
}

fn names(letters: &str) -> BTreeSet<ServerName> {
    if letters.is_empty() {
        BTreeSet::new()
    } else {
        list(letters).iter().map(|entry| entry.name.clone()).collect()
    }
}

fn disks(letters: &str) -> BTreeMap<ServerName, DiskId> {
    names(letters).into_iter().zip((1..).map(DiskId::from_bits)).collect()
}

/// The view while the servers change from `old` to `new`.
fn change(old: &str, new: &str, lost: &str) -> View {
    let first = View::first(layout(3, old));
    first.changed(layout(3, new), &names(lost), disks(new)).expect("a possible change")
}

#[test]
fn a_change_ends_in_the_new_layout_or_back_in_the_old_one() {
    let change = change("ABC", "ABCD", "");
    assert_eq!((change.epoch, change.goal()), (1, &layout(3, "ABCD")));
    let finished = change.finished().expect("a change is under way");
    assert_eq!((finished.epoch, &finished.old, &finished.new), (2, &layout(3, "ABCD"), &None));
    let aborted = change.aborted().expect("there is a way back");
    assert_eq!((aborted.epoch, &aborted.old, &aborted.new), (2, &layout(3, "ABC"), &None));
    assert_eq!(finished.finished(), None);
    let other = change.changed(layout(3, "ABCE"), &names(""), disks("ABCE")).expect("another goal");
    assert_eq!((other.epoch, &other.old, other.goal()), (2, &layout(3, "ABC"), &layout(3, "ABCE")));
}

#[test]
fn impossible_changes_are_refused_with_the_reason() {
    let first = View::first(layout(3, "ABC"));
    let refused = |copies, new, lost| {
        let changed = first.changed(layout(copies, new), &names(lost), disks(new));
        changed.expect_err("an impossible change").to_string()
    };
    assert_eq!(refused(3, "ABC", ""), "the cluster is so already");
    assert_eq!(
        refused(3, "AB", ""),
        "3 copies of each key need as many servers, and there would be 2: add servers first, or keep fewer copies"
    );
    assert_eq!(refused(0, "ABC", ""), "a key needs at least one copy");
    assert_eq!(refused(3, "ABCD", "D"), "d:1 is not in the cluster");
    assert_eq!(refused(3, "DEF", "ABC"), "all disks would be lost");
    assert_eq!(first.aborted().expect_err("no change").to_string(), "no change is under way");
    // A server gets a new disk under its old name.
    let replaced = change("ABC", "ABC", "C").aborted().expect_err("the disk is gone").to_string();
    assert!(replaced.starts_with("the disk of c:1 is lost"), "{replaced}");
    // A server is given up. Were it taken back, its disk could return deleted values.
    let removed = change("ABCD", "ABC", "D").aborted().expect_err("the disk is given up").to_string();
    assert!(removed.starts_with("the disk of d:1 is lost"), "{removed}");
}

#[test]
fn epoch_0_places_keys_as_its_list_of_servers_does() {
    let list = list("ABCDE");
    let (plain, first) =
        (Ring::new(list.clone()), Ring::of(&View::first(Layout::new(list.clone()))).expect("a ring"));
    assert_eq!((plain.id(), plain.nodes()), (first.id(), first.nodes()));
    assert!(Partition::all().all(|at| plain.preference_list(at) == first.preference_list(at)));
    let later = change("ABCDE", "ABCD", "").finished().expect("a change is under way");
    assert_ne!(Ring::of(&later).expect("a ring").id(), Ring::new(list).id());
}

fn quorums(
    ring: &Ring,
    n: Option<usize>,
    r: Option<usize>,
    w: Option<usize>,
) -> Result<Quorums, QuorumError> {
    Quorums::of(ring, Scoped::default(), Numbers { n, r, w }, None)
}

#[test]
fn missing_numbers_are_those_of_each_layout_and_large_ones_are_cut() {
    let growing = View::first(layout(1, "A")).changed(layout(3, "ABCD"), &names(""), disks("ABCD"));
    let ring = Ring::of(&growing.expect("a possible change")).expect("a ring");
    let numbers = |n, r, w| {
        let quorums = quorums(&ring, n, r, w).map_err(|error| error.to_string())?;
        Ok::<_, String>(
            quorums
                .counts()
                .iter()
                .map(|it| (it.quorum.n(), it.quorum.r(), it.quorum.w()))
                .collect::<Vec<_>>(),
        )
    };
    assert_eq!(numbers(None, None, None), Ok(vec![(1, 1, 1), (3, 2, 2)]));
    assert_eq!(numbers(Some(4), Some(1), Some(4)), Ok(vec![(1, 1, 1), (4, 1, 4)]));
    assert!(numbers(Some(5), None, None).expect_err("too many").starts_with("n is 5;"));
    assert!(numbers(None, Some(4), None).expect_err("too many").starts_with("r is 4;"));
}

/// Whether these servers are enough for a request.
fn are_enough(
    ring: &Ring,
    at: Partition,
    answered: &[ServerIndex],
    r: bool,
    numbers: (usize, usize),
) -> bool {
    let quorums = quorums(ring, Some(3), Some(numbers.0), Some(numbers.1)).expect("possible numbers");
    let needed = Needed::in_counts(&quorums, |quorum| if r { quorum.r() } else { quorum.w() });
    let slots = Slots::of(ring, at, &quorums, None);
    let answer = |owner| if answered.contains(&owner) { Answer::Ok } else { Answer::Failed(()) };
    slots.progress(needed, answer) == Progress::Reached
}

fn servers_of(mask: u8) -> Vec<ServerIndex> {
    (0..8).filter(|bit| mask >> bit & 1 == 1).map(ServerIndex::new).collect()
}

proptest! {
    /// A write in one view and a read in the next one, or the other way round, have an owner in common.
    #[test]
    fn quorums_of_neighbouring_views_meet(
        new in prop::sample::subsequence(vec!['A', 'B', 'C', 'D', 'E', 'F'], 3..=6),
        at in any::<u16>(),
        (wrote, read) in any::<(u8, u8)>(),
        (r, w) in prop::sample::select(vec![(2, 2), (1, 3), (3, 1), (3, 2)]),
    ) {
        let new: String = new.into_iter().collect();
        prop_assume!(new != "ABCD");
        let before = View::first(layout(3, "ABCD"));
        let during = change("ABCD", &new, "");
        let after = during.finished().expect("a change is under way");
        let at = Partition::new(at);
        // Servers have other numbers in each view, so they are compared by name.
        let named = |view: &View, mask: u8| {
            let ring = Ring::of(view).expect("a ring");
            let answered: Vec<_> = servers_of(mask).into_iter().filter(|s| ring.servers().get(*s).is_some()).collect();
            let names: BTreeSet<_> = answered.iter().map(|s| ring.servers()[*s].name.clone()).collect();
            (ring, answered, names)
        };
        for (written_in, read_in) in [(&before, &during), (&during, &during), (&during, &after), (&during, &before)] {
            let (ring, answered, wrote) = named(written_in, wrote);
            if !are_enough(&ring, at, &answered, false, (r, w)) {
                continue;
            }
            let (ring, answered, read) = named(read_in, read);
            if are_enough(&ring, at, &answered, true, (r, w)) {
                prop_assert!(!wrote.is_disjoint(&read), "{wrote:?} {read:?}");
            }
        }
    }
}

#[test]
fn a_server_that_lost_its_disk_counts_only_in_the_new_layout() {
    let ring = Ring::of(&change("ABC", "ABC", "C")).expect("a ring");
    let [a, b, c] = [0, 1, 2].map(ServerIndex::new);
    let at = Partition::new(0);
    assert!(are_enough(&ring, at, &[a, b], false, (2, 2)));
    assert!(!are_enough(&ring, at, &[a, c], false, (2, 2)), "only A has its old disk");
    assert!(ring.stays(a) && !ring.stays(c));
}

#[test]
fn owners_of_both_layouts_share_partitions_and_only_those_of_both_stand_in() {
    let ring = Ring::of(&change("ABCDE", "ABCDF", "")).expect("a ring");
    let [leaves, comes] = [4, 5].map(ServerIndex::new);
    let quorums = quorums(&ring, None, None, None).expect("defaults");
    for at in Partition::all().step_by(31) {
        let owners = ring.all_owners(at);
        let mut slots = Slots::of(&ring, at, &quorums, Some(ServerIndex::new(0)));
        assert!(owners.iter().all(|owner| slots.has(*owner)));
        while let Some((_, stand_in)) = slots.next_stand_in(|_| true, |_| true) {
            assert!(stand_in != leaves && stand_in != comes && !owners.contains(&stand_in));
        }
        let are_both = owners.contains(&leaves) && owners.contains(&comes);
        assert_eq!(shared_partitions(&ring, leaves)[comes.as_usize()].contains(at), are_both);
        assert_eq!(other_holders(&ring, leaves, at).contains(&comes), owners.contains(&comes));
    }
}

#[test]
fn the_servers_that_are_left_go_on_alone_after_a_recovery() {
    let first = View::first(layout(3, "ABC"));
    let recovered = first.recovered(&names("BC"), disks("A")).expect("a majority is lost");
    assert_eq!((recovered.epoch, recovered.goal()), (1_000_000, &layout(1, "A")));
    assert_eq!(recovered.lost, names("BC"));
    let ring = Ring::of(&recovered).expect("a ring");
    assert!(ring.layouts()[0].is_decided_by(1), "the one that is left can end the change");

    // D was joining, and F too.
    let joining = change("ABCE", "ABCDEF", "");
    let recovered = joining.recovered(&names("BCF"), disks("ADE")).expect("a majority is lost");
    assert_eq!((recovered.goal(), &recovered.lost), (&layout(3, "ADE"), &names("BC")));

    let refused = |lost| first.recovered(&names(lost), disks("")).expect_err("no recovery").to_string();
    assert_eq!(refused("C"), "2 of 3 servers are left, and can decide by themselves");
    assert_eq!(refused("ABC"), "all disks would be lost");
    assert_eq!(refused("BCD"), "d:1 is not in the cluster");
}

#[test]
fn after_any_second_loss_the_others_can_vote_or_recover() {
    for all in ["ABC", "ABCD", "ABCDE"] {
        for renewed in ["A", "AB"] {
            let view = change(all, all, renewed);
            let ring = Ring::of(&view).expect("a ring");
            for dead in (renewed.len() + 1..all.len()).map(|from| &all[from..]) {
                let votes = all.len() - renewed.len() - dead.len();
                let can_vote = ring.layouts()[0].is_decided_by(votes);
                let recovered = view.recovered(&names(dead), disks(all));
                assert_eq!(recovered.is_ok(), !can_vote, "{all}, new disks in {renewed}, without {dead}");
                let Ok(recovered) = recovered else { continue };
                assert_eq!(recovered.goal().servers.len(), all.len() - dead.len(), "healthy servers stay");
                assert!(Ring::of(&recovered).expect("a ring").layouts()[0].is_decided_by(votes));
            }
        }
    }
}

#[test]
fn a_majority_decides_except_in_epoch_0_and_where_each_vote_is_needed() {
    // The servers, whether their disks are named, those that are given up already, the one to replace, and the votes.
    for (servers, is_named, lost, replaced, needed) in [
        ("ABC", false, "", "", 3),
        ("ABC", false, "", "C", 2),
        ("ABC", true, "", "C", 2),
        ("AB", true, "", "", 2),
        ("AB", true, "", "B", 1),
        ("ABC", true, "A", "", 2),
        ("ABC", true, "A", "C", 1),
        ("ABCD", true, "A", "C", 2),
        ("ABCDE", true, "A", "C", 3),
    ] {
        let mut view = View::first(layout(2, servers));
        if is_named {
            view = view.granted(Wish { protocol: view.protocol, is_new: false }).unwrap();
        }
        if !lost.is_empty() {
            view = view.changed(layout(2, servers), &names(lost), disks(servers)).unwrap();
        }
        let next = view.changed(layout(1, servers), &names(replaced), disks(servers)).unwrap();
        let fewest = (0..=servers.len()).find(|&votes| view.is_decided_by(votes, &next));
        assert_eq!(fewest, Some(needed), "{servers}, lost: {lost:?}, replaced: {replaced:?}");
    }
}

#[test]
fn views_are_of_one_cluster_if_they_share_a_disk() {
    let first = View::first(layout(3, "ABC"));
    let with = |bits: [u64; 3]| {
        let disks = names("ABC").into_iter().zip(bits.map(DiskId::from_bits)).collect();
        View { epoch: 1, disks, ..first.clone() }
    };
    assert!(with([1, 2, 3]).is_foreign_to(&with([4, 5, 6])));
    assert!(!with([1, 2, 3]).is_foreign_to(&with([4, 5, 3])));
    assert!(!first.is_foreign_to(&with([1, 2, 3])) && !with([1, 2, 3]).is_foreign_to(&first));
}

#[test]
fn only_a_member_of_the_old_layout_can_have_skipped_a_change() {
    let before = View::first(layout(3, "ABC"));
    let during = before.changed(layout(3, "ABCD"), &names(""), disks("ABCD")).unwrap();
    let after = during.finished().unwrap();
    let replaced = after.changed(layout(3, "ABCD"), &names("A"), disks("ABCD")).unwrap();
    let skips = |from: &View, to, server| from.skips_a_change(to, names(server).first().unwrap());
    assert!(!skips(&before, &during, "A") && !skips(&during, &after, "A"));
    assert!(skips(&before, &after, "A"));
    assert!(!skips(&before, &replaced, "A"), "its disk is new");
    let alone = View::first(layout(1, "D"));
    assert!(!skips(&alone, &during, "D") && skips(&alone, &after, "D"));
}
