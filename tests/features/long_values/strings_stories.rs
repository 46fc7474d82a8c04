//! A string with pages is a string to all its readers and writers, and waits for its protocol.

use bytes::Bytes;
use dkvs::register::{Kind, VALUE_LEN_MAX};
use dkvs_browse::{Contents, KeyKind, Space};
use dkvs_storage::Keyspace;
use futures::TryStreamExt;
use tokio::time::sleep;

use crate::helpers::redis_stage::{Redis, bundle_owners};
use crate::helpers::register_stage::play;
use crate::helpers::stage::{LONG, layout};

async fn check(redis: &mut Redis, table: &[(&str, &str)]) {
    for (command, reply) in table {
        assert_eq!(redis.ask(command).await, *reply, "{command}");
    }
}

#[test]
fn redis_clients_and_browsers_see_a_string_and_its_pages_go_with_it() {
    play(layout(3, "ABCD"), async |stage, client| {
        let mut redis = Redis::start(&client).await;
        for db in [1, 16] {
            let table = [
                (&*format!("SELECT {}", dkvs_core::numbering::number_of_stored(db)), "+OK"),
                ("SETRANGE c 1099999 x", ":1100000"),
                ("EVAL \"return redis.call('APPEND', KEYS[1], 'yz')\" 1 c", ":1100002"),
                ("SETRANGE b 1099999 xyz", ":1100002"),
                ("SETBIT c 9 1", ":0"),
                ("EXPIRE c 9999", ":1"),
                ("BITCOUNT c", ":15"),
                ("GETBIT b 9", ":0"),
                ("GETRANGE b -3 -1", "$3 xyz"),
                ("TYPE c", "+string"),
                ("LLEN c", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
                ("SET b short", "+OK"),
            ];
            check(&mut redis, &table).await;
            let scanned = redis.ask("SCAN 0 MATCH c TYPE string COUNT 99").await;
            assert!(scanned.ends_with("*1 $1 c"), "{scanned}");
            let page = dkvs_browse::Browser::new(&client, Space::Database(db))
                .open_page(
                    "c".into(),
                    dkvs_browse::Paging { cursor: None, limit: 1, reverse: false, element: None },
                )
                .await
                .unwrap()
                .unwrap();
            assert_eq!((page.summary.kind, page.summary.bytes), (KeyKind::String, Some(1_100_002)));
            let Contents::Values(values) = page.contents else { panic!("a string has a value") };
            assert!(values[0].value.as_ref().unwrap().ends_with(b"\0xyz"));
            assert_eq!(redis.ask("DEL b c").await, ":2");
        }
        sleep(LONG).await;
        // The bundle keeps its head, and the header that names its writer.
        let owners = bundle_owners(&client, 16);
        for server in "ABCD".chars() {
            let count = if owners.contains(server) { 2 } else { 0 };
            assert_eq!(stage.disk(server).entries(Keyspace::Pages).len(), count, "{server}");
        }
    });
}

#[test]
fn the_library_gets_watches_and_updates_it_whole() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, "result");
        let long = Bytes::from_iter((0..=250).cycle().take(VALUE_LEN_MAX + 1));
        register.set(long.clone()).await.unwrap();
        assert!(!stage.disk('A').entries(Keyspace::Pages).is_empty());
        let mut watch = register.watch();
        let watched = watch.try_next().await.unwrap().unwrap().unwrap();
        assert!(watched.kind == Kind::STRING && watched.value == long);

        register.update(|before| Some([before?, &b"!"[..]].concat().into())).await.unwrap();
        let got = register.get().await.unwrap().unwrap();
        assert!(got.kind == Kind::STRING && got.value.strip_suffix(b"!") == Some(&long[..]));
        assert!(watch.try_next().await.unwrap() == Some(Some(got)));
    });
}
