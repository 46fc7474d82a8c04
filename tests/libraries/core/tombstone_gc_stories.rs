//! Tombstone GC on one server, step by step. Times are seconds; messages live for 60.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::tombstone_gc::{ForgetStep, Watches, message_life};

use crate::core::story::{number, play, server};

const LIFE: Duration = Duration::from_secs(60);

/// Steps belong to round 1 of server A, unless they name another.
const STORIES: &[(&str, &str)] = &[
    (
        "a key on which nothing is under way is confirmed after the life of a message",
        "
        0 watch                     -> passes
        0 fence                     -> passes
        59.9 confirm                -> no
        60 confirm                  -> passes
        60 confirm                  -> passes
        60 forget                   -> passes
        60 confirm                  -> no
    ",
    ),
    (
        "the life of a message counts from the end of the last operation that is older than the fence",
        "
        0 get begins                ->
        0 watch                     -> passes
        0 put begins                ->
        0 fence                     -> passes
        0 late get begins           ->
        120 confirm                 -> no
        120 get ends                ->
        180 confirm                 -> no
        180 put ends                ->
        239 confirm                 -> no
        239 late get ends           ->
        240 confirm                 -> passes
    ",
    ),
    (
        "a change ends the watch",
        "
        0 watch                     -> passes
        1 the key changes           ->
        1 fence                     -> no
        1 watch                     -> passes
        1 fence                     -> passes
        2 the key changes           ->
        62 confirm                  -> no
    ",
    ),
    (
        "a change of another key does not",
        "
        0 watch                     -> passes
        0 another key changes       ->
        0 fence                     -> passes
    ",
    ),
    (
        "a key without a fence is not confirmed",
        "
        0 watch                     -> passes
        60 confirm                  -> no
    ",
    ),
    (
        "a late step of an earlier round does not end the present one",
        "
        0 watch in round 2          -> passes
        0 confirm in round 1        -> no
        0 fence in round 2          -> passes
    ",
    ),
    (
        "each server has its own round, and the next one begins anew",
        "
        0 watch                     -> passes
        0 fence                     -> passes
        60 confirm for B            -> no
        60 confirm                  -> passes
        60 watch in round 2         -> passes
        60 confirm in round 2       -> no
    ",
    ),
];

#[test]
fn keys_are_let_go_as_their_stories_say() {
    for (title, story) in STORIES {
        let mut watches = Watches::new(LIFE, BTreeSet::new(), usize::MAX);
        let (key, mut numbers) = (Bytes::from_static(b"k"), BTreeMap::new());
        play(title, story, |event| {
            let [now, event @ ..] = event else { panic!("{event:?} has no time") };
            let now = Duration::from_secs_f64(number(now));
            let passes = match event {
                ["the", "key", "changes"] => return changed(&mut watches, b"k"),
                ["another", "key", "changes"] => return changed(&mut watches, b"l"),
                [operation @ .., "begins"] => {
                    numbers.insert(operation.join(" "), watches.begin(&key));
                    return Vec::new();
                }
                [operation @ .., "ends"] => {
                    watches.ended(&key, numbers[&operation.join(" ")], now);
                    return Vec::new();
                }
                [step] => watches.step(server("A"), 1, self::step(step), &key, now),
                [step, "for", from] => watches.step(server(from), 1, self::step(step), &key, now),
                [step, "in", "round", round] => {
                    watches.step(server("A"), number(round), self::step(step), &key, now)
                }
                _ => panic!("{event:?} is no event"),
            };
            vec![if passes { "passes" } else { "no" }.into()]
        });
    }
}

fn changed(watches: &mut Watches, key: &[u8]) -> Vec<String> {
    watches.changed(key);
    Vec::new()
}

fn step(name: &str) -> ForgetStep {
    match name {
        "watch" => ForgetStep::Watch,
        "fence" => ForgetStep::Fence,
        "confirm" => ForgetStep::Confirm,
        "forget" => ForgetStep::Forget,
        _ => panic!("{name} is no step"),
    }
}

#[test]
fn all_rounds_together_watch_so_many_keys_and_none_that_was_given() {
    const LIMIT: usize = 50_000;
    let mut watches = Watches::new(LIFE, BTreeSet::from(["given".into()]), LIMIT);
    let mut watch = |from: &str, round, key: &str, now| {
        let key = Bytes::from(key.to_owned());
        watches.step(server(from), round, ForgetStep::Watch, &key, Duration::from_secs(now))
    };
    assert!(!watch("A", 1, "given", 0));
    assert!((0..LIMIT).all(|number| watch("A", 1, &number.to_string(), 0)));
    assert!(!watch("A", 1, "one more", 0) && !watch("B", 1, "one more", 0));
    assert!(watch("A", 1, "0", 0), "it is watched already");
    assert!(watch("B", 2, "one more", 3_600), "A has abandoned its round");
    assert_eq!(watches.watched(), 1);
    watches.changed(b"one more");
    assert_eq!(watches.watched(), 0);
}

#[test]
fn messages_live_a_little_longer_than_the_longest_request() {
    assert_eq!(message_life(Duration::from_secs(512)), Duration::from_secs(513));
    assert!(message_life(Duration::ZERO) > Duration::from_secs(1));
}
