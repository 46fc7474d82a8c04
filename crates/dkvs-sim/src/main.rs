//! Runs seeds of the simulator, and prints the command that repeats each one that fails.

use std::io::{Write, stdout};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, bail};
use clap::Parser;
use dkvs_sim::history::redis::Outcome;
use dkvs_sim::plan::Wishes;
use dkvs_sim::run::{Report, run, tally};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

/// Each step of time allocates, and the default allocator is slower.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs DKVS in a simulated world. The seed decides everything: requests, faults, network, disks and clocks.
#[derive(Parser, Debug)]
#[command(version)]
struct Arguments {
    /// Runs this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Runs this many seeds, counting up from --seed, or from a random one.
    #[arg(long)]
    seeds: Option<u64>,
    /// Runs the seeds listed in a file. After a seed may stand --changes, --registers, --datacenters,
    /// --watches, --items, --collections, --bundles, --streams, --merging and --cache. Text after # is a comment.
    #[arg(long)]
    regressions: Option<PathBuf>,
    /// Starts no new seeds after this many minutes.
    #[arg(long)]
    minutes: Option<f64>,
    /// Stops after the first seed that failed, and prints the number of seeds until then.
    #[arg(long)]
    until_failure: bool,
    /// Number of seeds that run at the same time.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Number of client operations before the faults end.
    #[arg(long)]
    steps: Option<usize>,
    /// Number of servers.
    #[arg(long)]
    servers: Option<u16>,
    /// Lets servers come and go.
    #[arg(long)]
    changes: bool,
    /// Uses registers only, and more often.
    #[arg(long)]
    registers: bool,
    /// Puts the servers in two or three datacenters.
    #[arg(long, conflicts_with = "servers")]
    datacenters: bool,
    /// Adds watchers, gets after a context, contenders for a lock, and blocking pops.
    #[arg(long)]
    watches: bool,
    /// Makes all keys items, and reads and deletes ranges of them.
    #[arg(long, conflicts_with = "registers")]
    items: bool,
    /// Gives Redis clients lists, hashes and sorted sets, with two or three entries in a page.
    #[arg(long, conflicts_with = "items")]
    collections: bool,
    /// Lets Redis clients move amounts and elements between the keys of a bundle, with pages as small.
    #[arg(long, conflicts_with_all = ["items", "collections", "merging"])]
    bundles: bool,
    /// Lets Redis clients produce, consume and tail a stream, with pages as small. Half of the runs put it in a bundle.
    #[arg(long, conflicts_with_all = ["items", "collections", "bundles", "merging"])]
    streams: bool,
    /// Makes all keys counters, sets and hashes that merge. Some runs evict them.
    #[arg(long, conflicts_with_all = ["registers", "watches", "items", "collections"])]
    merging: bool,
    /// Gives all workers' clients a cache of reads, and adds readers that repeat their gets.
    #[arg(long)]
    cache: bool,
    /// Prints every event. RUST_LOG selects the logs of servers and clients.
    #[arg(long)]
    trace: bool,
}

impl Arguments {
    fn wishes(&self) -> Wishes {
        Wishes {
            steps: self.steps,
            servers: self.servers,
            changes: self.changes,
            registers: self.registers,
            datacenters: self.datacenters,
            watches: self.watches,
            items: self.items,
            collections: self.collections,
            bundles: self.bundles,
            streams: self.streams,
            merging: self.merging,
            cache: self.cache,
        }
    }

    /// Returns the command that repeats a seed.
    fn again(&self, seed: u64, wishes: Wishes) -> String {
        let mut command = format!("cargo run --release -p dkvs-sim -- --seed {seed}");
        if let Some(steps) = self.steps {
            command += &format!(" --steps {steps}");
        }
        if let Some(servers) = self.servers {
            command += &format!(" --servers {servers}");
        }
        if wishes.changes {
            command += " --changes";
        }
        if wishes.registers {
            command += " --registers";
        }
        if wishes.datacenters {
            command += " --datacenters";
        }
        if wishes.watches {
            command += " --watches";
        }
        if wishes.collections {
            command += " --collections";
        }
        if wishes.bundles {
            command += " --bundles";
        }
        if wishes.streams {
            command += " --streams";
        }
        if wishes.merging {
            command += " --merging";
        }
        if wishes.cache {
            command += " --cache";
        }
        if wishes.items {
            command += " --items";
        }
        command
    }

    fn seeds(&self) -> Result<Seeds> {
        if let Some(path) = &self.regressions {
            return Ok(Seeds::Listed(read_seeds(path, self.wishes())?));
        }
        let first = self.seed.unwrap_or_else(|| rand::random::<u64>() >> 16);
        let default = if self.minutes.is_none() { 1 } else { u64::MAX >> 16 };
        Ok(Seeds::Counted { first, count: self.seeds.unwrap_or(default), wishes: self.wishes() })
    }
}

/// The seeds to run, with their settings.
enum Seeds {
    Listed(Vec<(u64, Wishes)>),
    Counted { first: u64, count: u64, wishes: Wishes },
}

impl Seeds {
    fn get(&self, index: u64) -> Option<(u64, Wishes)> {
        match self {
            Self::Listed(seeds) => seeds.get(usize::try_from(index).ok()?).copied(),
            Self::Counted { first, count, wishes } => {
                (index < *count).then(|| (first.wrapping_add(index), *wishes))
            }
        }
    }

    fn is_one(&self) -> bool {
        self.get(1).is_none()
    }

    /// Describes the seeds before a sweep starts, so that an interrupted sweep can be repeated.
    fn announcement(&self) -> Option<String> {
        match self {
            Self::Listed(seeds) => Some(format!("{} listed seeds", seeds.len())),
            Self::Counted { first, .. } if !self.is_one() => Some(format!("seeds from {first}")),
            Self::Counted { .. } => None,
        }
    }
}

fn read_seeds(path: &Path, wishes: Wishes) -> Result<Vec<(u64, Wishes)>> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let seeds = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let seed = |line: &str| {
        let flags = [
            "--changes",
            "--registers",
            "--datacenters",
            "--watches",
            "--items",
            "--collections",
            "--bundles",
            "--streams",
            "--merging",
            "--cache",
        ];
        let [changes, registers, datacenters, watches, items, collections, bundles, streams, merging, cache] =
            flags.map(|flag| line.contains(flag));
        let wishes = Wishes {
            changes,
            registers,
            datacenters,
            watches,
            items,
            collections,
            bundles,
            streams,
            merging,
            cache,
            ..wishes
        };
        let seed = flags.iter().fold(line.to_owned(), |line, flag| line.replace(flag, ""));
        Ok((seed.trim().parse().with_context(|| format!("{line:?} is not a seed"))?, wishes))
    };
    seeds.filter(|line| !line.is_empty()).map(seed).collect()
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    if arguments.trace {
        let filter: Targets = std::env::var("RUST_LOG").unwrap_or_default().parse()?;
        let layer = tracing_subscriber::fmt::layer().without_time();
        tracing_subscriber::registry().with(layer).with(filter).init();
    }
    let seeds = arguments.seeds()?;
    if let Some(announcement) = seeds.announcement() {
        writeln!(stdout(), "{announcement}")?;
    }
    let failed = sweep(&arguments, &seeds)?;
    if failed > 0 {
        bail!("{failed} seeds failed");
    }
    Ok(())
}

fn sweep(arguments: &Arguments, seeds: &Seeds) -> Result<u64> {
    let start = Instant::now();
    let limit = arguments.minutes.map(|minutes| Duration::from_secs_f64(minutes * 60.0));
    let next = AtomicU64::new(0);
    let over = AtomicBool::new(false);
    let (sender, reports) = mpsc::channel::<(Report, Wishes)>();
    let mut failed = 0;
    let mut done = 0_u32;
    let mut hits = 0;
    let mut simulated = Duration::ZERO;
    thread::scope(|scope| {
        for _ in 0..arguments.jobs.max(1) {
            let (sender, next, over) = (sender.clone(), &next, &over);
            scope.spawn(move || {
                while !over.load(Ordering::Relaxed) && limit.is_none_or(|limit| start.elapsed() < limit) {
                    let next = seeds.get(next.fetch_add(1, Ordering::Relaxed));
                    let Some((seed, wishes)) = next else { return };
                    let report = run(seed, wishes, arguments.trace);
                    if sender.send((report, wishes)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        for (report, wishes) in reports {
            done += 1;
            hits += report.history.cache_hits;
            simulated += report.simulated;
            failed += u64::from(!report.violations.is_empty());
            let again = arguments.again(report.seed, wishes);
            let shown = show(&report, &again, seeds.is_one()).and_then(|()| {
                let first = report.violations.first().filter(|_| arguments.until_failure && failed == 1);
                let Some(violation) = first else { return Ok(()) };
                over.store(true, Ordering::Relaxed);
                writeln!(stdout(), "first failure after {done} seeds: {}", violation.invariant)
            });
            if shown.is_err() {
                // The reader of the output has stopped.
                over.store(true, Ordering::Relaxed);
            }
        }
    });
    let took = start.elapsed();
    let rate = f64::from(done) / took.as_secs_f64() * 60.0;
    writeln!(
        stdout(),
        "{done} seeds, {failed} failed, {:.0} s simulated in {:.1} s, {rate:.0} seeds a minute, {hits} cache hits",
        simulated.as_secs_f64(),
        took.as_secs_f64(),
    )?;
    Ok(failed)
}

fn show(report: &Report, again: &str, is_only: bool) -> std::io::Result<()> {
    let mut out = stdout().lock();
    if is_only || !report.violations.is_empty() {
        let [written, read, failed, unknown, unavailable] = tally(&report.history);
        let calls = &report.history.registers.calls;
        let redis = &report.history.registers.redis;
        writeln!(
            out,
            "seed {}: trace {:016x}, {} events, {:.1} s simulated; {written} written, {read} read, {failed} failed, \
             {unknown} unknown, {unavailable} unavailable; {} damages; {} calls on registers, {} unanswered; \
             {} of Redis clients, {} unanswered; {} cache hits",
            report.seed,
            report.hash,
            report.events,
            report.simulated.as_secs_f64(),
            report.history.damage.len(),
            calls.len(),
            calls.iter().filter(|call| call.error.is_some()).count(),
            redis.len(),
            redis
                .iter()
                .filter(|call| matches!(call.outcome, Outcome::NothingDone(_) | Outcome::Unknown(_)))
                .count(),
            report.history.cache_hits,
        )?;
    }
    for violation in &report.violations {
        writeln!(out, "  {}: {}", violation.invariant, violation.what)?;
    }
    if !report.violations.is_empty() {
        writeln!(out, "  again: {again}")?;
    }
    Ok(())
}
