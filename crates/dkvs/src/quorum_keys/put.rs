//! Puts and deletes. A builder collects the settings, and `await` sends the request.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::item::has_mark;
use dkvs_core::limits::{EXPIRES_MAX, TTL_MS_MAX};
use dkvs_core::quorum::scope::Scope;
use dkvs_core::ring::RingId;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerName;
use dkvs_driver::Driver;
use dkvs_driver::error::{Error, QuorumKind, StandIn};
use dkvs_driver::into_bytes::IntoBytes;
use dkvs_driver::quorum_keys::context::Context;
use dkvs_driver::quorum_keys::coordinate::{Done, Task, named};
use dkvs_driver::routing::snapshot::AttemptFields;
use dkvs_proto::message::Durability;
use dkvs_proto::message::client::{
    self as wire, ClientAnswer, ClientRequest, Expiry, PutBody, PutDone, Token,
};
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::client::Client;

/// The longest time to live of a value: 100 years.
pub const TTL_MAX: Duration = Duration::from_millis(TTL_MS_MAX);

/// A put or a delete. Await it to send it.
#[must_use = "an operation is sent when it is awaited"]
#[derive(Clone, Debug)]
pub struct Put {
    driver: Driver,
    key: Bytes,
    body: PutBody,
    context: Option<Context>,
    n: Option<usize>,
    w: Option<usize>,
    durability: Durability,
    ttl: Option<Duration>,
    expires_at: Option<WallMs>,
    written: Option<Hlc>,
    name: Option<u128>,
    sloppy: Option<bool>,
    timeout: Duration,
    prefers_local: bool,
}

/// A successful write: at least `w` servers have acknowledged it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    acked: Vec<ServerName>,
    stand_ins: Vec<StandIn>,
    context: Context,
    is_repeated: bool,
}

impl Written {
    /// The owners that had acknowledged when the coordinator replied. With the stand-ins, there are at least `w`.
    #[must_use]
    pub fn acked(&self) -> &[ServerName] {
        &self.acked
    }

    /// The servers that stood in for owners. Empty unless the request was sloppy.
    #[must_use]
    pub fn stand_ins(&self) -> &[StandIn] {
        &self.stand_ins
    }

    /// Whether the client resent the write, to another server or to a restarted one, because the first attempt got no
    /// answer. If the first coordinator had begun the write, its copy may reappear once, as a sibling of a later value.
    #[must_use]
    pub fn is_repeated(&self) -> bool {
        self.is_repeated
    }

    /// A context that covers this write, and all values that the client had seen before. A get can
    /// [wait for it](crate::Get::after).
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.context
    }
}

impl Client {
    /// Writes a value. Await the builder to send it.
    pub fn put<K, V>(&self, key: impl IntoBytes<K>, value: impl IntoBytes<V>) -> Put {
        Put::new(self.driver.clone(), key.into_bytes(), PutBody::Value(value.into_bytes()))
    }

    /// Deletes a key; deleting one that does not exist succeeds. Await the builder to send it.
    pub fn delete<K>(&self, key: impl IntoBytes<K>) -> Put {
        Put::new(self.driver.clone(), key.into_bytes(), PutBody::Tombstone)
    }
}

impl Put {
    /// Sets N, the number of replicas.
    pub fn n(mut self, n: usize) -> Self {
        self.n = Some(n);
        self
    }

    /// Sets W, the number of acknowledgements that the write waits for.
    pub fn w(mut self, w: usize) -> Self {
        self.w = Some(w);
        self
    }

    /// Sets the datacenters in which N and W count. All owners get the write, whatever the scope.
    pub fn scope(mut self, scope: Scope) -> Self {
        self.driver.set_scope(scope);
        self
    }

    /// Sets how durable the write must be before a server acknowledges it. The server's own setting is the minimum.
    pub fn durability(mut self, durability: Durability) -> Self {
        self.durability = durability;
        self
    }

    /// Sets a time to live: whole milliseconds from 1 ms to [`TTL_MAX`]. After it, gets no longer find the value.
    /// A delete cannot expire.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self.expires_at = None;
        self
    }

    /// Sets the expiry time, in milliseconds since the Unix epoch, up to [`EXPIRES_MAX`]. Gets never return an expired
    /// value. A delete cannot expire.
    pub fn expires_at(mut self, time: WallMs) -> Self {
        self.ttl = None;
        self.expires_at = Some(time);
        self
    }

    /// Keeps the timestamp of a value that was [read](crate::Got::versions) and is rewritten, for example to extend its
    /// TTL. With a new timestamp it would look newer than a write made in between, and hide it. Gets collapse siblings
    /// with the same timestamp and value into one.
    pub fn written(mut self, time: Hlc) -> Self {
        self.written = Some(time);
        self
    }

    /// Sets an idempotency key: gets collapse writes of one key with the same name into one. After an unknown outcome,
    /// a program can therefore retry a put with a context, even after a restart, without adding a sibling. Different
    /// values must never share a name; a hash of the value and its origin is a good choice.
    pub fn named(mut self, name: u128) -> Self {
        self.name = Some(name);
        self
    }

    /// Allows a sloppy quorum: other servers may stand in for owners that are down, and keep the write as a hint. Until
    /// the owners are back, only sloppy gets can find the write, and even they may miss it. See
    /// docs/reference/guarantees.md, *Sloppy quorums*.
    pub fn sloppy(mut self, sloppy: bool) -> Self {
        self.sloppy = Some(sloppy);
        self
    }

    /// Replaces exactly the values that `context` covers. Without one, the write replaces all acknowledged values.
    pub fn context(mut self, context: &Context) -> Self {
        self.context = Some(context.clone());
        self
    }

    /// Sets the timeout of the request, including all retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Prefers an owner [in this process](dkvs_driver::Driver::link_locally) as the coordinator, which saves a hop. By
    /// default the key's first owner coordinates, which orders most concurrent writes without a context. With several
    /// coordinators, such writes become siblings more often.
    pub fn prefer_local(mut self) -> Self {
        self.prefers_local = true;
        self.driver.expect_local_puts();
        self
    }

    fn new(driver: Driver, key: Bytes, body: PutBody) -> Self {
        let timeout = driver.timeout();
        Self {
            driver,
            key,
            body,
            context: None,
            n: None,
            w: None,
            durability: Durability::default(),
            ttl: None,
            expires_at: None,
            written: None,
            name: None,
            sloppy: None,
            timeout,
            prefers_local: false,
        }
    }

    fn expiry(&self) -> Result<Option<Expiry>, Error> {
        let fault = match (self.ttl, self.expires_at) {
            (None, None) => return Ok(None),
            _ if matches!(self.body, PutBody::Tombstone) => "a deletion does not expire".into(),
            (Some(ttl), _) => match u64::try_from(ttl.as_millis()) {
                Ok(ttl_ms @ 1..=TTL_MS_MAX) => return Ok(Some(Expiry::After(ttl_ms))),
                Ok(_) | Err(_) => format!("a value expires after 1 ms to 100 years, not {ttl:?}"),
            },
            (None, Some(time @ 0..=EXPIRES_MAX)) => return Ok(Some(Expiry::At(time))),
            (None, Some(time)) => format!("a value expires up to {EXPIRES_MAX} ms after 1970, not at {time}"),
        };
        Err(Error::Usage(fault))
    }

    async fn send(self) -> Result<Written, Error> {
        let start = Instant::now();
        self.driver.check_key(&self.key)?;
        if let PutBody::Value(value) = &self.body {
            let len_max = self.driver.config().value_len_max;
            if value.len() > len_max {
                let len = value.len();
                return Err(Error::Usage(format!(
                    "the value has {len} bytes; at most {len_max} are allowed"
                )));
            }
        }
        let expires = self.expiry()?;
        let chosen = self.driver.chosen(self.n, None, self.w);
        let put = wire::Put {
            // Placeholders: each attempt fills these in from its `AttemptFields`.
            ring: RingId::from_bits(0),
            n: 0,
            w: 0,
            timeout_ms: 0,
            sloppy: false,
            key: self.key.clone(),
            body: self.body,
            // An empty context says that the client has seen no value.
            context: self.context.map(|context| Token(context.into())),
            op: self.name.map_or_else(|| self.driver.next_op(), named),
            forwarded: false,
            durability: self.durability,
            expires,
            written: self.written,
        };
        let request = |AttemptFields { ring, n, w, is_sloppy: sloppy, timeout_ms, scoped, .. }| {
            ClientRequest::Put(
                wire::Put { ring, n, w, timeout_ms, sloppy, ..put.clone() },
                scoped.unwrap_or_default(),
            )
        };
        let read = |answer| if let ClientAnswer::Put(done) = answer { Some(done) } else { None };
        let mut permit = self.driver.window(QuorumKind::Write).enter(start, self.timeout).await?;
        if has_mark(&self.key) {
            self.driver.with_items(permit.start + self.timeout).await?;
        }
        let task = Task {
            partition: Partition::of_key(&self.key),
            kind: QuorumKind::Write,
            chosen,
            sloppy: self.sloppy,
            deadline: permit.start + self.timeout,
            extension: self.driver.extension(permit.start, self.timeout),
            is_short_only: false,
            prefers_local: self.prefers_local,
            is_edit: false,
        };
        // The future is boxed, so that a queued put takes little memory.
        let Done { answer, is_repeated, snapshot } = Box::pin(self.driver.coordinate(task, request, read))
            .await
            .inspect_err(|error| permit.failed(error))?;
        let PutDone { acked, context, stand_ins } = answer;
        let acked = snapshot.names(acked);
        let stand_ins = snapshot.stand_ins(stand_ins);
        Ok(Written { acked, stand_ins, context: Context::from_bytes(context.0), is_repeated })
    }
}

impl IntoFuture for Put {
    type Output = Result<Written, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
