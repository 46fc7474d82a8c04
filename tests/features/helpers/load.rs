//! Clients that keep working while something happens to their servers. Each checks every answer.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use dkvs::{Bytes, Client};
use dkvs_commands::{Command, Reply};
use dkvs_tests::eventually;
use dkvs_tests::redis::RawClient;
use futures::future::{LocalBoxFuture, join_all};

/// Each worker goes round so many keys, so that every server is likely to coordinate some.
const KEYS: i64 = 8;

/// Keeps the load light enough for a busy machine.
const PAUSE: Duration = Duration::from_millis(20);

/// One request of a worker.
pub(crate) struct Step {
    pub(crate) key: String,
    /// How often the worker has had this key, including this time.
    pub(crate) visit: i64,
}

#[derive(Default)]
pub(crate) struct Load<'a> {
    workers: Vec<LocalBoxFuture<'a, ()>>,
    steps: Vec<Rc<Cell<i64>>>,
    is_over: Rc<Cell<bool>>,
}

impl<'a> Load<'a> {
    /// Adds a worker. Its keys begin with `name`.
    pub(crate) fn add(&mut self, name: String, mut work: impl AsyncFnMut(Step) + 'a) {
        let steps = Rc::new(Cell::new(0));
        let is_over = self.is_over.clone();
        self.steps.push(steps.clone());
        self.workers.push(Box::pin(async move {
            while !is_over.get() {
                work(Step { key: format!("{name}-{}", steps.get() % KEYS), visit: steps.get() / KEYS + 1 })
                    .await;
                steps.set(steps.get() + 1);
                tokio::time::sleep(PAUSE).await;
            }
        }));
    }

    /// Adds a worker for each kind of key. Their keys begin with `name`.
    pub(crate) fn add_library(&mut self, name: &str, client: &'a Client) {
        self.add(format!("{name}-plain"), async |Step { key, visit }| {
            client.put(key.clone(), visit.to_string()).await.unwrap();
            assert_eq!(client.get(key).await.unwrap().latest().unwrap(), &visit.to_string());
        });
        self.add(format!("{name}-items"), async |Step { key, visit }| {
            let items = client.items(key);
            items.put(format!("{visit:06}"), "v").await.unwrap();
            assert_eq!(items.range().page().await.unwrap().items.len(), usize::try_from(visit).unwrap());
        });
        self.add(format!("{name}-merging"), async |Step { key, visit }| {
            assert_eq!(client.merging(key).add(1).await.unwrap(), visit);
        });
        self.add(format!("{name}-register"), async |Step { key, visit }| {
            assert_eq!(client.register(1, key).add(1).await.unwrap().result, visit);
        });
        self.add(format!("{name}-pages"), async |Step { key, visit }| {
            let push = Command::parse(b"RPUSH", &[Bytes::from(vec![b'x'; 3_000])]).unwrap();
            assert_eq!(
                client.register(1, key).driver().run(&push).await.unwrap().result,
                Reply::Integer(visit)
            );
        });
        self.add(format!("{name}-lock"), async |Step { key, .. }| {
            client.register(1, key).lock().await.unwrap().release().await.unwrap();
        });
        let watched = format!("{name}-watched");
        let mut values = client.watch(watched.clone());
        let mut versions = client.register(1, watched.clone()).watch();
        self.add(watched.clone(), async move |Step { key, visit }| {
            let value = Bytes::from(format!("{key} {visit}"));
            client.put(watched.clone(), value.clone()).await.unwrap();
            while !values.next().await.unwrap().unwrap().siblings().contains(&Some(value.clone())) {}
            client.register(1, watched.clone()).set(value.clone()).await.unwrap();
            while versions.next().await.unwrap().unwrap().is_none_or(|seen| seen.value != value) {}
        });
    }

    /// Adds a worker that changes several keys of a bundle in one step. One is a string that is long enough for pages.
    pub(crate) fn add_bundle(&mut self, mut client: RawClient) {
        self.add("steps".into(), async move |Step { key, visit }| {
            let tail = "x".repeat(5_000);
            let step = format!("MULTI; INCR {key}-count; APPEND {key}-text {tail}; EXEC");
            assert_eq!(client.last(&step).await, format!("[{visit}, {}]", visit * 5_000));
        });
    }

    /// Adds a worker that produces and consumes the entries of streams.
    pub(crate) fn add_stream(&mut self, mut client: RawClient) {
        self.add("stream".into(), async move |Step { key, visit }| {
            if visit == 1 {
                assert_eq!(client.ask(&format!("XGROUP CREATE {key} workers $ MKSTREAM")).await, "OK");
            }
            let read = format!("XADD {key} {visit}-0 n 1; XREADGROUP GROUP workers ada STREAMS {key} >");
            assert_eq!(client.last(&read).await, format!("[[{key}, [[{visit}-0, [n, 1]]]]]"));
            assert_eq!(client.ask(&format!("XACK {key} workers {visit}-0")).await, "1");
        });
    }

    /// Runs `event` under this load. Each worker uses all its keys before, and again afterwards.
    pub(crate) async fn during<A>(self, event: impl Future<Output = A>) -> A {
        let Self { workers, steps, is_over } = self;
        let all_go_round = async || {
            let goals: Vec<_> = steps.iter().map(|steps| steps.get() + KEYS).collect();
            let are_reached = || steps.iter().zip(&goals).all(|(steps, goal)| steps.get() >= *goal);
            eventually("all workers to go on", async || are_reached().then_some(())).await;
        };
        let story = async {
            all_go_round().await;
            let result = event.await;
            all_go_round().await;
            is_over.set(true);
            result
        };
        tokio::join!(story, join_all(workers)).0
    }
}
