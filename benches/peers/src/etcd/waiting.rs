//! etcd's watches, and its lock service. A contender keeps one lease for all its locks.

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Context, Result};

use super::grpc::Channel;
use super::protobuf;
use crate::load::Sample;
use crate::waiting::{self, Contender, new_key};

/// Longer than any phase, so that it needs no renewal.
const LEASE_S: u64 = 3_600;

pub(super) struct Leased {
    channel: Channel,
    lease: u64,
}

pub(super) async fn watch(leader: SocketAddrV4, time: Duration) -> Result<Sample> {
    let (writer, watcher, key) = (Channel::open(leader).await?, Channel::open(leader).await?, new_key());
    // WatchRequest { create_request = 1 }, WatchCreateRequest { key = 1 }
    let request = protobuf::message(&[(1, &protobuf::message(&[(1, key.as_bytes())]))]);
    let mut replies = watcher.stream("/etcdserverpb.Watch/Watch", &request).await?;
    let _created = replies.next().await?;
    let next = async || {
        // WatchResponse { events = 11 }, Event { kv = 2 }, KeyValue { value = 5 }
        let reply = replies.next().await?;
        Ok([11, 2, 5]
            .into_iter()
            .try_fold(&reply[..], protobuf::bytes)
            .context("an event without a value")?
            .to_vec())
    };
    let put = async |value: &str| {
        let request = protobuf::message(&[(1, key.as_bytes()), (2, value.as_bytes())]);
        writer.call("/etcdserverpb.KV/Put", &request).await.map(drop)
    };
    waiting::watch(put, next, time).await
}

impl Leased {
    pub(super) async fn open(leader: SocketAddrV4) -> Result<Self> {
        let channel = Channel::open(leader).await?;
        // LeaseGrantRequest { TTL = 1 }, LeaseGrantResponse { ID = 2 }
        let granted =
            channel.call("/etcdserverpb.Lease/LeaseGrant", &protobuf::integer_field(1, LEASE_S)).await?;
        Ok(Self { channel, lease: protobuf::integer(&granted, 2).context("no lease")? })
    }
}

impl Contender for Leased {
    type Guard = Vec<u8>;

    async fn lock(&self, name: &str) -> Result<Vec<u8>> {
        // LockRequest { name = 1, lease = 2 }, LockResponse { key = 2 }
        let request =
            [protobuf::message(&[(1, name.as_bytes())]), protobuf::integer_field(2, self.lease)].concat();
        let locked = self.channel.call("/v3lockpb.Lock/Lock", &request).await?;
        Ok(protobuf::bytes(&locked, 2).context("a lock without a key")?.to_vec())
    }

    async fn unlock(&self, key: Vec<u8>) -> Result<()> {
        // UnlockRequest { key = 1 }
        self.channel.call("/v3lockpb.Lock/Unlock", &protobuf::message(&[(1, &key)])).await.map(drop)
    }
}
