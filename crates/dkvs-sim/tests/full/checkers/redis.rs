//! Each invariant of Redis clients catches its wrong histories, and accepts their right neighbours.

mod bank;
mod stream;
mod writers;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_sim::history::redis::Request::{Append, Lock, Pop, Push, Read, Unlock};
use dkvs_sim::history::redis::{
    Answer, Call, FailedOver, KeyUse, OutagePop, Outcome, Request, Resent, Token,
};
use dkvs_sim::history::registers::Name;
use dkvs_sim::history::{ClockState, History};
use dkvs_sim::invariants;

const JOURNALS: &str = "redis_journals_are_linearizable";
const QUEUES: &str = "redis_queues_are_linearizable";
const LOCKS: &str = "redis_locks_never_end_early";
const TIMES: &str = "redis_times_lie_within_their_calls";
const REPLIES: &str = "redis_calls_get_proper_replies";

/// A call, with the milliseconds of its sending and its reply.
type Step = (u64, u64, Request, Outcome);

fn name() -> Name {
    Name { db: 2, key: "k".into() }
}

/// Each call has a connection of its own.
fn history(kind: KeyUse, steps: &[Step]) -> History {
    let mut history = History::default();
    for (number, (called, returned, request, outcome)) in steps.iter().cloned().enumerate() {
        history.registers.redis.push(Call {
            number,
            connection: u32::try_from(number).expect("few calls"),
            name: name(),
            kind,
            called: called * 1_000,
            returned: returned * 1_000,
            request,
            outcome,
        });
    }
    history
}

/// Calls at 0 ms, 100 ms and so on, which take 50 ms each.
fn sequential(kind: KeyUse, calls: &[(Request, Outcome)]) -> History {
    let step = |(at, (request, outcome))| (at, at + 50, request, outcome);
    history(kind, &(0..).step_by(100).zip(calls.iter().cloned()).map(step).collect::<Vec<_>>())
}

/// Lets all calls run at the same time.
fn at_once(mut history: History) -> History {
    for call in &mut history.registers.redis {
        call.called = 0;
        call.returned = 50_000;
    }
    history
}

fn pipelined(history: History) -> History {
    let mut history = at_once(history);
    history.registers.redis.iter_mut().for_each(|call| call.connection = 0);
    history
}

/// Gives a server's clock these errors, each from some millisecond on.
fn with_clock(mut history: History, server: u16, errors: &[(u64, i64)]) -> History {
    let state = |&(from_ms, skew_ms)| ClockState { from: from_ms * 1_000, skew_ms, stands_at_ms: None };
    history.clocks.insert(ServerIndex::new(server), errors.iter().map(state).collect());
    history
}

fn broken(history: &History) -> Option<&'static str> {
    let mut names: Vec<_> = invariants::check(history).iter().map(|violation| violation.invariant).collect();
    names.dedup();
    assert!(names.len() <= 1, "{names:?}");
    names.pop()
}

fn shows(tokens: &[Token]) -> Outcome {
    Outcome::Done(Answer { tokens: Some(tokens.to_vec()), ..Answer::default() })
}

fn len(len: usize) -> Outcome {
    Outcome::Done(Answer { len: Some(len), ..Answer::default() })
}

fn done() -> Outcome {
    Outcome::Done(Answer::default())
}

fn granted() -> Outcome {
    Outcome::Done(Answer { is_granted: true, ..Answer::default() })
}

fn unknown() -> Outcome {
    Outcome::Unknown("connection reset".into())
}

fn refused() -> Outcome {
    Outcome::NothingDone("TRYAGAIN".into())
}

fn wall(ms: u64) -> u64 {
    ClockState { from: 0, skew_ms: 0, stands_at_ms: None }.wall_ms(ms * 1_000)
}

#[test]
fn a_journal_shows_each_append_once_and_in_one_order() {
    let right = [
        vec![(Append(1), len(1)), (Append(2), len(2)), (Read, shows(&[1, 2]))],
        vec![(Append(1), unknown()), (Append(2), len(1)), (Read, shows(&[2])), (Read, shows(&[2, 1]))],
    ];
    let wrong = [
        vec![(Append(1), len(1)), (Read, shows(&[]))],
        vec![(Append(1), len(1)), (Append(2), len(1))],
        vec![(Append(1), len(2)), (Append(2), len(1))],
        vec![(Append(1), unknown()), (Read, shows(&[1, 1]))],
        vec![(Append(1), unknown()), (Read, shows(&[1])), (Read, shows(&[]))],
        vec![(Append(1), refused()), (Read, shows(&[1]))],
        vec![(Append(1), Outcome::Aborted), (Read, shows(&[1]))],
        vec![(Read, shows(&[1])), (Append(1), unknown())],
        vec![(Read, shows(&[7]))],
    ];
    for (histories, verdict) in [(&right[..], None), (&wrong[..], Some(JOURNALS))] {
        for calls in histories {
            assert_eq!(broken(&sequential(KeyUse::Journal, calls)), verdict, "{calls:?}");
        }
    }
}

#[test]
fn a_queue_gives_out_each_element_once_and_in_order() {
    let pushed = |rest: &[_]| [&[(Push(1), done()), (Push(2), done())], rest].concat();
    let right = [
        pushed(&[(Pop, shows(&[1])), (Read, shows(&[2])), (Pop, shows(&[2])), (Pop, shows(&[]))]),
        pushed(&[(Pop, unknown()), (Pop, shows(&[2]))]),
        vec![(Push(1), unknown()), (Pop, shows(&[])), (Push(2), done()), (Read, shows(&[2, 1]))],
    ];
    let wrong = [
        pushed(&[(Pop, shows(&[]))]),
        pushed(&[(Pop, shows(&[2]))]),
        pushed(&[(Pop, shows(&[2])), (Pop, shows(&[1]))]),
        pushed(&[(Pop, shows(&[1])), (Pop, shows(&[1]))]),
        pushed(&[(Pop, shows(&[1])), (Read, shows(&[1, 2]))]),
        pushed(&[(Read, shows(&[2, 1]))]),
        pushed(&[(Read, shows(&[1, 2, 2]))]),
        pushed(&[(Pop, unknown()), (Read, shows(&[]))]),
        pushed(&[(Pop, Outcome::Unknown("UNKNOWN 1 of 2 acknowledged".into())), (Pop, shows(&[2]))]),
        pushed(&[(Pop, refused()), (Read, shows(&[2]))]),
        pushed(&[(Read, shows(&[2])), (Pop, unknown())]),
        vec![(Push(1), refused()), (Pop, shows(&[1]))],
        vec![(Pop, shows(&[1])), (Push(1), done())],
    ];
    for (histories, verdict) in [(&right[..], None), (&wrong[..], Some(QUEUES))] {
        for calls in histories {
            assert_eq!(broken(&sequential(KeyUse::Queue, calls)), verdict, "{calls:?}");
        }
    }
}

#[test]
fn concurrent_calls_have_any_order_unless_they_share_a_pipeline() {
    let table = [
        (KeyUse::Journal, [(Append(1), len(1)), (Read, shows(&[]))], JOURNALS),
        (KeyUse::Queue, [(Push(1), done()), (Pop, shows(&[]))], QUEUES),
        (KeyUse::Lock, [(Lock(1, 900), granted()), (Read, shows(&[]))], LOCKS),
    ];
    for (kind, calls, invariant) in table {
        assert_eq!(broken(&at_once(sequential(kind, &calls))), None);
        assert_eq!(broken(&pipelined(sequential(kind, &calls))), Some(invariant));
    }
}

#[test]
fn a_register_may_go_back_once_a_majority_has_lost_its_votes() {
    for (lost_ms, verdict) in [(120, None), (200, Some(JOURNALS))] {
        let mut history = sequential(KeyUse::Journal, &[(Append(1), len(1)), (Read, shows(&[]))]);
        history.registers.lost.insert(name(), lost_ms * 1_000);
        assert_eq!(broken(&history), verdict);
    }
}

#[test]
fn a_lock_has_one_holder_until_it_is_freed() {
    let taken = |rest: &[_]| [&[(Lock(1, 900), granted())], rest].concat();
    let second = || (Lock(2, 900), granted());
    let right = [
        taken(&[(Lock(2, 900), done()), (Unlock(2), done()), (Read, shows(&[1]))]),
        taken(&[(Unlock(1), granted()), second()]),
        taken(&[(Unlock(1), unknown()), (Read, shows(&[1])), second()]),
    ];
    let wrong = [
        taken(&[second()]),
        taken(&[(Unlock(1), refused()), second()]),
        taken(&[second(), (Unlock(1), unknown())]),
        taken(&[(Unlock(1), done())]),
        taken(&[(Unlock(2), granted())]),
        taken(&[(Unlock(1), granted()), (Read, shows(&[1]))]),
        vec![(Lock(1, 900), refused()), (Read, shows(&[1]))],
    ];
    for (histories, verdict) in [(&right[..], None), (&wrong[..], Some(LOCKS))] {
        for calls in histories {
            assert_eq!(broken(&sequential(KeyUse::Lock, calls)), verdict, "{calls:?}");
        }
    }
    assert_eq!(broken(&at_once(sequential(KeyUse::Lock, &taken(&[second()])))), Some(LOCKS));
}

#[test]
fn only_small_jumps_or_two_wild_clocks_excuse_a_lock_that_ends_early() {
    let again_at = |at| {
        history(KeyUse::Lock, &[(0, 500, Lock(1, 3_000), granted()), (at - 50, at, Lock(2, 9), granted())])
    };
    assert_eq!(broken(&again_at(3_000)), None);
    assert_eq!(broken(&again_at(2_900)), Some(LOCKS));
    assert_eq!(broken(&with_clock(again_at(2_900), 0, &[(0, -400)])), Some(LOCKS));
    assert_eq!(broken(&with_clock(again_at(2_900), 0, &[(0, -400), (1_000, 0)])), None);
    assert_eq!(broken(&with_clock(again_at(2_500), 0, &[(0, -400), (1_000, 0)])), Some(LOCKS));
    assert_eq!(broken(&with_clock(again_at(2_900), 0, &[(1_000, 9_000)])), Some(LOCKS));
    let two_are_off = with_clock(with_clock(again_at(2_900), 0, &[(0, 9_000)]), 1, &[(0, 9_000)]);
    assert_eq!(broken(&two_are_off), None);
}

#[test]
fn times_and_expiries_lie_within_their_calls() {
    let timed = |ms| {
        let answer = Answer { tokens: Some(vec![]), time_ms: Some(wall(ms)), ..Answer::default() };
        history(KeyUse::Journal, &[(1_000, 1_200, Read, Outcome::Done(answer))])
    };
    let taken = |ms: u64| {
        let answer = Answer { is_granted: true, expires: Some(wall(ms + 5_000)), ..Answer::default() };
        history(KeyUse::Lock, &[(1_000, 1_200, Lock(1, 5_000), Outcome::Done(answer))])
    };
    let read = |ms: u64| {
        let answer = Answer { tokens: Some(vec![1]), expires: Some(wall(ms + 5_000)), ..Answer::default() };
        let read = (2_000, 2_100, Read, Outcome::Done(answer));
        history(KeyUse::Lock, &[(1_000, 1_200, Lock(1, 5_000), granted()), read])
    };
    for history in [&timed as &dyn Fn(u64) -> History, &taken, &read] {
        let verdicts = [900, 1_000, 1_200, 1_300].map(|ms| broken(&history(ms)));
        assert_eq!(verdicts, [Some(TIMES), None, None, Some(TIMES)]);
        assert_eq!(broken(&with_clock(history(900), 0, &[(0, -100)])), None);
        assert_eq!(broken(&with_clock(history(900), 0, &[(0, -9_000)])), Some(TIMES));
    }
}

#[test]
fn calls_fail_only_around_faults_and_no_reply_is_malformed() {
    let healed =
        |at, outcome| History { healed: Some(0), ..history(KeyUse::Queue, &[(at, at + 9, Pop, outcome)]) };
    for failure in [refused(), unknown()] {
        assert_eq!(broken(&healed(4_000, failure.clone())), None);
        assert_eq!(broken(&healed(6_000, failure)), Some(REPLIES));
    }
    assert_eq!(broken(&healed(0, Outcome::Malformed("+OK".into()))), Some(REPLIES));
}

#[test]
fn a_backlog_excuses_only_the_pipeline_of_a_newcomer_that_has_met_it() {
    let busy = || Outcome::NothingDone("BUSY A long step holds up the writes".into());
    let verdict = |left_at, calls: &[(u64, Outcome)]| {
        let mut steps = vec![(0, left_at, Read, unknown())];
        steps.extend(calls.iter().map(|(at, outcome)| (*at, at + 9, Read, outcome.clone())));
        steps.push((90_000, 90_009, Read, shows(&[])));
        let mut history = History { healed: Some(0), ..history(KeyUse::Queue, &steps) };
        history.registers.redis[1..=calls.len()].iter_mut().for_each(|call| call.connection = 1);
        broken(&history)
    };
    assert_eq!(verdict(900, &[(20_000, busy()), (20_000, refused())]), None);
    assert_eq!(verdict(900, &[(20_000, busy()), (30_000, refused())]), Some(REPLIES));
    assert_eq!(verdict(900, &[(20_000, refused()), (20_000, busy())]), Some(REPLIES));
    assert_eq!(verdict(900, &[(100, shows(&[])), (20_000, busy())]), Some(REPLIES));
}

#[test]
fn a_resent_write_counts_once_or_twice_and_a_silent_one_always() {
    let broken_by = |counts, silent_count| {
        let mut history = History::default();
        history.registers.resent = Some(Resent { attempts: 6, counts, silent_writes: 3, silent_count });
        broken(&history)
    };
    assert_eq!(broken_by([1, 2], 3), None);
    for (counts, silent_count) in [([2, 3], 3), ([0, 1], 3), ([2, 2], 2)] {
        assert_eq!(broken_by(counts, silent_count), Some("redis_resends_count_at_most_twice"));
    }
}

#[test]
fn a_job_popped_in_an_outage_is_either_received_or_left() {
    let broken_by = |is_received, is_left| {
        let mut history = History::default();
        history.registers.outage_pop = Some(OutagePop { is_received, is_left });
        broken(&history)
    };
    assert_eq!([broken_by(true, false), broken_by(false, true)], [None, None]);
    assert_eq!([broken_by(false, false), broken_by(true, true)], [Some("redis_queues_are_linearizable"); 2]);
}

#[test]
fn a_write_that_was_given_up_must_not_replace_a_later_one() {
    let broken_by = |is_abandoned_write_read| {
        let mut history = History::default();
        history.registers.failed_over.push(FailedOver { key: "k".into(), is_abandoned_write_read });
        broken(&history)
    };
    assert_eq!([false, true].map(broken_by), [None, Some("abandoned_writes_never_come_late")]);
}
