//! Transactions on a register: what they cost, which copies count, and whose clock ends their expiries.

use std::time::Duration;

use bytes::Bytes;
use dkvs::Register;
use dkvs_commands::Command;
use dkvs_commands::transaction::Changes;
use dkvs_core::register::Value;
use dkvs_driver::attempt::RegisterTransaction;
use dkvs_driver::register::RegisterSnapshot;
use dkvs_testkit::network::Link;
use tokio::time::{Instant, sleep};

use crate::helpers::register_stage::{play, set_clock_error, value};
use crate::helpers::stage::{A_MOMENT, LONG, key_of, layout};

const INCR: Command = Command::Add { by: 1, ttl_ms: None };
const LOCK: Command = Command::Add { by: 1, ttl_ms: Some(3_000) };

async fn end_with(
    transaction: &mut RegisterTransaction,
    RegisterSnapshot { mut slot, .. }: RegisterSnapshot,
    command: &Command,
) -> bool {
    command.run(&mut slot);
    transaction.end(slot, Changes::default()).await.unwrap().is_some()
}

/// A value and its version.
type Known = (Option<Value>, u64);

/// Runs a command until it counts, at first on a `known` state. Returns the values that it has seen, and its result.
async fn run(register: &Register, mut known: Option<Known>, command: &Command) -> (String, Option<Known>) {
    let mut transaction = RegisterTransaction::new(register.driver().clone());
    let mut seen = Vec::new();
    loop {
        let RegisterSnapshot { mut slot, .. } = match known.take() {
            Some((value, version)) => transaction.assume(value, version),
            None => transaction.read().await.unwrap(),
        };
        let value = slot.value.as_ref().map_or(Bytes::from("-"), |value| value.bytes.clone());
        seen.push(String::from_utf8_lossy(&value).into_owned());
        command.run(&mut slot);
        let value = slot.value.clone();
        if let Some(version) = transaction.end(slot, Changes::default()).await.unwrap() {
            return (seen.join(" "), Some((value, version)));
        }
    }
}

#[test]
fn an_assumed_snapshot_counts_only_if_its_commit_or_its_barrier_finds_the_same_version() {
    play(layout(3, "ABC"), async |_, client| {
        let counter = client.register(1, key_of("ABC"));
        let mut known = None;
        for (is_outdated, command, expected) in [
            (false, INCR, "-"),
            (false, INCR, "1"),
            (true, INCR, "2 12"),
            (false, Command::Fetch, "13"),
            (true, Command::Fetch, "13 23"),
        ] {
            if is_outdated {
                counter.add(10).await.unwrap();
            }
            let (seen, result) = run(&counter, known, &command).await;
            assert_eq!(seen, expected);
            known = result;
        }
    });
}

#[test]
fn a_transaction_that_only_reads_takes_as_long_as_a_read_and_one_on_an_assumed_snapshot_as_a_change() {
    play(layout(3, "ABC"), async |_, client| {
        let counter = client.register(1, key_of("ABC"));
        let time = async |operation: std::pin::Pin<Box<dyn Future<Output = ()> + '_>>| {
            sleep(A_MOMENT).await;
            let start = Instant::now();
            operation.await;
            start.elapsed()
        };
        let mut known = None;
        for _ in 0..3 {
            known = run(&counter, known, &INCR).await.1;
            value(&counter).await;
        }
        let assumed = time(Box::pin(async { drop(run(&counter, known, &INCR).await) })).await;
        assert_eq!(assumed, time(Box::pin(async { drop(counter.add(1).await) })).await);
        let read = time(Box::pin(async { drop(value(&counter).await) })).await;
        let reading = async { drop(run(&counter, None, &Command::Fetch).await) };
        assert_eq!(time(Box::pin(reading)).await, read);
        assert!(read < assumed);
    });
}

#[test]
fn an_expiry_ends_on_time_at_the_server_that_told_the_time_and_late_at_any_other() {
    for fails_over in [false, true] {
        play(layout(3, "ABC"), async |stage, client| {
            let lock = client.register(1, key_of("ABC"));
            if fails_over {
                // So little that A trusts its own clock.
                set_clock_error('A', -90);
            }
            let asked = Instant::now();
            let mut transaction = RegisterTransaction::new(lock.driver().clone());
            let snapshot = transaction.read().await.unwrap();
            if fails_over {
                stage.link('A', "BCY", Link::Cut);
            }
            assert!(end_with(&mut transaction, snapshot, &LOCK).await);
            while value(&lock).await != "-" {
                assert!(asked.elapsed() < LONG, "the lock does not end");
                sleep(A_MOMENT / 10).await;
            }
            let late = asked.elapsed().checked_sub(Duration::from_secs(3)).expect("the lock ends early");
            assert!(late < if fails_over { 6 * A_MOMENT } else { A_MOMENT / 2 }, "{late:?}");
        });
    }
}
