//! The client library, without the type of its socket.
//!
//! The simulator gives the front end a client on a simulated network. The command table holds plain function pointers,
//! so nothing above this file can be generic. [`Cluster`] adds nothing to the client's methods.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs::register::{Basis, Changed, Db0, Forecast, Register, RegisterError, Transaction};
use dkvs::{
    Client, Context, Error, Get, Got, Hlc, KeyPage, KeyReport, KeyWalk, Put, Quorum, Ring, Scope, ServerName,
    Socket, Status, TTL_MAX, WallMs, Watch, Written,
};
use dkvs_commands::{Command, Reply, Slot};
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk};
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::machine::time;

/// A connection's N, R, W and scope. `None` means the cluster's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct QuorumChoice {
    pub(crate) n: Option<usize>,
    pub(crate) r: Option<usize>,
    pub(crate) w: Option<usize>,
    pub(crate) scope: Option<Scope>,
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
            Self::After(ttl) => time::in_future(ttl),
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

/// A register's database and key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RegisterName {
    pub(crate) db: u8,
    pub(crate) key: Bytes,
}

pub(crate) type KeyPages = BoxStream<'static, Result<KeyPage, Error>>;
pub(crate) type Call<'a, A> = BoxFuture<'a, Result<A, Error>>;
pub(crate) type Found<'a> = &'a mut (dyn FnMut(usize, Got) + Send);

/// A `timeout` of `None` is the client's usual one.
pub(crate) trait Cluster: Send + Sync + 'static {
    fn ring(&self) -> Arc<Ring>;
    fn datacenter(&self) -> Option<String>;
    fn scope(&self) -> Scope;
    fn has_registers(&self) -> bool;
    fn redis_db0(&self) -> Db0;
    fn value_len_max(&self) -> usize;
    fn quorum(&self, choice: QuorumChoice) -> Result<Quorum, Error>;
    /// Fetches the view, if a server answers. With `is_local`, one of this process is asked first.
    fn refresh(&self, is_local: bool) -> BoxFuture<'_, ()>;
    fn await_protocol(&self) -> Call<'_, ()>;
    fn statuses(&self, timeout: Duration) -> BoxFuture<'_, Vec<Result<Status, Error>>>;
    fn register_counts(&self, timeout: Duration) -> BoxFuture<'_, Option<Vec<u64>>>;
    fn walk_keys(&self, walk: KeyWalk) -> KeyPages;

    fn get(&self, key: Bytes, choice: QuorumChoice, timeout: Option<Duration>) -> Call<'static, Got>;
    fn get_if_short(&self, key: Bytes, choice: QuorumChoice) -> Call<'static, Option<Got>>;
    fn try_get_each<'a>(
        &'a self,
        keys: Vec<Bytes>,
        choice: QuorumChoice,
        found: Found<'a>,
    ) -> BoxFuture<'a, ()>;
    fn put(&self, change: Change, choice: QuorumChoice, timeout: Option<Duration>) -> Call<'static, Written>;
    fn explain<'a>(&'a self, server: &'a ServerName, key: Bytes) -> Call<'a, KeyReport>;

    fn run<'a>(
        &'a self,
        name: &RegisterName,
        command: &'a Command,
        timeout: Option<Duration>,
    ) -> Call<'a, Changed<Reply>>;
    fn transaction(
        &self,
        name: &RegisterName,
        forecast: Forecast,
        timeout: Option<Duration>,
    ) -> Box<dyn AnyTransaction>;
    fn delete_version(
        &self,
        name: &RegisterName,
        version: u64,
    ) -> BoxFuture<'static, Result<Changed<bool>, RegisterError>>;
    fn watch(&self, name: &RegisterName, command: &Command) -> Watch<Reply>;

    fn remote_servers(&self) -> (Vec<ServerName>, usize);
    fn own_servers(&self) -> Vec<ServerName>;
    fn ask_front_end<'a>(
        &'a self,
        server: &'a ServerName,
        ask: FrontEndAsk,
    ) -> BoxFuture<'a, Option<FrontEndAnswer>>;
    fn has_stopped<'a>(&'a self, server: &'a ServerName) -> BoxFuture<'a, bool>;
}

/// A [`Transaction`] on any socket.
pub(crate) trait AnyTransaction: Send {
    fn read(&mut self) -> Call<'_, Basis>;
    fn end(&mut self, slot: Slot) -> Call<'_, Option<u64>>;
    fn into_forecast(self: Box<Self>) -> Forecast;
}

impl<S: Socket> Cluster for Client<S> {
    fn ring(&self) -> Arc<Ring> {
        self.ring()
    }

    fn datacenter(&self) -> Option<String> {
        self.datacenter()
    }

    fn scope(&self) -> Scope {
        self.scope()
    }

    fn has_registers(&self) -> bool {
        self.has_registers()
    }

    fn redis_db0(&self) -> Db0 {
        self.redis_db0()
    }

    fn value_len_max(&self) -> usize {
        self.value_len_max()
    }

    fn quorum(&self, QuorumChoice { n, r, w, scope }: QuorumChoice) -> Result<Quorum, Error> {
        in_scope(self, scope).quorum(n, r, w)
    }

    fn refresh(&self, is_local: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let refreshed = if is_local { self.refresh_locally().await } else { self.refresh().await };
            if let Err(error) = refreshed {
                tracing::debug!(%error, "the Redis front end cannot fetch the view");
            }
        })
    }

    fn await_protocol(&self) -> Call<'_, ()> {
        Box::pin(self.await_protocol())
    }

    fn statuses(&self, timeout: Duration) -> BoxFuture<'_, Vec<Result<Status, Error>>> {
        Box::pin(async move { self.statuses(timeout).await.1 })
    }

    fn register_counts(&self, timeout: Duration) -> BoxFuture<'_, Option<Vec<u64>>> {
        Box::pin(self.register_counts(timeout))
    }

    fn walk_keys(&self, walk: KeyWalk) -> KeyPages {
        self.walk_keys(walk)
    }

    fn get(&self, key: Bytes, choice: QuorumChoice, timeout: Option<Duration>) -> Call<'static, Got> {
        timeout.into_iter().fold(get(self, key, choice), Get::timeout).into_future()
    }

    fn get_if_short(&self, key: Bytes, choice: QuorumChoice) -> Call<'static, Option<Got>> {
        Box::pin(get(self, key, choice).if_short())
    }

    fn try_get_each<'a>(
        &'a self,
        keys: Vec<Bytes>,
        choice: QuorumChoice,
        found: Found<'a>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(
            async move { in_scope(self, choice.scope).try_get_each(keys, choice.n, choice.r, found).await },
        )
    }

    fn put(&self, change: Change, choice: QuorumChoice, timeout: Option<Duration>) -> Call<'static, Written> {
        let mut put = match change.value {
            Some(value) => self.put(change.key, value),
            None => self.delete(change.key),
        };
        put = match change.expires {
            None => put,
            Some(Expiry::After(ttl)) if ttl <= TTL_MAX => put.ttl(ttl),
            Some(Expiry::After(ttl)) => put.expires_at(time::in_future(ttl)),
            Some(Expiry::At(time)) => put.expires_at(time),
        };
        put = change.context.iter().fold(put, Put::context);
        put = change.written.into_iter().fold(put, Put::written);
        put = choice.n.into_iter().fold(put, Put::n);
        put = choice.w.into_iter().fold(put, Put::w);
        put = choice.scope.into_iter().fold(put, Put::scope);
        put = timeout.into_iter().fold(put, Put::timeout);
        // Redis clients see one of the siblings in any case.
        put.prefer_local().into_future()
    }

    fn explain<'a>(&'a self, server: &'a ServerName, key: Bytes) -> Call<'a, KeyReport> {
        Box::pin(self.explain(server, key))
    }

    fn run<'a>(
        &'a self,
        name: &RegisterName,
        command: &'a Command,
        timeout: Option<Duration>,
    ) -> Call<'a, Changed<Reply>> {
        let register = register(self, name, timeout);
        Box::pin(async move { register.run(command).await })
    }

    fn transaction(
        &self,
        name: &RegisterName,
        forecast: Forecast,
        timeout: Option<Duration>,
    ) -> Box<dyn AnyTransaction> {
        Box::new(register(self, name, timeout).transaction(forecast))
    }

    fn delete_version(
        &self,
        name: &RegisterName,
        version: u64,
    ) -> BoxFuture<'static, Result<Changed<bool>, RegisterError>> {
        register(self, name, None).delete().if_version(version).into_future()
    }

    fn watch(&self, name: &RegisterName, command: &Command) -> Watch<Reply> {
        register(self, name, None).watch_reply(command)
    }

    fn remote_servers(&self) -> (Vec<ServerName>, usize) {
        self.remote_servers()
    }

    fn own_servers(&self) -> Vec<ServerName> {
        self.own_servers()
    }

    fn ask_front_end<'a>(
        &'a self,
        server: &'a ServerName,
        ask: FrontEndAsk,
    ) -> BoxFuture<'a, Option<FrontEndAnswer>> {
        Box::pin(self.ask_front_end(server, ask))
    }

    fn has_stopped<'a>(&'a self, server: &'a ServerName) -> BoxFuture<'a, bool> {
        Box::pin(self.has_stopped(server))
    }
}

impl<S: Socket> AnyTransaction for Transaction<S> {
    fn read(&mut self) -> Call<'_, Basis> {
        Box::pin(Transaction::read(self))
    }

    fn end(&mut self, slot: Slot) -> Call<'_, Option<u64>> {
        Box::pin(Transaction::end(self, slot))
    }

    fn into_forecast(self: Box<Self>) -> Forecast {
        Transaction::into_forecast(*self)
    }
}

fn get<S: Socket>(client: &Client<S>, key: Bytes, choice: QuorumChoice) -> Get<S> {
    let get = choice.n.into_iter().fold(client.get(key), Get::n);
    choice.scope.into_iter().fold(choice.r.into_iter().fold(get, Get::r), Get::scope)
}

fn in_scope<S: Socket>(client: &Client<S>, scope: Option<Scope>) -> Cow<'_, Client<S>> {
    scope.map_or(Cow::Borrowed(client), |scope| Cow::Owned(client.in_scope(scope)))
}

fn register<S: Socket>(client: &Client<S>, name: &RegisterName, timeout: Option<Duration>) -> Register<S> {
    timeout.into_iter().fold(client.register(name.db, name.key.clone()), Register::timeout)
}
