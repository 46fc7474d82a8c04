//! `INFO`, which client libraries and monitors send when they connect.

use std::fmt::Write;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkvs_commands::is;
use dkvs_proto::message::front_end::TopicKind;
use dkvs_resp::Reply;

use super::connection::REDIS_VERSION;
use super::counts::estimate_all;
use crate::commands::spec::Running;
use crate::commands::tasks::start;
use crate::failure::Failure;
use crate::session::Caller;

/// `INFO [section …]`
pub(crate) fn info(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let caller = caller.clone();
    let wanted = arguments[1..].to_vec();
    start(async move {
        let all = ["all", "default", "everything"];
        let wants = |section: &str| {
            let is_wanted = |name: &Bytes| is(name, section) || all.iter().any(|all| is(name, all));
            wanted.is_empty() || wanted.iter().any(is_wanted)
        };
        let mut info = String::new();
        for (section, lines) in sections(&caller) {
            if wants(section) {
                add(&mut info, section, &lines);
            }
        }
        if wants("Keyspace") {
            add(&mut info, "Keyspace", &keyspace(&caller).await);
        }
        Ok(Reply::Verbatim(info))
    })
}

fn add(info: &mut String, section: &str, lines: &str) {
    if !info.is_empty() {
        info.push_str("\r\n");
    }
    // Writing to a string does not fail.
    let _ = write!(info, "# {section}\r\n");
    for line in lines.split_whitespace() {
        let _ = write!(info, "{line}\r\n");
    }
}

/// All sections but `Keyspace`, each as space-separated fields.
fn sections(caller: &Caller) -> [(&'static str, String); 9] {
    let front_end = &caller.front_end;
    let (bytes_max, policy) = caller.memory_policy();
    let caches = Vec::from_iter(front_end.config.eviction.caches.iter().map(ToString::to_string)).join(",");
    let evicted = front_end.config.evicted_keys.load(Ordering::Relaxed);
    let uptime = front_end.started.elapsed().as_secs();
    let topics = |kind| front_end.subscriptions.count(kind);
    let blocked = front_end.config.metrics.blocked.taken();
    let memory = resident();
    let clients = front_end.clients.len();
    let clients_max = front_end.config.connections_max;
    [
        (
            "Server",
            format!(
                "redis_version:{REDIS_VERSION} dkvs_version:{} dkvs_commit:{} redis_mode:standalone os:{} \
                 arch_bits:{} process_id:{} uptime_in_seconds:{uptime} uptime_in_days:{}",
                env!("CARGO_PKG_VERSION"),
                dkvs_metrics::build_info::commit().unwrap_or_default(),
                std::env::consts::OS,
                usize::BITS,
                std::process::id(),
                uptime / (24 * 60 * 60),
            ),
        ),
        (
            "Clients",
            format!("connected_clients:{clients} maxclients:{clients_max} blocked_clients:{blocked}"),
        ),
        (
            "Memory",
            format!(
                "used_memory:{memory} used_memory_rss:{memory} maxmemory:{bytes_max} maxmemory_policy:{policy} \
                 number_of_cached_scripts:{} dkvs_evict_from:{caches}",
                front_end.scripts.count()
            ),
        ),
        ("Persistence", "loading:0 async_loading:0".into()),
        (
            "Stats",
            format!(
                "total_connections_received:{} total_commands_processed:{} instantaneous_ops_per_sec:{} \
                 evicted_keys:{evicted} pubsub_channels:{} pubsub_patterns:{} pubsubshard_channels:{} \
                 dkvs_read_cache_hits:{}",
                front_end.clients.accepted(),
                front_end.commands(),
                front_end.commands_per_s(),
                topics(TopicKind::Channel),
                topics(TopicKind::Pattern),
                topics(TopicKind::Shard),
                front_end.config.metrics.read_caches.hits()
            ),
        ),
        ("Replication", "role:master connected_slaves:0 master_repl_offset:0".into()),
        ("CPU", cpu_times()),
        ("Cluster", "cluster_enabled:0".into()),
        ("Modules", String::new()),
    ]
}

/// Resident set size in bytes; 0 without `/proc`.
fn resident() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) * 1024
}

/// The CPU time fields of `INFO`; 0 without `/proc`.
fn cpu_times() -> String {
    let status = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The second field is the name of the program, in brackets. It may have spaces.
    let fields = status.rsplit_once(')').map_or("", |(_, fields)| fields).split_whitespace();
    // In hundredths of a second on all common systems.
    let mut times = fields.skip(11).map(|time| time.parse::<u32>().unwrap_or(0));
    let mut next = || f64::from(times.next().unwrap_or(0)) / 100.0;
    let user = next();
    let system = next();
    format!("used_cpu_sys:{system:.6} used_cpu_user:{user:.6}")
}

/// The section `Keyspace`: a field for each database that has keys.
async fn keyspace(caller: &Caller) -> String {
    let counts = estimate_all(caller).await;
    let counts = counts.iter().enumerate().filter(|(_, count)| **count > 0);
    counts.map(|(db, count)| format!("db{db}:keys={count},expires=0,avg_ttl=0 ")).collect()
}
