//! The checker of registers accepts what a register can do, and rejects what it cannot.

use dkvs_sim::checkers::registers::Condition::{self, Always, Holds, Version};
use dkvs_sim::checkers::registers::Outcome::{
    self, Absent, Added, Changed, Conflict, Found, NothingDone, Unknown,
};
use dkvs_sim::checkers::registers::Request::{self, Add, Delete, Get};
use dkvs_sim::checkers::registers::Value::Number;
use dkvs_sim::checkers::registers::{Operation, check};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub(crate) fn set(number: i64, when: Condition) -> Request {
    Request::Set { value: Number(number), when, expires_from: None }
}

pub(crate) fn found(number: i64, version: u64) -> Outcome {
    Found(Number(number), version)
}

/// Makes the calls one after the other, 10 apart.
pub(crate) fn sequential(calls: &[(Request, Outcome)]) -> Vec<Operation> {
    let operation = |(called, &(request, outcome))| Operation {
        called,
        returned: called + 5,
        id: None,
        request,
        outcome,
    };
    (0..).step_by(10).zip(calls).map(operation).collect()
}

#[test]
fn each_wrong_history_is_rejected_and_its_right_twin_is_accepted() {
    let (one, two) = ((set(100, Always), Changed(1)), (set(200, Always), Changed(2)));
    let expiring =
        |from| (Request::Set { value: Number(100), when: Always, expires_from: Some(from) }, Changed(1));
    let (add, deleted) = ((Add(1), Unknown), (Delete(Always), Changed(2)));
    let maybe = |when| (set(300, when), Unknown);
    // The claim, the calls before, and a right and a wrong last call.
    type Call = (Request, Outcome);
    let cases: [(&str, &[Call], Call, Call); 17] = [
        ("no stale read", &[one, two], (Get, found(200, 2)), (Get, found(100, 1))),
        ("a version names one value", &[one], (Get, found(100, 1)), (Get, found(101, 1))),
        ("a version has one change", &[one], two, (set(100, Always), Changed(1))),
        ("versions grow across deletions", &[one, deleted], (Add(1), Added(1, 3)), (Add(1), Added(1, 0))),
        ("no value is lost", &[one], (Get, found(100, 1)), (Get, Absent)),
        ("no deleted value returns", &[one, deleted], (Get, Absent), (Get, found(100, 3))),
        (
            "no increment is lost",
            &[one, (Add(1), Added(101, 2))],
            (Add(1), Added(102, 3)),
            (Add(1), Added(101, 3)),
        ),
        ("an unknown increment counts once", &[one, add, add], (Get, found(102, 9)), (Get, found(103, 9))),
        (
            "also far apart",
            &[one, add, (Get, found(101, 2)), (set(200, Always), Changed(3))],
            (Get, found(200, 3)),
            (Get, found(201, 4)),
        ),
        (
            "an unknown set may come late, once",
            &[maybe(Always), one, (Get, found(300, 2)), (Add(1), Added(301, 3))],
            (Get, found(301, 3)),
            (Get, found(300, 4)),
        ),
        (
            "an unknown delete counts once",
            &[one, (Delete(Always), Unknown), (Get, Absent), (Add(1), Added(1, 3))],
            (Get, found(1, 3)),
            (Get, Absent),
        ),
        (
            "nothing done is never done",
            &[one, (set(300, Always), NothingDone)],
            (Get, found(100, 1)),
            (Get, found(300, 2)),
        ),
        (
            "a lock has one holder",
            &[one],
            (set(200, Condition::Absent), Conflict(1)),
            (set(200, Condition::Absent), Changed(2)),
        ),
        (
            "an old version fails",
            &[one, two],
            (set(300, Version(2)), Changed(3)),
            (set(300, Version(1)), Changed(3)),
        ),
        (
            "also if nobody hears it",
            &[one, two, maybe(Version(1))],
            (Get, found(200, 2)),
            (Get, found(300, 3)),
        ),
        (
            "no update is lost",
            &[one, two],
            (set(300, Holds(Number(200))), Changed(3)),
            (set(300, Holds(Number(100))), Changed(3)),
        ),
        (
            "an expired value stays away",
            &[expiring(12), (Get, Absent)],
            (Add(1), Added(1, 3)),
            (Get, found(100, 1)),
        ),
    ];
    for (claim, before, right, wrong) in cases {
        let verdict = |last| check(&sequential(&[before, &[last]].concat()));
        assert_eq!(verdict(right), Ok(()), "{claim}");
        assert!(verdict(wrong).is_err(), "{claim}");
    }
    assert!(check(&sequential(&[expiring(16), (Get, Absent)])).is_err(), "nothing expires early");
    assert!(
        check(&sequential(&[one, (Get, found(101, 2)), add])).is_err(),
        "nothing happens before its call"
    );
}

#[test]
fn calls_with_one_id_count_once() {
    let verdict = |first, again, then| {
        let mut calls = sequential(&[(Add(1), first), (Add(1), again), (Get, then)]);
        (calls[0].id, calls[1].id) = (Some(7), Some(7));
        check(&calls).is_ok()
    };
    assert!(verdict(Added(1, 1), Added(1, 1), found(1, 1)));
    assert!(verdict(Unknown, Added(1, 1), found(1, 1)));
    assert!(verdict(Unknown, NothingDone, found(1, 1)));
    assert!(!verdict(Added(1, 1), Added(2, 2), found(2, 2)));
    assert!(!verdict(Added(1, 1), Unknown, found(2, 2)));
    assert!(!verdict(Unknown, Added(1, 1), found(2, 2)));
    assert!(!verdict(Unknown, Unknown, found(2, 2)));
}

/// Runs random calls on a plain variable, and then blurs their times and forgets some answers.
fn random_history(random: &mut StdRng) -> Vec<Operation> {
    let (mut value, mut expires, mut version, mut told) = (None, None, 0, Always);
    let (blur, unknown) = (random.random_range(1..100), random.random_range(0.0..0.4));
    let mut operations = Vec::new();
    for at in (100..700_u64).step_by(10) {
        if expires.is_some_and(|from| from <= at) && random.random_bool(0.5) {
            (value, expires) = (None, None);
        }
        let when = [Always, Condition::Absent, told, value.map_or(Always, |n| Holds(Number(n)))]
            [random.random_range(0..4)];
        let expires_from = random.random_bool(0.1).then_some(at + 20);
        let new = at.cast_signed() * 1_000;
        let request =
            [Get, Add(1), Add(-7), Delete(Always), Request::Set { value: Number(new), when, expires_from }]
                [random.random_range(0..5)];
        let is_refused = when == Condition::Absent && value.is_some()
            || matches!(when, Version(v) if v != version || value.is_none());
        let (outcome, next) = match (request, value) {
            (Get, Some(number)) => (found(number, version), None),
            (Get | Delete(_), None) => (Absent, None),
            (Request::Set { .. }, _) if is_refused => (value.map_or(Absent, |_| Conflict(version)), None),
            (Request::Set { .. }, _) => (Changed(at), Some((Some(new), expires_from))),
            (Delete(_), Some(_)) => (Changed(at), Some((None, None))),
            (Add(by), _) => {
                (Added(value.unwrap_or(0) + by, at), Some((Some(value.unwrap_or(0) + by), expires)))
            }
        };
        if let Some(next) = next {
            ((value, expires), version) = (next, at);
        }
        let outcome = if random.random_bool(unknown) { Unknown } else { outcome };
        if matches!(outcome, Found(..) | Added(..)) {
            told = Version(version);
        }
        let (called, returned) = (at - random.random_range(0..blur), at + random.random_range(0..blur));
        operations.push(Operation { called, returned, id: None, request, outcome });
    }
    operations
}

#[test]
fn every_history_of_a_real_register_is_accepted() {
    for seed in 0..300 {
        let operations = random_history(&mut StdRng::seed_from_u64(seed));
        assert_eq!(check(&operations), Ok(()), "seed {seed}: {operations:#?}");
    }
}
