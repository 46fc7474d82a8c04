//! Registers on real servers, whose proposer is killed.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use dkvs::Error;
use dkvs::register::{RegisterError, Voting};
use dkvs_tests::eventually;
use futures::future::join_all;
use tokio::time::Instant;

use crate::registers::processes_helpers::{DATABASE, client, shows, started};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_go_on_and_count_once_when_their_proposer_is_killed() {
    const TASKS: usize = 4;
    const INCREMENTS: usize = 50;
    let (_directory, mut fleet) = started(3, "");
    let client = client(&fleet).await;
    let counter = client.register(DATABASE, "counter");
    let sums = RefCell::new(vec![counter.add(1).await.unwrap().result]);
    for server in fleet.all() {
        shows(&client, server, Voting::Yes).await;
    }
    let (unknown, is_over) = (Cell::new(0), Cell::new(false));
    let (last, gap) = (Cell::new(Instant::now()), Cell::new(Duration::ZERO));
    let count = async |_| {
        while !is_over.get() {
            match counter.add(1).await {
                Ok(added) => {
                    sums.borrow_mut().push(added.result);
                    gap.set(gap.get().max(last.replace(Instant::now()).elapsed()));
                }
                // The other tasks may push the change off the key's list before it is repeated.
                Err(RegisterError::Failed(Error::Unknown(_))) => unknown.set(unknown.get() + 1),
                Err(error) => panic!("two of three servers are up: {error}"),
            }
        }
    };
    let counts_on = async || {
        let goal = sums.borrow().len() + INCREMENTS;
        eventually("more increments", async || (sums.borrow().len() >= goal).then_some(())).await;
    };
    tokio::join!(join_all((0..TASKS).map(count)), async {
        counts_on().await;
        fleet.kill(&[client.register_owners(b"counter")[0].as_usize()]);
        counts_on().await;
        is_over.set(true);
    });

    let (mut sums, unknown) = (sums.take(), unknown.get());
    let acknowledged = sums.len();
    println!("{acknowledged} increments and {unknown} unknown ones; the longest gap was {:?}", gap.get());
    sums.sort_unstable();
    assert!(sums.is_sorted_by(|one, next| one < next), "a sum was returned twice: {sums:?}");
    assert!(unknown <= TASKS, "only those under way at the kill may be unknown, not {unknown}");
    let end = usize::try_from(counter.add(0).await.unwrap().result).unwrap();
    assert!((acknowledged..=acknowledged + unknown).contains(&end), "it ends as {end}");
}
