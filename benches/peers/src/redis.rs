//! Redis, Valkey or Kvrocks: a primary and two replicas.
//!
//! A native put is a `SET` and a `WAIT 1 0` in one piece: Redis replies when the primary and one replica have the
//! value, as DKVS does with N = 3 and W = 2. redis-benchmark sends no `WAIT`, so its `SET` waits for the primary only,
//! and so do all other writes, except those with `WAITAOF`. A get always asks the primary alone.

use std::net::SocketAddrV4;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use crate::load::{Client, Data, Durability, Load, REDIS_CLIENTS, Sample};
use crate::process::{Process, data_directory, free_ports, retry};
use crate::redis_benchmark::RedisBenchmark;
use crate::resp::{self, Connection, Traffic};
use crate::rounds::System;
use crate::settings::Candidate;
use crate::{SERVERS, collections, counter, large, pairs, ranges, rate_limit, shared_keys};

/// A server of the Redis protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flavor {
    Redis,
    Valkey,
    Kvrocks,
}

pub(crate) struct Redis {
    flavor: Flavor,
    /// How many I/O threads Valkey has during a phase, if it has any.
    io_threads: Option<&'static str>,
    servers: Vec<Process>,
    /// The primary comes first.
    addresses: Vec<SocketAddrV4>,
    data: Data,
    benchmark: RedisBenchmark,
    _directories: Vec<TempDir>,
}

impl Flavor {
    pub(crate) fn program(self) -> &'static str {
        match self {
            Self::Redis => "redis-server",
            Self::Valkey => "valkey-server",
            Self::Kvrocks => "kvrocks",
        }
    }

    fn command(self, address: SocketAddrV4, primary: SocketAddrV4, durability: Durability) -> Command {
        let mut command = Command::new(self.program());
        command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
        let syncs = if durability == Durability::Fsync { "yes" } else { "no" };
        if self == Self::Kvrocks {
            command.args(["--rocksdb.write_options.sync", syncs]);
            // A replica then syncs once for all that it has pulled. Scripts that name their keys run concurrently.
            command.args(["--replication-group-sync", "yes", "--lua-strict-key-accessing", "yes"]);
            if address != primary {
                command.args(["--slaveof", &format!("127.0.0.1 {}", primary.port())]);
            }
            return command;
        }
        command.args(["--save", "", "--appendonly", syncs, "--appendfsync", "always"]);
        command.args(["--repl-diskless-sync-delay", "0", "--databases", "32"]);
        // By default the primary drops a replica that lags, and then has less to do.
        command.args(["--client-output-buffer-limit", "replica", "0", "0", "0"]);
        if address != primary {
            command.args(["--replicaof", "127.0.0.1", &primary.port().to_string()]);
        }
        command
    }

    fn require_replicas(self, primary: SocketAddrV4) -> Result<()> {
        let info = info(primary)?;
        let online = match self {
            Self::Redis | Self::Valkey => info.matches("state=online").count(),
            Self::Kvrocks => field(&info, "connected_slaves")?.parse()?,
        };
        ensure!(online == SERVERS - 1, "{self:?} has {online} replicas online");
        Ok(())
    }
}

impl Redis {
    /// Starts the servers, and writes the keys that `client` will ask for.
    pub(crate) fn start(
        flavor: Flavor,
        candidate: Candidate,
        durability: Durability,
        data: Data,
        client: Client,
    ) -> Result<Self> {
        let addresses = free_ports(SERVERS)?;
        let primary = addresses[0];
        let directories = addresses.iter().map(|_| data_directory()).collect::<Result<Vec<_>>>()?;
        let mut servers = Vec::new();
        for (&address, directory) in addresses.iter().zip(&directories) {
            let mut command = flavor.command(address, primary, durability);
            // The replicas have no clients, so more threads there would only take the primary's CPU time.
            if address == primary {
                command.args(candidate.options);
            }
            servers.push(Process::start(command.arg("--dir").arg(directory.path()).current_dir(directory))?);
        }
        retry(|| flavor.require_replicas(primary))?;
        let benchmark = RedisBenchmark::new(primary, data);
        match client {
            Client::Native { .. } | Client::Resp { .. } => resp::fill(primary, data)?,
            Client::Large { db, .. } => large::fill(db, primary, data)?,
            Client::RedisBenchmark { .. } => benchmark.fill()?,
            Client::Range { .. } => ranges::fill_redis(primary)?,
            Client::Shared(load) => shared_keys::fill(primary, data, load)?,
            Client::HttpRange { .. }
            | Client::Register { .. }
            | Client::Library { .. }
            | Client::Counter { .. }
            | Client::OwnKey(_)
            | Client::Pairs { .. }
            | Client::Watch { .. }
            | Client::Lock { .. }
            | Client::SharedLimit { .. } => {}
        }
        let io_threads = candidate.value_of("--io-threads").filter(|_| flavor == Flavor::Valkey);
        let redis =
            Self { flavor, io_threads, servers, addresses, data, benchmark, _directories: directories };
        redis.stop_io_threads()?;
        Ok(redis)
    }

    /// Valkey's I/O threads go on spinning for many seconds after a load, which would slow the next system's phase.
    fn stop_io_threads(&self) -> Result<()> {
        if self.io_threads.is_some() { self.set_io_threads("1") } else { Ok(()) }
    }

    fn wake_io_threads(&self) -> Result<()> {
        self.io_threads.map_or(Ok(()), |count| self.set_io_threads(count))
    }

    fn set_io_threads(&self, count: &str) -> Result<()> {
        let set =
            Connection::open(self.addresses[0])?.ok(&[b"CONFIG", b"SET", b"io-threads", count.as_bytes()]);
        set.context("cannot change Valkey's io-threads; that needs Valkey 9")
    }

    fn drive(&mut self, Load { op, client }: Load, time: Duration) -> Result<Sample> {
        let (connections, pipeline) = match client {
            Client::Native { in_flight } => (in_flight, 1),
            Client::Resp { pipeline } => (REDIS_CLIENTS, pipeline),
            Client::RedisBenchmark { pipeline } => return self.benchmark.run(op, pipeline, time),
            Client::Counter { connections } => return counter::run(&self.addresses[..1], connections, time),
            Client::OwnKey(value) => return collections::run(self.addresses[0], op, value, time),
            Client::Pairs { db } => return pairs::run(db, self.addresses[0], self.data, time),
            Client::SharedLimit { connections } => {
                return rate_limit::run(&self.addresses[..1], connections, time);
            }
            Client::Large { db, is_zipfian } => {
                return large::run(db, self.addresses[0], self.data, op, is_zipfian, time);
            }
            Client::Range { len } => return ranges::run_redis(self.addresses[0], len, time),
            Client::Shared(load) => return shared_keys::run(self.addresses[0], self.data, load, time),
            Client::HttpRange { .. } => bail!("Redis has no HTTP port"),
            Client::Library { .. } => bail!("the library is only for DKVS"),
            Client::Register { .. } | Client::Watch { .. } | Client::Lock { .. } => {
                bail!("Redis has no linearizable keys")
            }
        };
        Traffic { op, connections, pipeline, waits_for_replica: true }.run(self.addresses[0], self.data, time)
    }
}

impl System for Redis {
    fn servers(&self) -> &[Process] {
        &self.servers
    }

    fn run(&mut self, load: Load, time: Duration) -> Result<Sample> {
        self.wake_io_threads()?;
        let sample = self.drive(load, time)?;
        self.stop_io_threads()?;
        Ok(sample)
    }

    fn prepare(&mut self, load: Load) -> Result<Vec<Duration>> {
        self.flavor.require_replicas(self.addresses[0])?;
        if let Client::OwnKey(value) = load.client {
            collections::fill(self.addresses[0], value)?;
        }
        Ok(Vec::new())
    }

    /// Whether a replica lags, or a child process rewrites an AOF.
    fn is_busy(&self) -> Result<bool> {
        let (mut offsets, mut is_rewriting) = (Vec::new(), false);
        for &address in &self.addresses {
            let info = info(address)?;
            offsets.push(field(&info, "master_repl_offset")?.to_owned());
            is_rewriting |= self.flavor != Flavor::Kvrocks && field(&info, "aof_rewrite_in_progress")? != "0";
        }
        Ok(is_rewriting || offsets.iter().any(|offset| *offset != offsets[0]))
    }
}

fn info(server: SocketAddrV4) -> Result<String> {
    Ok(String::from_utf8_lossy(&Connection::open(server)?.string(&[b"INFO"])?).into_owned())
}

fn field<'a>(info: &'a str, name: &str) -> Result<&'a str> {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.with_context(|| format!("INFO has no {name}"))
}
