//! Runs `redis-benchmark` for a time, although it only knows a number of requests.

use std::collections::HashMap;
use std::net::SocketAddrV4;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::load::{Data, Op, QUORUM_DB, REDIS_CLIENTS, Sample};
use crate::process::output;
use crate::resp::{self, Connection};

pub(crate) const PROGRAM: &str = "redis-benchmark";

/// Each connection sends at least so many pipelines.
const PIPELINES_MIN: u64 = 2;

/// redis-benchmark counts milliseconds, so the rate of a very short run is vague, or infinite. The next run has at
/// most so many times its requests.
const GROWTH_MAX: f64 = 50.0;

pub(crate) struct RedisBenchmark {
    server: SocketAddrV4,
    data: Data,
    /// The latest run of each operation and pipeline length. Its rate determines the next `-n`.
    latest: HashMap<(Op, usize), Sample>,
}

impl RedisBenchmark {
    pub(crate) fn new(server: SocketAddrV4, data: Data) -> Self {
        Self { server, data, latest: HashMap::new() }
    }

    /// Writes every key that a `GET` may ask for, since redis-benchmark counts a miss as a success.
    pub(crate) fn fill(&self) -> Result<()> {
        // With one key, redis-benchmark must write the key that we call the first.
        Self::new(self.server, Data { keys: 1, ..self.data }).once(Op::Put, 1, 1, Duration::ZERO)?;
        let first = Connection::open_in(QUORUM_DB, self.server)?.string(&[b"GET", Data::key(0).as_bytes()]);
        let first = first.context("redis-benchmark does not write the expected keys")?;
        ensure!(first.len() == self.data.value_len, "redis-benchmark writes {} bytes", first.len());
        resp::fill(self.server, self.data)
    }

    /// Repeats a run that takes less than half of `time`, with more requests. `ops` counts all runs, as the servers'
    /// CPU time does. The other figures are those of the last run.
    pub(crate) fn run(&mut self, op: Op, pipeline: usize, time: Duration) -> Result<Sample> {
        let mut ops = 0;
        loop {
            let requests = requests(self.latest.get(&(op, pipeline)), pipeline, time);
            let sample = self.once(op, pipeline, requests, time)?;
            self.latest.insert((op, pipeline), sample);
            ops += requests;
            if requests as f64 / sample.ops_per_s >= time.as_secs_f64() / 2.0 {
                return Ok(Sample { ops, ..sample });
            }
        }
    }

    fn once(&self, op: Op, pipeline: usize, requests: u64, time: Duration) -> Result<Sample> {
        let db = Connection::open(self.server)?.select(QUORUM_DB)?;
        let mut command = Command::new(PROGRAM);
        command.args(["-h", &self.server.ip().to_string(), "-p", &self.server.port().to_string()]);
        command.args(["--dbnum", &db.to_string()]);
        command.args(["-c", &REDIS_CLIENTS.to_string(), "-P", &pipeline.to_string()]);
        command.args(["-r", &self.data.keys.to_string(), "-d", &self.data.value_len.to_string()]);
        command.args(["-n", &requests.to_string(), "-t", if op == Op::Get { "get" } else { "set" }, "--csv"]);
        let output = output(&mut command, time)?;
        let [csv, said] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        // It exits at the first error reply.
        ensure!(output.status.success(), "{PROGRAM} fails ({}): {}", output.status, said.trim_end());
        parse(&csv, requests).with_context(|| format!("expected the CSV of {PROGRAM} 6.2 or later: {csv}"))
    }
}

/// The same number of whole pipelines for each connection.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "an estimate; the cast saturates"
)]
fn requests(latest: Option<&Sample>, pipeline: usize, time: Duration) -> u64 {
    let in_flight = (REDIS_CLIENTS * pipeline) as u64;
    let estimate =
        |latest: &Sample| (latest.ops_per_s * time.as_secs_f64()).min(latest.ops as f64 * GROWTH_MAX);
    (latest.map_or(0.0, estimate) as u64).div_ceil(in_flight).max(PIPELINES_MIN) * in_flight
}

/// Reads a line of column names and a line of figures.
fn parse(csv: &str, ops: u64) -> Option<Sample> {
    let mut lines = csv.lines().filter(|line| line.starts_with('"'));
    let [names, figures] =
        [lines.next()?, lines.next()?].map(|line| line.split(',').map(|cell| cell.trim_matches('"')));
    let cells: HashMap<_, _> = names.zip(figures).collect();
    let figure = |name| cells.get(name)?.parse::<f64>().ok();
    let [p50_us, p99_us] = [figure("p50_latency_ms")?, figure("p99_latency_ms")?].map(|ms| ms * 1e3);
    Some(Sample {
        ops,
        errors: 0,
        ops_per_s: figure("rps").filter(|&rate| rate > 0.0)?,
        p50_us,
        p99_us,
        shares: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_found_by_the_name_of_their_column() {
        let names = r#""test","rps","avg_latency_ms","p50_latency_ms","p95_latency_ms","p99_latency_ms""#;
        let figures = r#""SET","1234.50","0.700","0.500","1.000","2.250""#;
        let expected =
            Sample { ops: 7, errors: 0, ops_per_s: 1_234.5, p50_us: 500.0, p99_us: 2_250.0, shares: None };
        assert_eq!(parse(&format!("WARNING: a line\n{names}\n{figures}\n"), 7), Some(expected));
        assert_eq!(parse(names, 7), None);
        assert_eq!(parse(&format!("{figures}\n{figures}\n"), 7), None);
    }

    #[test]
    fn the_number_of_requests_follows_the_latest_rate_within_limits() {
        let time = Duration::from_millis(1_500);
        let after =
            |ops_per_s| requests(Some(&Sample { ops: 1_600, ops_per_s, ..Sample::default() }), 16, time);
        assert_eq!(requests(None, 16, time), 1_600);
        assert_eq!([10.0, 10_000.0, f64::INFINITY].map(after), [1_600, 15_200, 80_000]);
    }
}
