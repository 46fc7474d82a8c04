//! The failure detector, call by call. Times are seconds since the start. A timeout under a second does not count.

use std::time::Duration;

use dkvs_core::membership::failure_detector::{CallEnd, FailureDetector, Liveness, News};

use crate::core::story::{number, play, server};

const STORIES: &[(&str, &str)] = &[
    ("three calls in vain make a server suspect, then down, and one answer makes it up", "
        answers the call from 0 to 1       -> up since 0 (answers)
        misses the call from 1 to 2        -> suspect since 2 (did not answer in time)
        misses the call from 2 to 3        -> suspect since 2 (did not answer 2 times in a row)
        misses the call from 3 to 4        -> down since 4 (did not answer 3 times in a row), news: down
        misses the call from 4 to 5        -> down since 4 (did not answer 4 times in a row)
        answers the call from 5 to 6       -> up since 6 (answers), news: up after 5 s
        answers the call from 6 to 7       -> up since 6 (answers)
    "),
    ("calls that wait side by side count once", "
        answers the call from 0 to 1       -> up since 0 (answers)
        misses the call from 1 to 2        -> suspect since 2 (did not answer in time)
        misses the call from 1 to 3        -> suspect since 2 (did not answer in time)
        misses the call from 1 to 4        -> suspect since 2 (did not answer in time)
    "),
    ("a call that began before the last answer says nothing by ending in vain", "
        answers the call from 0 to 2       -> up since 0 (answers)
        misses the call from 1 to 3        -> up since 0 (answers)
    "),
    ("a call that was given up early, or for reasons of this server's own, says nothing", "
        misses the call from 1.0 to 1.9    -> up since 0 (not asked yet)
        is not asked by the call from 1 to 3  -> up since 0 (not asked yet)
        misses the call from 1 to 3        -> suspect since 3 (did not answer in time)
        is not asked by the call from 4 to 6  -> suspect since 3 (did not answer in time)
    "),
    ("a server that was suspect only makes no noise when it is back", "
        answers the call from 0 to 1       -> up since 0 (answers)
        misses the call from 1 to 2        -> suspect since 2 (did not answer in time)
        answers the call from 2 to 3       -> up since 3 (answers), news: up
    "),
    ("a server that has never answered may be starting for ten seconds", "
        misses the call from 0 to 1        -> suspect since 1 (did not answer in time)
        misses the call from 1 to 2        -> suspect since 1 (did not answer 2 times in a row)
        misses the call from 2 to 3        -> down since 3 (did not answer 3 times in a row)
        misses the call from 8 to 9        -> down since 3 (did not answer 4 times in a row)
        misses the call from 9 to 10       -> down since 3 (did not answer 5 times in a row), news: down
        misses the call from 10 to 11      -> down since 3 (did not answer 6 times in a row)
        answers the call from 11 to 12     -> up since 12 (answers), news: up after 12 s
    "),
    ("a server that serves nobody is down until it serves, whatever else it answers", "
        answers the call from 0 to 1       -> up since 0 (answers)
        is excluded from 1 to 2            -> down since 2 (runs, but serves nobody: see its log), news: down
        tells its view from 2 to 3         -> down since 2 (runs, but serves nobody: see its log)
        answers the call from 3 to 4       -> up since 4 (answers), news: up after 3 s
    "),
    ("a server without TCP is shown as down for a minute", "
        answers only UDP from 1 to 2  -> down since 2 (answers by UDP but not by TCP port 7: is a firewall in between?)
        answers the call from 3 to 61  -> down since 2 (answers by UDP but not by TCP port 7: is a firewall in between?)
        answers the call from 61 to 62     -> up since 0 (answers)
    "),
    ("a server that ends has no TCP port either, and no firewall is to blame", "
        answers only UDP from 1 to 2  -> down since 2 (answers by UDP but not by TCP port 7: is a firewall in between?)
        misses the call from 2 to 3        -> suspect since 3 (did not answer in time)
        answers the call from 3 to 4       -> up since 4 (answers), news: up
    "),
];

#[test]
fn views_change_as_their_stories_say() {
    for (title, story) in STORIES {
        let b = server("B");
        let mut detector = FailureDetector::new(2, Duration::from_secs(1), Duration::ZERO);
        play(title, story, |event| {
            let [how @ .., "from", began, "to", now] = event else { panic!("{event:?} has no times") };
            let end = match how {
                ["answers", "only", "UDP"] => CallEnd::NoStream { port: 7 },
                ["answers", ..] => CallEnd::Answered,
                ["tells", "its", "view"] => CallEnd::Runs,
                ["is", "excluded"] => CallEnd::Excluded,
                ["misses", ..] => CallEnd::Unanswered,
                ["is", "not", "asked", ..] => CallEnd::SaysNothing,
                _ => panic!("{how:?} is no end of a call"),
            };
            let [began, now] = [began, now].map(|time| Duration::from_secs_f64(number(time)));
            let news = detector.learn(b, began, end, now);
            assert_eq!(detector.is_up(b), detector.view(b).liveness == Liveness::Up);
            let view = detector.view(b).shown(now);
            let liveness = format!("{:?}", view.liveness).to_lowercase();
            let view = format!("{liveness} since {} ({})", view.since.as_secs_f64(), view.reason);
            [Some(view), news.map(in_words)].into_iter().flatten().collect()
        });
    }
}

fn in_words(news: News) -> String {
    match news {
        News::Up { away: None } => "news: up".into(),
        News::Up { away: Some(away) } => format!("news: up after {} s", away.as_secs_f64()),
        News::Down(_) => "news: down".into(),
    }
}

#[test]
fn questions_for_the_view_put_no_ping_off() {
    let (b, second) = (server("B"), Duration::from_secs(1));
    let mut detector = FailureDetector::new(2, second, Duration::ZERO);
    detector.learn(b, Duration::ZERO, CallEnd::Answered, second);
    detector.learn(b, second, CallEnd::Runs, 2 * second);
    assert_eq!(detector.view(b).heard, second);
}

#[test]
fn servers_that_answer_come_first_and_those_that_are_down_last() {
    let servers @ [down, suspect, up_a, up_b] = ["A", "B", "C", "D"].map(server);
    let mut detector = FailureDetector::new(4, Duration::from_secs(1), Duration::ZERO);
    for (server, calls) in [(down, 3), (suspect, 1)] {
        for second in 0..calls {
            let [began, now] = [second, second + 1].map(Duration::from_secs);
            detector.learn(server, began, CallEnd::Unanswered, now);
        }
    }
    assert_eq!(detector.by_liveness(&servers), [up_a, up_b, suspect, down]);
    detector.learn(down, Duration::from_secs(3), CallEnd::Answered, Duration::from_secs(4));
    assert_eq!(detector.by_liveness(&servers), [down, up_a, up_b, suspect]);
}
