//! Clients that wait for keys, in simulated time.

mod after;
mod cost;
mod keys;
mod locks;
mod pops;
mod registers;

use std::fmt::Debug;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dkvs::{Got, Watch};
use tokio::time::timeout;

const SECOND: Duration = Duration::from_secs(1);

/// Too short for a watch that polls.
const MOMENT: Duration = Duration::from_millis(15);

/// Tombstones are gone after this time.
const COLLECTED: Duration = Duration::from_secs(300);

const SITES: [&str; 6] = ["eu", "eu", "eu", "us", "us", "us"];

async fn next<T: Send + 'static>(watch: &mut Watch<T>, within: Duration) -> Result<T> {
    Ok(timeout(within, watch.next()).await?.context("the watch has ended")??)
}

async fn stays_quiet<T: Debug + Send + 'static>(watch: &mut Watch<T>, time: Duration) -> Result<()> {
    let state = timeout(time, watch.next()).await;
    ensure!(state.is_err(), "{state:?}");
    Ok(())
}

/// The error with which a watch ends.
async fn last_words<T: Debug + Send + 'static>(mut watch: Watch<T>) -> String {
    let error = next(&mut watch, SECOND).await.expect_err("the watch is refused");
    assert!(matches!(timeout(SECOND, watch.next()).await, Ok(None)), "it goes on after: {error}");
    error.to_string()
}

/// The values, in alphabetical order.
fn text(got: &Got) -> String {
    let mut values =
        Vec::from_iter(got.siblings().iter().flatten().map(|value| String::from_utf8_lossy(value)));
    values.sort();
    values.join(" ")
}
