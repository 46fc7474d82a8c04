//! A quick command does not wait for a slow one that shares its message.

use std::time::Duration;

use bytes::Bytes;
use dkvs::register::Collection;
use dkvs::{Client, Register};
use dkvs_commands::{Command, Reply};
use dkvs_core::causal::record::OpId;
use dkvs_core::register::name_of;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::register::{Action, ReadRegisters};
use dkvs_proto::message::{Answer, Request};
use dkvs_storage::Keyspace;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::helpers::commands::run_command;
use crate::helpers::register_stage::{play, value};
use crate::helpers::stage::{A_MOMENT, Stage, index, key_of, layout};

/// How long the slow command is held up.
const HELD_MS: u16 = 200;
const HELD: Duration = Duration::from_millis(HELD_MS as u64);

/// Begins the commands at once. Returns each reply, and whether it was held up. A client's first command travels alone.
async fn run_together(commands: &[(&Register, &'static str)]) -> Vec<(i64, bool)> {
    let start = Instant::now();
    let run = async |(register, line): &(&Register, &'static str)| {
        let words = Vec::from_iter(line.split(' ').map(Bytes::from));
        let reply = run_command(register.driver(), &Command::parse(&words[0], &words[1..]).unwrap())
            .await
            .unwrap()
            .result;
        let Reply::Integer(number) = reply else { panic!("{reply:?}") };
        (number, start.elapsed() > HELD / 2)
    };
    join_all(commands.iter().map(run)).await
}

/// A list of 1,000 elements that ends with "last". Its pages are not cached.
async fn cold_list(stage: &Stage, client: &Client) -> Register {
    let list = client.register(1, "list");
    let elements = (1..1_000).map(|number| format!("{number:096}").into()).chain(["last".into()]);
    list.set_collection(&Collection::List(elements.collect())).await.unwrap();
    stage.restart('A').await;
    sleep(A_MOMENT).await;
    list.version().await.unwrap();
    list
}

async fn hold_pages(stage: &Stage) {
    stage.disk('A').hold(Some(Keyspace::Pages));
    sleep(HELD).await;
    stage.disk('A').hold(None);
}

#[test]
fn a_change_waits_neither_for_a_slow_one_nor_for_those_behind_that() {
    play(layout(1, "A"), async |stage, client| {
        let list = cold_list(stage, &client).await;
        let [a, b, c] = ["a", "b", "c"].map(|key| client.register(1, key));
        let commands =
            [(&a, "INCR"), (&b, "INCRBY 2"), (&list, "LREM 0 last"), (&list, "RPUSH x"), (&c, "INCRBY 3")];
        let ((), ran) = tokio::join!(hold_pages(stage), run_together(&commands));
        assert_eq!(ran, [(1, false), (2, false), (1, true), (1_000, true), (3, false)]);
        assert_eq!([value(&b).await, value(&c).await], ["2", "3"]);
    });
}

#[test]
fn a_change_does_not_wait_for_the_reservation_of_another_key() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let [reserved, a, b] = [1, 2, 3].map(|db| client.register(db, &key));
        reserved.add(10).await.unwrap();
        let op = OpId { client: 1, sequence: 1 };
        stage.propose('A', &key, vec![Action::ReserveStored { op, hold_ms: HELD_MS }]).await;
        let ran = run_together(&[(&a, "INCR"), (&reserved, "INCR"), (&b, "INCRBY 2")]).await;
        assert_eq!(ran, [(1, false), (11, true), (2, false)]);
        assert_eq!([value(&reserved).await, value(&b).await], ["11", "2"]);
    });
}

#[test]
fn a_long_search_is_left_out_of_a_shared_read_and_asked_for_alone() {
    play(layout(1, "A"), async |stage, client| {
        let list = cold_list(stage, &client).await;
        let short = client.register(1, "short");
        short.set_collection(&Collection::List(vec!["last".into()])).await.unwrap();
        let ring = stage.ring('A').await;
        let read = ReadRegisters {
            ring: ring.id(),
            owner: index(&ring, 'A'),
            command: Command::parse(b"LPOS", &["last".into()]).unwrap().encode(),
            names: vec![name_of(1, b"list"), name_of(1, b"short")],
        };
        let answer = stage.call('A', Request::Client(ClientRequest::ReadRegisters(read))).await;
        let Some(Answer::Client(ClientAnswer::Held(held))) = answer else { panic!("{answer:?}") };
        assert!(matches!(held[..], [None, Some(_)]), "{held:?}");

        let ran = run_together(&[(&short, "LLEN"), (&list, "LPOS last"), (&short, "LPOS last")]).await;
        assert_eq!(ran, [(1, false), (999, false), (0, false)]);
    });
}
