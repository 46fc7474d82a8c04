//! Strings above 8 MiB and elements above 1 MiB travel as pages, and wait for their protocol.

use bytes::Bytes;
use dkvs::register::VALUE_LEN_MAX;
use dkvs_cluster::ServerConfig;
use dkvs_core::register::SHORT_STRING_LEN_MAX;
use dkvs_storage::Keyspace;
use futures::TryStreamExt;
use futures::future::join_all;
use tokio::time::sleep;

use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::play;
use crate::helpers::stage::{A_MOMENT, layout, play_with};

/// A command as an array, since an inline one has only 64 KiB. Sending it adds the last line break.
fn array(words: &[&str]) -> String {
    let words = Vec::from_iter(words.iter().map(|word| format!("${}\r\n{word}", word.len())));
    format!("*{}\r\n{}", words.len(), words.join("\r\n"))
}

#[test]
fn a_long_element_and_a_long_string_are_written_and_read() {
    play(layout(1, "A"), async |_, client| {
        let element = "e".repeat(VALUE_LEN_MAX + 1);
        let mut redis = Redis::start(&client).await;
        for select in ["SELECT 101", "SELECT 16"] {
            for (command, reply) in [
                (select, "+OK"),
                (&array(&["RPUSH", "list", &element]), ":1"),
                (&array(&["LPOS", "list", &element]), ":0"),
                ("EVAL \"return #redis.call('LPOP', KEYS[1])\" 1 list", ":1048577"),
                (&array(&["XADD", "log", "1-1", "f", &element]), "$3 1-1"),
                ("SETRANGE text 8388608 x", ":8388609"),
                ("APPEND text y", ":8388610"),
                ("GETRANGE text -2 -1", "$2 xy"),
                ("INCR text", "-ERR value is not an integer or out of range"),
            ] {
                assert_eq!(redis.ask(command).await, reply, "{command:.40}");
            }
        }
    });
}

#[test]
fn the_library_sets_watches_updates_and_gets_a_long_string() {
    play(layout(1, "A"), async |_, client| {
        let register = client.register(1, "result");
        register.set("short").await.unwrap();
        let mut watch = register.watch();
        watch.try_next().await.unwrap();

        let long = Bytes::from("seven b".repeat(SHORT_STRING_LEN_MAX / 7 + 1));
        register.set(long.clone()).await.unwrap();
        assert!(watch.try_next().await.unwrap().unwrap().unwrap().value == long);
        drop(watch);

        register.update(|before| Some([before?, &b"!"[..]].concat().into())).await.unwrap();
        assert!(register.get().await.unwrap().unwrap().value.strip_suffix(b"!") == Some(&long[..]));
    });
}

#[test]
fn short_puts_beside_long_siblings_wait_while_their_records_are_being_replicated() {
    let small = |config: &mut ServerConfig| config.background_bytes_max = 150_000;
    play_with(layout(1, "A"), small, async |stage| {
        let client = stage.client();
        let keys = ["a", "b", "c", "d", "e", "f"];
        let mut contexts = Vec::new();
        for key in keys {
            contexts.push(client.get(key).await.unwrap().context().clone());
            client.put(key, vec![b'v'; 100_000]).await.unwrap();
        }
        stage.disk('A').hold_commits(true);
        let puts = keys
            .iter()
            .zip(&contexts)
            .map(|(key, stale)| client.put(*key, "short").context(stale).into_future());
        let release = async {
            sleep(A_MOMENT).await;
            stage.disk('A').hold_commits(false);
        };
        let (puts, ()) = tokio::join!(join_all(puts), release);
        assert!(puts.iter().all(Result::is_ok), "{puts:?}");
        let level =
            stage.server('A').levels().into_iter().find(|level| level.name == "sibling_bytes").unwrap();
        assert!((100_000..=150_000).contains(&level.peak), "{level:?}");
    });
}

#[test]
fn a_burst_of_writes_and_deletes_that_exceeds_the_budget_for_commits_takes_turns() {
    let small = |config: &mut ServerConfig| config.change_bytes_max = 40_000;
    play_with(layout(3, "ABC"), small, async |stage| {
        let client = stage.register_client();
        let value = Bytes::from(vec![b'v'; 15_000]);
        let write = async |number: usize| {
            let key = number.to_string();
            client.put(key.clone(), value.clone()).w(3).await.unwrap();
            client.delete(key.clone()).w(3).await.unwrap();
            let register = client.register(1, key);
            register.set(value.clone()).await.unwrap();
            assert!(register.get().await.unwrap().unwrap().value == value);
        };
        stage.disk('A').hold_commits(true);
        let release = async {
            sleep(A_MOMENT).await;
            stage.disk('A').hold_commits(false);
        };
        tokio::join!(join_all((0..20).map(&write)), release);
        assert_eq!(stage.disk('A').entries(Keyspace::Tombstones).len(), 20);
    });
}
