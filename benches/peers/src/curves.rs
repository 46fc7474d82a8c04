//! Throughput as one parameter varies. Each curve becomes a table on stdout and a plot in a file.
//!
//! All servers sync every write. A point that needs other data or settings has a cluster of its own, and these
//! clusters alternate like the systems of the comparison.

use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::dkvs::{Dkvs, Settings};
use crate::figures::{self, OPS_PER_S, Ratio, cell, median};
use crate::installed::Installed;
use crate::load::{Client, Data, Durability, Load, Op};
use crate::name::Name;
use crate::process::Process;
use crate::redis::{Flavor, Redis};
use crate::rounds::{Contender, Phases, Schedule};
use crate::settings::Candidate;
use dkvs_plot::digits::{exact, numbers};
use dkvs_plot::plot::{Line, Plot};

/// Sizes in a group alternate, and the groups run one after the other to save memory. 900 and 1,300 bytes lie on
/// either side of the longest datagram.
const VALUE_SIZES: [&[Data]; 3] = [
    &[
        Data { keys: 5_000, value_len: 100 },
        Data { keys: 5_000, value_len: 900 },
        Data { keys: 5_000, value_len: 1_300 },
    ],
    &[Data { keys: 5_000, value_len: 4_000 }, Data { keys: 1_500, value_len: 20_000 }],
    &[Data { keys: 300, value_len: 100_000 }, Data { keys: 100, value_len: 1_000_000 }],
];

const IN_FLIGHT: [usize; 6] = [1, 4, 16, 64, 256, 1_024];

/// An eighth of the default, so that ten times as much is soon written.
const CACHE_MIB: usize = 32;

/// The bytes of all values, in percent of the record cache.
const DATA_PERCENTS: [usize; 4] = [50, 100, 200, 1_000];

const CLUSTER_SIZES: [usize; 3] = [3, 5, 10];

const REDIS_BENCHMARK: Client = Client::RedisBenchmark { pipeline: 1 };

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Curve {
    /// redis-benchmark with values of 100 B to 1 MB, beside Redis
    ValueSize,
    /// The native client with 1 to 1,024 operations in flight
    InFlight,
    /// redis-benchmark with up to ten times the data that the record cache holds
    DataSize,
    /// The native client with 3 to 10 servers
    Servers,
}

struct Chart {
    title: &'static str,
    conditions: String,
    x_label: &'static str,
    xs: Vec<f64>,
    series: Vec<Series>,
    /// Further results, for stdout only.
    notes: Vec<String>,
}

/// One operation of one system.
struct Series {
    name: String,
    system: Name,
    op: Op,
    /// One for each x.
    points: Vec<Phases>,
}

/// Reports each curve as soon as it is measured.
pub(crate) fn run(
    directory: &Path,
    only: Option<Curve>,
    schedule: Schedule,
    installed: &Installed,
) -> Result<()> {
    std::fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    for &curve in Curve::value_variants().iter().filter(|&&curve| only.is_none_or(|only| only == curve)) {
        let chart = match curve {
            Curve::ValueSize | Curve::DataSize if !installed.redis_benchmark => {
                writeln!(std::io::stderr(), "{} needs redis-benchmark, and is left out", curve.file())?;
                continue;
            }
            Curve::ValueSize => value_size(schedule, installed)?,
            Curve::InFlight => in_flight(schedule)?,
            Curve::DataSize => data_size(schedule)?,
            Curve::Servers => servers(schedule)?,
        };
        writeln!(std::io::stdout(), "{}", chart.text())?;
        let path = directory.join(curve.file());
        std::fs::write(&path, chart.svg()).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

fn value_size(schedule: Schedule, installed: &Installed) -> Result<Chart> {
    let has_redis = installed.systems.contains(&Name::Redis);
    let systems: &[Name] = if has_redis { &[Name::Dkvs, Name::Redis] } else { &[Name::Dkvs] };
    let mut series: Vec<_> =
        systems.iter().flat_map(|&system| Series::pair(system, REDIS_BENCHMARK)).collect();
    for group in VALUE_SIZES {
        let mut contenders = Vec::new();
        for &data in group {
            let size = format!("{} B", data.value_len);
            contenders.push(dkvs(&size, Settings::DEFAULT, data, REDIS_BENCHMARK)?);
            if has_redis {
                let redis = Redis::start(
                    Flavor::Redis,
                    Candidate::DEFAULT,
                    Durability::Fsync,
                    data,
                    REDIS_BENCHMARK,
                )?;
                contenders.push(Contender::new(format!("Redis, {size}"), Box::new(redis))?);
            }
        }
        extend(&mut series, schedule.run(&mut contenders, &loads(REDIS_BENCHMARK))?);
    }
    let sizes: Vec<usize> = VALUE_SIZES.concat().iter().map(|data| data.value_len).collect();
    let step = |series: &Series| {
        let at = |len| series.points.get(sizes.iter().position(|&size| size == len)?);
        Some(format!("{}, 1,300 B / 900 B: {}", series.name, Ratio::new(at(1_300)?, at(900)?, OPS_PER_S)?))
    };
    Ok(Chart {
        title: "Throughput by value size",
        conditions: "redis-benchmark, 50 connections, three servers, fsync".to_owned(),
        x_label: "value size in bytes",
        xs: sizes.iter().map(|&size| size as f64).collect(),
        notes: series.iter().filter_map(step).collect(),
        series,
    })
}

fn in_flight(schedule: Schedule) -> Result<Chart> {
    let clients = IN_FLIGHT.map(|in_flight| Client::Native { in_flight });
    let mut contenders = [dkvs("100 B", Settings::DEFAULT, Data::SHORT, clients[0])?];
    let mut series = Series::pair(Name::Dkvs, clients[0]);
    extend(&mut series, schedule.run(&mut contenders, &clients.map(loads).concat())?);
    Ok(Chart {
        title: "Throughput by operations in flight",
        conditions: "One native client, 100 B values, three servers, fsync".to_owned(),
        x_label: "operations in flight",
        xs: IN_FLIGHT.map(|count| count as f64).to_vec(),
        series: series.into(),
        notes: Vec::new(),
    })
}

fn data_size(schedule: Schedule) -> Result<Chart> {
    let (cache_bytes, value_len) = (CACHE_MIB << 20, 4_000);
    let settings = Settings { table_bytes_max: Some(cache_bytes), ..Settings::DEFAULT };
    let xs = DATA_PERCENTS.map(|percent| percent as f64 / 100.0);
    let mut contenders = Vec::new();
    for (percent, x) in DATA_PERCENTS.into_iter().zip(xs) {
        let data = Data { keys: u32::try_from(cache_bytes / 100 * percent / value_len)?, value_len };
        contenders.push(dkvs(&format!("{x} × the cache"), settings, data, REDIS_BENCHMARK)?);
    }
    let mut series = Series::pair(Name::Dkvs, REDIS_BENCHMARK);
    extend(&mut series, schedule.run(&mut contenders, &loads(REDIS_BENCHMARK))?);
    let peak_rss = |Contender { label, system }: &Contender| {
        let peaks = system.servers().iter().map(Process::peak_rss_mib).collect::<Result<Vec<_>>>()?;
        Ok(format!("{label}, peak RSS of each server: {} MiB", numbers(&peaks)))
    };
    Ok(Chart {
        title: "Throughput by data size",
        conditions: format!(
            "redis-benchmark, 4 kB values, fsync; table_bytes_max = {CACHE_MIB} MiB; the page cache is not limited"
        ),
        x_label: "data size / record cache",
        xs: xs.to_vec(),
        series: series.into(),
        notes: contenders.iter().map(peak_rss).collect::<Result<_>>()?,
    })
}

fn servers(schedule: Schedule) -> Result<Chart> {
    let client = Client::Native { in_flight: 64 };
    let start = |servers| {
        dkvs(&format!("{servers} servers"), Settings { servers, ..Settings::DEFAULT }, Data::SHORT, client)
    };
    let mut contenders = CLUSTER_SIZES.into_iter().map(start).collect::<Result<Vec<_>>>()?;
    let mut series = Series::pair(Name::Dkvs, client);
    extend(&mut series, schedule.run(&mut contenders, &loads(client))?);
    let cores = std::thread::available_parallelism()?;
    Ok(Chart {
        title: "Throughput by number of servers",
        conditions: format!(
            "One native client, 64 in flight, 100 B values, N = 3, fsync; all share {cores} cores and one disk"
        ),
        x_label: "servers",
        xs: CLUSTER_SIZES.map(|count| count as f64).to_vec(),
        series: series.into(),
        notes: Vec::new(),
    })
}

fn dkvs(label: &str, settings: Settings, data: Data, client: Client) -> Result<Contender> {
    writeln!(std::io::stderr(), "DKVS, {label}: writing {} keys", exact(data.keys.into()))?;
    Contender::new(format!("DKVS, {label}"), Box::new(Dkvs::start(None, settings, data, client)?))
}

fn loads(client: Client) -> [Load; 2] {
    [Op::Get, Op::Put].map(|op| Load { op, client })
}

/// Adds the results of a schedule as further points. Its loads must come from [`loads`], and its contenders must
/// alternate between the systems in the order of `series`.
fn extend(series: &mut [Series], results: Vec<Vec<Phases>>) {
    for (load, contenders) in results.into_iter().enumerate() {
        for (contender, phases) in contenders.into_iter().enumerate() {
            series[(2 * contender + load % 2) % series.len()].points.push(phases);
        }
    }
}

impl Curve {
    fn file(self) -> &'static str {
        match self {
            Self::ValueSize => "value-size.svg",
            Self::InFlight => "in-flight.svg",
            Self::DataSize => "data-size.svg",
            Self::Servers => "servers.svg",
        }
    }
}

impl Series {
    /// A system's gets and its puts, without points.
    fn pair(system: Name, client: Client) -> [Self; 2] {
        let name = |load: Load| format!("{} {}", system.as_str(), load.verb());
        loads(client).map(|load| Self { name: name(load), system, op: load.op, points: Vec::new() })
    }

    fn line(&self) -> Line<'_> {
        Line {
            name: &self.name,
            // Blue and vermilion differ for colour-blind readers too.
            color: if self.system == Name::Dkvs { "#0072b2" } else { "#d55e00" },
            is_dashed: self.op == Op::Put,
            ys: self.points.iter().filter_map(|phases| median(phases.iter().map(OPS_PER_S))).collect(),
        }
    }
}

impl Chart {
    fn text(&self) -> String {
        let heading = [self.x_label.to_owned()].into_iter().chain(self.xs.iter().copied().map(exact));
        let row = |series: &Series| {
            let cells = series.points.iter().map(|phases| cell(phases, OPS_PER_S));
            [format!("{}, ops/s", series.name)].into_iter().chain(cells).collect()
        };
        let table = figures::table(heading.collect(), self.series.iter().map(row).collect());
        let notes: String = self.notes.iter().map(|note| format!("- {note}\n")).collect();
        let gap = if notes.is_empty() { "" } else { "\n" };
        format!("## {}\n\n{}.\n\n{table}{gap}{notes}", self.title, self.conditions)
    }

    fn svg(&self) -> String {
        let Self { title, conditions, x_label, xs, series, .. } = self;
        let lines = series.iter().map(Series::line).collect();
        Plot { title, subtitle: conditions, x_label, y_label: "ops/s", xs, lines }.to_string()
    }
}
