//! DKVS: one process for each server, and a Redis front end at the first, or at all for loads on one key.
//!
//! The native client is `dkvs-client bench`.

use std::io::Write as _;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use crate::generator::{self, Keys};
use crate::http_client::HttpClient;
use crate::load::{Client, Data, Durability, ITEMS_IN_FLIGHT, Load, Mix, Op, REDIS_CLIENTS, Sample};
use crate::process::{Process, cpu_times, data_directory, dkvs_program, free_ports, output, retry};
use crate::redis_benchmark::RedisBenchmark;
use crate::registers::Registers;
use crate::resp::{self, Connection, Traffic};
use crate::rounds::System;
use crate::{SERVERS, collections, counter, large, pairs, ranges, rate_limit, shared_keys, waiting};

/// All other settings keep their defaults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) servers: usize,
    pub(crate) durability: Durability,
    pub(crate) table_bytes_max: Option<usize>,
}

pub(crate) struct Dkvs {
    servers: Vec<Process>,
    client: PathBuf,
    front_ends: Vec<SocketAddrV4>,
    /// The first server listens here if the client needs HTTP.
    http: SocketAddrV4,
    data: Data,
    benchmark: RedisBenchmark,
    registers: Registers,
    /// Holds the servers' data, and `servers.txt`.
    directory: TempDir,
}

impl Settings {
    pub(crate) const DEFAULT: Self =
        Self { servers: SERVERS, durability: Durability::Fsync, table_bytes_max: None };
}

impl Dkvs {
    /// Starts the servers, and writes the keys that `client` will ask for.
    pub(crate) fn start(
        programs: Option<&Path>,
        settings: Settings,
        data: Data,
        client: Client,
    ) -> Result<Self> {
        let directory = data_directory()?;
        let front_ends = if matches!(client, Client::Counter { .. } | Client::SharedLimit { .. }) {
            settings.servers
        } else {
            1
        };
        let mut addresses = free_ports(settings.servers + front_ends + 1)?;
        let http = addresses.remove(0);
        let front_ends = addresses.split_off(settings.servers);
        let registers = Registers::new(addresses[0], data);
        let list: Vec<_> =
            addresses.iter().map(|address| format!("{} {} 64\n", address.ip(), address.port())).collect();
        std::fs::write(directory.path().join("servers.txt"), list.concat())?;
        if let Some(bytes) = settings.table_bytes_max {
            std::fs::write(directory.path().join("dkvs.toml"), format!("table_bytes_max = {bytes}\n"))?;
        }
        let mut servers = Vec::new();
        for address in addresses {
            let mut command = Command::new(dkvs_program(programs, "dkvs-server")?);
            command.args([address.ip().to_string(), address.port().to_string()]).current_dir(&directory);
            if settings.durability == Durability::Memory {
                command.args(["--durability", "memory"]);
            }
            if settings.table_bytes_max.is_some() {
                command.args(["--config", "dkvs.toml"]);
            }
            if let Some(front_end) = front_ends.get(servers.len()) {
                command.args(["--redis", &front_end.to_string()]);
            }
            if servers.is_empty() && matches!(client, Client::HttpRange { .. }) {
                command.args(["--http", &http.to_string()]);
            }
            servers.push(Process::start(&mut command)?);
        }
        let benchmark = RedisBenchmark::new(front_ends[0], data);
        let dkvs = Self {
            servers,
            client: dkvs_program(programs, "dkvs-client")?,
            front_ends,
            http,
            data,
            benchmark,
            registers,
            directory,
        };
        retry(|| dkvs.require_health())?;
        for &front_end in &dkvs.front_ends {
            retry(|| Connection::open(front_end))?;
        }
        match client {
            Client::Native { .. } => drop(dkvs.bench("load", 64, &[], Duration::ZERO)?),
            Client::Resp { .. } => resp::fill(dkvs.front_ends[0], data)?,
            Client::Register { .. } | Client::Watch { .. } | Client::Lock { .. } => {
                dkvs.registers.fill(data)?;
            }
            // Registers are ready once the servers have met, which one change waits for.
            Client::Counter { .. }
            | Client::OwnKey(_)
            | Client::Pairs { .. }
            | Client::SharedLimit { .. } => {
                dkvs.registers.fill(Data { keys: 1, ..data })?;
            }
            Client::Large { db, .. } => {
                dkvs.registers.fill(Data { keys: 1, ..data })?;
                large::fill(db, dkvs.front_ends[0], data)?;
            }
            Client::RedisBenchmark { .. } => dkvs.benchmark.fill()?,
            Client::Range { .. } => ranges::fill(client, || dkvs.registers.connect())?,
            Client::HttpRange { .. } => retry(|| ranges::fill(client, || HttpClient::open(http)))?,
            Client::Shared(load) => {
                dkvs.registers.fill(Data { keys: 1, ..data })?;
                shared_keys::fill(dkvs.front_ends[0], data, load)?;
            }
            Client::Library { .. } => {
                for are_items in [false, true] {
                    dkvs.put(are_items, Keys::Each(0..data.keys))?;
                }
            }
        }
        Ok(dkvs)
    }

    fn put(&self, are_items: bool, keys: Keys) -> Result<Sample> {
        let connect = async { Ok(ranges::Puts { client: self.registers.connect().await?, are_items }) };
        generator::run(connect, Op::Put, ITEMS_IN_FLIGHT, keys)
    }

    fn require_health(&self) -> Result<()> {
        let status = output(self.command().arg("status"), Duration::ZERO)?;
        ensure!(status.status.success(), "DKVS does not start: {}", String::from_utf8_lossy(&status.stderr));
        Ok(())
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.client);
        command.args(["--servers", "servers.txt", "--timeout", "5s"]).current_dir(&self.directory);
        command
    }

    /// `end` are the flags that end the benchmark, after about `time`.
    fn bench(&self, workload: &str, in_flight: usize, end: &[&str], time: Duration) -> Result<Value> {
        let mut command = self.command();
        command.args(["bench", "--json", "--workload", workload, "--outstanding", &in_flight.to_string()]);
        command.args([
            "--keys",
            &self.data.keys.to_string(),
            "--value-size",
            &self.data.value_len.to_string(),
        ]);
        let output = output(command.args(end), time)?;
        let result: Value = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
        ensure!(result["ok"] == true, "dkvs-client bench: {result}");
        if result["errors"] != 0 {
            // On a very busy machine, some operations take longer than their timeout.
            writeln!(std::io::stderr(), "dkvs-client bench: {}", result["error_kinds"])?;
        }
        Ok(result)
    }
}

impl System for Dkvs {
    fn servers(&self) -> &[Process] {
        &self.servers
    }

    fn run(&mut self, load: Load, time: Duration) -> Result<Sample> {
        match load.client {
            Client::Native { in_flight } => {
                let duration = format!("{}ms", time.as_millis());
                let result = self.bench(load.verb(), in_flight, &["--duration", &duration], time)?;
                sample(&result).with_context(|| format!("not as expected: {result}"))
            }
            Client::Register { in_flight } => {
                self.registers.run(load.op, in_flight, Keys::Random { count: self.data.keys, time })
            }
            Client::Range { len } => ranges::run(self.registers.connect(), len, time),
            Client::HttpRange { len } => ranges::run(HttpClient::open(self.http), len, time),
            Client::Shared(mut load) => {
                if load.mix == Mix::SetsOnTwoDisks {
                    // Every SET waits for two disks.
                    load.mix = Mix::Sets;
                }
                shared_keys::run(self.front_ends[0], self.data, load, time)
            }
            Client::Library { are_items } => {
                self.put(are_items, Keys::Random { count: self.data.keys, time })
            }
            Client::Watch { is_register } => self.registers.watch(is_register, time),
            Client::Lock { contenders } => {
                waiting::contend(async || self.registers.connect().await, contenders, time)
            }
            Client::Counter { connections } => counter::run(&self.front_ends, connections, time),
            Client::OwnKey(value) => collections::run(self.front_ends[0], load.op, value, time),
            Client::Pairs { db } => pairs::run(db, self.front_ends[0], self.data, time),
            Client::SharedLimit { connections } => rate_limit::run(&self.front_ends, connections, time),
            Client::Large { db, is_zipfian } => {
                large::run(db, self.front_ends[0], self.data, load.op, is_zipfian, time)
            }
            Client::Resp { pipeline } => {
                // Two servers have a value when it is acknowledged, so there is nothing to wait for.
                let traffic =
                    Traffic { op: load.op, connections: REDIS_CLIENTS, pipeline, waits_for_replica: false };
                traffic.run(self.front_ends[0], self.data, time)
            }
            Client::RedisBenchmark { pipeline } => self.benchmark.run(load.op, pipeline, time),
        }
    }

    /// `dkvs-client bench` reads every key before it times any get. A benchmark of one get shows what that costs.
    fn prepare(&mut self, load: Load) -> Result<Vec<Duration>> {
        if let Client::OwnKey(value) = load.client {
            collections::fill(self.front_ends[0], value)?;
        }
        if !matches!(load, Load { op: Op::Get, client: Client::Native { .. } }) {
            return Ok(Vec::new());
        }
        let before = cpu_times(&self.servers)?;
        self.bench("get", 1, &["--ops", "1"], Duration::ZERO)?;
        let after = cpu_times(&self.servers)?;
        Ok(after.iter().zip(before).map(|(after, before)| after.saturating_sub(before)).collect())
    }
}

fn sample(result: &Value) -> Option<Sample> {
    let all = &result["all"];
    Some(Sample {
        ops: all["ops"].as_u64()?,
        errors: result["errors"].as_u64()?,
        ops_per_s: all["ops_per_s"].as_f64()?,
        p50_us: all["p50_us"].as_f64()?,
        p99_us: all["p99_us"].as_f64()?,
        shares: None,
    })
}
