//! Compares DKVS with Redis, Valkey, Kvrocks, etcd and Garage on one machine.
//!
//! Each system runs as three server processes on loopback, with its files on a disk. In the default run all of them
//! sync every write, but they do not promise the same:
//!
//! | | a write waits for | a read asks |
//! |---|---|---|
//! | DKVS | two servers | two servers |
//! | DKVS, registers | two servers, which agree on its order | two servers, linearizably |
//! | Redis, Valkey and Kvrocks, in most rows | the primary | the primary |
//! | Redis and Valkey, with `WAIT 1` | the primary and one replica | the primary |
//! | Valkey, with `WAITAOF 1 1` | the disks of the primary and of one replica | the primary |
//! | Garage | two nodes | two nodes |
//! | etcd | two members | the leader, which confirms its role with another member |
//!
//! Each peer runs each row with the best of [a few settings](settings), and DKVS always with its defaults.
//!
//! Servers and client share the cores, which those of a real cluster do not. So the report also has each server's CPU
//! time per operation. It leaves out a network, and more than one client process.

mod name;

mod load;

mod rounds;

mod settings;

mod tuning;

mod compare;

mod report;

mod curves;

mod figures;

mod dkvs;

mod registers;

mod redis;

mod etcd;

mod garage;

mod echo;

mod generator;

mod callers;

mod waiting;

mod counter;

mod collections;

mod ranges;

mod shared_keys;

mod large;

mod pairs;

mod rate_limit;

mod redis_benchmark;

mod resp;

mod http_client;

mod installed;

mod process;

mod signals;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand, value_parser};

use crate::compare::Comparison;
use crate::curves::Curve;
use crate::installed::Installed;
use crate::name::Name;
use crate::rounds::Schedule;

/// As in `dkvs-client`, so that the allocator does not differ between the rows.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Servers of each system. All of them have every key.
const SERVERS: usize = 3;

const COMPARISON: Schedule = Schedule { rounds: 5, phase: Duration::from_millis(1_500) };

/// The curves have twice as many phases in a round.
const CURVES: Schedule = Schedule { rounds: 3, phase: Duration::from_millis(500) };

const NOTES: &str = "\
Figures are medians of the rounds. Short trial phases before them choose the settings of each peer for each row. \
A ratio is the median of the ratios within each round. CPU time is per operation \
and server, and includes the background work that a phase leaves. The first server is the front end of DKVS or \
Garage, the primary of Redis, Valkey or Kvrocks, or the leader of etcd.

dkvs-server and dkvs-client must be in the directory that PROGRAMS names, or else in that of this program. The \
servers keep their files in TMPDIR, which must be on a disk.";

/// Compare DKVS with Redis, Valkey, Kvrocks, etcd and Garage on this machine
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true, after_help = NOTES)]
struct Args {
    /// Measure only these parts, separated by commas
    #[arg(long, value_enum, value_name = "PART", value_delimiter = ',')]
    only: Vec<Comparison>,

    /// Of these parts, measure only the rows whose title contains this text; may be repeated
    #[arg(long, value_name = "TEXT", conflicts_with = "curves")]
    row: Vec<String>,

    /// Measure only these systems, separated by commas [default: all that are installed]
    #[arg(long, value_enum, value_name = "SYSTEM", value_delimiter = ',', conflicts_with = "curves")]
    systems: Vec<Name>,

    /// Also measure the dkvs-server and dkvs-client of this directory, in the same rounds
    #[arg(long, value_name = "DIR", conflicts_with = "curves")]
    baseline: Option<PathBuf>,

    /// Number of measurements of each system [default: 5, or 3 with --curves]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    rounds: Option<u16>,

    /// Length of one measurement, in milliseconds [default: 1500, or 500 with --curves]
    #[arg(long, value_name = "MS", value_parser = value_parser!(u64).range(50..=60_000))]
    phase: Option<u64>,

    /// Print a JSON object
    #[arg(long)]
    json: bool,

    /// Also draw the ratios of throughput, into this SVG file
    #[arg(long, value_name = "FILE", conflicts_with = "curves")]
    chart: Option<PathBuf>,

    /// Measure curves instead, and write an SVG plot of each into this directory
    #[arg(long, value_name = "DIR", conflicts_with_all = ["only", "json"])]
    curves: Option<PathBuf>,

    /// Measure only one of the curves
    #[arg(long, value_enum, value_name = "NAME", requires = "curves", conflicts_with_all = ["only", "json"])]
    curve: Option<Curve>,

    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Send back every datagram
    #[command(hide = true)]
    Echo { port: u16 },
}

impl Args {
    fn schedule(&self, default: Schedule) -> Schedule {
        let phase = self.phase.map_or(default.phase, Duration::from_millis);
        Schedule { rounds: self.rounds.unwrap_or(default.rounds), phase }
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    if let Some(Command::Echo { port }) = args.command {
        return echo::serve(port);
    }
    signals::catch()?;
    let result = measure(&args);
    // A signal may reach the servers too, and then causes errors that would mislead.
    signals::check().and(result)
}

fn measure(args: &Args) -> Result<()> {
    let installed = Installed::find(&args.systems, args.baseline.clone())?;
    if let Some(directory) = &args.curves {
        return curves::run(directory, args.curve, args.schedule(CURVES), &installed);
    }
    let report = compare::run(&args.only, &args.row, args.schedule(COMPARISON), &installed)?;
    let text = if args.json { report.json() } else { report.table() };
    std::io::stdout().write_all(text.as_bytes())?;
    if let Some(path) = &args.chart {
        std::fs::write(path, report.chart()).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}
