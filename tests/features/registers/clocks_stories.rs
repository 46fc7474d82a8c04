//! Registers on servers whose clocks are wrong.

use std::sync::Arc;
use std::time::Duration;

use dkvs::{Client, HealthState};
use dkvs_cluster::ServerConfig;
use tokio::time::{Instant, sleep};

use crate::helpers::register_stage::{play, set_clock_error, value, wall_ms};
use crate::helpers::stage::{A_MOMENT, LONG, key_of, layout, play_with};

const HOUR: Duration = Duration::from_secs(3_600);
const HOURS_MS: i64 = 7_200_000;

/// How long a lock for 3 s lasts, if `meanwhile` happens after it was taken.
async fn life_of_lock(client: &Client, owners: &str, meanwhile: impl FnOnce()) -> Duration {
    let lock = client.register(2, key_of(owners));
    let asked = Instant::now();
    lock.set("first").ttl(Duration::from_secs(3)).await.unwrap();
    meanwhile();
    while lock.set("second").if_absent().await.is_err() {
        assert!(asked.elapsed() < LONG, "the lock does not end");
        sleep(A_MOMENT / 10).await;
    }
    asked.elapsed()
}

#[test]
#[ignore = "second tier"]
fn one_wrong_clock_ends_no_value_and_refuses_no_change_whether_it_jumps_or_starts_so() {
    for (error_ms, restarts) in [(HOURS_MS, false), (HOURS_MS, true), (-HOURS_MS, false), (-HOURS_MS, true)] {
        play(layout(3, "ABC"), async |stage, client| {
            let counter = client.register(1, key_of("ABC"));
            counter.add(5).ttl(HOUR).await.unwrap();
            set_clock_error('A', error_ms);
            if restarts {
                stage.restart('A').await;
            }
            for _ in 0..3 {
                assert_eq!(value(&counter).await, "5");
            }
            let added = counter.add(1).await.unwrap();
            assert_eq!(added.result, 6);
            assert!((added.version / 1_000).abs_diff(wall_ms()) < 100, "the version is a right time");

            let life = life_of_lock(&client, "ABC", || {}).await;
            assert!((3_000..3_600).contains(&life.as_millis()), "{life:?}");
            sleep(LONG).await;
            set_clock_error('A', 0);
            assert_eq!(value(&counter).await, "6");
        });
    }
}

#[test]
fn a_lock_ends_on_time_with_right_clocks_and_never_early_when_one_jumps() {
    play(layout(3, "ABC"), async |_, client| {
        let life = life_of_lock(&client, "ABC", || {}).await;
        assert!((3_000..3_050).contains(&life.as_millis()), "{life:?}");
        for (before_ms, after_ms) in [(0, 400), (-400, 0), (0, HOURS_MS), (-HOURS_MS, HOURS_MS)] {
            set_clock_error('A', before_ms);
            let life = life_of_lock(&client, "ABC", || set_clock_error('A', after_ms)).await;
            assert!((3_000..3_600).contains(&life.as_millis()), "{before_ms} to {after_ms}: {life:?}");
        }
    });
}

#[test]
fn a_lock_that_is_taken_right_after_all_clocks_have_jumped_does_not_end_early() {
    play(layout(3, "ABC"), async |_, client| {
        "ABC".chars().for_each(|server| set_clock_error(server, 30_000));
        let life = life_of_lock(&client, "ABC", || {}).await;
        assert!((3_000..3_600).contains(&life.as_millis()), "{life:?}");
    });
}

#[test]
fn of_two_clocks_that_disagree_the_earlier_one_ends_values() {
    play(layout(3, "ABC"), async |stage, client| {
        let session = client.register(1, key_of("ABC"));
        session.set("v").ttl(HOUR).await.unwrap();
        stage.kill('C');
        set_clock_error('A', HOURS_MS);
        stage.restart('A').await;
        sleep(LONG).await;
        assert_eq!(value(&session).await, "v");
    });
}

#[test]
fn only_the_server_whose_clock_is_off_says_so_and_only_while_it_is() {
    play(layout(3, "ABC"), async |_, client| {
        let states = async || {
            sleep(LONG).await;
            let (_, reports) = client.health(LONG).await;
            reports.into_iter().map(|report| report.health.unwrap()).collect::<Vec<_>>()
        };
        set_clock_error('B', -120_000);
        let [a, b, c] = &states().await[..] else { unreachable!() };
        assert_eq!([a.state.name(), b.state.name(), c.state.name()], ["ok", "clock_off", "ok"]);
        assert!(b.reason.contains("120.0 s behind"), "{}", b.reason);
        set_clock_error('B', 400);
        assert!(states().await.iter().all(|health| health.state == HealthState::Ok));
    });
}

/// A front end dates its changes by its own server, whose time may differ a little from the proposer's.
#[test]
fn a_cluster_that_allows_no_skew_takes_changes_from_a_clock_that_is_nearly_right() {
    let settings = |config: &mut ServerConfig| {
        config.wall_clock = Arc::new(wall_ms);
        config.clock_skew_ms_max = 0;
    };
    play_with(layout(3, "ABC"), settings, async |stage| {
        for (ahead_ms, is_taken) in [(200, true), (2_000, false)] {
            let client = stage.client_with(dkvs::ClientConfig::default());
            client.driver().set_wall_clock(Arc::new(move || wall_ms() + ahead_ms));
            let added = client.register(1, key_of("ABC")).timeout(LONG).add(1).await;
            assert_eq!(added.is_ok(), is_taken, "{ahead_ms} ms ahead: {added:?}");
        }
    });
}
