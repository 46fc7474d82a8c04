//! Gets. A builder collects the settings, and `await` sends the request.

use std::time::Duration;

use dkvs_core::quorum::scope::Scope;
use dkvs_driver::quorum_keys::get::GetRequest;
use dkvs_driver::read::coalesce::BATCH_KEYS_MAX;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};

use crate::{Client, Context, Cursor, Error, FailureReason, Got, IntoBytes, Watch};

/// A get. Await it to send it.
#[must_use = "an operation is sent when it is awaited"]
#[derive(Clone, Debug)]
pub struct Get(GetRequest);

impl Client {
    /// Reads a key. Await the builder to send it. Gets that run at the same time share messages.
    pub fn get<K>(&self, key: impl IntoBytes<K>) -> Get {
        Get(GetRequest::new(self.driver.clone(), key.into_bytes()))
    }

    /// Reads any number of keys with few messages. Returns a result for each key, in their order. Each is what
    /// [`Client::get`] would return, and has its own timeout. Together they are not a snapshot.
    pub async fn get_many<K>(&self, keys: impl IntoIterator<Item: IntoBytes<K>>) -> Vec<Result<Got, Error>> {
        let gets: Vec<_> = keys.into_iter().map(|key| self.get(key)).collect();
        // More concurrent gets would queue in the client, and use up their timeouts there.
        let at_once = self.driver.config().operations_max.min(BATCH_KEYS_MAX);
        stream::iter(gets).map(Get::into_future).buffered(at_once).collect().await
    }

    /// The key's present state, and then each later one: after a write, a deletion or an expiry. It is short for
    /// [`Get::watch`](crate::Get::watch).
    pub fn watch<K>(&self, key: impl IntoBytes<K>) -> Watch<Got> {
        self.get(key).watch()
    }
}

impl Get {
    /// Sets the number of copies.
    pub fn n(mut self, n: usize) -> Self {
        self.0.n = Some(n);
        self
    }

    /// Sets the number of copies that must agree.
    pub fn r(mut self, r: usize) -> Self {
        self.0.r = Some(r);
        self
    }

    /// Sets the datacenters in which N and R count.
    pub fn scope(mut self, scope: Scope) -> Self {
        self.0.driver.set_scope(scope);
        self
    }

    /// Whether other servers may stand in for owners that are down, and answer with the writes that they keep
    /// for them. Then a get may miss the latest write, even if R + W > N. See docs/reference/guarantees.md, *Sloppy
    /// quorums*.
    pub fn sloppy(mut self, sloppy: bool) -> Self {
        self.0.sloppy = Some(sloppy);
        self
    }

    /// Sets the timeout of the request, including all retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.0.timeout = timeout;
        self
    }

    /// Waits until the result has the writes that `context` covers, or newer ones. So a user reads their own write,
    /// even after W = 1 or in another datacenter. If the write does not arrive in time, the get fails as
    /// [unavailable](crate::ErrorKind::Unavailable).
    pub fn after(mut self, context: &Context) -> Self {
        self.0.after = Some(Box::new(context.clone()));
        self
    }

    /// Watches the key: yields its current state, and then each later one. A watch uses this get's N and scope. Its
    /// quorum is strict, and at least a majority. To begin at a context, use [`Get::watch_after`].
    pub fn watch(self) -> Watch<Got> {
        self.0.watched().watch(None)
    }

    /// Watches the states that follow `seen`, which is a [`Got::cursor`], or the context of a get or put.
    pub fn watch_after(self, seen: impl Into<Cursor>) -> Watch<Got> {
        self.0.watched().watch(Some(seen.into()))
    }

    /// Sends the get, but fetches no values that are too long for a datagram, about a kilobyte: the result is then
    /// `None`. So a program can read many keys of unknown length at once, and the long ones a few at a time.
    ///
    /// # Errors
    /// The same as for any get.
    pub fn if_short(self) -> BoxFuture<'static, Result<Option<Got>, Error>> {
        Box::pin(async move {
            match self.0.start(true).await {
                Err(Error::Refused { reason: FailureReason::LongAnswer, .. }) => Ok(None),
                got => got.map(Some),
            }
        })
    }
}

impl IntoFuture for Get {
    type Output = Result<Got, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.0.start(false)
    }
}
