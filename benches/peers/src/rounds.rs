//! The method of all measurements: systems alternate in short phases.
//!
//! ```text
//!   warm-up   load 1: A . B . C .   load 2: A . B . C .        . waits for background work
//!   round 1   load 1: C . B . A .   load 2: C . B . A .
//!   round 2   load 1: A . B . C .   load 2: A . B . C .
//! ```
//!
//! Other work on the machine slows neighbouring phases alike, so a ratio within a round means more than its two
//! figures. A phase's CPU time includes the background work that it leaves, such as replication and compaction.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::load::{Load, Sample};
use crate::process::{CLOCK_TICK, Process, cpu_times};
use crate::signals;
use dkvs_plot::digits::{number, numbers};

const WARM_UP_MAX: Duration = Duration::from_millis(300);

/// Servers have settled if, together, they use at most one clock tick in this time.
const QUIET_TIME: Duration = Duration::from_millis(100);

/// After this time, the next phase starts anyway.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(3);

/// The initial load may leave much more: Redis rewrites its AOF, and DKVS merges tables.
const FIRST_SETTLE_TIME_MAX: Duration = Duration::from_secs(120);

/// A running cluster that holds its data.
pub(crate) trait System {
    /// The server that clients talk to comes first, if there is such a one.
    fn servers(&self) -> &[Process];

    fn run(&mut self, load: Load, time: Duration) -> Result<Sample>;

    /// Comes before each `run`. Returns the CPU time that each server will spend on the client's start, if that is
    /// enough to matter.
    fn prepare(&mut self, _load: Load) -> Result<Vec<Duration>> {
        Ok(Vec::new())
    }

    /// Whether there is background work that the CPU time of the servers does not show.
    fn is_busy(&self) -> Result<bool> {
        Ok(false)
    }
}

/// A system, and its name in progress messages.
pub(crate) struct Contender {
    pub(crate) label: String,
    pub(crate) system: Box<dyn System>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    pub(crate) rounds: u16,
    pub(crate) phase: Duration,
}

/// One phase of one system.
#[derive(Clone, Debug)]
pub(crate) struct Measured {
    pub(crate) sample: Sample,
    /// CPU time per operation, for each server.
    pub(crate) cpu_us: Vec<f64>,
}

/// The phases of one system under one load, in the order of the rounds.
pub(crate) type Phases = Vec<Measured>;

impl Schedule {
    /// The result is indexed by load, and then by contender.
    pub(crate) fn run(self, contenders: &mut [Contender], loads: &[Load]) -> Result<Vec<Vec<Phases>>> {
        let mut results = vec![vec![Phases::new(); contenders.len()]; loads.len()];
        for round in 0..=self.rounds {
            for (&load, results) in loads.iter().zip(&mut results) {
                let mut order: Vec<_> = contenders.iter_mut().zip(results).collect();
                if round % 2 == 1 {
                    order.reverse();
                }
                for (contender, phases) in order {
                    if round == 0 {
                        contender.warm_up(load, self.phase.min(WARM_UP_MAX))?;
                    } else {
                        let measured = contender.measure(round, load, self.phase);
                        phases.push(measured.with_context(|| format!("{}, {load}", contender.label))?);
                    }
                }
            }
        }
        Ok(results)
    }
}

impl Contender {
    /// Waits for the background work that the initial load has left.
    pub(crate) fn new(label: String, system: Box<dyn System>) -> Result<Self> {
        let contender = Self { label, system };
        contender.settle(FIRST_SETTLE_TIME_MAX)?;
        Ok(contender)
    }

    /// Runs a phase that does not count.
    pub(crate) fn warm_up(&mut self, load: Load, time: Duration) -> Result<Sample> {
        let measured = self.measure(0, load, time).with_context(|| format!("{}, {load}", self.label))?;
        Ok(measured.sample)
    }

    /// Round 0 is the warm-up.
    fn measure(&mut self, round: u16, load: Load, time: Duration) -> Result<Measured> {
        signals::check()?;
        let overhead = self.system.prepare(load)?;
        let before = cpu_times(self.system.servers())?;
        let start = Instant::now();
        let sample = self.system.run(load, time)?;
        let ran = start.elapsed();
        ensure!(sample.ops > 0, "no operation succeeded");
        self.settle(SETTLE_TIME_MAX)?;
        let after = cpu_times(self.system.servers())?;
        let per_op = |server: usize| {
            let uncounted = before[server] + overhead.get(server).copied().unwrap_or_default();
            after[server].saturating_sub(uncounted).as_secs_f64() * 1e6 / sample.ops as f64
        };
        let cpu_us: Vec<f64> = (0..after.len()).map(per_op).collect();
        if round > 0 {
            let [ops_per_s, p50_us] = [sample.ops_per_s, sample.p50_us].map(number);
            writeln!(
                std::io::stderr(),
                "round {round}, {}, {load}: {ops_per_s} ops/s, p50 {p50_us} µs, CPU time {} µs; \
                 ran {:.1} s, settled in {:.1} s",
                self.label,
                numbers(&cpu_us),
                ran.as_secs_f64(),
                (start.elapsed() - ran).as_secs_f64(),
            )?;
        }
        Ok(Measured { sample, cpu_us })
    }

    fn settle(&self, time_max: Duration) -> Result<()> {
        let start = Instant::now();
        while !self.is_quiet()? {
            if start.elapsed() >= time_max {
                writeln!(std::io::stderr(), "{} is still busy, which may slow the next phase", self.label)?;
                break;
            }
        }
        Ok(())
    }

    /// Watches the servers for [`QUIET_TIME`].
    fn is_quiet(&self) -> Result<bool> {
        let servers = self.system.servers();
        let total = || cpu_times(servers).map(|times| times.iter().sum::<Duration>());
        let before = total()?;
        std::thread::sleep(QUIET_TIME);
        let is_idle = total()? <= before + CLOCK_TICK && !servers.iter().any(Process::waits_for_disk);
        Ok(is_idle && !self.system.is_busy()?)
    }
}
