//! Gets. A builder collects the settings, and `await` sends the request.
//!
//! A get first tries the [quorum read](crate::read), in a batch if other gets are under way. If the owners differ, or
//! the get is sloppy, a server coordinates it.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::quorum::scope::Scope;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::client::{self as wire, ClientAnswer, ClientRequest};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::client::Client;
use crate::error::{Error, ErrorKind, QuorumKind};
use crate::failure_reason::FailureReason;
use crate::into_bytes::IntoBytes;
use crate::quorum_keys::context::Context;
use crate::quorum_keys::coordinate::{Done, Task};
use crate::quorum_keys::got::Got;
use crate::read::batching::BATCH_KEY_LEN_MAX;
use crate::read::coalesce::{BATCH_KEYS_MAX, Batch};
use crate::read::options::{ReadOptions, ReadOutcome, WaitingGet};
use crate::routing::snapshot::{AttemptFields, Chosen};
use crate::watch::key::WatchedKey;
use crate::watch::{Cursor, Watch};

/// A get. Await it to send it.
#[must_use = "an operation is sent when it is awaited"]
#[derive(Clone, Debug)]
pub struct Get {
    client: Client,
    key: Bytes,
    n: Option<usize>,
    r: Option<usize>,
    sloppy: Option<bool>,
    after: Option<Box<Context>>,
    timeout: Duration,
}

impl Client {
    /// Reads a key. Await the builder to send it. Gets that run at the same time share messages.
    pub fn get<K>(&self, key: impl IntoBytes<K>) -> Get {
        Get::new(self.clone(), key.into_bytes())
    }

    /// Reads any number of keys with few messages. Returns a result for each key, in their order. Each is what
    /// [`Client::get`] would return, and has its own timeout. Together they are not a snapshot.
    pub async fn get_many<K>(&self, keys: impl IntoIterator<Item: IntoBytes<K>>) -> Vec<Result<Got, Error>> {
        let gets: Vec<_> = keys.into_iter().map(|key| self.get(key)).collect();
        // More concurrent gets would queue in the client, and use up their timeouts there.
        let at_once = self.config().operations_max.min(BATCH_KEYS_MAX);
        stream::iter(gets).map(Get::into_future).buffered(at_once).collect().await
    }

    /// Reads the keys that a single batch can answer: those whose owners agree, and have values of up to 256 KiB in
    /// their caches. The results are in the order of the keys, and `None` means that the key has to be read alone. `n`
    /// and `r` are N and R; `None` takes the default. Most programs want [`Client::get_many`].
    pub async fn try_get_many(
        &self,
        keys: Vec<Bytes>,
        n: Option<usize>,
        r: Option<usize>,
    ) -> Vec<Option<Got>> {
        let mut found: Vec<_> = keys.iter().map(|_| None).collect();
        self.try_get_each(keys, n, r, |index, got| found[index] = Some(got)).await;
        found
    }

    /// Like [`Client::try_get_many`], but calls `found` with each key's index and result as soon as that is known. So a
    /// short value does not wait for a long one.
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

    /// A get for the library's own use. Settings that `chosen` and `sloppy` leave open take the client's defaults.
    pub(crate) fn get_within(
        &self,
        key: Bytes,
        chosen: Chosen,
        sloppy: Option<bool>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Got, Error>> {
        let mut get =
            Get { n: chosen.n, r: chosen.r, sloppy, timeout, ..Get::new(self.with_collections(), key) };
        if let Some(scope) = chosen.scope {
            get.client.set_scope(scope);
        }
        get.into_future()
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
        self.batching().learn_misses(missed, keys.len());
    }
}

impl Get {
    /// Sets the number of copies.
    pub fn n(mut self, n: usize) -> Self {
        self.n = Some(n);
        self
    }

    /// Sets the number of copies that must agree.
    pub fn r(mut self, r: usize) -> Self {
        self.r = Some(r);
        self
    }

    /// Sets the datacenters in which N and R count.
    pub fn scope(mut self, scope: Scope) -> Self {
        self.client.set_scope(scope);
        self
    }

    /// Whether other servers may stand in for owners that are down, and answer with the writes that they keep
    /// for them. Then a get may miss the latest write, even if R + W > N. See docs/reference/guarantees.md, *Sloppy
    /// quorums*.
    pub fn sloppy(mut self, sloppy: bool) -> Self {
        self.sloppy = Some(sloppy);
        self
    }

    /// Sets the timeout of the request, including all retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Waits until the result has the writes that `context` covers, or newer ones. So a user reads their own write,
    /// even after W = 1 or in another datacenter. If the write does not arrive in time, the get fails as
    /// [unavailable](ErrorKind::Unavailable).
    pub fn after(mut self, context: &Context) -> Self {
        self.after = Some(Box::new(context.clone()));
        self
    }

    /// Watches the key: yields its current state, and then each later one. A watch uses this get's N and scope. Its
    /// quorum is strict, and at least a majority. To begin at a context, use [`Get::watch_after`].
    pub fn watch(self) -> Watch<Got> {
        self.watched().watch(None)
    }

    /// Watches the states that follow `seen`, which is a [`Got::cursor`], or the context of a get or put.
    pub fn watch_after(self, seen: impl Into<Cursor>) -> Watch<Got> {
        self.watched().watch(Some(seen.into()))
    }

    /// Sends the get, but fetches no values that are too long for a datagram, about a kilobyte: the result is then
    /// `None`. So a program can read many keys of unknown length at once, and the long ones a few at a time.
    ///
    /// # Errors
    /// The same as for any get.
    pub fn if_short(mut self) -> BoxFuture<'static, Result<Option<Got>, Error>> {
        Box::pin(async move {
            let got = match self.after.take() {
                Some(context) => self.send_after(*context, true).await,
                None => self.send(true).await,
            };
            match got {
                Err(Error::Refused { reason: FailureReason::LongAnswer, .. }) => Ok(None),
                got => got.map(Some),
            }
        })
    }

    fn new(client: Client, key: Bytes) -> Self {
        let timeout = client.timeout();
        Self { client, key, n: None, r: None, sloppy: None, after: None, timeout }
    }

    fn watched(&self) -> WatchedKey {
        WatchedKey {
            client: self.client.clone(),
            key: self.key.clone(),
            chosen: self.client.chosen(self.n, self.r, None),
        }
    }

    fn send_after(self, context: Context, is_short_only: bool) -> BoxFuture<'static, Result<Got, Error>> {
        let watched = self.watched();
        let timeout = self.timeout;
        Box::pin(watched.get_after(context, Box::pin(self.send(is_short_only)), timeout))
    }

    fn join_batch(&self, options: ReadOptions) -> oneshot::Receiver<ReadOutcome> {
        let client = &self.client;
        let (get, outcome) = oneshot::channel();
        if client.waiting_gets().add(&self.key, (options.chosen, self.timeout), (options, get)) {
            client.send_soon(QuorumKind::Read, |client| client.waiting_gets().take(), Client::send_batch);
        }
        outcome
    }

    async fn send(self, is_short_only: bool) -> Result<Got, Error> {
        self.client.check_key(&self.key)?;
        let chosen = self.client.chosen(self.n, self.r, None);
        let mut permit = self.client.window(QuorumKind::Read).enter(Instant::now(), self.timeout).await?;
        let start = permit.start;
        let deadline = permit.start + self.timeout;
        let options = ReadOptions { chosen, start, deadline, is_short_only };
        if self.client.read_cache().is_some()
            && !is_short_only
            && !self.client.is_sloppy(self.sloppy, &self.client.snapshot())
            && let Some(got) = self.client.get_cached(&self.key, &options).await
        {
            return Ok(got);
        }
        // A get joins a batch only if other reads are in flight, and only in its first attempt.
        let mut is_batched = !permit.is_only() && !is_short_only && self.key.len() <= BATCH_KEY_LEN_MAX;
        loop {
            let snapshot = self.client.snapshot();
            if self.client.is_sloppy(self.sloppy, &snapshot) {
                break;
            }
            let mut outcome = ReadOutcome::Coordinate;
            let is_alone = !(std::mem::take(&mut is_batched) && self.client.batching().pays());
            if is_alone {
                self.client
                    .read(&snapshot, std::slice::from_ref(&self.key), options, |_, one| outcome = one)
                    .await;
            } else {
                outcome = self.join_batch(options).await.unwrap_or(ReadOutcome::Alone);
            }
            match outcome {
                ReadOutcome::Agreed(got) => return self.client.check_kind(got.kind()).map(|()| got),
                // An owner has left the key out of the batch, so the loop now reads it alone.
                ReadOutcome::Alone if !is_alone => {}
                // The get retries alone, because the batch may have used another ring or an earlier deadline.
                ReadOutcome::Failed(error)
                    if !is_alone && error.kind() != ErrorKind::Overloaded && Instant::now() < deadline => {}
                ReadOutcome::Coordinate | ReadOutcome::Alone => break,
                // This client waits for owners that are slow but alive. A direct read cannot do that, so a coordinator
                // takes over.
                ReadOutcome::Failed(Error::Unavailable(_)) if self.client.waits_for_progress() => {
                    break;
                }
                ReadOutcome::Failed(error) => self.client.follow(&snapshot, error, deadline).await?,
            }
        }
        let request = |AttemptFields { ring, n, r, is_sloppy: sloppy, timeout_ms, scoped, .. }| {
            ClientRequest::get(wire::Get { ring, key: self.key.clone(), n, r, timeout_ms, sloppy }, scoped)
        };
        let read = |answer| if let ClientAnswer::Get(done) = answer { Some(done) } else { None };
        let task = Task {
            partition: Partition::of_key(&self.key),
            kind: QuorumKind::Read,
            chosen,
            sloppy: self.sloppy,
            deadline,
            extension: self.client.extension(start, self.timeout),
            is_short_only,
            prefers_local: true,
            is_edit: false,
        };
        // The future is boxed, so that gets without a coordinator need no memory for it.
        let Done { answer, snapshot, .. } = Box::pin(self.client.coordinate(task, request, read))
            .await
            .inspect_err(|error| permit.failed(error))?;
        let got = Got::new(&snapshot, answer);
        self.client.check_kind(got.kind()).map(|()| got)
    }
}

impl IntoFuture for Get {
    type Output = Result<Got, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        match self.after.take() {
            Some(context) => self.send_after(*context, false),
            None => Box::pin(self.send(false)),
        }
    }
}

#[cfg(test)]
mod tests {
    use dkvs_net::Port;
    use futures::FutureExt;
    use tokio::runtime::Builder;
    use tokio::time::timeout;

    use super::*;
    use crate::{ClientConfig, Ring, servers};

    #[test]
    fn a_get_in_a_batch_fails_when_the_runtime_of_its_client_ends() {
        let [of_client, other] =
            [(); 2].map(|()| Builder::new_current_thread().enable_all().build().unwrap());
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let addresses = vec![silent.local_addr().unwrap()];
        let ring = Ring::new(servers::parse("192.0.2.1 1 1", "test").unwrap());
        let client = of_client.block_on(async {
            let port = Port::for_calls(&addresses).unwrap();
            let client = Client::with_socket(port, ring, addresses, None, ClientConfig::default()).unwrap();
            // The event loop starts.
            tokio::task::yield_now().await;
            client
        });
        let _entered = other.enter();
        let mut gets = ["first", "batched"].map(|key| client.get(key).into_future());
        assert!(gets.iter_mut().all(|get| get.now_or_never().is_none()));
        drop(of_client);
        let [_, batched] = gets;
        assert!(other.block_on(timeout(Duration::from_secs(20), batched)).expect("it ends").is_err());
    }
}
