//! What a client asks of a system, and what it reports afterwards.

use std::fmt;
use std::time::Duration;

use hdrhistogram::Histogram;

/// Items in one range.
pub(crate) const RANGE_LEN: u32 = 50;

/// Concurrent requests of [`Client::Range`], [`Client::HttpRange`] and [`Client::Library`].
pub(crate) const ITEMS_IN_FLIGHT: usize = 64;

/// The hashes of [`Mix::HashGets`] and [`Mix::HashSets`]. Each has a field for each of [`Data::keys`].
pub(crate) const HASHES: u32 = 20;

/// Commands in a pipeline of pairs.
pub(crate) const PAIRS_PIPELINE: usize = 16;

/// The connections of redis-benchmark, by its default.
pub(crate) const REDIS_CLIENTS: usize = 50;

/// The Redis database of all loads on quorum keys.
pub(crate) const QUORUM_DB: u8 = 100;

/// The namespace of all loads on registers, and its Redis database.
pub(crate) const NAMESPACE: u8 = 1;
pub(crate) const ATOMIC_DB: u8 = QUORUM_DB + NAMESPACE;

/// The Redis database of all loads on a bundle.
pub(crate) const BUNDLE_DB: u8 = 0;

/// The databases of the three kinds of keys, in the order of their rows.
pub(crate) const DATABASES: [u8; 3] = [QUORUM_DB, ATOMIC_DB, BUNDLE_DB];

/// The keys that a system holds. Clients choose among them uniformly, unless a load says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Data {
    pub(crate) keys: u32,
    pub(crate) value_len: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Load {
    pub(crate) op: Op,
    pub(crate) client: Client,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Op {
    Get,
    Put,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Client {
    /// Each system's own protocol. A put waits for two servers in all of them.
    Native { in_flight: usize },
    /// The registers of DKVS, through its library. For etcd it is the same as `Native`.
    Register { in_flight: usize },
    /// Ranges in a partition with so many items.
    Range { len: u32 },
    /// The same through one HTTP front end. For etcd it is the same as `Range`.
    HttpRange { len: u32 },
    /// Puts through the library of DKVS.
    Library { are_items: bool },
    /// A writer and a watcher of one key. For etcd both kinds are the same.
    Watch { is_register: bool },
    /// Contenders for one lock.
    Lock { contenders: usize },
    /// This program, with connections to all Redis ports that take writes. A put is an `INCR` of one key.
    Counter { connections: usize },
    /// This program, with [`REDIS_CLIENTS`] connections to one Redis port. Each has a register of its own.
    OwnKey(Value),
    /// Like `Counter`, but a put is the script of a rate limiter.
    SharedLimit { connections: usize },
    /// This program, with [`REDIS_CLIENTS`] connections to the Redis port of one server.
    Resp { pipeline: usize },
    /// Like `Resp`, without pipelines, in a database with more keys than the caches of DKVS hold.
    Large { db: u8, is_zipfian: bool },
    /// Like `Resp`, with pipelines that have two commands for each key.
    Pairs { db: u8 },
    /// Like `Resp`, on either kind of keys, and without `WAIT`.
    Shared(SharedKeys),
    /// redis-benchmark, connected in the same way.
    RedisBenchmark { pipeline: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SharedKeys {
    pub(crate) mix: Mix,
    pub(crate) db: u8,
    pub(crate) pipeline: usize,
}

/// The commands of [`Client::Shared`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Mix {
    Gets,
    HashGets,
    Sets,
    HashSets,
    /// `WAITAOF 1 1 0` ends each pipeline, so that Valkey promises what DKVS always does.
    SetsOnTwoDisks,
    /// Nine `GET`s for each `SET`. Both prefer the same keys.
    Zipfian,
}

impl Mix {
    pub(crate) fn has_hashes(self) -> bool {
        matches!(self, Self::HashGets | Self::HashSets)
    }
}

/// What the key of [`Client::OwnKey`] holds. Collections have the number of their elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Value {
    String,
    Hash(u32),
    List(u32),
    SortedSet(u32),
    /// The counter of a rate limiter's script.
    RateLimit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    Memory,
    Fsync,
}

/// A client's view of one phase.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Sample {
    /// Successful operations. All other figures but `errors` cover only these.
    pub(crate) ops: u64,
    pub(crate) errors: u64,
    pub(crate) ops_per_s: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// The fewest and the most operations of one connection, where they compete for a key.
    pub(crate) shares: Option<(u64, u64)>,
}

impl Data {
    pub(crate) const SHORT: Self = Self { keys: 10_000, value_len: 100 };
    /// The fields of a hash, as in `benches/large-collections`.
    pub(crate) const FIELDS: Self = Self { keys: 10_000, value_len: 12 };
    pub(crate) const MILLION: Self = Self { keys: 1_000_000, value_len: 100 };
    pub(crate) const LARGE: Self = Self { keys: 10_000_000, value_len: 100 };

    /// 16 bytes, in the format of `redis-benchmark -r`.
    pub(crate) fn key(number: u32) -> String {
        format!("key:{number:012}")
    }

    /// Random bytes, so that no system gains by compression.
    pub(crate) fn value(self) -> Vec<u8> {
        let mut value = vec![0; self.value_len];
        rand::fill(&mut value[..]);
        value
    }
}

impl Sample {
    /// From latencies in nanoseconds.
    pub(crate) fn new(latencies: &Histogram<u64>, time: Duration) -> Self {
        let micros = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e3;
        let ops = latencies.len();
        let ops_per_s = ops as f64 / time.as_secs_f64();
        Self { ops, errors: 0, ops_per_s, p50_us: micros(0.5), p99_us: micros(0.99), shares: None }
    }
}

impl Load {
    /// The operation, in the words of its protocol.
    pub(crate) fn verb(self) -> &'static str {
        match (self.client, self.op) {
            (Client::Native { .. }, Op::Get) => "get",
            (Client::Native { .. }, Op::Put) => "put",
            (Client::Register { .. }, Op::Get) => "register get",
            (Client::Register { .. }, Op::Put) => "register set",
            (Client::Watch { is_register: false }, _) => "put",
            (Client::Watch { is_register: true }, _) => "register set",
            (Client::Range { .. }, _) => "range",
            (Client::HttpRange { .. }, _) => "HTTP range",
            (Client::Shared(load), _) => match load.mix {
                Mix::Gets => "GET",
                Mix::HashGets => "HGET",
                Mix::Sets => "SET",
                Mix::HashSets => "HSET",
                Mix::SetsOnTwoDisks => "SET with WAITAOF",
                Mix::Zipfian => "Zipfian GET with 10% SET",
            },
            (Client::Library { are_items: true }, _) => "put of an item",
            (Client::Library { are_items: false }, _) => "put of a plain key",
            (Client::Lock { .. }, _) => "lock handover",
            (Client::Counter { .. }, _) => "INCR",
            (Client::Pairs { db: ATOMIC_DB }, _) => "INCR and EXPIRE",
            (Client::Pairs { .. }, _) => "SET and GET",
            (Client::OwnKey(Value::Hash(_)), Op::Get) => "HGET",
            (Client::OwnKey(Value::Hash(_)), Op::Put) => "HSET",
            (Client::OwnKey(Value::List(_)), _) => "LPUSH",
            (Client::OwnKey(Value::SortedSet(_)), _) => "ZADD",
            (Client::OwnKey(Value::RateLimit) | Client::SharedLimit { .. }, _) => "rate-limit script",
            (
                Client::Resp { .. }
                | Client::Large { .. }
                | Client::RedisBenchmark { .. }
                | Client::OwnKey(Value::String),
                Op::Get,
            ) => "GET",
            (
                Client::Resp { .. }
                | Client::Large { .. }
                | Client::RedisBenchmark { .. }
                | Client::OwnKey(Value::String),
                Op::Put,
            ) => "SET",
        }
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.client {
            Client::Native { in_flight } | Client::Register { in_flight } => {
                write!(f, "{}, {in_flight} in flight", self.verb())
            }
            Client::Shared(SharedKeys { mix, db, pipeline }) => {
                let keys = match db {
                    _ if mix.has_hashes() => &format!("{HASHES} hashes"),
                    ATOMIC_DB => "registers",
                    BUNDLE_DB => "database 0",
                    _ => "quorum keys",
                };
                write!(f, "{}, {keys}, pipeline {pipeline}", self.verb())
            }
            Client::Range { len } | Client::HttpRange { len } => {
                write!(f, "{} of {RANGE_LEN} among {len} items", self.verb())
            }
            Client::Library { .. } => write!(f, "{}, {ITEMS_IN_FLIGHT} in flight", self.verb()),
            Client::Watch { .. } => write!(f, "{} to its watcher", self.verb()),
            Client::Lock { contenders } => write!(f, "{}, {contenders} contenders", self.verb()),
            Client::Counter { connections } => {
                write!(f, "{} of one key, {connections} connections", self.verb())
            }
            Client::SharedLimit { connections } => {
                write!(f, "{} on one key, {connections} connections", self.verb())
            }
            Client::Large { db, is_zipfian } => {
                let kind = if db == ATOMIC_DB { "atomic" } else { "quorum" };
                let choice = if is_zipfian { "Zipfian" } else { "uniform" };
                write!(f, "{}, {} million {kind} keys, {choice}", self.verb(), Data::LARGE.keys / 1_000_000)
            }
            Client::Pairs { .. } => {
                write!(f, "{} of each key, pipeline {PAIRS_PIPELINE}", self.verb())
            }
            Client::OwnKey(Value::String) => write!(f, "{} of a register", self.verb()),
            Client::OwnKey(Value::RateLimit) => write!(f, "{}, {REDIS_CLIENTS} keys", self.verb()),
            Client::OwnKey(Value::Hash(len)) => write!(f, "{}, {len} fields", self.verb()),
            Client::OwnKey(Value::List(len) | Value::SortedSet(len)) => {
                write!(f, "{}, {len} elements", self.verb())
            }
            Client::Resp { pipeline } | Client::RedisBenchmark { pipeline } => {
                write!(f, "{}, pipeline {pipeline}", self.verb())
            }
        }
    }
}
