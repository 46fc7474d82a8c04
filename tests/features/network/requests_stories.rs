//! The rules for requests on a server's one thread (docs/internals/decisions/0014).

use dkvs::ClientConfig;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, ReadMany};
use dkvs_proto::message::{Answer, Request};
use dkvs_storage::Keyspace;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::helpers::stage::{
    A_MOMENT, CALLER, CLIENT, LONG, index, key_of, layout, merge, name, play, play_with,
};
use dkvs_testkit::network::Link;

#[test]
fn a_get_does_not_believe_an_owner_that_differs_from_the_others() {
    play(layout(3, "ABC"), async |stage| {
        let key = key_of("ABC");
        stage.link('A', "B", Link::Cut);
        stage.put('B', &key, 3, 2).await.unwrap();
        assert_eq!(stage.holders("ABC", &key).await, "BC");
        assert!(stage.client().get(key).await.unwrap().latest().is_some());
    });
}

#[test]
fn a_batch_waits_for_the_keys_that_miss_the_cache_unless_their_read_is_slow() {
    play(layout(3, "ABC"), async |stage| {
        let keys = ["ABC", "BCA", "CAB"].map(key_of);
        for key in &keys {
            stage.put('A', key, 3, 3).await.unwrap();
        }
        stage.restart('A').await;
        let ring = stage.ring('A').await;
        let told = async |count: usize| {
            let keys = keys[..count].into();
            let read = ReadMany { ring: ring.id(), owner: index(&ring, 'A'), keys, with_values: true };
            let answer = stage.call('A', Request::Client(ClientRequest::ReadMany(read))).await;
            let Some(Answer::Client(ClientAnswer::Copies(copies))) = answer else { panic!("{answer:?}") };
            copies.iter().map(Option::is_some).collect::<Vec<_>>()
        };
        assert_eq!(told(2).await, [true, true]);
        stage.disk('A').hold(Some(Keyspace::Records));
        assert_eq!(told(3).await, [true, true, false]);
    });
}

#[test]
fn a_record_that_comes_after_its_sender_gave_up_is_not_merged() {
    play(layout(2, "AB"), async |stage| {
        let (ring, key) = (stage.ring('A').await, key_of("AB"));
        stage.link(CALLER, "A", Link::Slow(LONG + A_MOMENT));
        assert_eq!(stage.ask('A', &ring, merge(&key)).await, None);
        sleep(LONG).await;
        assert_eq!(stage.holders("A", &key).await, "");
    });
}

#[test]
fn repetitions_of_a_slow_get_begin_nothing() {
    play(layout(2, "AB"), async |stage| {
        stage.link('A', "B", Link::Slow(3 * A_MOMENT));
        stage.get('A', &key_of("AB"), 2, 2).await.unwrap();
        let levels = stage.server('A').levels();
        assert_eq!(levels.iter().find(|level| level.name == "client_requests").unwrap().peak, 1);
    });
}

#[test]
fn servers_full_of_clients_requests_still_serve_each_other() {
    play_with(
        layout(2, "AB"),
        |config| config.endpoint.requests_max = 1,
        async |stage| {
            let (first, second) = (key_of("AB"), key_of("BA"));
            stage.link('A', "B", Link::Slow(A_MOMENT / 10));
            let puts = tokio::join!(stage.put('A', &first, 2, 2), stage.put('B', &second, 2, 2));
            assert_eq!(puts, (Ok(()), Ok(())));
        },
    );
}

#[test]
fn a_stop_keeps_hints_for_owners_that_have_not_answered() {
    play(layout(2, "AB"), async |stage| {
        stage.link('A', "B", Link::Cut);
        stage.put('A', &key_of("AB"), 2, 1).await.unwrap();
        assert_eq!(stage.disk('A').entries(Keyspace::Hints).len(), 0);
        stage.server('A').stop(A_MOMENT).await.unwrap();
        assert_eq!(stage.disk('A').copy().await.entries(Keyspace::Hints).len(), 1);
    });
}

#[test]
fn a_put_without_capacity_for_background_work_keeps_its_hints_before_the_answer() {
    play_with(
        layout(2, "AB"),
        |config| config.background_bytes_max = 0,
        async |stage| {
            stage.link('A', "B", Link::Cut);
            stage.put('A', &key_of("AB"), 2, 1).await.unwrap();
            assert_eq!(stage.disk('A').entries(Keyspace::Hints).len(), 1);
        },
    );
}

#[test]
#[ignore = "second tier"]
fn a_dead_owner_delays_few_operations_and_is_asked_again_when_it_is_back() {
    play(layout(3, "ABC"), async |stage| {
        let (client, key) = (stage.client(), key_of("ABC"));
        client.put(key.clone(), "v").w(3).await.unwrap();
        stage.kill('A');
        // A hundred operations a second, for twenty seconds. The client tries A again every five seconds.
        for is_write in [false, true] {
            let is_slow = async |number: u32| {
                sleep(A_MOMENT / 10 * number).await;
                let start = Instant::now();
                if is_write {
                    client.put(key.clone(), "v").await.unwrap();
                } else {
                    client.get(key.clone()).await.unwrap();
                }
                start.elapsed() > A_MOMENT
            };
            let slow = join_all((0..2_000).map(is_slow)).await.into_iter().filter(|&is_slow| is_slow).count();
            assert!((1..=10).contains(&slow), "{slow} operations have waited for A");
        }
        stage.restart('A').await;
        sleep(LONG).await;
        let got = client.get(key).await.unwrap();
        assert!(got.answered().contains(&name('A')), "{got:?}");
    });
}

#[test]
fn a_get_that_has_hedged_a_late_owner_survives_the_refusal_of_a_stopping_one() {
    // The second reader rotates, so one of these counts makes it B.
    for earlier_gets in [100, 101] {
        play(layout(3, "ABC"), async |stage| {
            let (client, key) = (stage.client(), key_of("ABC"));
            client.put(key.clone(), "v").w(3).await.unwrap();
            for _ in 0..earlier_gets {
                client.get(key.clone()).await.unwrap();
            }
            // B refuses new requests for as long as it waits for this put.
            stage.disk('B').hold_commits(true);
            let (other, b) = (key_of("BCA"), stage.server('B'));
            let stop = async {
                sleep(A_MOMENT / 10).await;
                b.stop(LONG).await.unwrap();
            };
            let get = async {
                sleep(A_MOMENT / 5).await;
                stage.link(CLIENT, "A", Link::Slow(A_MOMENT / 5));
                stage.link(CLIENT, "B", Link::Slow(A_MOMENT / 10));
                let got = client.get(key).await;
                stage.disk('B').hold_commits(false);
                got
            };
            let (put, (), got) = tokio::join!(stage.put('B', &other, 3, 3), stop, get);
            put.unwrap();
            assert_eq!(got.unwrap().siblings(), [Some("v".into())]);
        });
    }
}

#[test]
fn puts_beyond_the_window_wait_in_the_client_and_fail_there_without_effect() {
    play(layout(1, "A"), async |stage| {
        let (client, window) = (stage.client(), ClientConfig::default().operations_max);
        client.get("k").await.unwrap();
        // A round trip takes 110 ms, so five windows leave within half of the timeout.
        stage.link(CLIENT, "A", Link::Slow(A_MOMENT * 55 / 100));
        let timeout = A_MOMENT * 10;
        let puts = (0..7 * window).map(|key| client.put(key.to_string(), "v").timeout(timeout).into_future());
        let get = async {
            sleep(A_MOMENT).await;
            client.get("k").await
        };
        let (puts, got) = tokio::join!(join_all(puts), get);
        got.expect("a get does not wait behind puts");
        let errors: Vec<_> = puts.into_iter().filter_map(Result::err).collect();
        assert!(
            errors.iter().all(|error| error.to_string().starts_with("overloaded")),
            "{:?}",
            errors.first()
        );
        assert!(errors.iter().all(dkvs::Error::nothing_was_written));
        assert_eq!(
            (errors.len(), stage.disk('A').entries(Keyspace::Records).len()),
            (2 * window, 5 * window)
        );
    });
}

#[test]
fn a_server_refuses_puts_beyond_its_admission_queue_and_the_client_slows_down() {
    play(layout(1, "A"), async |stage| {
        let burst = 4_000;
        let client = stage.client_with(ClientConfig { operations_max: burst, ..ClientConfig::default() });
        client.get("k").await.unwrap();
        let errors = async || {
            let puts = (0..burst).map(|key| client.put(key.to_string(), "v").into_future());
            join_all(puts).await.into_iter().filter_map(Result::err).collect::<Vec<_>>()
        };
        let refused = errors().await;
        assert!(refused.len() > 1_000, "{}", refused.len());
        assert!(refused.iter().all(dkvs::Error::nothing_was_written));
        assert_eq!(stage.disk('A').entries(Keyspace::Records).len(), burst - refused.len());
        let refused_again = errors().await.len();
        assert!(refused_again < refused.len() / 4, "{refused_again} after {}", refused.len());
    });
}
