//! The registers of DKVS, through its library. They promise what etcd does: linearizable reads and synced changes.

use std::net::SocketAddrV4;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dkvs::{Client, ClientConfig};

use crate::generator::{self, Keys, Store};
use crate::load::{ATOMIC_DB, Data, Op, Sample};
use crate::process::WAIT_TIME_MAX;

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
        let connect = async {
            let config = ClientConfig { timeout: WAIT_TIME_MAX / 2, ..ClientConfig::default() };
            let client = Client::connect_with(&self.server.to_string(), config).await?;
            Ok(Connected { client, value: self.value.clone() })
        };
        generator::run(connect, op, in_flight, keys)
    }
}

impl Store for Connected {
    async fn get(&self, key: &str) -> Result<()> {
        let found = self.client.register(ATOMIC_DB, key.to_owned()).get().await?;
        ensure!(found.is_some_and(|found| found.value == self.value), "DKVS has a wrong value for {key}");
        Ok(())
    }

    async fn put(&self, key: &str) -> Result<()> {
        self.client.register(ATOMIC_DB, key.to_owned()).set(self.value.clone()).await?;
        Ok(())
    }
}
