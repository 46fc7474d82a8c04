//! The front end's requests to the cluster as plain data, and their conversion to requests of the client library.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, Context, Error, Get, Hlc, KeyPage, MergingKey, Put, Quorum, TTL_MAX, WallMs};
use dkvs_driver::routing::snapshot::Chosen;
use dkvs_transaction::machine::time;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

/// The client, in the chosen scope.
pub(crate) fn scoped(choice: Chosen, cluster: &Client) -> Cow<'_, Client> {
    match choice.scope {
        Some(scope) => Cow::Owned(cluster.in_scope(scope)),
        None => Cow::Borrowed(cluster),
    }
}

/// The chosen numbers, with the defaults for the others.
pub(crate) fn quorum_of(choice: Chosen, cluster: &Client) -> Result<Quorum, Error> {
    scoped(choice, cluster).quorum(choice.n, choice.r, choice.w)
}

pub(crate) fn get_with(choice: Chosen, cluster: &Client, key: Bytes) -> Get {
    let mut get = scoped(choice, cluster).get(key);
    if let Some(n) = choice.n {
        get = get.n(n);
    }
    if let Some(r) = choice.r {
        get = get.r(r);
    }
    get
}

pub(crate) fn merging_with(choice: Chosen, cluster: &Client, key: Bytes) -> MergingKey {
    scoped(choice, cluster).merging(key).n(choice.n).r(choice.r).w(choice.w)
}

pub(crate) fn put_with(choice: Chosen, cluster: &Client, change: Change) -> Put {
    let cluster = scoped(choice, cluster);
    let mut put = match change.value {
        Some(value) => cluster.put(change.key, value),
        None => cluster.delete(change.key),
    };
    put = match change.expires {
        None => put,
        Some(Expiry::After(ttl)) if ttl <= TTL_MAX => put.ttl(ttl),
        Some(long @ Expiry::After(_)) => {
            put.expires_at(time::wall(long.time(time::of_cluster(cluster.driver()))))
        }
        Some(Expiry::At(time)) => put.expires_at(time),
    };
    if let Some(context) = &change.context {
        put = put.context(context);
    }
    if let Some(written) = change.written {
        put = put.written(written);
    }
    if let Some(n) = choice.n {
        put = put.n(n);
    }
    if let Some(w) = choice.w {
        put = put.w(w);
    }
    // Prefer this process's server as the coordinator. Different front ends then use different coordinators for a
    // key, which may create more siblings, but Redis clients see only one sibling in any case.
    put.prefer_local()
}

/// A write of one key.
#[derive(Clone)]
pub(crate) struct Change {
    pub(crate) key: Bytes,
    /// `None` for a deletion.
    pub(crate) value: Option<Bytes>,
    pub(crate) expires: Option<Expiry>,
    /// The values that the write replaces. Without a context it replaces everything that was acknowledged before.
    pub(crate) context: Option<Context>,
    /// The original timestamp of a value that is being rewritten.
    pub(crate) written: Option<Hlc>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry {
    After(Duration),
    At(WallMs),
}

impl Expiry {
    /// The expiry of a value that is written at `now`, in milliseconds since 1970.
    pub(crate) fn time(self, now: i64) -> i64 {
        let time = match self {
            Self::After(ttl) => {
                time::wall(now.saturating_add(ttl.as_millis().try_into().unwrap_or(i64::MAX)))
            }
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

/// Fetches the membership view, if a server answers. If `is_local` is set, a server of this process is tried first.
pub(crate) async fn refresh(cluster: &Client, is_local: bool) {
    let refreshed = if is_local { cluster.driver().refresh_locally().await } else { cluster.refresh().await };
    if let Err(error) = refreshed {
        tracing::debug!(%error, "the Redis front end cannot fetch the view");
    }
}

pub(crate) type KeyPages = BoxStream<'static, Result<KeyPage, Error>>;
pub(crate) type Call<'a, A> = BoxFuture<'a, Result<A, Error>>;
