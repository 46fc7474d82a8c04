//! The invariants of watchers, gets after a context, and locks.

use dkvs_sim::history::registers::Name;
use dkvs_sim::history::watches::{GetAfter, Hold, KeySeen, Watched, Watches};
use dkvs_sim::invariants;

use super::story::{Story, dots};

const KEY: &str = "watched";
const LATE: u64 = 1_000_000;

const NONE: &[&str] = &[];
const GOES_BACK: &[&str] = &["watchers_never_go_back"];
const IS_STUCK: &[&str] = &["watchers_end_on_the_final_state"];

/// The invariants that fail if this follows two puts.
fn broken(watches: Watches) -> Vec<&'static str> {
    let mut history = Story::of("two puts").on(KEY).put(1).dot("A1").put(2).dot("A2").told();
    history.watches = watches;
    invariants::check(&history).iter().map(|violation| violation.invariant).collect()
}

fn name() -> Name {
    Name { db: 1, key: KEY.into() }
}

#[test]
fn a_watcher_of_a_key_may_skip_states_and_nothing_else() {
    let seen = |(events, values): (&str, &[u64])| KeySeen {
        events: dots(events).collect(),
        values: values.iter().map(|value| (*value, true)).collect(),
    };
    let [absent, first, second, expired]: [(_, &[u64]); 4] =
        [("", &[]), ("A1", &[1]), ("A2", &[2]), ("A2", &[])];
    for (states, last, expected) in [
        (vec![absent, first, second, expired], absent, NONE),
        (vec![absent, second], second, NONE),
        (vec![second, second], second, GOES_BACK),
        (vec![second, first], first, GOES_BACK),
        (vec![expired, second], second, GOES_BACK),
        (vec![first, absent, second], second, GOES_BACK),
        (vec![first], second, IS_STUCK),
        (vec![second], expired, IS_STUCK),
        (vec![], absent, IS_STUCK),
    ] {
        let timed = (LATE..).zip(states.iter().copied().map(seen)).collect();
        let keys = vec![Watched { key: KEY.into(), states: timed, last: Some(seen(last)) }];
        assert_eq!(broken(Watches { keys, ..Watches::default() }), expected, "{states:?}");
    }
}

#[test]
fn a_watcher_of_a_register_sees_rising_versions_up_to_the_last() {
    for (states, last, expected) in [
        ([Some(1), None, Some(5)], Some(5), NONE),
        ([Some(5), None, Some(5)], Some(5), GOES_BACK),
        ([Some(1), None, None], None, GOES_BACK),
        ([Some(1), None, Some(5)], None, IS_STUCK),
    ] {
        let registers =
            vec![Watched { key: name(), states: (LATE..).zip(states).collect(), last: Some(last) }];
        assert_eq!(broken(Watches { registers, ..Watches::default() }), expected, "{states:?}");
    }
}

#[test]
fn a_get_that_misses_the_put_of_its_context_is_caught() {
    let misses: &[_] = &["gets_are_no_older_than_their_context"];
    for (write, events, expected) in [(1, "A2", NONE), (2, "A2", NONE), (2, "A1", misses), (1, "", misses)] {
        let gets = vec![GetAfter {
            key: KEY.into(),
            write,
            named: dots("A1").collect(),
            returned: LATE,
            events: dots(events).collect(),
        }];
        assert_eq!(broken(Watches { gets, ..Watches::default() }), expected, "{events} after {write}");
    }
}

#[test]
fn holders_that_overlap_or_whose_tokens_do_not_rise_are_caught() {
    let hold =
        |token, second: u64| Hold { name: name(), token, from: second * LATE, until: (second + 2) * LATE };
    let two: &[_] = &["locks_have_one_holder"];
    for (token, second, expected) in [(6, 2, NONE), (6, 1, two), (5, 2, two), (4, 2, two)] {
        let holds = vec![hold(5, 0), hold(token, second)];
        assert_eq!(broken(Watches { holds, ..Watches::default() }), expected, "{token} from {second}");
    }
}
