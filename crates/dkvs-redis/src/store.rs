//! The cluster's quorum keys, as commands see them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{
    Client, Context, Error, Got, Hlc, KeyPage, KeyReport, Partition, Put, Quorum, ServerName, Socket,
    TTL_MAX, WallMs, Written,
};
use futures::future::{BoxFuture, join_all};

use crate::failure::Failure;
use crate::keyspace::backpressure::Backpressure;

/// A connection's N, R and W. `None` means the cluster's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Numbers {
    pub(crate) n: Option<usize>,
    pub(crate) r: Option<usize>,
    pub(crate) w: Option<usize>,
}

/// A write of one key.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) key: Bytes,
    /// `None` for a deletion.
    pub(crate) value: Option<Bytes>,
    pub(crate) expires: Option<Expiry>,
    /// The values that it replaces. Without a context it replaces everything that was acknowledged before.
    pub(crate) context: Option<Context>,
    /// The original timestamp of a value that is being rewritten.
    pub(crate) written: Option<Hlc>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    After(Duration),
    At(WallMs),
}

impl Expiry {
    /// In milliseconds since 1970, for a value that is written now.
    pub(crate) fn time(self) -> i64 {
        let time = match self {
            Self::After(ttl) => crate::machine::time::in_future(ttl),
            Self::At(time) => time,
        };
        i64::try_from(time).unwrap_or(i64::MAX)
    }
}

impl Change {
    pub(crate) fn set(key: Bytes, value: Bytes) -> Self {
        Self { key, value: Some(value), expires: None, context: None, written: None }
    }

    pub(crate) fn delete(key: Bytes) -> Self {
        Self { key, value: None, expires: None, context: None, written: None }
    }
}

pub(crate) type Found<'a> = &'a mut (dyn FnMut(usize, Got) + Send);

/// A client of the cluster. It hides the type of the client's socket, which only tests choose.
pub(crate) trait Store: Send + Sync + 'static {
    /// Validates `numbers` and fills in the cluster's defaults.
    fn quorum(&self, numbers: Numbers) -> Result<Quorum, Error>;

    fn get(&self, key: Bytes, numbers: Numbers) -> BoxFuture<'static, Result<Got, Failure>>;

    /// Reads a batch, and calls `found` with the index and the result of some keys. Each other key must be read on its
    /// own with [`Store::get`].
    fn get_many<'a>(&'a self, keys: Vec<Bytes>, numbers: Numbers, found: Found<'a>) -> BoxFuture<'a, ()>;

    fn put(&self, change: Change, numbers: Numbers) -> BoxFuture<'static, Result<Written, Error>>;

    /// The longest value that [`Store::put`] takes.
    fn value_len_max(&self) -> usize;

    /// A page of the keys that Redis clients see.
    fn keys(&self, from: Partition, records: usize) -> BoxFuture<'_, Result<KeyPage, Error>>;

    /// Like [`Store::keys`], plus keys whose latest sibling is a tombstone but that still have an older value.
    fn keys_with_siblings(&self, from: Partition, records: usize) -> BoxFuture<'_, Result<KeyPage, Error>>;

    /// Each server's key count. Servers that do not answer in time are left out.
    fn key_counts(&self, timeout: Duration) -> BoxFuture<'_, Vec<u64>>;

    /// Asks the owners of a key for their own copies.
    fn copies(&self, key: Bytes, n: usize) -> BoxFuture<'_, Vec<(ServerName, Result<KeyReport, Error>)>>;

    fn servers(&self) -> usize;
}

/// The [`Store`] of a real front end.
pub(crate) struct Cluster<S: Socket> {
    client: Client<S>,
    backpressure: Arc<Backpressure>,
}

impl<S: Socket> Cluster<S> {
    pub(crate) fn new(client: Client<S>, backpressure: Arc<Backpressure>) -> Self {
        Self { client, backpressure }
    }
}

impl<S: Socket> Store for Cluster<S> {
    fn quorum(&self, Numbers { n, r, w }: Numbers) -> Result<Quorum, Error> {
        self.client.quorum(n, r, w)
    }

    fn get(&self, key: Bytes, Numbers { n, r, .. }: Numbers) -> BoxFuture<'static, Result<Got, Failure>> {
        let mut get = self.client.get(key);
        if let Some(n) = n {
            get = get.n(n);
        }
        if let Some(r) = r {
            get = get.r(r);
        }
        Box::pin(self.backpressure.clone().get(get))
    }

    fn get_many<'a>(&'a self, keys: Vec<Bytes>, numbers: Numbers, found: Found<'a>) -> BoxFuture<'a, ()> {
        Box::pin(self.backpressure.get_many(&self.client, keys, (numbers.n, numbers.r), found))
    }

    fn put(
        &self,
        change: Change,
        Numbers { n, w, .. }: Numbers,
    ) -> BoxFuture<'static, Result<Written, Error>> {
        let Change { key, value, expires, context, written } = change;
        let len = value.as_ref().map_or(0, Bytes::len);
        let mut put = match value {
            Some(value) => self.client.put(key, value),
            None => self.client.delete(key),
        };
        put = match expires {
            None => put,
            Some(Expiry::After(ttl)) if ttl <= TTL_MAX => put.ttl(ttl),
            Some(Expiry::After(ttl)) => put.expires_at(crate::machine::time::in_future(ttl)),
            Some(Expiry::At(time)) => put.expires_at(time),
        };
        // Redis clients see one of the siblings in any case.
        put = context.iter().fold(put.prefer_local(), Put::context);
        if let Some(written) = written {
            put = put.written(written);
        }
        if let Some(n) = n {
            put = put.n(n);
        }
        if let Some(w) = w {
            put = put.w(w);
        }
        if Backpressure::is_long(len) {
            Box::pin(self.backpressure.clone().put(put, len))
        } else {
            put.into_future()
        }
    }

    fn value_len_max(&self) -> usize {
        self.client.value_len_max()
    }

    fn keys(&self, from: Partition, records: usize) -> BoxFuture<'_, Result<KeyPage, Error>> {
        Box::pin(self.client.keys_by_last_write(from, records))
    }

    fn keys_with_siblings(&self, from: Partition, records: usize) -> BoxFuture<'_, Result<KeyPage, Error>> {
        Box::pin(self.client.keys(from, records))
    }

    fn key_counts(&self, timeout: Duration) -> BoxFuture<'_, Vec<u64>> {
        Box::pin(async move {
            let (_, statuses) = self.client.statuses(timeout).await;
            statuses.into_iter().flatten().map(|status| status.keys).collect()
        })
    }

    fn copies(&self, key: Bytes, n: usize) -> BoxFuture<'_, Vec<(ServerName, Result<KeyReport, Error>)>> {
        let ring = self.client.ring();
        let owners = ring.owners_of_key(&key, n).to_vec();
        let ask = move |owner| {
            let (key, name) = (key.clone(), ring.servers()[owner].name.clone());
            async move {
                let report = self.client.explain(&name, key).await;
                (name, report)
            }
        };
        Box::pin(join_all(owners.into_iter().map(ask)))
    }

    fn servers(&self) -> usize {
        self.client.ring().servers().len()
    }
}
