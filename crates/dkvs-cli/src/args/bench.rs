//! The options of `bench`.

use std::time::Duration;

use clap::ValueEnum;
use dkvs::ClientConfig;

use super::numbers::{count, run_time};
use crate::failure::Failure;

/// The maximum number of keys: a key's name has 11 digits.
pub(crate) const KEYS_MAX: u64 = 10_u64.pow(11);

const OPS_OUTSTANDING: usize = 64;

/// The default with `--rate`. It is higher because operations pile up whenever the cluster pauses.
const RATE_OUTSTANDING: usize = 1_000;

const DURATION_DEFAULT: Duration = Duration::from_secs(10);

/// Each client has a socket and its buffers.
const CLIENTS_MAX: usize = 1_024;

const AFTER_HELP: &str = "\
The keys are bench00000000000 and up. A benchmark replaces their values, and
leaves them in the cluster. Workloads with gets first write the missing keys,
which does not count. Every value read is checked.

With --json, all latencies are in microseconds. \"get\" or \"put\" is null if
there were no such operations:
  {\"ok\":true,\"workload\":\"mixed\",\"distribution\":\"uniform\",\"keys\":10000,
   \"value_size\":100,\"clients\":1,\"outstanding\":64,\"rate\":null,\"seconds\":10.0,
   \"all\":{\"ops\":100000,\"ops_per_s\":10000.0,\"mean_us\":90.1,\"p50_us\":85.0,
          \"p95_us\":120.0,\"p99_us\":150.0,\"p999_us\":400.0,\"max_us\":900.0},
   \"get\":{...},\"put\":{...},
   \"errors\":1,\"error_kinds\":[{\"kind\":\"unavailable\",\"count\":1,\"p50_us\":900.0,
   \"first\":\"no server answered\"}]}

Errors have the same kinds as in other operations with --json, and three more:
  not_found    a get did not find a key that was written before
  wrong_value  a get found a value that no benchmark wrote for the key; the exit
               status is 4
  not_started  with --rate: an operation had to wait for others (--outstanding)
               until --timeout or the end

Ctrl-C ends early and shows what was measured.

Examples:
  dkvs-client bench --workload b --keys 1000000 --clients 2
  dkvs-client bench --workload put --rate 5000 --duration 1m --durability fsync
  dkvs-client bench --workload load --keys 1000000 --timeout 20s";

/// Each operation in flight has its own task, which takes memory.
const OUTSTANDING_MAX: u64 = 1_000_000;

/// How to load the cluster, and for how long.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct BenchOp {
    /// Which operations to do
    #[arg(long, value_enum, value_name = "NAME", default_value = "mixed")]
    pub(crate) workload: Workload,

    /// Number of keys
    #[arg(long, value_name = "N", default_value = "10000", value_parser = count::<u64>)]
    pub(crate) keys: u64,

    /// Number of the first key
    #[arg(long, value_name = "N", default_value = "0")]
    pub(crate) first_key: u64,

    /// Bytes of each value
    #[arg(long, value_name = "N", default_value = "100")]
    pub(crate) value_size: usize,

    /// Which keys to choose [default: zipfian for a, b and c, else uniform]
    #[arg(long, value_enum, value_name = "NAME")]
    distribution: Option<Distribution>,

    /// Most operations of each client at the same time [default: 64, or 1000 with --rate]
    #[arg(long, value_name = "N", value_parser = count::<usize>)]
    outstanding: Option<usize>,

    /// Number of clients, each with its own socket
    #[arg(long, value_name = "N", default_value = "1", value_parser = count::<usize>)]
    pub(crate) clients: usize,

    /// End after this time [default: 10s, unless --ops is given]
    #[arg(long, value_name = "D", value_parser = run_time)]
    duration: Option<Duration>,

    /// End after this number of operations
    #[arg(long, value_name = "N", value_parser = count::<u64>)]
    ops: Option<u64>,

    /// Start N operations each second, even if earlier ones are slow. Latencies include the delay of a late
    /// start. Without --rate, an operation starts when another one ends
    #[arg(long, value_name = "N", value_parser = count::<u64>)]
    pub(crate) rate: Option<u64>,
}

/// Which operations to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// Puts
    Put,
    /// Gets
    Get,
    /// Half gets, half puts
    Mixed,
    /// YCSB's update-heavy workload: half gets, half puts
    A,
    /// YCSB's read-mostly workload: 95% gets, 5% puts
    B,
    /// YCSB's read-only workload: gets
    C,
    /// Put every key once, in order
    Load,
}

/// Which keys to choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Distribution {
    /// All keys equally often
    Uniform,
    /// Some keys much more often than others, as in YCSB
    Zipfian,
}

impl Workload {
    /// Percentage of gets.
    pub(crate) fn gets_percent(self) -> u64 {
        match self {
            Self::Put | Self::Load => 0,
            Self::Mixed | Self::A => 50,
            Self::B => 95,
            Self::Get | Self::C => 100,
        }
    }
}

impl BenchOp {
    /// Makes the checks that clap cannot make.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let at_most = |what: &str, value: u64, max: u64| match value <= max {
            true => Ok(()),
            false => Err(Failure::Usage(format!("{what} is {value}; it must be at most {max}"))),
        };
        at_most("--first-key", self.first_key, KEYS_MAX)?;
        at_most("--keys", self.keys, KEYS_MAX - self.first_key)?;
        at_most("--value-size", self.value_size as u64, ClientConfig::default().value_len_max as u64)?;
        at_most("--outstanding", self.outstanding() as u64, OUTSTANDING_MAX)?;
        at_most("--clients", self.clients as u64, CLIENTS_MAX as u64)
    }

    pub(crate) fn distribution(&self) -> Distribution {
        self.distribution.unwrap_or(match self.workload {
            Workload::A | Workload::B | Workload::C => Distribution::Zipfian,
            Workload::Put | Workload::Get | Workload::Mixed | Workload::Load => Distribution::Uniform,
        })
    }

    pub(crate) fn outstanding(&self) -> usize {
        self.outstanding.unwrap_or(if self.rate.is_some() { RATE_OUTSTANDING } else { OPS_OUTSTANDING })
    }

    /// The maximum number of operations in a run.
    pub(crate) fn ops(&self) -> u64 {
        let keys = if self.workload == Workload::Load { self.keys } else { u64::MAX };
        self.ops.unwrap_or(u64::MAX).min(keys)
    }

    /// Length of a run; `None` if only the number of operations ends it.
    pub(crate) fn duration(&self) -> Option<Duration> {
        if self.duration.is_none() && self.ops() == u64::MAX {
            return Some(DURATION_DEFAULT); // Nothing else would end the run.
        }
        self.duration
    }
}
