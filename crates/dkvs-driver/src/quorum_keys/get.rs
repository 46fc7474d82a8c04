//! Sends gets.
//!
//! A get first tries the [quorum read](crate::read), in a batch if other gets are under way. If the owners differ, or
//! the get is sloppy, a server coordinates it.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::client::{self as wire, ClientAnswer, ClientRequest};
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::driver::Driver;
use crate::error::{Error, ErrorKind, QuorumKind};
use crate::quorum_keys::context::Context;
use crate::quorum_keys::coordinate::{Done, Task};
use crate::quorum_keys::got::Got;
use crate::read::batching::BATCH_KEY_LEN_MAX;
use crate::read::coalesce::Batch;
use crate::read::options::{ReadOptions, ReadOutcome, WaitingGet};
use crate::routing::snapshot::{AttemptFields, Chosen};
use crate::watch::key::WatchedKey;

/// A get with its settings. `None` takes the default.
#[derive(Clone, Debug)]
pub struct GetRequest {
    /// The driver, which has the scope.
    pub driver: Driver,
    key: Bytes,
    /// N.
    pub n: Option<usize>,
    /// R.
    pub r: Option<usize>,
    /// Whether other servers may stand in for owners.
    pub sloppy: Option<bool>,
    /// The writes that the result must have.
    pub after: Option<Box<Context>>,
    /// The timeout, including all retries.
    pub timeout: Duration,
}

impl Driver {
    /// Reads the keys that a single batch can answer: those whose owners agree, and have values of up to 256 KiB in
    /// their caches. The others have to be read alone. It calls `found` with each key's index and result as soon as
    /// that is known, so a short value does not wait for a long one.
    pub async fn try_get_each(
        &self,
        keys: Vec<Bytes>,
        n: Option<usize>,
        r: Option<usize>,
        mut found: impl FnMut(usize, Got),
    ) {
        let snapshot = self.snapshot();
        let start = Instant::now();
        let timeout = self.timeout();
        let fits = |(_, key): &(usize, Bytes)| key.len() <= BATCH_KEY_LEN_MAX && self.check_key(key).is_ok();
        let (indices, keys): (Vec<_>, Vec<_>) = keys.into_iter().enumerate().filter(fits).unzip();
        if keys.len() > 1
            && !self.is_sloppy(None, &snapshot)
            && let Ok(permit) = self.window(QuorumKind::Read).enter(start, timeout).await
        {
            let chosen = self.chosen(n, r, None);
            let start = permit.start;
            let deadline = permit.start + timeout;
            let done = |index: usize, outcome| {
                if let ReadOutcome::Agreed(got) = outcome
                    && self.check_kind(got.kind()).is_ok()
                {
                    found(indices[index], got);
                }
            };
            let options = ReadOptions { chosen, start, deadline, is_short_only: false };
            self.read_with_cache(&snapshot, &keys, options, done).await;
        }
    }

    /// A get for the driver's own use. Settings that `chosen` and `sloppy` leave open take the client's defaults.
    pub fn get_within(
        &self,
        key: Bytes,
        chosen: Chosen,
        sloppy: Option<bool>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Got, Error>> {
        let mut get = GetRequest {
            n: chosen.n,
            r: chosen.r,
            sloppy,
            timeout,
            ..GetRequest::new(self.with_collections(), key)
        };
        if let Some(scope) = chosen.scope {
            get.driver.set_scope(scope);
        }
        get.start(false)
    }

    async fn send_batch(self, Batch { keys, mut waiters, .. }: Batch<(Chosen, Duration), WaitingGet>) {
        let all = || waiters.iter().flatten().map(|(options, _)| *options);
        let Some(earliest) = all().min_by_key(|options| options.deadline) else { return };
        let mut missed = 0;
        let done = |index: usize, outcome| {
            missed += usize::from(matches!(outcome, ReadOutcome::Alone));
            let outcomes = std::iter::repeat_n(outcome, waiters[index].len());
            // The send may fail, because the caller may have dropped its get.
            waiters[index].drain(..).zip(outcomes).for_each(|((_, get), outcome)| drop(get.send(outcome)));
        };
        self.read(&self.snapshot(), &keys, earliest, done).await;
        self.inner.batching.learn_misses(missed, keys.len());
    }
}

impl GetRequest {
    /// A get with the default settings.
    pub fn new(driver: Driver, key: Bytes) -> Self {
        let timeout = driver.timeout();
        Self { driver, key, n: None, r: None, sloppy: None, after: None, timeout }
    }

    /// Sends the get. With `is_short_only` it fails if the values are too long for a datagram.
    pub fn start(mut self, is_short_only: bool) -> BoxFuture<'static, Result<Got, Error>> {
        match self.after.take() {
            Some(context) => self.send_after(*context, is_short_only),
            None => Box::pin(self.send(is_short_only)),
        }
    }

    /// The key with this get's quorum, for a watch.
    pub fn watched(&self) -> WatchedKey {
        WatchedKey {
            driver: self.driver.clone(),
            key: self.key.clone(),
            chosen: self.driver.chosen(self.n, self.r, None),
        }
    }

    fn send_after(self, context: Context, is_short_only: bool) -> BoxFuture<'static, Result<Got, Error>> {
        let watched = self.watched();
        let timeout = self.timeout;
        Box::pin(watched.get_after(context, Box::pin(self.send(is_short_only)), timeout))
    }

    fn join_batch(&self, options: ReadOptions) -> oneshot::Receiver<ReadOutcome> {
        let driver = &self.driver;
        let (get, outcome) = oneshot::channel();
        if driver.inner.waiting_gets.add(&self.key, (options.chosen, self.timeout), (options, get)) {
            let take = |driver: &Driver| driver.inner.waiting_gets.take();
            driver.send_soon(QuorumKind::Read, take, Driver::send_batch);
        }
        outcome
    }

    async fn send(self, is_short_only: bool) -> Result<Got, Error> {
        self.driver.check_key(&self.key)?;
        let chosen = self.driver.chosen(self.n, self.r, None);
        let mut permit = self.driver.window(QuorumKind::Read).enter(Instant::now(), self.timeout).await?;
        let start = permit.start;
        let deadline = permit.start + self.timeout;
        let options = ReadOptions { chosen, start, deadline, is_short_only };
        if self.driver.read_cache().is_some()
            && !is_short_only
            && !self.driver.is_sloppy(self.sloppy, &self.driver.snapshot())
            && let Some(got) = self.driver.get_cached(&self.key, &options).await
        {
            return Ok(got);
        }
        // A get joins a batch only if other reads are in flight, and only in its first attempt.
        let mut is_batched = !permit.is_only() && !is_short_only && self.key.len() <= BATCH_KEY_LEN_MAX;
        loop {
            let snapshot = self.driver.snapshot();
            if self.driver.is_sloppy(self.sloppy, &snapshot) {
                break;
            }
            let mut outcome = ReadOutcome::Coordinate;
            let is_alone = !(std::mem::take(&mut is_batched) && self.driver.inner.batching.pays());
            if is_alone {
                self.driver
                    .read(&snapshot, std::slice::from_ref(&self.key), options, |_, one| outcome = one)
                    .await;
            } else {
                outcome = self.join_batch(options).await.unwrap_or(ReadOutcome::Alone);
            }
            match outcome {
                ReadOutcome::Agreed(got) => return self.driver.check_kind(got.kind()).map(|()| got),
                // An owner has left the key out of the batch, so the loop now reads it alone.
                ReadOutcome::Alone if !is_alone => {}
                // The get retries alone, because the batch may have used another ring or an earlier deadline.
                ReadOutcome::Failed(error)
                    if !is_alone && error.kind() != ErrorKind::Overloaded && Instant::now() < deadline => {}
                ReadOutcome::Coordinate | ReadOutcome::Alone => break,
                // This client waits for owners that are slow but alive. A direct read cannot do that, so a coordinator
                // takes over.
                ReadOutcome::Failed(Error::Unavailable(_)) if self.driver.waits_for_progress() => {
                    break;
                }
                ReadOutcome::Failed(error) => self.driver.follow(&snapshot, error, deadline).await?,
            }
        }
        let request = |AttemptFields { ring, n, r, is_sloppy: sloppy, timeout_ms, scoped, .. }| {
            let get = wire::Get { ring, key: self.key.clone(), n, r, timeout_ms, sloppy };
            ClientRequest::Get(get, scoped.unwrap_or_default())
        };
        let read = |answer| if let ClientAnswer::Get(done) = answer { Some(done) } else { None };
        let task = Task {
            partition: Partition::of_key(&self.key),
            kind: QuorumKind::Read,
            chosen,
            sloppy: self.sloppy,
            deadline,
            extension: self.driver.extension(start, self.timeout),
            is_short_only,
            prefers_local: true,
            is_edit: false,
        };
        // The future is boxed, so that gets without a coordinator need no memory for it.
        let Done { answer, snapshot, .. } = Box::pin(self.driver.coordinate(task, request, read))
            .await
            .inspect_err(|error| permit.failed(error))?;
        let got = Got::new(&snapshot, answer);
        self.driver.check_kind(got.kind()).map(|()| got)
    }
}

#[cfg(test)]
mod tests {
    use dkvs_core::ring::{Ring, servers};
    use dkvs_net::Port;
    use futures::FutureExt;
    use tokio::runtime::Builder;
    use tokio::time::timeout;

    use super::*;
    use crate::ClientConfig;

    #[test]
    fn a_get_in_a_batch_fails_when_the_runtime_of_its_client_ends() {
        let [of_client, other] =
            [(); 2].map(|()| Builder::new_current_thread().enable_all().build().unwrap());
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let addresses = vec![silent.local_addr().unwrap()];
        let ring = Ring::new(servers::parse("192.0.2.1 1 1", "test").unwrap());
        let driver = of_client.block_on(async {
            let port = Port::for_calls(&addresses).unwrap();
            let driver = Driver::with_socket(port, ring, addresses, None, ClientConfig::default()).unwrap();
            // The event loop starts.
            tokio::task::yield_now().await;
            driver
        });
        let _entered = other.enter();
        let mut gets =
            ["first", "batched"].map(|key| GetRequest::new(driver.clone(), key.into()).start(false));
        assert!(gets.iter_mut().all(|get| get.now_or_never().is_none()));
        drop(of_client);
        let [_, batched] = gets;
        assert!(other.block_on(timeout(Duration::from_secs(20), batched)).expect("it ends").is_err());
    }
}
