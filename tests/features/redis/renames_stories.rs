//! `RENAME` beside a writer loses nothing, and claims only what it has done.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use dkvs::Register;
use dkvs::register::Collection;
use dkvs_commands::Command;
use tokio::time::sleep;

use crate::helpers::commands::run_command;
use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::{play, value};
use crate::helpers::stage::{key_of, layout};

fn element(number: usize) -> Bytes {
    format!("{number:096}").into()
}

async fn elements(register: &Register) -> Vec<Bytes> {
    let found = register.get_large().await.unwrap().and_then(|found| found.collection());
    if let Some(Collection::List(elements)) = found { elements } else { Vec::new() }
}

#[test]
fn each_element_that_is_pushed_during_a_rename_ends_in_exactly_one_key() {
    play(layout(3, "ABC"), async |_, client| {
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 1").await;
        let [old, new] = ["old", "new"].map(|key| client.register(1, key));
        for (command, reply, first_len) in
            [("RENAMENX", ":1", 1_000), ("RENAME", "+OK", 1), ("RENAME", "+OK", 3_000)]
        {
            old.set_collection(&Collection::List((0..first_len).map(element).collect())).await.unwrap();
            let is_renamed = Cell::new(false);
            let mut len = first_len;
            let pushing = async {
                while !is_renamed.get() {
                    old.driver().run(&Command::parse(b"RPUSH", &[element(len)]).unwrap()).await.unwrap();
                    len += 1;
                }
            };
            let renaming = async {
                assert_eq!(redis.ask(&format!("{command} old new")).await, reply);
                is_renamed.set(true);
            };
            tokio::join!(pushing, renaming);
            let moved = elements(&new).await;
            assert!(moved.len() > first_len);
            assert!([moved, elements(&old).await].concat() == Vec::from_iter((0..len).map(element)));
        }
    });
}

#[test]
fn a_rename_whose_reservation_ends_early_copies_again_or_says_what_is_left() {
    play(layout(1, "AB"), async |stage, client| {
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 1").await;
        let keys = [key_of("AB"), key_of("BA")];
        let rename = format!("RENAME {} {}", keys[0].escape_ascii(), keys[1].escape_ascii());
        let [old, new] = keys.map(|key| client.register(1, key));
        let increment = Command::Add { by: 1, ttl_ms: None };
        for (meanwhile, reply, new_value) in [
            (Command::DELETE, "-ERR no such key", "-"),
            (increment, "+OK", "2"),
            (Command::DELETE, "-UNKNOWN the new key has got a copy", "1"),
        ] {
            old.set("1").await.unwrap();
            stage.disk('B').hold_commits(true);
            let changing = async {
                sleep(Duration::from_millis(50)).await;
                run_command(old.driver(), &meanwhile).await.unwrap();
                stage.disk('B').hold_commits(false);
            };
            let (replied, ()) = tokio::join!(redis.ask(&rename), changing);
            assert!(replied.starts_with(reply), "{replied}");
            assert_eq!([value(&old).await, value(&new).await], ["-", new_value]);
        }
    });
}

#[test]
fn a_reservation_outlasts_the_failover_of_the_new_key() {
    play(layout(3, "ABC"), async |stage, client| {
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 1").await;
        let keys = [key_of("ABC"), key_of("CAB")];
        let rename = format!("RENAME {} {}", keys[0].escape_ascii(), keys[1].escape_ascii());
        let [old, new] = keys.map(|key| client.register(1, key));
        old.set("7").await.unwrap();
        stage.kill('C');
        let adding = async {
            sleep(Duration::from_millis(50)).await;
            old.add(1).await.unwrap();
        };
        assert_eq!(tokio::join!(redis.ask(&rename), adding).0, "+OK");
        assert_eq!([value(&old).await, value(&new).await], ["1", "7"]);
    });
}

#[test]
fn no_page_is_copied_to_a_key_that_is_taken() {
    play(layout(1, "A"), async |stage, client| {
        let list = Collection::List((0..1_000).map(element).collect());
        client.register(1, "old").set_collection(&list).await.unwrap();
        client.register(1, "new").set("").await.unwrap();
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 1").await;
        for command in ["RENAMENX old new", "COPY old new"] {
            let before = stage.network.sent().bytes;
            assert_eq!(redis.ask(command).await, ":0");
            assert!(stage.network.sent().bytes - before < 10_000, "{command}");
        }
    });
}
