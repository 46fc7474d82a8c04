//! The display of a benchmark: its progress on a terminal, then its results.

use std::time::{Duration, Instant};

use clap::ValueEnum;
use dkvs_bulk::terminal::{self, grouped};
use hdrhistogram::Histogram;
use serde::Serialize;

use super::sample::{Sample, WRONG_VALUE};
use crate::args::bench::BenchOp;
use crate::failure::Failure;
use crate::output::{Format, Output};

/// Whether this is an optimized build. Only the profiles that are not meant for speed have debug assertions.
const IS_OPTIMIZED: bool = !cfg!(debug_assertions);

const UNOPTIMIZED: &str =
    "This build is unoptimized. For speed, start the client and the servers with: cargo run --release";

/// The progress, renewed every second.
pub(super) struct LiveReport {
    bar: terminal::Progress,
    /// Operations since the start.
    ops: u64,
    /// Measurements since the last update.
    sample: Sample,
    since: Instant,
}

impl LiveReport {
    pub(super) fn new() -> Self {
        Self { bar: terminal::Progress::new(Some(0)), ops: 0, sample: Sample::new(), since: Instant::now() }
    }

    pub(super) fn add(&mut self, sample: &Sample) {
        if self.bar.may_show() {
            self.sample.add(sample.clone());
        }
    }

    pub(super) fn filling(&mut self, filled: u64, keys: u64) {
        self.bar.resize(keys);
        self.bar.update(filled, || format!("{} keys looked at or written", grouped(filled)));
    }

    pub(super) fn running(&mut self, op: &BenchOp, start: Instant) {
        let all = self.sample.all();
        self.ops += all.len();
        let ops_per_s = per_second(all.len(), self.since.max(start).elapsed());
        let p99 = latency(all.value_at_quantile(0.99) as f64);
        let errors = self.sample.fault_count();
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let (done, size) = match op.duration() {
            Some(duration) => (ms(start.elapsed()), ms(duration)),
            None => (self.ops, op.ops()),
        };
        self.bar.resize(size);
        self.bar.update(done, || format!("{ops_per_s:.0} ops/s, p99 {p99}, {errors} errors"));
        self.sample = Sample::new();
        self.since = Instant::now();
    }
}

#[derive(Serialize)]
struct ResultJson<'a> {
    ok: bool,
    optimized: bool,
    workload: String,
    distribution: String,
    keys: u64,
    value_size: usize,
    clients: usize,
    outstanding: usize,
    rate: Option<u64>,
    seconds: f64,
    all: LatenciesJson,
    get: Option<LatenciesJson>,
    put: Option<LatenciesJson>,
    errors: u64,
    error_kinds: Vec<FaultsJson<'a>>,
}

#[derive(Serialize)]
struct LatenciesJson {
    ops: u64,
    ops_per_s: f64,
    mean_us: f64,
    p50_us: f64,
    p95_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
}

#[derive(Serialize)]
struct FaultsJson<'a> {
    kind: &'static str,
    count: u64,
    p50_us: f64,
    first: &'a str,
}

impl LatenciesJson {
    fn of(latencies: &Histogram<u64>, time: Duration) -> Self {
        let us = |nanos: u64| nanos as f64 / 1e3;
        let quantile = |quantile| us(latencies.value_at_quantile(quantile));
        Self {
            ops: latencies.len(),
            ops_per_s: per_second(latencies.len(), time),
            mean_us: latencies.mean() / 1e3,
            p50_us: quantile(0.5),
            p95_us: quantile(0.95),
            p99_us: quantile(0.99),
            p999_us: quantile(0.999),
            max_us: us(latencies.max()),
        }
    }
}

/// Shows the results. The benchmark fails if it read a wrong value or no operation succeeded.
pub(super) fn show(op: &BenchOp, sample: &Sample, time: Duration, out: &mut Output) -> Result<(), Failure> {
    let wrong_values = sample.faults.get(WRONG_VALUE).map_or(0, |faults| faults.latencies.len());
    let all = sample.all();
    let ended = if wrong_values > 0 {
        Err(Failure::WrongValues(wrong_values))
    } else if all.is_empty() {
        Err(Failure::NothingMeasured)
    } else {
        Ok(())
    };
    match out.format() {
        Format::Text | Format::Raw => write_results(sample, &all, time, out)?,
        Format::Json => {
            let some = |latencies: &Histogram<u64>| {
                (!latencies.is_empty()).then(|| LatenciesJson::of(latencies, time))
            };
            let faults = sample.faults.iter();
            out.json(&ResultJson {
                ok: ended.is_ok(),
                optimized: IS_OPTIMIZED,
                workload: name(&op.workload),
                distribution: name(&op.distribution()),
                keys: op.keys,
                value_size: op.value_size,
                clients: op.clients,
                outstanding: op.outstanding(),
                rate: op.rate,
                seconds: time.as_secs_f64(),
                all: LatenciesJson::of(&all, time),
                get: some(&sample.gets),
                put: some(&sample.puts),
                errors: sample.fault_count(),
                error_kinds: faults
                    .map(|(kind, faults)| FaultsJson {
                        kind,
                        count: faults.latencies.len(),
                        p50_us: faults.latencies.value_at_quantile(0.5) as f64 / 1e3,
                        first: &faults.first,
                    })
                    .collect(),
            })?;
        }
    }
    ended
}

fn write_results(
    sample: &Sample,
    all: &Histogram<u64>,
    time: Duration,
    out: &mut Output,
) -> Result<(), Failure> {
    let quantiles = [0.5, 0.95, 0.99, 0.999];
    let heading = ["OPERATION", "OPS", "OPS/S", "MEAN", "P50", "P95", "P99", "P99.9", "MAX"];
    let mut rows = vec![heading.map(String::from).to_vec()];
    for (name, latencies) in [("get", &sample.gets), ("put", &sample.puts), ("all", all)] {
        // One row is enough if all operations are of one kind.
        if latencies.is_empty() || name == "all" && rows.len() == 2 {
            continue;
        }
        let ops_per_s = format!("{:.0}", per_second(latencies.len(), time));
        let mut row = vec![name.to_owned(), latencies.len().to_string(), ops_per_s];
        row.push(latency(latencies.mean()));
        row.extend(quantiles.map(|quantile| latency(latencies.value_at_quantile(quantile) as f64)));
        row.push(latency(latencies.max() as f64));
        rows.push(row);
    }
    out.table(&rows, &[1, 2, 3, 4, 5, 6, 7, 8])?;
    out.text(format_args!("{} errors in {:.1} s\n", sample.fault_count(), time.as_secs_f64()))?;
    for (kind, faults) in &sample.faults {
        let count = faults.latencies.len();
        let median = latency(faults.latencies.value_at_quantile(0.5) as f64);
        out.text(format_args!("{count} {kind} (median {median}), the first: {}\n", faults.first))?;
    }
    if !IS_OPTIMIZED {
        out.text(format_args!("{UNOPTIMIZED}\n"))?;
    }
    Ok(())
}

/// Returns the name of an option's value, as users type it.
fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

fn per_second(count: u64, time: Duration) -> f64 {
    count as f64 / time.as_secs_f64().max(f64::MIN_POSITIVE)
}

/// Formats nanoseconds with three digits and a unit.
fn latency(nanos: f64) -> String {
    let (number, unit) = match nanos {
        nanos if nanos < 999_500.0 => (nanos / 1e3, "µs"),
        nanos if nanos < 999_500_000.0 => (nanos / 1e6, "ms"),
        nanos => (nanos / 1e9, "s"),
    };
    let decimals = if number < 9.995 { 2 } else { usize::from(number < 99.95) };
    format!("{number:.decimals$} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_have_three_digits_and_a_unit() {
        for (nanos, text) in [
            (0_u32, "0.00 µs"),
            (1_234, "1.23 µs"),
            (9_999, "10.0 µs"),
            (99_960, "100 µs"),
            (123_456, "123 µs"),
            (999_499, "999 µs"),
            (999_500, "1.00 ms"),
            (12_345_678, "12.3 ms"),
            (1_000_000_000, "1.00 s"),
            (4_000_000_000, "4.00 s"),
        ] {
            assert_eq!(latency(f64::from(nanos)), text, "{nanos}");
        }
    }
}
