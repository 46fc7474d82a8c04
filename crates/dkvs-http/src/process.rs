//! The standard Prometheus `process_*` metrics. They come from `/proc`, so only Linux has them.

use std::fs;

use dkvs_metrics::process::{own_stat, seconds};
use dkvs_metrics::{Metric, Value, to_f64};

pub(crate) fn metrics() -> Vec<Metric> {
    let Some(stat) = own_stat() else { return Vec::new() };
    let cpu = Value::Counter(seconds(stat.utime + stat.stime));
    let start = || Some(line("/proc/stat", "btime ")? + seconds(stat.starttime));
    let resident = || Some(line("/proc/self/status", "VmRSS:")? * 1024.0);
    let descriptors = fs::read_dir("/proc/self/fd").ok().map(Iterator::count);
    let descriptors = descriptors.and_then(|count| u32::try_from(count).ok()).map(f64::from);
    let gauge =
        |name, help, value: Option<f64>| value.map(|value| Metric::new(name, help, Value::Gauge(value)));
    [
        Some(Metric::new("process_cpu_seconds", "CPU time used by this process.", cpu)),
        gauge("process_start_time_seconds", "Start of the process, in seconds since 1970.", start()),
        gauge("process_resident_memory_bytes", "Memory of the process in RAM.", resident()),
        gauge("process_virtual_memory_bytes", "Address space of the process.", Some(to_f64(stat.vsize))),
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
