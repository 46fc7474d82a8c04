//! The rows of the comparison, and which systems run for each.

use anyhow::{Result, ensure};
use clap::ValueEnum;

use crate::dkvs::{Dkvs, Settings};
use crate::echo::Echo;
use crate::etcd::Etcd;
use crate::garage::Garage;
use crate::installed::Installed;
use crate::load::{
    ATOMIC_DB, BUNDLE_DB, Client, DATABASES, Data, Durability, Load, Mix, Op, QUORUM_DB, SharedKeys, Value,
};
use crate::name::Name;
use crate::ranges;
use crate::redis::{Flavor, Redis};
use crate::report::{Report, Row, SystemResult};
use crate::rounds::{Contender, Schedule, System};
use crate::settings::Candidate;
use crate::tuning::Tuned;

/// All systems with a Redis port.
const REDIS_SERVERS: &[Name] = &[Name::Dkvs, Name::Redis, Name::Valkey, Name::Kvrocks];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Comparison {
    /// SETs and GETs of redis-benchmark; part of the default run
    RedisBenchmark,
    /// Gets and synced puts of each system's native client; part of the default run
    Native,
    /// Changes and linearizable reads of registers, beside etcd; part of the default run
    Registers,
    /// The time from a write to its watcher, and handovers of a lock, beside etcd; part of the default run
    Waiting,
    /// INCRs of one key by 200 connections, beside Redis; part of the default run
    Counter,
    /// GET and SET of registers, HGET, HSET by the size of the hash, LPUSH and ZADD, beside Redis; part of the default
    /// run
    Collections,
    /// A rate limiter's script on 50 keys, and on one key by 200 connections, beside Redis; part of the default run
    Scripts,
    /// GETs of 10,000 keys of each kind, and HGETs in large hashes, with and without pipelines
    Reads,
    /// SETs of those keys, and HSETs in those hashes; the peers do not wait for their replicas
    Writes,
    /// SETs among 1,000,000 keys of database 0
    ScatteredWrites,
    /// SETs of 10,000 keys of each kind beside Valkey, which waits for the disk of a replica
    Waitaof,
    /// Zipfian GETs of those keys, with a tenth of SETs
    Mixed,
    /// Uniform GETs of 1,000,000 keys of each kind, which seldom repeat; only DKVS and --baseline
    ColdReads,
    /// Ranges of items over HTTP, beside Garage and etcd
    HttpRanges,
    /// Ranges of items in a small and a large partition, beside etcd and Redis, and puts of items beside plain puts
    Items,
    /// Pipelines of SETs, of GETs, and of two commands for each key, beside Redis
    Pipelines,
    /// GETs and SETs of 10,000,000 quorum keys, uniform and Zipfian, beside Redis; needs 12 GB of memory and 15 GB of
    /// disk
    Large,
    /// The same with registers
    LargeAtomic,
    /// Native gets, also beside bare datagrams
    Get,
    /// Native puts that do not wait for the disk
    Put,
    /// Native puts that wait until they are on disk, also with 512 in flight
    Fsync,
    /// GETs of a built-in Redis client
    RedisGet,
    /// SETs of a built-in Redis client that do not wait for the disk; Redis waits for one replica
    RedisSet,
}

/// Loads that share freshly started clusters. They all have the same kind of client.
struct Trial {
    systems: &'static [Name],
    durability: Durability,
    data: Data,
    loads: Vec<Load>,
}

pub(crate) fn run(
    only: &[Comparison],
    titles: &[String],
    schedule: Schedule,
    installed: &Installed,
) -> Result<Report> {
    let parts = if only.is_empty() { &Comparison::DEFAULT } else { only };
    let mut rows = Vec::new();
    for mut trial in parts.iter().copied().flat_map(Comparison::trials) {
        if !titles.is_empty() {
            trial.select(titles);
        }
        if !trial.loads.is_empty() {
            rows.extend(trial.run(schedule, installed)?);
        }
    }
    ensure!(!rows.is_empty(), "no row of these parts has such a title: choose other parts with --only");
    Ok(Report { rows, versions: installed.versions.clone() })
}

impl Comparison {
    const DEFAULT: [Self; 7] = [
        Self::RedisBenchmark,
        Self::Native,
        Self::Registers,
        Self::Waiting,
        Self::Counter,
        Self::Collections,
        Self::Scripts,
    ];

    fn trials(self) -> Vec<Trial> {
        use Name::{Dkvs, Echo, Etcd, Garage, Redis, Valkey};
        let native = |op, in_flight: &[usize]| -> Vec<Load> {
            in_flight.iter().map(|&in_flight| Load { op, client: Client::Native { in_flight } }).collect()
        };
        let resp = |op| [1, 16].map(|pipeline| Load { op, client: Client::Resp { pipeline } }).to_vec();
        let (systems, durability, loads): (&[Name], _, _) = match self {
            Self::RedisBenchmark => {
                return vec![
                    Trial::redis_benchmark(Data::SHORT, &[1, 16]),
                    Trial::redis_benchmark(Data { keys: 5_000, value_len: 4_000 }, &[1]),
                    Trial::redis_benchmark(Data { keys: 300, value_len: 100_000 }, &[1]),
                ];
            }
            Self::Reads => {
                return vec![
                    Trial::shared(Mix::Gets),
                    Trial { data: Data::FIELDS, ..Trial::shared(Mix::HashGets) },
                ];
            }
            Self::Writes => {
                return vec![
                    Trial::shared(Mix::Sets),
                    Trial { data: Data::FIELDS, ..Trial::shared(Mix::HashSets) },
                ];
            }
            Self::ScatteredWrites => {
                let mut trial = Trial { data: Data::MILLION, ..Trial::shared(Mix::Sets) };
                trial
                    .loads
                    .retain(|load| matches!(load.client, Client::Shared(keys) if keys.db == BUNDLE_DB));
                return vec![trial];
            }
            Self::Waitaof => {
                return vec![Trial { systems: &[Dkvs, Valkey], ..Trial::shared(Mix::SetsOnTwoDisks) }];
            }
            Self::Mixed => return vec![Trial::shared(Mix::Zipfian)],
            Self::ColdReads => {
                return vec![Trial { systems: &[Dkvs], data: Data::MILLION, ..Trial::shared(Mix::Gets) }];
            }
            Self::HttpRanges => {
                let load = Load { op: Op::Get, client: Client::HttpRange { len: Data::SHORT.keys } };
                (&[Dkvs, Etcd, Garage], Durability::Fsync, vec![load])
            }
            Self::Pipelines => return vec![Trial::redis_benchmark(Data::SHORT, &[16]), Trial::pairs()],
            // The puts come first: syncs are slow for some seconds after the large partitions are removed.
            Self::Items => return vec![Trial::item_puts(), Trial::ranges()],
            Self::Large => return vec![Trial::large(QUORUM_DB)],
            Self::LargeAtomic => return vec![Trial::large(ATOMIC_DB)],
            Self::Native => {
                let loads = [Op::Get, Op::Put].map(|op| native(op, &[64, 1])).concat();
                (&[Dkvs, Redis, Valkey, Etcd], Durability::Fsync, loads)
            }
            Self::Registers => {
                let load = |(op, in_flight)| Load { op, client: Client::Register { in_flight } };
                (
                    &[Dkvs, Etcd],
                    Durability::Fsync,
                    [(Op::Get, 64), (Op::Put, 64), (Op::Put, 1)].map(load).to_vec(),
                )
            }
            Self::Waiting => {
                let [keys, registers] = [false, true].map(|is_register| Client::Watch { is_register });
                let loads = [keys, registers, Client::Lock { contenders: 50 }]
                    .map(|client| Load { op: Op::Put, client });
                (&[Dkvs, Etcd], Durability::Fsync, loads.to_vec())
            }
            Self::Counter => {
                let load = Load { op: Op::Put, client: Client::Counter { connections: 200 } };
                (REDIS_SERVERS, Durability::Fsync, vec![load])
            }
            Self::Collections => {
                let gets = [Value::String, Value::Hash(1_000)].map(|value| (Op::Get, value));
                let puts = [
                    Value::String,
                    Value::Hash(10),
                    Value::Hash(1_000),
                    Value::Hash(10_000),
                    Value::List(100),
                    Value::SortedSet(100),
                ];
                let loads = gets.into_iter().chain(puts.map(|value| (Op::Put, value)));
                let loads = loads.map(|(op, value)| Load { op, client: Client::OwnKey(value) });
                (REDIS_SERVERS, Durability::Fsync, loads.collect())
            }
            Self::Scripts => {
                // The first load decides how many front ends there are.
                let clients = [Client::SharedLimit { connections: 200 }, Client::OwnKey(Value::RateLimit)];
                (
                    REDIS_SERVERS,
                    Durability::Fsync,
                    clients.map(|client| Load { op: Op::Put, client }).to_vec(),
                )
            }
            Self::Get => (&[Dkvs, Redis, Valkey, Etcd, Echo], Durability::Fsync, native(Op::Get, &[64, 1])),
            Self::Put => (&[Dkvs, Redis, Valkey], Durability::Memory, native(Op::Put, &[64, 1])),
            Self::Fsync => (&[Dkvs, Redis, Valkey, Etcd], Durability::Fsync, native(Op::Put, &[64, 512, 1])),
            Self::RedisGet => (&[Dkvs, Redis, Valkey], Durability::Memory, resp(Op::Get)),
            Self::RedisSet => (&[Dkvs, Redis, Valkey], Durability::Memory, resp(Op::Put)),
        };
        vec![Trial { systems, durability, data: Data::SHORT, loads }]
    }
}

impl Trial {
    fn redis_benchmark(data: Data, pipelines: &[usize]) -> Self {
        let both =
            |&pipeline| [Op::Put, Op::Get].map(|op| Load { op, client: Client::RedisBenchmark { pipeline } });
        let loads = pipelines.iter().flat_map(both).collect();
        Self { systems: REDIS_SERVERS, durability: Durability::Fsync, data, loads }
    }

    fn shared(mix: Mix) -> Self {
        let op =
            if matches!(mix, Mix::Sets | Mix::HashSets | Mix::SetsOnTwoDisks) { Op::Put } else { Op::Get };
        let dbs: &[u8] = if mix.has_hashes() { &[ATOMIC_DB] } else { &DATABASES };
        let both = |&db| {
            [1, 16].map(|pipeline| Load { op, client: Client::Shared(SharedKeys { mix, db, pipeline }) })
        };
        let loads = dbs.iter().flat_map(both).collect();
        Self { systems: REDIS_SERVERS, durability: Durability::Fsync, data: Data::SHORT, loads }
    }

    fn pairs() -> Self {
        let loads =
            [QUORUM_DB, ATOMIC_DB].map(|db| Load { op: Op::Put, client: Client::Pairs { db } }).to_vec();
        Self { systems: REDIS_SERVERS, durability: Durability::Fsync, data: Data::SHORT, loads }
    }

    fn ranges() -> Self {
        let loads = ranges::LENS.map(|len| Load { op: Op::Get, client: Client::Range { len } }).to_vec();
        let systems = &[Name::Dkvs, Name::Redis, Name::Etcd];
        Self { systems, durability: Durability::Fsync, data: Data::SHORT, loads }
    }

    fn item_puts() -> Self {
        let loads =
            [false, true].map(|are_items| Load { op: Op::Put, client: Client::Library { are_items } });
        Self {
            systems: &[Name::Dkvs],
            durability: Durability::Fsync,
            data: Data::SHORT,
            loads: loads.to_vec(),
        }
    }

    fn large(db: u8) -> Self {
        let both =
            |is_zipfian| [Op::Put, Op::Get].map(|op| Load { op, client: Client::Large { db, is_zipfian } });
        let loads = [false, true].map(both).concat();
        Self { systems: &[Name::Dkvs, Name::Redis], durability: Durability::Fsync, data: Data::LARGE, loads }
    }

    /// Keeps the loads whose title contains one of the texts.
    fn select(&mut self, texts: &[String]) {
        let is_named = |&load: &Load| texts.iter().any(|text| self.empty_row(load).title().contains(text));
        self.loads = self.loads.iter().copied().filter(is_named).collect();
    }

    fn run(&self, schedule: Schedule, installed: &Installed) -> Result<Vec<Row>> {
        let has_client =
            installed.redis_benchmark || !matches!(self.loads[0].client, Client::RedisBenchmark { .. });
        let names: Vec<Name> =
            installed.systems.iter().copied().filter(|&name| has_client && self.takes(name)).collect();
        let mut rows: Vec<Row> = self.loads.iter().map(|&load| self.empty_row(load)).collect();
        let mut contenders = Vec::new();
        for name in names {
            let start = |candidate| self.start(name, candidate, installed);
            let tuned = Tuned::new(Candidate::all_of(name), &self.loads, schedule.phase, start)?;
            for row in &mut rows {
                row.systems.push(SystemResult { name, settings: tuned.label(row.load), phases: Vec::new() });
            }
            let label = format!("{}, {} B", name.as_str(), self.data.value_len);
            contenders.push(Contender::new(label, Box::new(tuned))?);
        }
        for (row, results) in rows.iter_mut().zip(schedule.run(&mut contenders, &self.loads)?) {
            for (system, phases) in row.systems.iter_mut().zip(results) {
                system.phases = phases;
            }
        }
        Ok(rows)
    }

    fn empty_row(&self, load: Load) -> Row {
        Row { load, data: self.data, durability: self.durability, systems: Vec::new() }
    }

    fn takes(&self, name: Name) -> bool {
        self.systems.contains(if name == Name::Baseline { &Name::Dkvs } else { &name })
    }

    fn start(&self, name: Name, candidate: Candidate, installed: &Installed) -> Result<Contender> {
        let Self { durability, data, .. } = *self;
        let client = self.loads[0].client;
        let dkvs =
            |programs| Dkvs::start(programs, Settings { durability, ..Settings::DEFAULT }, data, client);
        let redis = |flavor| Redis::start(flavor, candidate, durability, data, client);
        let system: Box<dyn System> = match name {
            Name::Dkvs => Box::new(dkvs(None)?),
            Name::Baseline => Box::new(dkvs(installed.baseline.as_deref())?),
            Name::Redis => Box::new(redis(Flavor::Redis)?),
            Name::Valkey => Box::new(redis(Flavor::Valkey)?),
            Name::Kvrocks => Box::new(redis(Flavor::Kvrocks)?),
            Name::Etcd => Box::new(Etcd::start(candidate, data, client)?),
            Name::Garage => Box::new(Garage::start(client)?),
            Name::Echo => Box::new(Echo::start()?),
        };
        let label = format!("{} {}", name.as_str(), candidate.label);
        Contender::new(label.trim_end().into(), system)
    }
}
