//! The cluster's registers, as the front end sees them.

use std::time::Duration;

use bytes::Bytes;
use dkvs::register::{Basis, Changed, Db0, Forecast, Register, RegisterError, Transaction};
use dkvs::{Client, Error, KeyPage, Partition, Socket};
use dkvs_commands::{Command, Reply, Slot};
use futures::future::BoxFuture;

/// A register's database and key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Name {
    pub(crate) db: u8,
    pub(crate) key: Bytes,
}

/// A client of the cluster. Like [`Store`](crate::store::Store), it hides the type of the client's socket. A `timeout`
/// of `None` is the client's usual one.
pub(crate) trait RegisterStore: Send + Sync + 'static {
    fn run<'a>(
        &'a self,
        name: &Name,
        command: &'a Command,
        timeout: Option<Duration>,
    ) -> BoxFuture<'a, Result<Changed<Reply>, Error>>;

    fn transaction(
        &self,
        name: &Name,
        forecast: Forecast,
        timeout: Option<Duration>,
    ) -> Box<dyn AnyTransaction>;

    fn version(&self, name: &Name) -> BoxFuture<'_, Result<u64, Error>>;

    /// Deletes the value that has this version.
    fn delete(&self, name: &Name, version: u64) -> BoxFuture<'static, Result<Changed<bool>, RegisterError>>;

    /// A page of the keys that have a value.
    fn keys(&self, db: u8, from: Partition, records: usize) -> BoxFuture<'_, Result<KeyPage, Error>>;

    /// Fetches the view, if a server answers.
    fn refresh(&self) -> BoxFuture<'_, ()>;

    /// Whether the view has registers.
    fn has_registers(&self) -> bool;

    /// The view's mode of database 0.
    fn redis_db0(&self) -> Db0;
}

/// A [`Transaction`] on any socket.
pub(crate) trait AnyTransaction: Send {
    fn read(&mut self) -> BoxFuture<'_, Result<Basis, Error>>;

    fn end(&mut self, slot: Slot) -> BoxFuture<'_, Result<Option<u64>, Error>>;

    fn into_forecast(self: Box<Self>) -> Forecast;
}

impl<S: Socket> AnyTransaction for Transaction<S> {
    fn read(&mut self) -> BoxFuture<'_, Result<Basis, Error>> {
        Box::pin(Transaction::read(self))
    }

    fn end(&mut self, slot: Slot) -> BoxFuture<'_, Result<Option<u64>, Error>> {
        Box::pin(Transaction::end(self, slot))
    }

    fn into_forecast(self: Box<Self>) -> Forecast {
        Transaction::into_forecast(*self)
    }
}

impl<S: Socket> RegisterStore for Client<S> {
    fn run<'a>(
        &'a self,
        name: &Name,
        command: &'a Command,
        timeout: Option<Duration>,
    ) -> BoxFuture<'a, Result<Changed<Reply>, Error>> {
        let register = register(self, name, timeout);
        Box::pin(async move { register.run(command).await })
    }

    fn transaction(
        &self,
        name: &Name,
        forecast: Forecast,
        timeout: Option<Duration>,
    ) -> Box<dyn AnyTransaction> {
        Box::new(register(self, name, timeout).transaction(forecast))
    }

    fn delete(&self, name: &Name, version: u64) -> BoxFuture<'static, Result<Changed<bool>, RegisterError>> {
        register(self, name, None).delete().if_version(version).into_future()
    }

    fn version(&self, name: &Name) -> BoxFuture<'_, Result<u64, Error>> {
        let register = register(self, name, None);
        Box::pin(async move { register.version().await })
    }

    fn keys(&self, db: u8, from: Partition, records: usize) -> BoxFuture<'_, Result<KeyPage, Error>> {
        Box::pin(self.register_keys(db, from, records))
    }

    fn refresh(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = Client::refresh(self).await {
                tracing::debug!(%error, "the Redis front end cannot fetch the view");
            }
        })
    }

    fn has_registers(&self) -> bool {
        Client::has_registers(self)
    }

    fn redis_db0(&self) -> Db0 {
        Client::redis_db0(self)
    }
}

fn register<S: Socket>(client: &Client<S>, name: &Name, timeout: Option<Duration>) -> Register<S> {
    timeout.into_iter().fold(client.register(name.db, name.key.clone()), Register::timeout)
}
