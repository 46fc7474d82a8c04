//! Redis: a primary and two replicas.
//!
//! A native put is a `SET` and a `WAIT 1 0` in one piece: Redis replies when the primary and one replica have the
//! value, as DKVS does with N = 3 and W = 2. redis-benchmark sends no `WAIT`, so its `SET` waits for the primary only,
//! and so do counters, collections and scripts. A get always asks the primary alone.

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
use crate::{SERVERS, collections, counter, large, pairs, ranges, rate_limit};

pub(crate) const PROGRAM: &str = "redis-server";

pub(crate) struct Redis {
    servers: Vec<Process>,
    /// The primary comes first.
    addresses: Vec<SocketAddrV4>,
    data: Data,
    benchmark: RedisBenchmark,
    _directories: Vec<TempDir>,
}

impl Redis {
    /// Starts the servers, and writes the keys that `client` will ask for.
    pub(crate) fn start(durability: Durability, data: Data, client: Client) -> Result<Self> {
        let addresses = free_ports(SERVERS)?;
        let primary = addresses[0];
        let directories = addresses.iter().map(|_| data_directory()).collect::<Result<Vec<_>>>()?;
        let mut servers = Vec::new();
        for (&address, directory) in addresses.iter().zip(&directories) {
            let mut command = Command::new(PROGRAM);
            command.current_dir(directory).args(["--bind", "127.0.0.1", "--save", ""]);
            command.args(["--port", &address.port().to_string(), "--repl-diskless-sync-delay", "0"]);
            // By default the primary drops a replica that lags, and then has less to do.
            command.args(["--client-output-buffer-limit", "replica", "0", "0", "0"]);
            if address != primary {
                command.args(["--replicaof", "127.0.0.1", &primary.port().to_string()]);
            }
            if durability == Durability::Fsync {
                command.args(["--appendonly", "yes", "--appendfsync", "always"]);
            }
            servers.push(Process::start(&mut command)?);
        }
        retry(|| require_replicas(primary))?;
        let benchmark = RedisBenchmark::new(primary, data);
        match client {
            Client::Native { .. } | Client::Resp { .. } => resp::fill(primary, data)?,
            Client::Large { db, .. } => large::fill(db, primary, data)?,
            Client::RedisBenchmark { .. } => benchmark.fill()?,
            Client::Range { .. } => ranges::fill_redis(primary)?,
            Client::Register { .. }
            | Client::Library { .. }
            | Client::Counter { .. }
            | Client::OwnKey(_)
            | Client::Pairs { .. }
            | Client::Watch { .. }
            | Client::Lock { .. }
            | Client::SharedLimit { .. } => {}
        }
        Ok(Self { servers, addresses, data, benchmark, _directories: directories })
    }
}

impl System for Redis {
    fn servers(&self) -> &[Process] {
        &self.servers
    }

    fn run(&mut self, Load { op, client }: Load, time: Duration) -> Result<Sample> {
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
            Client::Library { .. } => bail!("the library is only for DKVS"),
            Client::Register { .. } | Client::Watch { .. } | Client::Lock { .. } => {
                bail!("Redis has no linearizable keys")
            }
        };
        Traffic { op, connections, pipeline, waits_for_replica: true }.run(self.addresses[0], self.data, time)
    }

    fn prepare(&mut self, load: Load) -> Result<Vec<Duration>> {
        require_replicas(self.addresses[0])?;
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
            is_rewriting |= field(&info, "aof_rewrite_in_progress")? != "0";
        }
        Ok(is_rewriting || offsets.iter().any(|offset| *offset != offsets[0]))
    }
}

fn require_replicas(primary: SocketAddrV4) -> Result<()> {
    let online = info(primary)?.matches("state=online").count();
    ensure!(online == SERVERS - 1, "Redis has {online} replicas online");
    Ok(())
}

fn info(server: SocketAddrV4) -> Result<String> {
    Ok(String::from_utf8_lossy(&Connection::open(server)?.string(&[b"INFO"])?).into_owned())
}

fn field<'a>(info: &'a str, name: &str) -> Result<&'a str> {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.with_context(|| format!("INFO has no {name}"))
}
