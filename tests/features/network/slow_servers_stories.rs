//! A client that waits for progress, as the Redis front end does: slow servers delay it, and only silent ones fail it.

use std::sync::Arc;
use std::time::Duration;

use dkvs::{Client, ClientConfig};
use dkvs_cluster::ServerConfig;
use dkvs_storage::Keyspace;
use dkvs_testkit::network::Link;
use futures::future::join_all;
use tokio::join;
use tokio::task::yield_now;
use tokio::time::{Instant, advance, sleep};

use crate::helpers::register_stage::{value, wall_ms};
use crate::helpers::stage::{A_MOMENT, CLIENT, Stage, key_of, layout, play_with};

const TIMEOUT: Duration = Duration::from_secs(1);
const STALL: Duration = Duration::from_secs(3);
const OPERATION_MAX: Duration = Duration::from_secs(8);

/// Values that go in a datagram, on a link, and on a connection of their own.
const LENS: [usize; 3] = [1, 4_000, 400_000];

fn play(story: impl AsyncFnOnce(&Stage, Client)) {
    let settings = |config: &mut ServerConfig| config.timeout_max = 2 * OPERATION_MAX;
    play_with(layout(3, "ABC"), settings, async |stage| story(stage, client(stage, 512).await).await);
}

async fn client(stage: &Stage, operations_max: usize) -> Client {
    let client = stage.client_with(ClientConfig { operations_max, ..ClientConfig::default() });
    client.driver().set_wall_clock(Arc::new(wall_ms));
    client.driver().wait_for_progress(OPERATION_MAX);
    client.register(1, key_of("ABC")).set("0").await.unwrap();
    client
}

fn hold_commits(stage: &Stage, are_held: bool) {
    "ABC".chars().for_each(|server| stage.disk(server).hold_commits(are_held));
}

/// Runs `work` while no commit ends for several timeouts.
async fn stalled<A>(stage: &Stage, work: impl IntoFuture<Output = A>) -> A {
    hold_commits(stage, true);
    let release = async {
        sleep(STALL).await;
        hold_commits(stage, false);
    };
    join!(work.into_future(), release).0
}

/// Whether a put and an increment succeed, both at A.
async fn write_both(client: &Client) -> [bool; 2] {
    let (put, add) = (client.put(key_of("ABC"), "v"), client.register(1, key_of("ABC")).add(1));
    let (put, add) = join!(put.into_future(), add.into_future());
    [put.is_ok(), add.is_ok()]
}

#[test]
fn writes_of_any_length_wait_for_slow_disks() {
    play(async |stage, client| {
        for len in LENS {
            // The second long call opens a link.
            for _ in 0..3 {
                stalled(stage, client.put("k", vec![0; len])).await.unwrap();
                stalled(stage, client.register(1, "k").set(vec![0; len])).await.unwrap();
            }
        }
    });
}

#[test]
fn any_client_uses_its_whole_timeout_for_a_put_that_is_in_doubt() {
    play(async |stage, _| {
        let client = stage.client();
        for owners in ["ABC", "BCA", "CAB"] {
            client.put(key_of(owners), "old").await.unwrap();
        }
        stage.link(CLIENT, "ABC", Link::Cut);
        let (put, ()) = join!(client.put("k", "v").timeout(OPERATION_MAX).into_future(), async {
            sleep(STALL).await;
            stage.link(CLIENT, "ABC", Link::Whole);
        });
        put.unwrap();
    });
}

#[test]
fn operations_wait_for_slow_reads() {
    play(async |stage, client| {
        client.put("old", "v").w(3).await.unwrap();
        for server in "ABC".chars() {
            stage.restart(server).await;
        }
        let hold = |keyspace| "ABC".chars().for_each(|server| stage.disk(server).hold(keyspace));
        hold(Some(Keyspace::Records));
        let (got, put, ()) =
            join!(client.get("old").into_future(), client.put("new", "v").into_future(), async {
                sleep(STALL).await;
                hold(None);
            });
        assert_eq!(got.unwrap().siblings(), [Some("v".into())]);
        put.unwrap();
    });
}

#[test]
fn operations_queue_for_longer_than_one_may_take() {
    play(async |stage, _| {
        let client = client(stage, 1).await;
        stage.link('A', "BC", Link::Slow(TIMEOUT / 4));
        let (start, key) = (Instant::now(), key_of("ABC"));
        let puts = join_all((0..20).map(|_| client.put(key.clone(), "v").into_future())).await;
        assert!(puts.iter().all(Result::is_ok) && start.elapsed() > OPERATION_MAX);
    });
}

#[test]
fn more_increments_than_a_proposer_queues_all_count_once() {
    play(async |stage, _| {
        let counter = client(stage, 1_200).await.register(1, key_of("ABC"));
        let sums = stalled(stage, join_all((0..1_500).map(|_| counter.add(1).into_future()))).await;
        assert_eq!(sums.into_iter().find_map(Result::err).map(|error| error.to_string()), None);
        assert_eq!(value(&counter).await, "1500");
    });
}

#[test]
fn short_changes_of_long_values_are_paced_by_their_values() {
    play(async |stage, client| {
        let registers: Vec<_> = (0..16).map(|db| client.register(db, key_of("ABC"))).collect();
        for register in &registers {
            register.set(vec![0; 500_000]).await.unwrap();
        }
        let changes = join_all(registers.iter().map(|register| register.delete().into_future()));
        assert!(stalled(stage, changes).await.iter().all(Result::is_ok));
        let levels = stage.server('A').levels();
        let level = levels.iter().find(|level| level.name == "register_proposal_bytes").unwrap();
        assert_eq!(level.peak / 500_000, 8);
    });
}

#[test]
fn a_pause_of_the_whole_machine_fails_nothing() {
    play(async |stage, client| {
        let pause = async {
            sleep(A_MOMENT / 10).await;
            advance(2 * TIMEOUT).await;
        };
        assert_eq!(join!(stalled(stage, write_both(&client)), pause).0, [true; 2]);
    });
}

#[test]
#[ignore = "second tier"]
fn a_pause_of_any_length_at_any_step_fails_nothing() {
    play(async |_, client| {
        // Those that end close to the coordinator's deadline make no timer much later than that.
        for pause in [800, 895, 950, 1_050, 1_500].map(Duration::from_millis) {
            for (ms, steps) in (0..12).flat_map(|ms| (0..5).map(move |steps| (ms, steps))) {
                let key = format!("a pause of {pause:?} after {ms} ms and {steps} steps");
                let work = async {
                    client.put(key.clone(), "v").await?;
                    client.merging(format!("counter: {key}")).add(1).await?;
                    client.register(1, key.clone()).add(1).await
                };
                let (sum, ()) = join!(work, async {
                    sleep(Duration::from_millis(ms)).await;
                    for _ in 0..steps {
                        yield_now().await;
                    }
                    advance(pause).await;
                });
                assert_eq!(sum.expect(&key).result, 1);
            }
        }
    });
}

#[test]
fn a_change_waits_for_servers_that_are_starting() {
    play(async |stage, client| {
        stage.link('A', "BC", Link::Cut);
        stage.link('B', "C", Link::Cut);
        for server in "ABC".chars() {
            stage.start(server, Some(stage.disk(server).copy().await)).await;
        }
        let (sum, ()) = join!(client.register(1, key_of("ABC")).add(1).into_future(), async {
            sleep(STALL + TIMEOUT).await;
            stage.link('A', "BC", Link::Whole);
            stage.link('B', "C", Link::Whole);
        });
        assert_eq!(sum.unwrap().result, 1);
    });
}

#[test]
fn a_change_outlives_its_slow_proposer_and_counts_once() {
    play(async |stage, client| {
        let counter = client.register(1, key_of("ABC"));
        let (sum, ()) = join!(stalled(stage, counter.add(1)), async {
            sleep(2 * TIMEOUT).await;
            stage.kill('A');
        });
        assert_eq!((sum.unwrap().result, value(&counter).await.as_str()), (1, "1"));
    });
}

#[test]
fn the_wait_for_disks_that_hang_has_a_limit() {
    play(async |stage, client| {
        hold_commits(stage, true);
        let start = Instant::now();
        assert_eq!(write_both(&client).await, [false; 2]);
        assert!(start.elapsed().abs_diff(OPERATION_MAX) < A_MOMENT, "{:?}", start.elapsed());
    });
}

#[test]
fn silent_servers_are_not_waited_for() {
    for (silent, succeeds, time_max) in
        [("A", true, TIMEOUT / 4), ("BC", false, TIMEOUT), ("ABC", false, TIMEOUT)]
    {
        play(async |stage, client| {
            silent.chars().for_each(|server| stage.kill(server));
            let start = Instant::now();
            assert_eq!(write_both(&client).await, [succeeds; 2]);
            assert!(start.elapsed() < time_max + A_MOMENT, "{silent}: {:?}", start.elapsed());
        });
    }
}

#[test]
fn the_queue_fails_as_a_whole_without_a_quorum() {
    play(async |stage, _| {
        let counter = client(stage, 100).await.register(1, key_of("ABC"));
        stage.link('A', "BC", Link::Cut);
        stage.kill('B');
        let start = Instant::now();
        assert!(join_all((0..1_000).map(|_| counter.add(1).into_future())).await.iter().all(Result::is_err));
        assert!(start.elapsed() < 3 * TIMEOUT, "{:?}", start.elapsed());
    });
}

#[test]
fn other_clients_hear_of_slow_owners_within_their_timeout() {
    play(async |stage, _| {
        let error = stalled(stage, stage.client().put("k", "v")).await.unwrap_err().to_string();
        assert!(error.starts_with("the write needs 2 servers"), "{error}");
    });
}

#[test]
fn the_second_event_of_a_put_waits_for_a_late_renewal_of_its_lease() {
    play(async |stage, client| {
        let key = key_of("ABC");
        stage.link('A', "BC", Link::Cut);
        stage.put('B', &key, 3, 2).await.unwrap();
        stage.link('A', "BC", Link::Whole);
        hold_commits(stage, true);
        let pause = async {
            sleep(A_MOMENT / 10).await;
            stage.link(crate::helpers::stage::CLIENT, "A", Link::Slow(A_MOMENT / 4));
            advance(TIMEOUT / 2).await;
            hold_commits(stage, false);
        };
        join!(client.put(key.clone(), "new").into_future(), pause).0.unwrap();
        assert_eq!(client.get(key).await.unwrap().siblings(), [Some("new".into())]);
    });
}
