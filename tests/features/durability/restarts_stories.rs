//! Servers that are stopped in order, and started again. No client may be left in doubt.

use std::sync::Arc;
use std::time::Duration;

use dkvs_storage::Start;
use dkvs_testkit::network::Link;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::helpers::register_stage::wall_ms;
use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, Stage, key_of, layout, play, play_with};

/// The default of `stop_grace_ms`.
const GRACE: Duration = Duration::from_secs(5);

impl Stage {
    /// Stops a server in order, and starts it again after `pause`.
    async fn restart_in_order(&self, server: char, pause: Duration) {
        self.server(server).stop(GRACE).await.unwrap();
        self.kill(server);
        sleep(pause).await;
        self.start_as(server, self.disk(server).copy().await, Start::Clean).await;
    }

    async fn time_of_stop(&self, server: char, grace: Duration) -> Duration {
        let start = Instant::now();
        self.server(server).stop(grace).await.unwrap();
        start.elapsed()
    }
}

#[test]
#[ignore = "second tier"]
fn an_increment_counts_once_at_any_moment_of_its_coordinators_restart() {
    // On the slow link each request is retransmitted before its answer arrives.
    for link in [Link::Whole, Link::Slow(A_MOMENT / 3)] {
        for pause in [Duration::ZERO, 10 * A_MOMENT] {
            play(layout(3, "ABC"), async |stage| {
                stage.link(CLIENT, "ABC", link);
                let counter = stage.client().merging(key_of("ABC"));
                for moment in 0..15 {
                    // The client forgets its suspicions.
                    sleep(LONG / 5).await;
                    counter.add(1).await.unwrap();
                    let add = async {
                        sleep(moment * A_MOMENT).await;
                        counter.add(1).await
                    };
                    let ((), sum) = tokio::join!(stage.restart_in_order('A', pause), add);
                    assert_eq!(sum.unwrap(), 2 * i64::from(moment + 1));
                }
            });
        }
    }
}

/// The servers that take over from a stopping one may stall for a moment.
#[test]
fn an_increment_waits_for_a_silent_coordinator_until_its_timeout() {
    play(layout(3, "ABC"), async |stage| {
        let counter = stage.client().merging(key_of("ABC"));
        counter.add(1).await.unwrap();
        stage.link(CLIENT, "A", Link::Cut);
        let heal = async {
            sleep(4 * A_MOMENT).await;
            stage.link(CLIENT, "A", Link::Whole);
        };
        assert_eq!(tokio::join!(counter.add(1), heal).0.unwrap(), 2);
    });
}

#[test]
fn a_put_succeeds_through_a_server_that_is_no_owner_and_has_restarted() {
    play(layout(1, "AB"), async |stage| {
        let client = stage.client();
        client.put(key_of("BA"), "opens a channel").await.unwrap();
        stage.restart_in_order('B', Duration::ZERO).await;
        stage.link(CLIENT, "A", Link::Cut);
        client.put(key_of("AB"), "v").await.unwrap();
    });
}

#[test]
fn a_steady_writer_is_sent_elsewhere_and_waits_for_no_silence() {
    play(layout(3, "ABC"), async |stage| {
        let client = stage.client();
        let key = key_of("ABC");
        client.put(key.clone(), "v").await.unwrap();
        let write = async {
            for _ in 0..20 {
                sleep(A_MOMENT).await;
                let start = Instant::now();
                client.put(key.clone(), "v").await.unwrap();
                assert!(start.elapsed() < A_MOMENT, "{:?}", start.elapsed());
            }
        };
        tokio::join!(write, stage.restart_in_order('A', 10 * A_MOMENT));
    });
}

#[test]
fn a_busy_server_that_stops_sends_changes_of_registers_to_the_next_owner() {
    play_with(
        layout(3, "ABC"),
        |config| config.endpoint.requests_max = 5,
        async |stage| {
            sleep(LONG).await;
            let client = stage.client();
            client.driver().set_wall_clock(Arc::new(wall_ms));
            let key = key_of("ABC");
            stage.disk('A').hold_commits(true);
            let stuck = join_all((0..2).map(|_| stage.put('A', &key, 3, 3)));
            let stop = async {
                sleep(A_MOMENT).await;
                stage.time_of_stop('A', GRACE).await;
            };
            let changes = async {
                sleep(2 * A_MOMENT).await;
                for register in 0..10 {
                    client.register(1, register.to_string()).add(1).await.unwrap();
                }
                stage.disk('A').hold_commits(false);
            };
            tokio::join!(stuck, stop, changes);
        },
    );
}

#[test]
fn a_stop_waits_only_for_recent_writers_and_no_longer_than_its_grace() {
    play(layout(3, "ABC"), async |stage| {
        let client = stage.client();
        client.merging(key_of("CBA")).add(1).await.unwrap();
        sleep(10 * A_MOMENT).await;
        client.get(key_of("CBA")).await.unwrap();
        assert_eq!(stage.time_of_stop('C', GRACE).await, Duration::ZERO);

        client.merging(key_of("ABC")).add(1).await.unwrap();
        assert_eq!(stage.time_of_stop('A', A_MOMENT).await, A_MOMENT);
    });
}
