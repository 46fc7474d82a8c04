//! A partition in etcd: the keys with a common prefix.

use std::net::SocketAddrV4;
use std::ops::Range;

use anyhow::Result;

use super::grpc::Channel;
use super::protobuf;
use crate::load::Data;
use crate::ranges::{Sorted, VALUE};

pub(super) struct Prefixed(Channel);

impl Prefixed {
    pub(super) async fn open(endpoints: Vec<SocketAddrV4>) -> Result<Self> {
        Channel::balanced(&endpoints).await.map(Self)
    }
}

impl Sorted for Prefixed {
    async fn put_many(&self, partition: &str, numbers: Range<u32>) -> Result<()> {
        // TxnRequest { success = 2 }, RequestOp { request_put = 2 }
        let put = |number| protobuf::message(&[(1, &key(partition, number)), (2, VALUE.as_bytes())]);
        let op = |number| protobuf::message(&[(2, &protobuf::message(&[(2, &put(number))]))]);
        self.0.call("/etcdserverpb.KV/Txn", &numbers.flat_map(op).collect::<Vec<_>>()).await.map(drop)
    }

    async fn count_right(&self, partition: &str, numbers: Range<u32>) -> Result<usize> {
        // RangeRequest { key = 1, range_end = 2 }. With a limit in place of an end, etcd would count all further keys.
        let request =
            protobuf::message(&[(1, &key(partition, numbers.start)), (2, &key(partition, numbers.end))]);
        let reply = self.0.call("/etcdserverpb.KV/Range", &request).await?;
        let is_right = |pair: &&[u8]| protobuf::bytes(pair, 5) == Some(VALUE.as_bytes());
        Ok(protobuf::repeated(&reply, 2).filter(is_right).count())
    }
}

fn key(partition: &str, number: u32) -> Vec<u8> {
    format!("{partition}/{}", Data::key(number)).into_bytes()
}
