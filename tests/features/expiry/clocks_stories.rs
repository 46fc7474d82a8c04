//! Quorum keys on servers whose clocks are wrong.

use std::time::Duration;

use dkvs::ClientConfig;
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::{play, set_clock_error, wall_ms};
use crate::helpers::stage::{CLIENT, LONG, key_of, layout};

const HOUR: Duration = Duration::from_secs(3_600);
const HOUR_MS: u64 = 3_600_000;
const HOURS_MS: i64 = 7_200_000;

#[test]
fn one_wrong_clock_loses_and_hides_no_value_whether_it_jumps_or_starts_so() {
    for (error_ms, restarts) in [(HOURS_MS, false), (HOURS_MS, true), (-HOURS_MS, false), (-HOURS_MS, true)] {
        play(layout(3, "ABC"), async |stage, client| {
            let key = key_of("ABC");
            client.put("older", "v").ttl(HOUR).w(3).await.unwrap();
            client.put("brief", "v").ttl(Duration::from_secs(1)).w(3).await.unwrap();
            sleep(LONG).await;
            set_clock_error('A', error_ms);
            if restarts {
                stage.restart('A').await;
            }
            stage.link(CLIENT, "BC", Link::Cut);
            assert!(client.get("older").r(1).await.unwrap().latest().is_some(), "{error_ms} {restarts}");
            assert!(client.get("brief").r(1).await.unwrap().latest().is_none(), "{error_ms} {restarts}");

            let sent_ms = wall_ms();
            client.put(key.clone(), "v").ttl(HOUR).w(3).await.unwrap();
            let got = client.get(key).r(1).await.unwrap();
            let version = &got.versions()[0];
            assert!(version.written.wall_ms().abs_diff(sent_ms) < 1_000, "{error_ms}: {version:?}");
            assert!(version.expires.unwrap().abs_diff(sent_ms + HOUR_MS) < 1_000, "{error_ms}: {version:?}");
        });
    }
}

#[test]
fn two_clocks_that_disagree_end_no_value_early() {
    for error_ms in [HOURS_MS, -HOURS_MS] {
        play(layout(2, "AB"), async |stage, client| {
            set_clock_error('A', error_ms);
            sleep(LONG).await;
            let keys = [key_of("AB"), key_of("BA")];
            for key in &keys {
                client.put(key.clone(), "v").ttl(HOUR).w(2).await.unwrap();
            }
            for away in ["A", "B"] {
                stage.link(CLIENT, "AB", Link::Whole);
                stage.link(CLIENT, away, Link::Cut);
                for key in &keys {
                    assert!(
                        client.get(key.clone()).r(1).await.unwrap().latest().is_some(),
                        "{error_ms} {away}"
                    );
                }
            }
        });
    }
}

#[test]
fn the_later_of_two_siblings_is_the_latest_whichever_clock_is_wrong() {
    for (wrong, error_ms) in [('A', HOURS_MS), ('B', -HOURS_MS)] {
        play(layout(3, "ABC"), async |stage, client| {
            let key = key_of("ABC");
            let absent = client.get(key.clone()).await.unwrap();
            set_clock_error(wrong, error_ms);
            for (others, value) in [("BC", "earlier"), ("AC", "later")] {
                sleep(LONG).await;
                stage.link(CLIENT, "ABC", Link::Whole);
                stage.link(CLIENT, others, Link::Cut);
                client.put(key.clone(), value).context(absent.context()).w(3).await.unwrap();
            }
            let got = client.get(key).r(3).await.unwrap();
            assert_eq!(got.siblings(), [Some("later".into()), Some("earlier".into())], "{wrong}");
        });
    }
}

#[test]
fn timestamps_return_with_clocks_that_were_far_ahead() {
    play(layout(3, "ABC"), async |_, client| {
        for error_ms in [HOURS_MS, 0] {
            "ABC".chars().for_each(|server| set_clock_error(server, error_ms));
            sleep(LONG).await;
            client.put("k", "v").w(3).await.unwrap();
            let written_ms = client.get("k").await.unwrap().versions()[0].written.wall_ms();
            assert!(written_ms.abs_diff(wall_ms().saturating_add_signed(error_ms)) < 1_000, "{error_ms}");
        }
    });
}

/// The front end's machine keeps the original time, and all servers agree on another.
#[test]
fn a_redis_front_end_goes_by_the_time_of_the_cluster() {
    for error_ms in [HOURS_MS, -HOURS_MS] {
        play(layout(3, "ABC"), async |stage, _| {
            "ABC".chars().for_each(|server| set_clock_error(server, error_ms));
            sleep(LONG).await;
            let client = stage.client_with(ClientConfig::default());
            client.driver().set_wall_clock(stage.server('A').cluster_clock());
            let mut redis = Redis::for_quorum_keys(&client).await;
            let now_s = wall_ms().saturating_add_signed(error_ms) / 1_000;
            assert_eq!(redis.ask("SET k v EX 3600").await, "+OK");
            assert_eq!(redis.ask("TTL k").await, ":3600");
            assert_eq!(redis.ask("EXPIRE k 4000 GT").await, ":1");
            assert_eq!(redis.ask("EXPIRE k 3000 LT").await, ":1");
            assert_eq!(redis.ask(&format!("EXPIREAT k {}", now_s + 60)).await, ":1");
            assert_eq!(redis.ask("GET k").await, "$1 v");
            assert_eq!(redis.ask(&format!("SET k w EXAT {}", now_s + 60)).await, "+OK");
            assert_eq!(redis.ask("GET k").await, "$1 w");
        });
    }
}

#[test]
fn a_time_that_only_one_of_two_clocks_has_passed_ends_nothing() {
    play(layout(2, "AB"), async |stage, _| {
        set_clock_error('A', HOURS_MS);
        sleep(LONG).await;
        let client = stage.client_with(ClientConfig::default());
        client.driver().set_wall_clock(stage.server('A').cluster_clock());
        client.driver().set_cluster_time(stage.server('A').cluster_time());
        let mut redis = Redis::start(&client).await;
        let soon_s = wall_ms() / 1_000 + 600;
        for db in [100, 101, 16] {
            assert_eq!(redis.ask(&format!("SELECT {db}")).await, "+OK");
            assert_eq!(redis.ask(&format!("SET k v EXAT {soon_s}")).await, "+OK", "{db}");
            assert_eq!(redis.ask(&format!("EXPIREAT k {soon_s}")).await, ":1", "{db}");
            assert_eq!(redis.ask("GET k").await, "$1 v", "{db}");
            assert_eq!(redis.ask("EXPIRE k 0").await, ":1", "{db}");
            assert_eq!(redis.ask("GET k").await, redis.ask("GET missing").await, "{db}");
        }

        // Backups and restores judge expiries by this reading.
        let clock = client.register(1, "k").driver().open().await.unwrap().snapshot().clock;
        assert!(clock.earliest <= wall_ms() && clock.now > wall_ms() + HOUR_MS, "{clock:?}");
    });
}
