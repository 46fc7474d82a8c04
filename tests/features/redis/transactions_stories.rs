//! Transactions on a register: what they cost, which copies count, and whose clock ends their expiries.

use std::time::Duration;

use bytes::Bytes;
use dkvs::Register;
use dkvs_commands::Command;
use dkvs_commands::transaction::Changes;
use dkvs_driver::attempt::RegisterTransaction;
use dkvs_driver::attempt::forecast::Forecast;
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

/// Runs a command until it counts. Returns the values that it has seen, guesses with a question mark.
async fn run(register: &Register, forecast: &mut Forecast, command: &Command) -> String {
    let mut transaction = RegisterTransaction::new(register.driver().clone(), std::mem::take(forecast));
    let mut seen = Vec::new();
    loop {
        let snapshot = transaction.read().await.unwrap();
        let value = snapshot.slot.value.as_ref().map_or(Bytes::from("-"), |value| value.bytes.clone());
        seen.push(format!("{}{}", String::from_utf8_lossy(&value), if snapshot.is_guess { "?" } else { "" }));
        if end_with(&mut transaction, snapshot, command).await {
            *forecast = transaction.take_forecast();
            return seen.join(" ");
        }
    }
}

#[test]
fn a_client_that_is_alone_guesses_and_a_guess_counts_only_with_its_commit() {
    play(layout(3, "ABC"), async |_, client| {
        let counter = client.register(1, key_of("ABC"));
        let forecast = &mut Forecast::default();
        for seen in ["-", "1", "2?", "3?"] {
            assert_eq!(run(&counter, forecast, &INCR).await, seen);
        }
        counter.add(10).await.unwrap();
        for seen in ["4? 14", "15", "16?"] {
            assert_eq!(run(&counter, forecast, &INCR).await, seen);
        }
        counter.add(10).await.unwrap();
        assert_eq!(run(&counter, forecast, &Command::Fetch).await, "17? 27");
        assert!(forecast.is_empty());
    });
}

#[test]
fn a_transaction_that_only_reads_takes_as_long_as_a_read_and_a_guess_as_a_change() {
    play(layout(3, "ABC"), async |_, client| {
        let counter = client.register(1, key_of("ABC"));
        let forecast = &mut Forecast::default();
        let time = async |operation: std::pin::Pin<Box<dyn Future<Output = ()> + '_>>| {
            sleep(A_MOMENT).await;
            let start = Instant::now();
            operation.await;
            start.elapsed()
        };
        for _ in 0..3 {
            run(&counter, forecast, &INCR).await;
            value(&counter).await;
        }
        let guess = time(Box::pin(async { drop(run(&counter, forecast, &INCR).await) })).await;
        assert_eq!(guess, time(Box::pin(async { drop(counter.add(1).await) })).await);
        let read = time(Box::pin(async { drop(value(&counter).await) })).await;
        let reading = async { drop(run(&counter, &mut Forecast::default(), &Command::Fetch).await) };
        assert_eq!(time(Box::pin(reading)).await, read);
        assert!(read < guess);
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
            let mut transaction = RegisterTransaction::new(lock.driver().clone(), Forecast::default());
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
