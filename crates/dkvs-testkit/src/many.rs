//! Many numbered keys, and a client that writes them without waiting long for servers that are down.

use std::ops::Range;
use std::time::Duration;

use dkvs::{Client, ClientConfig, Error, ErrorKind};
use futures::{StreamExt, stream};

use crate::cluster::host::Host;
use crate::{Cluster, SILENCE_MAX, eventually};

/// How many requests are in flight at once.
const SIDE_BY_SIDE: usize = 64;

/// A key's name.
#[must_use]
pub fn key(number: usize) -> String {
    format!("key {number}")
}

/// A client with a timeout that a busy machine rarely exceeds. After that timeout, coordinators write hints for owners
/// that are down.
pub async fn client<H: Host>(cluster: &Cluster<H>) -> Client {
    let timeout = Duration::from_secs(5);
    let config = ClientConfig { timeout, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    cluster.client_with(config).await
}

/// Puts a value under each of these keys.
///
/// # Panics
/// If a write is not acknowledged by two owners.
pub async fn put_all(client: &Client, numbers: Range<usize>, value: &str) {
    write_all(numbers, |number| client.put(key(number), format!("{value} {number}")).w(2)).await;
}

/// Deletes these keys.
///
/// # Panics
/// If a delete is not acknowledged by two owners.
pub async fn delete_all(client: &Client, numbers: Range<usize>) {
    write_all(numbers, |number| client.delete(key(number)).w(2)).await;
}

/// Sends a write for each number. On a slow machine a write may be shed or time out, and is then retried.
async fn write_all<T, W>(numbers: Range<usize>, write: impl Fn(usize) -> W)
where
    W: IntoFuture<Output = Result<T, Error>>,
{
    let admitted = async |number| match write(number).await {
        Err(error) if matches!(error.kind(), ErrorKind::Overloaded | ErrorKind::Unknown) => None,
        written => Some(written.expect("two owners are up")),
    };
    let until_admitted = async |number| drop(eventually("capacity for a write", || admitted(number)).await);
    stream::iter(numbers).for_each_concurrent(SIDE_BY_SIDE, &until_admitted).await;
}
