//! Which servers stand in for which owners.

use std::collections::BTreeSet;

use dkvs_core::quorum::slots::Slots;
use dkvs_core::quorum::{Answer, Progress};
use dkvs_core::ring::servers::ServerIndex;

fn servers(numbers: &[u16]) -> Vec<ServerIndex> {
    numbers.iter().copied().map(ServerIndex::new).collect()
}

fn server(number: u16) -> ServerIndex {
    ServerIndex::new(number)
}

/// All owners are silent. Which servers stand in for 10, 20 and 30?
#[test]
fn the_next_servers_that_are_up_stand_in_in_order() {
    let preference = servers(&[10, 20, 30, 40, 50, 60]);
    #[rustfmt::skip]
    let table = [
        // down, coordinator        stand-ins for 10, 20 and 30
        (&[][..],           10,     &[40, 50, 60][..]),
        (&[40],             10,     &[50, 60]),
        (&[40, 50, 60],     10,     &[]),
        (&[],               50,     &[50, 40, 60]),
        (&[10, 20, 30, 40], 60,     &[60, 50]),
        (&[],               70,     &[40, 50, 60]),
    ];
    for (down, coordinator, expected) in table {
        let mut slots = Slots::sloppy(&preference, 3, server(coordinator));
        assert_eq!(slots.owners().collect::<Vec<_>>(), servers(&[10, 20, 30]));
        let next = || slots.next_stand_in(|_| true, |server| !down.contains(&server.number()));
        let pairs: Vec<_> = std::iter::from_fn(next).collect();
        let expected: Vec<_> = servers(&[10, 20, 30]).into_iter().zip(servers(expected)).collect();
        assert_eq!(pairs, expected, "{down:?}, {coordinator}");
    }
}

#[test]
fn a_server_is_asked_once_however_often_stand_ins_fail_and_an_owner_never() {
    let preference = servers(&[10, 20, 30, 40, 50]);
    for n in 1..=5 {
        let mut slots = Slots::sloppy(&preference, n, server(10));
        let mut asked = BTreeSet::new();
        while let Some((owner, stand_in)) = slots.next_stand_in(|_| true, |_| true) {
            assert!(!preference[..n].contains(&stand_in) && asked.insert(stand_in));
            slots.stand_in_failed(owner, stand_in);
        }
        assert_eq!(asked.len(), 5 - n);
    }
}

#[test]
fn nobody_stands_in_in_a_strict_request_or_for_an_owner_that_answers() {
    let mut strict = Slots::strict(&servers(&[10, 20]));
    assert_eq!(strict.next_stand_in(|_| true, |_| true), None);
    assert_eq!(strict.take_over(server(30)), None);
    let mut sloppy = Slots::sloppy(&servers(&[10, 20, 30]), 2, server(10));
    assert_eq!(sloppy.next_stand_in(|_| false, |_| true), None);
    assert_eq!(sloppy.next_stand_in(|owner| owner == server(20), |_| true), Some((server(20), server(30))));
}

#[test]
fn a_server_that_was_down_for_one_owner_may_stand_in_for_the_next() {
    let mut slots = Slots::sloppy(&servers(&[10, 20, 30]), 2, server(10));
    assert_eq!(slots.next_stand_in(|owner| owner == server(10), |_| false), None);
    assert_eq!(
        slots.next_stand_in(|_| true, |_| true),
        Some((server(20), server(30))),
        "10 is not offered again"
    );
}

#[test]
fn a_coordinator_that_owns_nothing_takes_over_the_first_slot_once() {
    let mut slots = Slots::sloppy(&servers(&[10, 20, 30, 40]), 2, server(40));
    assert_eq!(slots.take_over(server(10)), None, "it is an owner");
    assert_eq!(slots.take_over(server(40)), Some(server(10)));
    assert_eq!((slots.take_over(server(40)), slots.stands_in_for(server(40))), (None, Some(server(10))));
    assert_eq!(slots.next_stand_in(|_| true, |_| true), Some((server(20), server(30))));
}

/// The owners 10 and 20 of a sloppy request that needs two answers, after 10 has failed.
#[test]
fn a_slot_is_lost_only_when_neither_its_owner_nor_a_stand_in_may_fill_it() {
    let owner_10_failed = |owner| if owner == server(10) { Answer::Failed(()) } else { Answer::Ok };
    let mut slots = Slots::sloppy(&servers(&[10, 20, 30, 40]), 2, server(20));
    assert_eq!(slots.progress(2, owner_10_failed), Progress::Pending, "nobody was looked for yet");
    assert!(!slots.stood_in(server(10), server(30)), "it was not asked");
    assert_eq!(slots.next_stand_in(|owner| owner == server(10), |_| true), Some((server(10), server(30))));
    assert_eq!(slots.progress(2, owner_10_failed), Progress::Pending);
    slots.stand_in_failed(server(10), server(30));
    assert_eq!(slots.progress(2, owner_10_failed), Progress::Pending, "40 is left");
    let mut in_vain = slots.clone();
    assert_eq!(in_vain.next_stand_in(|owner| owner == server(10), |_| false), None);
    assert_eq!(in_vain.progress(2, owner_10_failed), Progress::Unreachable);
    assert_eq!(slots.next_stand_in(|owner| owner == server(10), |_| true), Some((server(10), server(40))));
    assert!(slots.stood_in(server(10), server(40)) && !slots.stood_in(server(10), server(40)));
    assert_eq!(slots.progress(2, owner_10_failed), Progress::Reached);
    assert_eq!(slots.stand_in(server(10)), Some(server(40)));
    assert_eq!(slots.progress(2, |_| Answer::<()>::Ok), Progress::Reached);
    assert_eq!(slots.progress(3, |_| Answer::<()>::Ok), Progress::Unreachable, "each slot counts once");
}
