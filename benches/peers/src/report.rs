//! The results of the comparison, as a table, a chart and JSON: medians over all rounds, and ratios within a round.

use serde_json::{Map, Value, json};

use crate::figures::{self, Figure, OPS_PER_S, Ratio, cell, errors, median};
use crate::load::{self, Client, Data, Durability, Load, Op, REDIS_CLIENTS};
use crate::name::Name;
use crate::rounds::{Measured, Phases};
use crate::{SERVERS, ranges};
use dkvs_plot::digits::{number, numbers};
use dkvs_plot::ratio_chart::{RatioChart, RatioRow};

const P50_US: Figure = |measured| measured.sample.p50_us;
const P99_US: Figure = |measured| measured.sample.p99_us;
const CPU_US_OF_ALL: Figure = |measured| measured.cpu_us.iter().sum();

/// Rows that are also compared with another row, which comes second.
const PAIRS: [[Client; 2]; 3] = [
    [Client::OwnKey(load::Value::Hash(1_000)), Client::OwnKey(load::Value::String)],
    [Client::Range { len: ranges::LENS[1] }, Client::Range { len: ranges::LENS[0] }],
    [Client::Library { are_items: true }, Client::Library { are_items: false }],
];

pub(crate) struct Report {
    pub(crate) rows: Vec<Row>,
    pub(crate) versions: Vec<(Name, String)>,
}

/// One load, on all systems that took it.
pub(crate) struct Row {
    pub(crate) load: Load,
    pub(crate) data: Data,
    pub(crate) durability: Durability,
    pub(crate) systems: Vec<SystemResult>,
}

/// One system under one load.
pub(crate) struct SystemResult {
    pub(crate) name: Name,
    /// The label of its best settings. Empty if it has no choice.
    pub(crate) settings: &'static str,
    pub(crate) phases: Phases,
}

impl Report {
    /// Two Markdown tables, and notes.
    pub(crate) fn table(&self) -> String {
        let mut text = format!("{}\n{}", self.figures_table(), self.ratios_table());
        let notes: Vec<String> = PAIRS
            .into_iter()
            .filter_map(|pair| self.pair_note(pair))
            .chain(self.rows.iter().filter_map(Row::shares_note))
            .collect();
        if !notes.is_empty() {
            text = format!("{text}\n{}\n", notes.join("\n"));
        }
        text
    }

    /// It has the columns of the table in docs/reference/performance.md.
    fn figures_table(&self) -> String {
        let mut heading = vec!["ops/s".to_owned()];
        heading.extend(self.names().map(|name| self.with_version(name)));
        heading.push("CPU µs of all DKVS servers".into());
        let cells = |row: &Row| {
            let (unit, figure) = row.figure();
            let mut cells =
                vec![if unit == "ops/s" { row.title() } else { format!("{}: {unit}", row.title()) }];
            cells.extend(self.names().map(|name| row.cell(name, figure)));
            cells.push(
                median(row.phases(Name::Dkvs).iter().map(CPU_US_OF_ALL)).map(number).unwrap_or_default(),
            );
            cells
        };
        figures::table(heading, self.rows.iter().map(cells).collect())
    }

    fn ratios_table(&self) -> String {
        let mut heading = vec![String::new()];
        heading.extend(self.peers().map(|peer| format!("DKVS / {} (range)", peer.as_str())));
        heading.extend(self.names().map(|name| format!("CPU µs/op, each {} server", name.as_str())));
        let cells = |row: &Row| {
            let (unit, figure) = row.figure();
            let mut cells = vec![format!("{}, {unit}", row.title())];
            let ratio_to = |peer| row.ratio(peer, figure).map(|ratio| ratio.to_string()).unwrap_or_default();
            cells.extend(self.peers().map(ratio_to));
            cells.extend(self.names().map(|name| numbers(&cpu_us(row.phases(name)))));
            cells
        };
        figures::table(heading, self.rows.iter().map(cells).collect())
    }

    fn with_version(&self, system: Name) -> String {
        match self.versions.iter().find(|(name, _)| *name == system) {
            Some((_, version)) => format!("{} {version}", system.as_str()),
            None => system.as_str().to_owned(),
        }
    }

    /// An SVG document.
    pub(crate) fn chart(&self) -> String {
        let ratios_of = |row: &Row| RatioRow {
            name: row.load.to_string(),
            ratios: self.peers().map(|peer| Some(row.ratio(peer, OPS_PER_S)?.median)).collect(),
        };
        let chart = RatioChart {
            title: "Throughput of DKVS, divided by that of each peer",
            subtitle: "Right of the black line, DKVS is faster. Each system has three servers, and each peer \
                its best settings.",
            peers: self.peers().map(Name::as_str).collect(),
            rows: self.rows.iter().map(ratios_of).collect(),
        };
        chart.to_string()
    }

    /// The systems that have run.
    fn names(&self) -> impl Iterator<Item = Name> {
        Name::all().filter(|&name| self.rows.iter().any(|row| !row.phases(name).is_empty()))
    }

    fn peers(&self) -> impl Iterator<Item = Name> {
        self.names().filter(|name| name.is_peer())
    }

    /// The throughput of one row over that of another, in DKVS. Each is the first with its client.
    fn pair_note(&self, clients: [Client; 2]) -> Option<String> {
        let [row, base] = clients.map(|client| self.rows.iter().find(|row| row.load.client == client));
        let (row, base) = row.zip(base)?;
        let ratio = Ratio::new(row.phases(Name::Dkvs), base.phases(Name::Dkvs), OPS_PER_S)?;
        Some(format!("{}: {ratio} of the throughput of {}, in DKVS.", row.title(), base.title()))
    }

    pub(crate) fn json(&self) -> String {
        let rows = self.rows.iter().map(|row| {
            let (unit, figure) = row.figure();
            row.json(&format!("{} {unit}", row.metric()), figure)
        });
        let totals = self.rows.iter().filter_map(|row| Some(row.json(row.cpu_metric()?, CPU_US_OF_ALL)));
        json!({ "metrics": rows.chain(totals).collect::<Vec<_>>() }).to_string() + "\n"
    }
}

impl Row {
    /// Empty if the system has not run.
    fn phases(&self, of: Name) -> &[Measured] {
        self.result(of).map_or(&[], |result| &result.phases)
    }

    /// `None` if the system has not run, or has no choice.
    fn settings(&self, of: Name) -> Option<&'static str> {
        self.result(of).map(|result| result.settings).filter(|settings| !settings.is_empty())
    }

    /// A system's figure, with its p99 and its settings. Empty if it has not run.
    fn cell(&self, of: Name, figure: Figure) -> String {
        let phases = self.phases(of);
        let Some(p99_us) = median(phases.iter().map(P99_US)) else { return String::new() };
        let settings = self.settings(of).map(|settings| format!("; {settings}")).unwrap_or_default();
        format!("{} (p99 {:.1} ms{settings})", cell(phases, figure), p99_us / 1e3)
    }

    fn result(&self, of: Name) -> Option<&SystemResult> {
        self.systems.iter().find(|result| result.name == of)
    }

    fn ratio(&self, peer: Name, figure: Figure) -> Option<Ratio> {
        Ratio::new(self.phases(Name::Dkvs), self.phases(peer), figure)
    }

    /// A lone request is judged by its latency.
    fn figure(&self) -> (&'static str, Figure) {
        if matches!(
            self.load.client,
            Client::Native { in_flight: 1 } | Client::Register { in_flight: 1 } | Client::Watch { .. }
        ) {
            ("p50 µs", P50_US)
        } else {
            ("ops/s", OPS_PER_S)
        }
    }

    /// The operation, with the durability of a native put.
    fn verb(&self) -> &'static str {
        match (self.load.client, self.load.op, self.durability) {
            (Client::Native { .. }, Op::Put, Durability::Memory) => "put memory",
            (Client::Native { .. }, Op::Put, Durability::Fsync) => "put fsync",
            _ => self.load.verb(),
        }
    }

    pub(crate) fn title(&self) -> String {
        let (verb, len) = (self.verb(), self.data.value_len);
        let size = if len < 1_000 { format!("{len} B") } else { format!("{} kB", len / 1_000) };
        match self.load.client {
            Client::Native { in_flight } => format!("native {verb}, {in_flight} in flight"),
            Client::Shared(load) => {
                let unit = if load.mix.has_hashes() { "fields" } else { "keys" };
                format!("{}, {} {unit}", self.load, self.data.keys)
            }
            Client::Register { .. }
            | Client::HttpRange { .. }
            | Client::Range { .. }
            | Client::Library { .. }
            | Client::Watch { .. }
            | Client::Lock { .. }
            | Client::Counter { .. }
            | Client::OwnKey(_)
            | Client::Large { .. }
            | Client::Pairs { .. }
            | Client::SharedLimit { .. } => self.load.to_string(),
            Client::Resp { pipeline } => format!("{verb}, not synced, pipeline {pipeline}"),
            Client::RedisBenchmark { pipeline: 1 } => format!("redis-benchmark {verb}, {size}"),
            Client::RedisBenchmark { pipeline } => {
                format!("redis-benchmark {verb}, {size}, pipeline {pipeline}")
            }
        }
    }

    fn shares_note(&self) -> Option<String> {
        let of = |SystemResult { name, phases, .. }: &SystemResult| {
            shares(phases).map(|(fewest, most)| format!("{fewest} to {most} calls in {}", name.as_str()))
        };
        let systems: Vec<String> = self.systems.iter().filter_map(of).collect();
        let (title, text) = (self.title(), systems.join(", and "));
        (!systems.is_empty()).then(|| {
            format!("{title}: the count is exact. In the least fair round a connection completed {text}.")
        })
    }

    /// The name in JSON, which programs rely on.
    fn metric(&self) -> String {
        let (verb, len) = (self.verb(), self.data.value_len);
        match self.load.client {
            Client::Native { in_flight } | Client::Register { in_flight } => format!("{verb} {in_flight}"),
            Client::Counter { connections } | Client::SharedLimit { connections } => {
                format!("{verb} {connections} × 1")
            }
            Client::Shared(_) => self.title(),
            Client::OwnKey(_)
            | Client::HttpRange { .. }
            | Client::Range { .. }
            | Client::Library { .. }
            | Client::Large { .. }
            | Client::Watch { .. }
            | Client::Lock { .. }
            | Client::Pairs { .. } => self.load.to_string(),
            Client::Resp { pipeline } => format!("{verb} {REDIS_CLIENTS} × {pipeline}"),
            Client::RedisBenchmark { pipeline } => {
                format!("redis-benchmark {verb} {len} B {REDIS_CLIENTS} × {pipeline}")
            }
        }
    }

    /// The name in JSON for the CPU time of all servers together, which only two rows have.
    fn cpu_metric(&self) -> Option<&'static str> {
        match (self.load.client, self.load.op, self.durability) {
            (Client::Native { in_flight: 64 }, Op::Get, _) => Some("server CPU µs a get"),
            (Client::Native { in_flight: 64 }, Op::Put, Durability::Memory) => Some("server CPU µs a put"),
            _ => None,
        }
    }

    fn json(&self, metric: &str, figure: Figure) -> Value {
        let mut object = json!({ "metric": metric });
        let mut details = Map::new();
        for name in Name::all() {
            let (key, phases) = (name.as_str().to_lowercase(), self.phases(name));
            let of = |figure: Figure| median(phases.iter().map(figure));
            object[&key] = json!(of(figure));
            let detail = json!({
                "ops_per_s": of(OPS_PER_S), "p50_us": of(P50_US), "p99_us": of(P99_US),
                "cpu_us": cpu_us(phases), "errors": errors(phases), "calls_per_connection": shares(phases),
                "settings": self.settings(name),
            });
            details.insert(key, if phases.is_empty() { Value::Null } else { detail });
        }
        for peer in Name::all().filter(|name| name.is_peer()) {
            let key = if peer == Name::Redis {
                "ratio"
            } else {
                &format!("{}_ratio", peer.as_str().to_lowercase())
            };
            let ratio = self.ratio(peer, figure);
            object[key] = json!(ratio.map(|ratio| ratio.median));
            object[format!("{key}_min")] = json!(ratio.map(|ratio| ratio.min));
            object[format!("{key}_max")] = json!(ratio.map(|ratio| ratio.max));
        }
        object["details"] = details.into();
        object
    }
}

/// The fewest and the most operations of one connection, in the round in which their ratio is the lowest.
fn shares(phases: &[Measured]) -> Option<(u64, u64)> {
    let rounds = phases.iter().filter_map(|measured| measured.sample.shares);
    rounds.min_by(|one, other| (one.0 * other.1).cmp(&(other.0 * one.1)))
}

/// Each server's median CPU time per operation.
fn cpu_us(phases: &[Measured]) -> Vec<f64> {
    let of =
        |server: usize| median(phases.iter().filter_map(|measured| measured.cpu_us.get(server).copied()));
    (0..SERVERS).filter_map(of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Sample;

    #[test]
    fn shares_are_those_of_the_least_fair_round() {
        let round = |shares| Measured { sample: Sample { shares, ..Sample::default() }, cpu_us: Vec::new() };
        assert_eq!(shares(&[Some((5, 6)), Some((10, 40)), Some((90, 130))].map(round)), Some((10, 40)));
        assert_eq!(shares(&[round(None)]), None);
    }

    #[test]
    fn a_report_has_settings_and_cpu_times_and_null_for_a_missing_system() {
        let phases = |ops_per_s| {
            let sample = Sample { ops_per_s, p99_us: 2_500.0, ..Sample::default() };
            vec![Measured { sample, cpu_us: vec![3.0, 2.0, 1.0] }]
        };
        let load = Load { op: Op::Get, client: Client::Native { in_flight: 64 } };
        let systems = vec![
            SystemResult { name: Name::Dkvs, settings: "", phases: phases(50.0) },
            SystemResult { name: Name::Redis, settings: "1 thread", phases: phases(100.0) },
        ];
        let rows = vec![Row { load, data: Data::SHORT, durability: Durability::Fsync, systems }];
        let report = Report { rows, versions: vec![(Name::Redis, "7.0.15".into())] };
        assert!(
            report.table().contains("Redis 7.0.15") && report.table().contains("100 (p99 2.5 ms; 1 thread)")
        );
        let json: Value = serde_json::from_str(&report.json()).unwrap();
        let (get, cpu) = (&json["metrics"][0], &json["metrics"][1]);
        let fields = ["metric", "dkvs", "redis", "ratio", "etcd", "etcd_ratio"].map(|field| &get[field]);
        assert_eq!(json!(fields), json!(["get 64 ops/s", 50.0, 100.0, 0.5, null, null]));
        assert_eq!(get["details"]["redis"]["settings"], "1 thread");
        assert_eq!(get["details"]["dkvs"]["cpu_us"], json!([3.0, 2.0, 1.0]));
        assert_eq!(json!([cpu["metric"], cpu["dkvs"]]), json!(["server CPU µs a get", 6.0]));
    }
}
