//! The rules of registers, as tables.

use std::collections::BTreeSet;
use std::time::Duration;

use dkvs_core::causal::record::OpId;
use dkvs_core::membership::paxos::TooLate;
use dkvs_core::membership::view::{Layout, View};
use dkvs_core::register::acceptor::{Highest, Promises};
use dkvs_core::register::proposer::{Rounds, Tally};
use dkvs_core::register::state::{
    Applied, CHANGES_MAX, COMMIT_FLAG, Condition, Now, Proposal, Ran, Stamp, State, time_at,
};
use dkvs_core::register::{Ballot, Round, Value};
use dkvs_core::ring::groups::{Acceptors, Group};
use dkvs_core::ring::servers::{ServerEntry, ServerIndex, ServerList};
use dkvs_core::ring::{Partition, Ring};

const NOW: Now = Now { wall_ms: 100_000, timekeeper: 1, listed_ms_max: 60_000 };

fn round(number: u64) -> Round {
    Round { number, random: 7 }
}

fn ballot(number: u64, step: u64) -> Ballot {
    Ballot { round: round(number), step }
}

fn first(client: u64, sequence: u64) -> Stamp {
    Stamp { op: OpId { client, sequence }, acknowledged: 0, sent_ms: NOW.wall_ms, is_repeated: false }
}

fn again(stamp: Stamp) -> Stamp {
    Stamp { is_repeated: true, ..stamp }
}

/// Appends a byte, and replies with the length.
fn append(value: Option<Value>) -> Ran {
    let bytes = [&value.map(|value| value.bytes).unwrap_or_default()[..], b"x"].concat();
    let reply = bytes.len().to_string().as_bytes().into();
    Ran { value: Some(Value::string(bytes)), is_changed: true, reply }
}

fn told(applied: &Applied) -> String {
    match applied {
        Applied::Listed(answer) => format!("listed {}", String::from_utf8_lossy(&answer.reply)),
        Applied::Answered(answer) => format!("answered {}", String::from_utf8_lossy(&answer.reply)),
        Applied::Forgotten => "forgotten".into(),
    }
}

fn servers(letters: &str) -> Vec<ServerIndex> {
    letters.bytes().map(|letter| ServerIndex::new((letter - b'A').into())).collect()
}

fn layout(servers: u16) -> Layout {
    let entry = |port| ServerEntry::new(format!("192.0.2.1:{port}").parse().expect("a name"), 16);
    Layout::new(ServerList::new((1..=servers).map(entry).collect()).expect("a list"))
}

#[test]
fn a_command_counts_once_and_a_repetition_is_listed_even_if_it_changes_nothing() {
    use Condition::{Absent, Always};
    let acknowledging = Stamp { acknowledged: 3, ..first(1, 4) };
    let steps = [
        (first(1, 1), Always, "listed 1", 1),
        (again(first(1, 1)), Always, "answered 1", 1),
        // The repetition came first.
        (again(first(2, 1)), Always, "listed 2", 2),
        (first(2, 1), Always, "answered 2", 2),
        (first(1, 2), Absent, "answered ", 2),
        (again(first(1, 3)), Absent, "listed ", 3),
        (first(1, 3), Always, "answered ", 3),
        // Its client has the answers up to 2, so they leave the list. Late copies of them do nothing.
        (acknowledging, Always, "listed 3", 3),
        (again(first(1, 1)), Always, "forgotten", 3),
        (first(1, 2), Always, "forgotten", 3),
        (again(first(1, 3)), Always, "answered ", 3),
        (again(first(2, 1)), Always, "answered 2", 3),
    ];
    let mut proposal = Proposal::new(State::default(), NOW);
    for (step, (stamp, condition, expected, listed)) in steps.into_iter().enumerate() {
        let applied = proposal.apply(stamp, condition, append);
        assert_eq!((&*told(&applied), proposal.state.changes.len()), (expected, listed), "step {step}");
    }
}

#[test]
fn a_repetition_that_is_older_than_the_list_is_unknown() {
    let later = Now { wall_ms: NOW.wall_ms + NOW.listed_ms_max + 1, ..NOW };
    for (now, others, expected) in
        [(NOW, CHANGES_MAX - 1, "answered 1"), (NOW, CHANGES_MAX, "forgotten"), (later, 1, "forgotten")]
    {
        let mut proposal = Proposal::new(State::default(), NOW);
        proposal.apply(first(0, 1), Condition::Always, append);
        let mut proposal = Proposal::new(proposal.state, now);
        (1..)
            .take(others)
            .for_each(|client| drop(proposal.apply(first(client, 1), Condition::Always, append)));
        assert_eq!(told(&proposal.apply(again(first(0, 1)), Condition::Always, append)), expected);
        let newer = Stamp { sent_ms: now.wall_ms + 1, ..again(first(0, 2)) };
        assert!(matches!(proposal.apply(newer, Condition::Always, append), Applied::Listed(_)));
    }
    let mut collected = Proposal::new(State::absent(time_at(NOW.wall_ms) + 1), NOW);
    assert_eq!(collected.apply(again(first(0, 1)), Condition::Always, append), Applied::Forgotten);
}

/// A commit that acknowledges all earlier ones of its client.
fn commit(client: u64, number: u64) -> Stamp {
    Stamp { acknowledged: COMMIT_FLAG | number, ..first(client, COMMIT_FLAG | number) }
}

#[test]
fn a_commit_learns_its_fate_after_any_number_of_plain_changes() {
    for (was_applied, expected) in [(true, "answered 2"), (false, "listed ")] {
        let mut proposal = Proposal::new(State::default(), NOW);
        proposal.apply(commit(0, 1), Condition::Unchanged(0), append);
        let read = Condition::Unchanged(proposal.state.version);
        if was_applied {
            proposal.apply(commit(0, 2), read, append);
        }
        for number in 1..1_000 {
            proposal.apply(first(1, number), Condition::Always, append);
            let State { changes, forgotten, .. } = &proposal.state;
            assert!(changes.len() <= CHANGES_MAX && changes.iter().all(|change| change.time >= *forgotten));
        }
        assert_eq!(told(&proposal.apply(again(commit(0, 2)), read, append)), expected);
        assert_eq!(told(&proposal.apply(again(first(1, 1)), Condition::Always, append)), "forgotten");
    }
}

#[test]
fn commits_take_at_most_half_of_a_full_list() {
    let mut proposal = Proposal::new(State::default(), NOW);
    for client in 1..100 {
        proposal.apply(commit(client, 1), Condition::Always, append);
    }
    let plain = Vec::from_iter((1..=CHANGES_MAX as u64 / 2).map(|number| first(0, number)));
    for stamp in &plain {
        proposal.apply(*stamp, Condition::Always, append);
    }
    for stamp in plain {
        assert!(matches!(proposal.apply(again(stamp), Condition::Always, append), Applied::Answered(_)));
    }
    assert_eq!(told(&proposal.apply(again(commit(1, 1)), Condition::Unchanged(0), append)), "forgotten");
}

#[test]
fn a_version_is_above_the_last_time_the_clock_and_the_time_of_sending() {
    for (time, sent_ms, version) in
        [(0, 5, 100_000_001), (0, 200_000, 200_000_001), (300_000_000, 5, 300_000_001)]
    {
        let mut proposal = Proposal::new(State { time, ..State::default() }, NOW);
        proposal.apply(Stamp { sent_ms, ..first(1, 1) }, Condition::Always, append);
        // An entry that changes nothing keeps the version.
        proposal.apply(again(first(1, 2)), Condition::Absent, append);
        assert_eq!((proposal.state.version, proposal.state.time), (version, version + 1));
    }
}

#[test]
fn conditions_tell_values_from_tombstones() {
    use Condition::{Absent, Present, Unchanged, Version};
    let tombstone = State { version: 5, time: 5, ..State::default() };
    let value = State { value: Some(Value::string("v")), ..tombstone.clone() };
    let conditions = [Absent, Present, Version(5), Version(4), Unchanged(5), Unchanged(0)];
    for (state, expected) in [(State::default(), "y....y"), (tombstone, "y...y."), (value, ".yy.y.")] {
        let holds = |condition| {
            let mut proposal = Proposal::new(state.clone(), NOW);
            proposal.apply(first(1, 1), condition, append);
            if proposal.is_changed { 'y' } else { '.' }
        };
        assert_eq!(String::from_iter(conditions.map(holds)), expected, "{state:?}");
    }
}

#[test]
fn expiry_is_exact_on_the_clock_that_set_it_and_late_on_others() {
    let mut set = Proposal::new(State::default(), NOW);
    let value = Some(Value { expires: Some(101_000), ..Value::string("v") });
    set.apply(first(1, 1), Condition::Always, |_| Ran { value, ..append(None) });
    for (timekeeper, wall_ms, has_expired) in
        [(1, 101_000, false), (1, 101_001, true), (2, 101_500, false), (2, 101_501, true)]
    {
        let Proposal { state, is_changed, .. } =
            Proposal::new(set.state.clone(), Now { timekeeper, wall_ms, ..NOW });
        assert_eq!([is_changed, state.value.is_none(), state.version > set.state.version], [has_expired; 3]);
    }
}

#[test]
fn an_acceptor_takes_nothing_older_than_its_promise_its_state_or_its_fence() {
    let mut promises = Promises::new(Highest::default());
    promises.prepare(0, round(5), None).unwrap();
    promises.forget(0, ballot(5, 10), 99);
    let rows = [
        (0, ballot(4, 20), None, Err(TooLate(round(5)))),
        (0, ballot(5, 10), None, Err(TooLate(round(5)))),
        (0, ballot(5, 11), None, Ok(())),
        (0, ballot(5, 3), Some(ballot(5, 2)), Ok(())),
        (0, ballot(5, 3), Some(ballot(5, 3)), Ok(())),
        (0, ballot(5, 3), Some(ballot(5, 4)), Err(TooLate(round(5)))),
        (0, ballot(6, 1), Some(ballot(7, 1)), Err(TooLate(round(7)))),
        (1, ballot(1, 1), None, Ok(())),
    ];
    for (group, proposed, held, expected) in rows {
        assert_eq!(promises.clone().accept(group, proposed, held), expected, "{proposed} over {held:?}");
    }
    assert_eq!(promises.highest(), Highest { promise: round(5), fence: ballot(5, 10), floor: 99 });
}

#[test]
fn restarts_views_corruption_and_inheritance_raise_all_groups() {
    type Event = fn(&mut Promises);
    let events: [(Event, Round, u64); 4] = [
        (|promises| *promises = Promises::new(promises.highest()), round(5), 0),
        (Promises::regroup, round(5), 0),
        (Promises::lose_state, Round { number: 6, random: 0 }, 0),
        (|promises| promises.inherit(round(9), 42), round(9), 42),
    ];
    for (event, promised, floor) in events {
        let mut promises = Promises::new(Highest::default());
        promises.prepare(0, round(5), None).unwrap();
        promises.prepare(1, round(2), None).unwrap();
        event(&mut promises);
        assert_eq!(
            ([0, 1, 2].map(|group| promises.promised(group)), promises.highest().floor),
            ([promised; 3], floor)
        );
    }
}

#[test]
fn a_refused_proposer_pauses_twice_as_long_each_time_and_then_outbids() {
    let (mut rounds, mut now) = (Rounds::default(), Duration::ZERO);
    assert_eq!(rounds.round(0, round(3), now, || 7), Ok(round(4)));
    assert!(!rounds.refused(0, round(4), now, 0), "a late datagram of its own round");
    for (number, pause_ms) in (10..).step_by(2).zip([2, 4, 8, 16, 32, 64, 100, 100]) {
        assert!(rounds.refused(0, round(number), now, 1_600_000 - 1));
        now += Duration::from_micros(pause_ms * 1_000 - 1);
        assert_eq!(rounds.round(0, round(3), now - Duration::from_micros(1), || 7), Err(now));
        assert_eq!(rounds.round(0, round(3), now, || 7), Ok(round(number + 1)));
    }
}

#[test]
fn from_the_second_refusal_on_a_pause_can_last_for_the_two_phases_of_a_distant_rival() {
    let (mut rounds, mut now) = (Rounds::default(), Duration::ZERO);
    rounds.measured(Duration::from_millis(400));
    for (number, pause_ms) in (10..).step_by(2).zip([2, 800, 1_600, 1_600]) {
        assert!(rounds.round(0, round(3), now, || 7).is_ok());
        assert!(rounds.refused(0, round(number), now, 1_600_000 - 1));
        now += Duration::from_micros(pause_ms * 1_000 - 1);
        assert_eq!(rounds.round(0, round(3), now - Duration::from_micros(1), || 7), Err(now));
    }
}

#[test]
fn a_duel_that_was_lost_long_ago_does_not_lengthen_the_next_pause() {
    for (idle_s, pause_ms) in [(1, 800), (7, 2)] {
        let mut rounds = Rounds::default();
        rounds.measured(Duration::from_millis(400));
        assert!(rounds.round(0, round(3), Duration::ZERO, || 7).is_ok());
        assert!(rounds.refused(0, round(10), Duration::ZERO, 0));

        let now = Duration::from_secs(idle_s);
        assert!(rounds.round(0, round(3), now, || 7).is_ok());
        assert!(rounds.refused(0, round(12), now, 1_600_000 - 1));
        let end = now + Duration::from_micros(pause_ms * 1_000 - 1);
        assert_eq!(rounds.round(0, round(3), now, || 7), Err(end), "after {idle_s} s");
    }
}

#[test]
fn a_quorum_is_a_majority_of_each_layout_or_all_that_are_left() {
    type Layouts = &'static [(&'static str, usize)];
    let rows: [(Layouts, &str, bool); 10] = [
        (&[("ABC", 3)], "AB", true),
        (&[("ABC", 3)], "AD", false),
        (&[("ABCD", 4)], "AB", false),
        (&[("ABC", 3), ("BCD", 3)], "BC", true),
        (&[("ABC", 3), ("BCD", 3)], "AB", false),
        (&[("ABC", 3), ("BCD", 3)], "CD", false),
        // A lost owner counts in the size.
        (&[("AB", 3), ("ABC", 3)], "AC", false),
        (&[("ABCD", 5), ("ABCDE", 5)], "ABE", false),
        (&[("A", 3), ("ABC", 3)], "AB", true),
        (&[("A", 3), ("ABC", 3)], "BC", false),
    ];
    for (layouts, voters, expected) in rows {
        let acceptors = layouts.iter().map(|&(owners, copies)| Acceptors { owners: servers(owners), copies });
        let (group, mut tally) = (Group::new(0, acceptors.collect()), Tally::default());
        servers(voters).into_iter().for_each(|voter| tally.add(voter, None));
        group
            .owners
            .iter()
            .filter(|owner| !servers(voters).contains(owner))
            .for_each(|&owner| tally.fail(owner));
        assert_eq!(
            (tally.is_won(&group), tally.is_lost(&group)),
            (expected, !expected),
            "{voters} of {layouts:?}"
        );
    }
}

#[test]
fn a_state_is_decided_when_a_quorum_holds_its_ballot() {
    let group = Group::new(0, vec![Acceptors { owners: servers("ABC"), copies: 3 }]);
    let (old, new) = (Some(ballot(1, 1)), Some(ballot(1, 2)));
    for (held, newest, expected) in [
        ([new, new], new, true),
        ([None, None], None, true),
        ([old, new], new, false),
        ([None, new], new, false),
    ] {
        let mut tally = Tally::default();
        servers("AB").into_iter().zip(held).for_each(|(voter, held)| tally.add(voter, held));
        assert_eq!(tally.has_decided(&group, newest), expected, "{held:?}");
    }
}

#[test]
fn a_group_is_the_partitions_with_the_same_owners_in_the_same_order() {
    let changing = View::first(layout(4)).changed(layout(5), &BTreeSet::new(), [].into()).unwrap();
    for (ring, groups) in [(Ring::of_layout(layout(3)), 6..=6), (Ring::of(&changing).unwrap(), 7..=200)] {
        let mut seen = BTreeSet::new();
        for partition in Partition::all().step_by(7) {
            assert_eq!(ring.group(partition).owners, ring.all_owners(partition));
            seen.insert(ring.group(partition).id);
        }
        assert!(groups.contains(&seen.len()), "{}", seen.len());
    }
}
