//! Clients with `CLIENT TRACKING ON BCAST` are told of each written key with one of their prefixes.

use std::time::Duration;

use dkvs_proto::message::refused::USE_BUNDLE;
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use super::tracking_stories::{news, select, talk, tracker};
use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::{play, play_with_each_writer};
use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, layout};

const ALL_STALE: &str = ">2 invalidate _";

#[test]
#[ignore = "second tier"]
fn each_write_through_any_front_end_is_told_once_and_a_checkpoint_never() {
    play_with_each_writer(async |_, front_end, mut far| {
        far.ask("MSET a 0 y 0").await;
        let mut listener = tracker(&front_end, 17, "BCAST PREFIX a PREFIX b").await;
        let long = format!("RPUSH b{}", " element".repeat(5_000));
        for writer in [&mut far, &mut select(&front_end, 16).await] {
            for (write, expected) in
                [("INCR a", "!a"), ("INCR z", ""), (&long, "!b"), ("LPOP b", "!b"), ("DEL b", "!b")]
            {
                talk(writer, write).await;
                assert_eq!(news(&mut listener, A_MOMENT).await, expected, "{write:.20}");
            }
            writer.ask("MSET a 1 a2 1").await;
            assert_eq!(news(&mut listener, LONG).await, ">2 invalidate *2 a a2");
        }
        talk(&mut far, "MULTI; MSET z 1 y 1; SET b 1; DEL b; EXEC").await;
        assert_eq!(news(&mut listener, LONG).await, "!b", "no version of the bundle has had this key");
    });
}

#[test]
fn a_broadcast_follows_earlier_reads_and_precedes_the_reply_to_an_own_write() {
    play(layout(3, "ABC"), async |_, client| {
        let front_end = Redis::start(&client).await;
        let mut listener = tracker(&front_end, 16, "BCAST").await;
        assert_eq!(talk(&mut listener, "GET a; SET a 1").await, "_ !a +OK");
        assert_eq!(talk(&mut listener, "MULTI; GET a; SET a 2; EXEC").await, "+OK *2 1 +OK !a");
        assert!(talk(&mut listener, "FLUSHDB").await.contains(&format!("{ALL_STALE} +OK")));
    });
}

#[test]
fn with_noloop_a_listener_hears_only_of_others_and_of_expiries() {
    play(layout(3, "ABC"), async |_, client| {
        let front_end = Redis::start(&client).await;
        let mut listener = tracker(&front_end, 16, "BCAST NOLOOP").await;
        assert_eq!(talk(&mut listener, "SET b 1; SET a 1 PX 1000").await, "+OK +OK");
        assert_eq!(news(&mut listener, Duration::from_millis(900)).await, "");
        assert_eq!(news(&mut listener, Duration::from_secs(1)).await, "!a");
        select(&front_end, 16).await.ask("SET b 2").await;
        assert_eq!(news(&mut listener, LONG).await, "!b");
    });
}

#[test]
fn a_listener_empties_its_cache_if_its_front_end_may_have_missed_a_change() {
    play(layout(3, "ABC"), async |stage, client| {
        let mut listener = tracker(&Redis::start(&client).await, 16, "BCAST").await;
        sleep(A_MOMENT).await;
        stage.link(CLIENT, "ABC", Link::Cut);
        assert!(listener.ask("").await.starts_with(">2 $10 invalidate _"));
    });
}

#[test]
fn broadcasts_refuse_what_they_cannot_keep() {
    play(layout(3, "ABC"), async |_, client| {
        let front_end = Redis::start(&client).await;
        let mut listener = tracker(&front_end, 16, "BCAST PREFIX ab").await;
        assert!(talk(&mut listener, "CLIENT TRACKING ON BCAST PREFIX a").await.contains("overlaps"));
        assert!(talk(&mut listener, "CLIENT TRACKING ON").await.contains("can't switch BCAST"));
        assert!(talk(&mut listener, "SELECT 101; GET a").await.contains(USE_BUNDLE));
        assert!(select(&front_end, 101).await.ask("CLIENT TRACKING ON BCAST").await.contains(USE_BUNDLE));
    });
}
