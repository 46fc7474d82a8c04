//! etcd: three members, and a gRPC client of one thread.
//!
//! A put is acknowledged when two members have synced it. A get is linearizable, like that of a register.
//! Field numbers are those of `etcdserverpb` and `mvccpb`.

mod grpc;

mod protobuf;

mod ranges;

mod waiting;

use std::fs::File;
use std::net::SocketAddrV4;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use self::grpc::Channel;
use self::ranges::Prefixed;
use self::waiting::Leased;
use crate::SERVERS;
use crate::generator::{self, Keys, Store, block_on};
use crate::load::{Client, Data, Load, Op, Sample};
use crate::process::{Process, data_directory, free_ports, retry};
use crate::rounds::System;
use crate::settings::{Candidate, Connections};
use crate::waiting::contend;

pub(crate) const PROGRAM: &str = "etcd";

const FILL_IN_FLIGHT: usize = 256;

/// All members write their messages to this file.
const LOG: &str = "etcd.log";

pub(crate) struct Etcd {
    /// The leader comes first, here and in `addresses`.
    servers: Vec<Process>,
    addresses: Vec<SocketAddrV4>,
    connections: Connections,
    data: Data,
    /// The value of all keys.
    value: Vec<u8>,
    directory: TempDir,
}

impl Etcd {
    /// Starts the members, and writes every key.
    pub(crate) fn start(candidate: Candidate, data: Data, client: Client) -> Result<Self> {
        let directory = data_directory()?;
        let mut addresses = free_ports(2 * SERVERS)?;
        let peers = addresses.split_off(SERVERS);
        let name = |peer: &SocketAddrV4| format!("member-{}", peer.port());
        let cluster: Vec<_> = peers.iter().map(|peer| format!("{}=http://{peer}", name(peer))).collect();
        let log = File::create(directory.path().join(LOG))?;
        let mut servers = Vec::new();
        for (address, peer) in addresses.iter().zip(&peers) {
            let (client_url, peer_url) = (format!("http://{address}"), format!("http://{peer}"));
            let mut command = Command::new(PROGRAM);
            command.args([
                "--name",
                &name(peer),
                "--data-dir",
                &name(peer),
                "--initial-cluster",
                &cluster.join(","),
            ]);
            command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
            command.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
            command.args(candidate.options);
            servers.push(Process::start(command.current_dir(&directory).stderr(log.try_clone()?))?);
        }
        let connections = candidate.connections;
        let mut etcd = Self { servers, addresses, connections, data, value: data.value(), directory };
        retry(|| etcd.find_leader())
            .with_context(|| format!("etcd does not start: {}", etcd.last_message()))?;
        if let Client::Range { .. } | Client::HttpRange { .. } = client {
            crate::ranges::fill(client, || Prefixed::open(etcd.endpoints()))?;
        } else {
            etcd.drive(Op::Put, FILL_IN_FLIGHT, Keys::Each(0..data.keys))?;
        }
        Ok(etcd)
    }

    fn last_message(&self) -> String {
        let log = std::fs::read_to_string(self.directory.path().join(LOG)).unwrap_or_default();
        log.lines().last().unwrap_or_default().to_owned()
    }

    /// Moves the leader to the front.
    fn find_leader(&mut self) -> Result<()> {
        for index in 0..self.addresses.len() {
            if block_on(Duration::ZERO, is_leader(self.addresses[index]))? {
                self.addresses.swap(0, index);
                self.servers.swap(0, index);
                return Ok(());
            }
        }
        bail!("etcd has no leader")
    }

    /// The member at the other end of each connection.
    fn endpoints(&self) -> Vec<SocketAddrV4> {
        match self.connections {
            Connections::ToLeader(count) => vec![self.addresses[0]; count],
            Connections::ToEachMember => self.addresses.clone(),
        }
    }

    fn drive(&self, op: Op, in_flight: usize, keys: Keys) -> Result<Sample> {
        let connect = async {
            Ok(Connected { channel: Channel::balanced(&self.endpoints()).await?, value: self.value.clone() })
        };
        generator::run(connect, op, in_flight, keys)
    }
}

impl System for Etcd {
    fn servers(&self) -> &[Process] {
        &self.servers
    }

    fn run(&mut self, load: Load, time: Duration) -> Result<Sample> {
        if let Client::Watch { .. } = load.client {
            return block_on(time, waiting::watch(self.addresses[0], time));
        } else if let Client::Lock { contenders } = load.client {
            return contend(async || Leased::open(self.addresses[0]).await, contenders, time);
        } else if let Client::Range { len } | Client::HttpRange { len } = load.client {
            return crate::ranges::run(Prefixed::open(self.endpoints()), len, time);
        }
        let (Client::Native { in_flight } | Client::Register { in_flight }) = load.client else {
            bail!("etcd has no Redis port")
        };
        self.drive(load.op, in_flight, Keys::Random { count: self.data.keys, time })
    }

    /// A slow disk can cause an election.
    fn prepare(&mut self, _load: Load) -> Result<Vec<Duration>> {
        retry(|| self.find_leader())?;
        Ok(Vec::new())
    }
}

struct Connected {
    channel: Channel,
    value: Vec<u8>,
}

impl Store for Connected {
    async fn get(&self, number: u32) -> Result<()> {
        let key = Data::key(number);
        // RangeRequest { key = 1 } is linearizable unless it says otherwise.
        let request = protobuf::message(&[(1, key.as_bytes())]);
        let reply = self.channel.call("/etcdserverpb.KV/Range", &request).await?;
        // RangeResponse { kvs = 2 }, KeyValue { key = 1, value = 5 }
        let pair = protobuf::bytes(&reply, 2).with_context(|| format!("etcd does not find {key}"))?;
        let found = [1, 5].map(|field| protobuf::bytes(pair, field));
        ensure!(found == [Some(key.as_bytes()), Some(&self.value)], "etcd has a wrong value for {key}");
        Ok(())
    }

    async fn put(&self, number: u32) -> Result<()> {
        // PutRequest { key = 1, value = 2 }
        let request = protobuf::message(&[(1, Data::key(number).as_bytes()), (2, &self.value)]);
        self.channel.call("/etcdserverpb.KV/Put", &request).await.map(drop)
    }
}

async fn is_leader(member: SocketAddrV4) -> Result<bool> {
    let status = Channel::open(member).await?.call("/etcdserverpb.Maintenance/Status", &[]).await?;
    // StatusResponse { header = 1, leader = 4 }, ResponseHeader { member_id = 2 }
    let id = protobuf::bytes(&status, 1).and_then(|header| protobuf::integer(header, 2));
    Ok(protobuf::integer(&status, 4) == Some(id.context("the status names no member")?))
}
