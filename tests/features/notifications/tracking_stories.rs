//! Clients that cache are told of each change of the keys that they have read.

use std::time::Duration;

use dkvs_proto::message::refused::USE_BUNDLE;
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::helpers::redis_stage::{Redis, bundle_owners};
use crate::helpers::register_stage::{play, play_with_each_writer};
use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, layout};

pub(super) async fn select(front_end: &Redis, db: u8) -> Redis {
    let mut redis = front_end.another();
    assert_eq!(redis.ask(&format!("SELECT {db}")).await, "+OK");
    redis
}

pub(super) async fn tracker(front_end: &Redis, db: u8, options: &str) -> Redis {
    let mut redis = select(front_end, db).await;
    redis.ask("HELLO 3").await;
    assert_eq!(redis.ask(&format!("CLIENT TRACKING ON {options}")).await, "+OK");
    redis
}

/// All that has come once these commands have their replies. An invalidation is `!` and its key.
pub(super) async fn talk(redis: &mut Redis, commands: &str) -> String {
    let mut all = redis.ask(&format!("{}\r\nECHO end", commands.replace("; ", "\r\n"))).await;
    while !all.contains("$3 end") {
        let more = redis.ask("").await;
        assert!(!more.is_empty(), "the connection has ended after {all:?}");
        all = format!("{all} {more}");
    }
    let all = all.replace("$3 end", "").replace(">2 $10 invalidate *1 $1 ", "!").replace("+QUEUED", "");
    Vec::from_iter(all.split_whitespace().filter(|word| !word.starts_with('$'))).join(" ")
}

/// What has come within some time.
pub(super) async fn news(redis: &mut Redis, time: Duration) -> String {
    sleep(time).await;
    talk(redis, "").await
}

#[test]
fn a_key_of_a_bundle_stays_cached_until_it_changes_through_any_front_end() {
    play_with_each_writer(async |_, front_end, mut writer| {
        let mut reader = tracker(&front_end, 16, "").await;
        writer.ask("MSET a 1 b 1 c 1").await;
        assert_eq!(talk(&mut reader, "GET a; MGET b x; EXISTS y").await, "1 *2 1 _ :0");
        assert_eq!(talk(&mut writer, "INCR c; WATCH x; UNWATCH").await, ":2 +OK +OK");
        assert_eq!(news(&mut reader, LONG).await, "");

        for (write, expected) in [("INCR a", "!a"), ("INCR a", ""), ("DEL b", "!b"), ("RPUSH x 1", "!x")] {
            writer.ask(write).await;
            assert_eq!(news(&mut reader, A_MOMENT).await, expected, "{write}");
        }
        talk(&mut reader, "GET a").await;
        writer.ask("FLUSHDB").await;
        assert_eq!(news(&mut reader, A_MOMENT).await, "!a !y");
    });
}

#[test]
fn a_key_that_has_just_changed_is_not_invalidated_for_that_change() {
    play(layout(3, "ABC"), async |stage, client| {
        stage.link(CLIENT, "AB", Link::Far(Duration::from_millis(10)));
        let mut reader = tracker(&Redis::start(&client).await, 16, "").await;
        talk(&mut reader, "GET x").await;
        for key in 'a'..='j' {
            assert_eq!(talk(&mut reader, &format!("SET {key} 1; GET {key}")).await, "+OK 1");
        }
        assert_eq!(news(&mut reader, LONG).await, "");
    });
}

#[test]
fn an_invalidation_comes_after_the_read_and_before_the_reply_to_the_clients_own_write() {
    play(layout(3, "ABC"), async |_, client| {
        let front_end = Redis::start(&client).await;
        for db in [100, 101, 16] {
            let mut redis = tracker(&front_end, db, "").await;
            assert_eq!(talk(&mut redis, "GET a; SET a 1; GET a; DEL a").await, "_ !a +OK 1 !a :1", "{db}");
            assert_eq!(talk(&mut redis, "GET a; MULTI; SET a 3; UNWATCH; EXEC").await, "_ +OK !a *2 +OK +OK");
            assert_eq!(talk(&mut redis, "GET a; FLUSHDB").await, "3 !a +OK", "{db}");
            if db == 100 {
                continue;
            }
            let read_and_write = talk(&mut redis, "MULTI; GET a; SET a 4; EXEC").await
                + " "
                + &news(&mut redis, A_MOMENT / 10).await;
            assert_eq!(read_and_write.trim(), "+OK *2 _ +OK !a", "{db}");
        }
    });
}

#[test]
fn with_noloop_a_client_hears_of_no_write_of_its_own_and_of_the_next_by_another() {
    const RENEW: &str = "EVAL \"redis.call('EXPIRE', 'a', 900) return redis.call('EXISTS', 'a')\" 0";
    play_with_each_writer(async |_, front_end, mut far_writer| {
        let mut redis = tracker(&front_end, 16, "OPTIN NOLOOP").await;
        let mut neighbor = tracker(&front_end, 16, "NOLOOP").await;
        let renew = format!("CLIENT CACHING YES; {RENEW}");
        let writes = ["RPUSH a 1 2", "MULTI; RPUSH a 3; LPOP a; EXEC", "BLPOP a 1", &renew, "DEL a"];
        talk(&mut redis, "CLIENT CACHING YES; EXISTS a").await;
        for write in writes {
            talk(&mut neighbor, "EXISTS a").await;
            let heard = talk(&mut redis, write).await + &news(&mut redis, A_MOMENT).await;
            assert!(!heard.contains('!'), "{write}: {heard}");
            assert_eq!(news(&mut neighbor, A_MOMENT).await, "!a", "{write}");
        }
        for writer in [&mut far_writer, &mut neighbor] {
            writer.ask("INCR a").await;
            assert_eq!(news(&mut redis, A_MOMENT).await, "!a");
            talk(&mut redis, "CLIENT CACHING YES; GET a; INCR a").await;
        }
        assert_eq!(talk(&mut redis, "PEXPIRE a 1000").await, ":1");
        assert_eq!(news(&mut redis, Duration::from_secs(2)).await, "!a", "an expiry is nobody's write");

        let mut redis = tracker(&front_end, 101, "NOLOOP").await;
        assert_eq!(talk(&mut redis, "GET a; SET a 1").await, "_ +OK");
        assert_eq!(news(&mut redis, 2 * A_MOMENT).await, "!a", "outside a bundle, others write unseen");
    });
}

#[test]
fn with_noloop_a_write_hides_no_change_that_has_come_just_before_it() {
    play_with_each_writer(async |_, front_end, mut other| {
        let mut redis = tracker(&front_end, 16, "NOLOOP").await;
        for write in ["INCR a", "DEL a", "SETNX a 0"] {
            talk(&mut redis, "DEL a; GET a").await;
            other.ask("INCR a").await;
            let heard = talk(&mut redis, write).await + &news(&mut redis, A_MOMENT).await;
            assert!(heard.contains("!a"), "{write}: {heard}");
        }
    });
}

#[test]
fn with_noloop_a_write_stays_silent_if_the_answer_to_its_commit_is_late() {
    const TRIP: Duration = Duration::from_millis(20);
    play(layout(3, "ABC"), async |stage, client| {
        let mut redis = tracker(&Redis::start(&client).await, 16, "NOLOOP").await;
        talk(&mut redis, "SET a 0; GET a").await;
        let proposer = &bundle_owners(&client, 16)[..1];
        // One of these delays holds back the answer to the commit.
        for count in 1..12 {
            sleep(A_MOMENT).await;
            stage.link(CLIENT, proposer, Link::Slow(TRIP));
            let delay = async {
                sleep(TRIP / 2 * count).await;
                stage.link(CLIENT, proposer, Link::Slow(3 * A_MOMENT));
                sleep(TRIP * 3 / 4).await;
                stage.link(CLIENT, proposer, Link::Whole);
            };
            let (heard, ()) = tokio::join!(talk(&mut redis, "INCR a"), delay);
            assert_eq!(heard + &news(&mut redis, 10 * A_MOMENT).await, format!(":{count}"));
        }
    });
}

#[test]
fn a_script_is_tracked_by_the_keys_that_it_reads_and_invalidates_undeclared_ones() {
    play(layout(3, "ABC"), async |_, client| {
        let mut redis = tracker(&Redis::start(&client).await, 16, "").await;
        talk(&mut redis, "EVAL \"redis.call('SET', 'w', 1) return redis.call('GET', 'r')\" 1 d").await;
        assert_eq!(talk(&mut redis, "MSET w 2 d 2").await, "+OK");
        assert_eq!(talk(&mut redis, "EVAL \"return redis.call('INCR', 'r')\" 0").await, "!r :1");
    });
}

#[test]
fn outside_a_bundle_a_key_is_cached_for_a_tenth_of_a_second_and_never_with_a_redirect() {
    play(layout(3, "ABC"), async |_, client| {
        let front_end = Redis::start(&client).await;
        let mut redis = tracker(&front_end, 101, "").await;
        talk(&mut redis, "GET a").await;
        assert_eq!(news(&mut redis, Duration::from_millis(90)).await, "");
        assert_eq!(news(&mut redis, Duration::from_millis(20)).await, "!a");

        let gone = talk(&mut redis, "CLIENT TRACKING ON REDIRECT 99999").await;
        assert!(gone.contains("does not exist"), "{gone}");
        let own = redis.ask("CLIENT ID").await;
        let refused = talk(&mut redis, &format!("CLIENT TRACKING ON REDIRECT {}; GET a", &own[1..])).await;
        assert!(refused.contains(USE_BUNDLE), "{refused}");
    });
}

#[test]
fn optin_and_optout_choose_a_command_or_a_whole_transaction() {
    play(layout(3, "ABC"), async |_, client| {
        let front_end = Redis::start(&client).await;
        for (mode, answer, expected) in [("OPTIN", "YES", "!b !d !e"), ("OPTOUT", "NO", "!a !c !f")] {
            let mut redis = tracker(&front_end, 16, mode).await;
            let exception = format!("CLIENT CACHING {answer}");
            let reads =
                format!("GET a; {exception}; GET b; GET c; {exception}; MULTI; PTTL d; GET e; EXEC; GET f");
            talk(&mut redis, &reads).await;
            select(&front_end, 16).await.ask("MSET a 1 b 1 c 1 d 1 e 1 f 1").await;
            assert_eq!(news(&mut redis, A_MOMENT).await, expected);
        }
    });
}

#[test]
fn a_redirect_reaches_a_subscriber_and_its_end_is_told() {
    play(layout(3, "ABC"), async |_, client| {
        let front_end = Redis::start(&client).await;
        let mut target = front_end.another();
        let id = target.ask("CLIENT ID").await[1..].to_owned();
        target.ask("SUBSCRIBE __redis__:invalidate").await;
        let mut redis = tracker(&front_end, 16, &format!("REDIRECT {id}")).await;
        assert_eq!(talk(&mut redis, "GET a; GET b; SET a 1").await, "_ _ +OK");
        assert_eq!(target.ask("").await, "*3 $7 message $20 __redis__:invalidate *1 $1 a");
        drop(target);
        sleep(A_MOMENT).await;
        assert_eq!(talk(&mut redis, "SET b 1").await, format!(">2 tracking-redir-broken :{id} +OK"));
    });
}

#[test]
fn an_expiry_invalidates_its_key_also_for_a_blocked_client() {
    play(layout(3, "ABC"), async |_, client| {
        let mut redis = tracker(&Redis::start(&client).await, 16, "").await;
        talk(&mut redis, "SET a 1 PX 1000; GET a").await;
        assert_eq!(news(&mut redis, Duration::from_millis(900)).await, "");
        assert_eq!(redis.ask("BLPOP q 1").await, ">2 $10 invalidate *1 $1 a");
    });
}

#[test]
fn a_front_end_that_is_cut_off_invalidates_all_keys() {
    play(layout(3, "ABC"), async |stage, client| {
        let mut redis = tracker(&Redis::start(&client).await, 16, "").await;
        talk(&mut redis, "GET a").await;
        sleep(A_MOMENT).await;
        stage.link(CLIENT, "ABC", Link::Cut);
        let cut = tokio::time::Instant::now();
        assert_eq!(redis.ask("").await, ">2 $10 invalidate *1 $1 a");
        assert!(cut.elapsed() < Duration::from_secs(15), "{:?}", cut.elapsed());
    });
}

#[test]
fn the_keys_of_a_connection_leave_the_table_with_it() {
    play(layout(3, "ABC"), async |_, client| {
        let mut front_end = Redis::start(&client).await;
        let mut redis = tracker(&front_end, 16, "").await;
        talk(&mut redis, "MGET a b c; GET a").await;
        assert!(front_end.ask("INFO stats").await.contains("tracking_total_items:3 "));
        drop(redis);
        sleep(A_MOMENT).await;
        let info = front_end.ask("INFO clients stats").await;
        assert!(info.contains("tracking_total_items:0 ") && info.contains("tracking_clients:0 "), "{info}");
    });
}
