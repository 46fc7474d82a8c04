//! The registers of DKVS, through its library. They promise what etcd does: linearizable reads and synced changes.

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use dkvs::register::LockGuard;
use dkvs::{Client, ClientConfig};

use crate::generator::{self, Keys, Store, block_on};
use crate::load::{Data, NAMESPACE, Op, Sample};
use crate::process::WAIT_TIME_MAX;
use crate::waiting::{self, Contender, new_key};

const ENDED: &str = "the watch has ended";

const FILL_IN_FLIGHT: usize = 64;

pub(crate) struct Registers {
    /// Tells the client the ring.
    server: SocketAddrV4,
    /// The value of all keys.
    value: Bytes,
}

struct Connected {
    client: Client,
    value: Bytes,
}

impl Registers {
    pub(crate) fn new(server: SocketAddrV4, data: Data) -> Self {
        Self { server, value: data.value().into() }
    }

    /// Writes every key.
    pub(crate) fn fill(&self, data: Data) -> Result<()> {
        self.run(Op::Put, FILL_IN_FLIGHT, Keys::Each(0..data.keys)).map(drop)
    }

    pub(crate) fn run(&self, op: Op, in_flight: usize, keys: Keys) -> Result<Sample> {
        let connect = async { Ok(Connected { client: self.connect().await?, value: self.value.clone() }) };
        generator::run(connect, op, in_flight, keys)
    }

    pub(crate) async fn connect(&self) -> Result<Client> {
        let config = ClientConfig { timeout: WAIT_TIME_MAX / 2, ..ClientConfig::default() };
        Ok(Client::connect_with(&self.server.to_string(), config).await?)
    }

    pub(crate) fn watch(&self, is_register: bool, time: Duration) -> Result<Sample> {
        block_on(time, async {
            let (writer, watcher, key) = (self.connect().await?, self.connect().await?, new_key());
            if is_register {
                let mut states = watcher.register(NAMESPACE, key.clone()).watch();
                let register = writer.register(NAMESPACE, key);
                let next = async || {
                    Ok(states
                        .next()
                        .await
                        .context(ENDED)??
                        .map(|found| found.value.into())
                        .unwrap_or_default())
                };
                waiting::watch(async |value| Ok(register.set(value.to_owned()).await.map(drop)?), next, time)
                    .await
            } else {
                let mut states = watcher.watch(key.clone());
                let next = async || {
                    Ok(states.next().await.context(ENDED)??.latest().cloned().unwrap_or_default().into())
                };
                waiting::watch(
                    async |value| Ok(writer.put(key.clone(), value.to_owned()).await.map(drop)?),
                    next,
                    time,
                )
                .await
            }
        })
    }
}

impl Contender for Client {
    type Guard = LockGuard;

    async fn lock(&self, name: &str) -> Result<LockGuard> {
        Ok(self.register(NAMESPACE, name.to_owned()).lock().await?)
    }

    async fn unlock(&self, guard: LockGuard) -> Result<()> {
        Ok(guard.release().await?)
    }
}

impl Store for Connected {
    async fn get(&self, number: u32) -> Result<()> {
        let key = Data::key(number);
        let found = self.client.register(NAMESPACE, key.clone()).get().await?;
        ensure!(found.is_some_and(|found| found.value == self.value), "DKVS has a wrong value for {key}");
        Ok(())
    }

    async fn put(&self, number: u32) -> Result<()> {
        self.client.register(NAMESPACE, Data::key(number)).set(self.value.clone()).await?;
        Ok(())
    }
}
