//! etcd: three members with default settings, and a gRPC client of one thread that talks to the leader.
//!
//! A put is acknowledged when two members have synced it. A get is linearizable, which is more than DKVS promises.
//! Field numbers are those of `etcdserverpb` and `mvccpb`.

mod grpc;

mod protobuf;

use std::cell::RefCell;
use std::fs::File;
use std::net::SocketAddrV4;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use hdrhistogram::Histogram;
use tempfile::TempDir;
use tokio::runtime::{Builder, LocalOptions};
use tokio::task::JoinSet;

use self::grpc::Channel;
use crate::SERVERS;
use crate::load::{Client, Data, Load, Op, Sample};
use crate::process::{Process, WAIT_TIME_MAX, data_directory, free_ports, retry};
use crate::rounds::System;

pub(crate) const PROGRAM: &str = "etcd";

const FILL_IN_FLIGHT: usize = 256;

/// All members write their messages to this file.
const LOG: &str = "etcd.log";

pub(crate) struct Etcd {
    /// The leader comes first, here and in `addresses`.
    servers: Vec<Process>,
    addresses: Vec<SocketAddrV4>,
    data: Data,
    /// The value of all keys.
    value: Vec<u8>,
    directory: TempDir,
}

impl Etcd {
    /// Starts the members, and writes every key.
    pub(crate) fn start(data: Data) -> Result<Self> {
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
            servers.push(Process::start(command.current_dir(&directory).stderr(log.try_clone()?))?);
        }
        let mut etcd = Self { servers, addresses, data, value: data.value(), directory };
        retry(|| etcd.find_leader())
            .with_context(|| format!("etcd does not start: {}", etcd.last_message()))?;
        let mut keys = 0..data.keys;
        etcd.drive(Op::Put, FILL_IN_FLIGHT, Duration::ZERO, move |_| keys.next())?;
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

    /// Keeps calls in flight for about `time`, until `next_key` has no more. It is given the time since the start.
    fn drive(
        &self,
        op: Op,
        in_flight: usize,
        time: Duration,
        next_key: impl FnMut(Duration) -> Option<u32> + 'static,
    ) -> Result<Sample> {
        block_on(time, async {
            let generator = Rc::new(Generator {
                channel: Channel::open(self.addresses[0]).await?,
                op,
                value: self.value.clone(),
                next_key: RefCell::new(next_key),
                start: Instant::now(),
                latencies: Histogram::new(3)?.into(),
            });
            let mut workers = JoinSet::new();
            for _ in 0..in_flight {
                workers.spawn_local(generator.clone().work());
            }
            while let Some(ended) = workers.join_next().await {
                ended??;
            }
            Ok(Sample::new(&generator.latencies.borrow(), generator.start.elapsed()))
        })
    }
}

impl System for Etcd {
    fn servers(&self) -> &[Process] {
        &self.servers
    }

    fn run(&mut self, load: Load, time: Duration) -> Result<Sample> {
        let Client::Native { in_flight } = load.client else { bail!("etcd has no Redis port") };
        let keys = self.data.keys;
        self.drive(load.op, in_flight, time, move |elapsed| {
            (elapsed < time).then(|| rand::random_range(0..keys))
        })
    }

    /// A slow disk can cause an election.
    fn prepare(&mut self, _load: Load) -> Result<Vec<Duration>> {
        retry(|| self.find_leader())?;
        Ok(Vec::new())
    }
}

struct Generator<F> {
    channel: Channel,
    op: Op,
    value: Vec<u8>,
    next_key: RefCell<F>,
    start: Instant,
    latencies: RefCell<Histogram<u64>>,
}

impl<F: FnMut(Duration) -> Option<u32>> Generator<F> {
    async fn work(self: Rc<Self>) -> Result<()> {
        loop {
            let begun = self.start.elapsed();
            let Some(key) = self.next_key.borrow_mut()(begun).map(Data::key) else { return Ok(()) };
            match self.op {
                Op::Get => self.get(&key).await?,
                Op::Put => self.put(&key).await?,
            }
            self.latencies.borrow_mut().record(u64::try_from((self.start.elapsed() - begun).as_nanos())?)?;
        }
    }

    async fn get(&self, key: &str) -> Result<()> {
        // RangeRequest { key = 1 } is linearizable unless it says otherwise.
        let request = protobuf::message(&[(1, key.as_bytes())]);
        let reply = self.channel.call("/etcdserverpb.KV/Range", &request).await?;
        // RangeResponse { kvs = 2 }, KeyValue { key = 1, value = 5 }
        let pair = protobuf::bytes(&reply, 2).with_context(|| format!("etcd does not find {key}"))?;
        let found = [1, 5].map(|field| protobuf::bytes(pair, field));
        ensure!(found == [Some(key.as_bytes()), Some(&self.value)], "etcd has a wrong value for {key}");
        Ok(())
    }

    async fn put(&self, key: &str) -> Result<()> {
        // PutRequest { key = 1, value = 2 }
        let request = protobuf::message(&[(1, key.as_bytes()), (2, &self.value)]);
        self.channel.call("/etcdserverpb.KV/Put", &request).await.map(drop)
    }
}

async fn is_leader(member: SocketAddrV4) -> Result<bool> {
    let status = Channel::open(member).await?.call("/etcdserverpb.Maintenance/Status", &[]).await?;
    // StatusResponse { header = 1, leader = 4 }, ResponseHeader { member_id = 2 }
    let id = protobuf::bytes(&status, 1).and_then(|header| protobuf::integer(header, 2));
    Ok(protobuf::integer(&status, 4) == Some(id.context("the status names no member")?))
}

/// Runs calls that should end after about `time`.
fn block_on<T>(time: Duration, calls: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default())?;
    runtime.block_on(async {
        tokio::time::timeout(time + WAIT_TIME_MAX, calls).await.context("etcd does not reply")?
    })
}
