//! Each invariant of registers catches its own wrong history, and keeps to its excuses.

use dkvs::register::{Ballot, Round};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_sim::checkers::registers::{Condition, Outcome, Request};
use dkvs_sim::history::registers::{Call, Census, Copies, Held, Name};
use dkvs_sim::history::{ClockState, History};
use dkvs_sim::invariants;

use super::registers::{found, sequential, set};

const SECOND: u64 = 1_000_000;

fn name() -> Name {
    Name { db: 1, key: "k".into() }
}

/// Calls at 0 s, 10 s, 20 s and so on, which take 5 s each.
fn history(calls: &[(Request, Outcome)]) -> History {
    let mut history = History { quiet_at: u64::MAX, ..History::default() };
    for mut operation in sequential(calls) {
        (operation.called, operation.returned) = (operation.called * SECOND, operation.returned * SECOND);
        let deadline = operation.returned;
        let call = Call {
            name: name(),
            operation,
            has_returned: true,
            deadline,
            ttl_ms: None,
            expires: None,
            error: None,
        };
        history.registers.calls.push(call);
    }
    history
}

fn broken(history: &History) -> Vec<&'static str> {
    invariants::check(history).iter().map(|violation| violation.invariant).collect()
}

const NONE: [&str; 0] = [];

#[test]
fn a_value_goes_only_by_its_expiry_or_with_a_lost_majority() {
    let written = |number, version| (set(number, Condition::Always), Outcome::Changed(version));
    let gone = history(&[written(100, 5), (Request::Get, Outcome::Absent)]);
    let with = |change: &dyn Fn(&mut History)| {
        let mut history = gone.clone();
        change(&mut history);
        broken(&history)
    };
    let wrong = ["registers_are_linearizable"];
    assert_eq!(broken(&gone), wrong);
    assert_eq!(with(&|history| history.registers.calls[0].ttl_ms = Some(14_000)), NONE);
    assert_eq!(with(&|history| history.registers.calls[0].ttl_ms = Some(16_000)), wrong);
    let ahead = |history: &mut History, servers| {
        history.registers.calls[0].ttl_ms = Some(16_000);
        let states = vec![ClockState { from: 0, skew_ms: 2_000, stands_at_ms: None }];
        history.clocks.extend((0..servers).map(|server| (ServerIndex::new(server), states.clone())));
    };
    assert_eq!(with(&|history| ahead(history, 1)), wrong, "one clock is outvoted");
    assert_eq!(with(&|history| ahead(history, 2)), NONE);
    assert_eq!(with(&|history| _ = history.registers.lost.insert(name(), 7 * SECOND)), NONE);
    assert_eq!(with(&|history| _ = history.registers.lost.insert(name(), 17 * SECOND)), wrong);

    for (last, expected) in [(found(200, 2), &NONE[..]), (found(100, 5), &wrong)] {
        let mut again = history(&[written(100, 5), written(200, 2), (Request::Get, last)]);
        again.registers.lost.insert(name(), 6 * SECOND);
        (again.servers_change, again.repaired) = (true, vec![7 * SECOND]);
        assert_eq!(broken(&again), expected, "after the lost disks are given up");
    }
}

#[test]
fn a_version_from_the_edge_of_an_excused_time_may_be_a_condition() {
    let mut history = history(&[
        (set(100, Condition::Always), Outcome::Changed(5)),
        (set(200, Condition::Always), Outcome::Changed(2)),
        (Request::Add(1), Outcome::Added(201, 3)),
        (set(300, Condition::Version(3)), Outcome::Changed(4)),
    ]);
    // The increment overlaps the set from which the register is checked again.
    history.registers.calls[2].operation.called = 12 * SECOND;
    history.registers.lost.insert(name(), 6 * SECOND);
    (history.servers_change, history.repaired) = (true, vec![7 * SECOND]);
    assert_eq!(broken(&history), NONE);
}

#[test]
fn late_calls_failed_calls_and_expired_values_are_caught() {
    let mut right = history(&[(Request::Add(1), Outcome::Added(1, 1)), (Request::Get, found(1, 1))]);
    right.healed = Some(0);
    right.registers.calls[1].operation.called += SECOND;
    let with = |change: &dyn Fn(&mut Call)| {
        let mut history = right.clone();
        change(&mut history.registers.calls[1]);
        history
    };
    let wall_ms = |at| ClockState { from: 0, skew_ms: 0, stands_at_ms: None }.wall_ms(at);
    assert_eq!(broken(&with(&|call| call.expires = Some(wall_ms(11 * SECOND) - 400))), NONE);
    assert_eq!(
        broken(&with(&|call| call.expires = Some(wall_ms(10 * SECOND)))),
        ["expired_registers_are_hidden"]
    );
    assert_eq!(broken(&with(&|call| call.deadline -= SECOND)), ["register_calls_end_in_time"]);
    let mut failed =
        with(&|call| (call.operation.outcome, call.error) = (Outcome::NothingDone, Some("timeout".into())));
    assert_eq!(broken(&failed), ["register_calls_succeed_after_healing"]);
    failed.registers.stuck.insert(name());
    assert_eq!(broken(&failed), NONE);
}

#[test]
fn disks_that_differ_or_keep_too_much_are_caught() {
    let broken_by = |held: [Option<Held>; 3]| {
        let servers = (0..).map(ServerIndex::new);
        let held = servers.clone().zip(held).filter_map(|(server, held)| Some((server, held?))).collect();
        let registers = [(name(), Copies { owners: servers.take(2).collect(), held })].into();
        let mut history = History::default();
        history.registers.censuses.push(Census { registers, is_repaired: true, collected_until: 9 });
        broken(&history)
    };
    let ballot = |step| Ballot { round: Round { number: 1, random: 1 }, step };
    let [old, new] = [1, 2].map(|step| Some(Held::Value(ballot(step))));
    let (tombstone, damaged) = (Some(Held::Tombstone(ballot(3), 8)), Some(Held::Damaged));
    assert_eq!(broken_by([new, new, None]), NONE);
    assert_eq!(broken_by([None; 3]), NONE);
    for held in [[new, old, None], [None, new, None], [damaged, damaged, None]] {
        assert_eq!(broken_by(held), ["register_owners_agree"]);
    }
    assert_eq!(broken_by([new, new, old]), ["only_owners_keep_registers"]);
    assert_eq!(broken_by([tombstone, tombstone, None]), ["register_tombstones_are_collected"]);
}
