//! The standard Prometheus `process_*` metrics. They come from `/proc`, so only Linux has them.

use std::fs;

use dkvs_metrics::{Metric, Value};

/// `USER_HZ`: the unit of times in `/proc`, whatever the kernel's own tick rate.
const TICKS_PER_S: f64 = 100.0;

/// Field indices in `/proc/self/stat`, counted from the state, which follows the parenthesised name.
const USER_TICKS: usize = 11;
const SYSTEM_TICKS: usize = 12;
const START_TICKS: usize = 19;
const VIRTUAL_BYTES: usize = 20;

pub(crate) fn metrics() -> Vec<Metric> {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<&str> =
        stat.rsplit_once(") ").map(|(_, rest)| rest.split(' ').collect()).unwrap_or_default();
    let field = |index: usize| fields.get(index)?.parse::<f64>().ok();
    let cpu = || Some((field(USER_TICKS)? + field(SYSTEM_TICKS)?) / TICKS_PER_S);
    let start = || Some(line("/proc/stat", "btime ")? + field(START_TICKS)? / TICKS_PER_S);
    let resident = || Some(line("/proc/self/status", "VmRSS:")? * 1024.0);
    let descriptors = fs::read_dir("/proc/self/fd").ok().map(Iterator::count);
    let descriptors = descriptors.and_then(|count| u32::try_from(count).ok()).map(f64::from);
    let gauge =
        |name, help, value: Option<f64>| value.map(|value| Metric::new(name, help, Value::Gauge(value)));
    [
        cpu()
            .map(|s| Metric::new("process_cpu_seconds", "CPU time used by this process.", Value::Counter(s))),
        gauge("process_start_time_seconds", "Start of the process, in seconds since 1970.", start()),
        gauge("process_resident_memory_bytes", "Memory of the process in RAM.", resident()),
        gauge("process_virtual_memory_bytes", "Address space of the process.", field(VIRTUAL_BYTES)),
        gauge("process_open_fds", "Open files and sockets of the process.", descriptors),
        gauge(
            "process_max_fds",
            "Most open files and sockets that it may have.",
            line("/proc/self/limits", "Max open files"),
        ),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// The first number in the line of a file that starts with `start`.
fn line(path: &str, start: &str) -> Option<f64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(start))?.split_whitespace().next()?.parse().ok()
}
