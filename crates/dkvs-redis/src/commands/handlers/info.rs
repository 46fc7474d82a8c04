//! `INFO`, which client libraries and monitors send when they connect.

use std::fmt::Write;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::is;
use dkvs_core::keyspace::Keyspace;
use dkvs_metrics::process::{own_stat, seconds};
use dkvs_metrics::{KeyFigures, to_f64};
use dkvs_proto::message::front_end::TopicKind;
use dkvs_resp::Reply;
use dkvs_transaction::BundleLen;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::jobs::calls::KeyLookups;
use futures::future::join_all;

use super::cluster::replication_offset;
use super::connection::REDIS_VERSION;
use super::counts::estimate_all;
use crate::command_stats::SharedCounts;
use crate::commands::spec::{Answer, Running};
use crate::commands::tasks::start;
use crate::front_end::FrontEnd;
use crate::session::{Caller, Session};

/// How long `INFO` waits for a bundle's writer. Many clients send it first, so it must not wait out a long step.
const EXPIRING_COUNT_MAX: Duration = Duration::from_millis(100);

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
        let bundle_len = match caller.shared_register() {
            Some(bundle) if wants("Memory") => {
                Some(caller.front_end.registers.transactions.measure(&bundle).await)
            }
            Some(_) | None => None,
        };
        for (section, lines) in sections(&caller, bundle_len) {
            if wants(section) {
                add(&mut info, section, &lines);
            }
        }
        // As in Redis, `Commandstats` is not a default section.
        if wanted.iter().any(|name| ["commandstats", "all", "everything"].iter().any(|word| is(name, word))) {
            add(&mut info, "Commandstats", &caller.front_end.command_stats.fields());
        }
        if wants("Keyspace") {
            add(&mut info, "Keyspace", &keyspace(&caller).await);
        }
        Ok(Reply::Verbatim(info))
    })
}

/// `CONFIG RESETSTAT`
pub(crate) fn resetstat(session: &mut Session, _: &[Bytes]) -> Answer {
    let front_end = session.front_end();
    front_end.command_stats.reset(shared_counts(front_end));
    Ok(Reply::OK)
}

fn shared_counts(front_end: &FrontEnd) -> SharedCounts {
    let config = &front_end.config;
    [
        front_end.clients.accepted(),
        front_end.clients.rejected(),
        config.inbox.key_figures().expired_keys
            + front_end.registers.transactions.expired_keys.load(Ordering::Relaxed),
        config.evicted_keys.load(Ordering::Relaxed),
        config.metrics.read_caches.hits(),
    ]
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

/// All sections but `Commandstats` and `Keyspace`, each as space-separated fields.
fn sections(caller: &Caller, bundle_len: Option<BundleLen>) -> [(&'static str, String); 9] {
    let front_end = &caller.front_end;
    let (bytes_max, policy) = caller.memory_policy();
    let caches = Vec::from_iter(front_end.config.eviction.caches.iter().map(ToString::to_string)).join(",");
    let uptime = front_end.started.elapsed().as_secs();
    let topics = |kind| front_end.subscriptions.count(kind);
    let blocked = front_end.config.metrics.blocked.taken();
    let figures = front_end.config.inbox.key_figures();
    let memory = memory_fields(bytes_max, limited_bytes(caller, bytes_max, figures, bundle_len));
    let [accepted, rejected, expired, evicted, cache_hits] =
        front_end.command_stats.since_reset(shared_counts(front_end));
    let KeyLookups { hits, misses } = front_end.command_stats.lookups();
    let port = front_end.clients.find(caller.client_id).map_or(0, |client| client.local.port());
    let clients = front_end.clients.len();
    let offset = replication_offset(front_end);
    let mode = front_end.config.mode();
    let clients_max = front_end.config.connections_max;
    [
        (
            "Server",
            format!(
                "redis_version:{REDIS_VERSION} dkvs_version:{} dkvs_commit:{} redis_mode:{mode} os:{} \
                 arch_bits:{} process_id:{} tcp_port:{port} uptime_in_seconds:{uptime} uptime_in_days:{}",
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
            format!(
                "connected_clients:{clients} maxclients:{clients_max} blocked_clients:{blocked} tracking_clients:{}",
                front_end.tracking.reader_count()
            ),
        ),
        (
            "Memory",
            format!(
                "{memory} maxmemory_policy:{policy} number_of_cached_scripts:{} dkvs_evict_from:{caches}",
                front_end.scripts.cache.count()
            ),
        ),
        ("Persistence", "loading:0 async_loading:0".into()),
        (
            "Stats",
            format!(
                "total_connections_received:{accepted} total_commands_processed:{} instantaneous_ops_per_sec:{} \
                 rejected_connections:{rejected} expired_keys:{expired} evicted_keys:{evicted} \
                 keyspace_hits:{hits} keyspace_misses:{misses} \
                 pubsub_channels:{} pubsub_patterns:{} pubsubshard_channels:{} tracking_total_items:{} \
                 dkvs_read_cache_hits:{cache_hits}",
                front_end.command_stats.total(),
                front_end.commands_per_s(),
                topics(TopicKind::Channel),
                topics(TopicKind::Pattern),
                topics(TopicKind::Shard),
                front_end.tracking.entry_count(),
            ),
        ),
        ("Replication", format!("role:master connected_slaves:0 master_repl_offset:{offset}")),
        ("CPU", cpu_times()),
        ("Cluster", format!("cluster_enabled:{}", u8::from(front_end.config.is_cluster))),
        ("Modules", String::new()),
    ]
}

/// `used_memory` and its peak.
#[derive(Clone, Copy)]
struct Used {
    now: u64,
    peak: u64,
}

/// The memory use that `bytes_max` limits, or `None` if it limits nothing. Monitors divide `used_memory` by
/// `maxmemory`, so both must describe the same data.
fn limited_bytes(
    caller: &Caller,
    bytes_max: u64,
    figures: KeyFigures,
    bundle_len: Option<BundleLen>,
) -> Option<Used> {
    let is_budget = caller.is_in_cache() && bytes_max == caller.front_end.config.eviction.bytes_max;
    let caches = is_budget.then_some(Used { now: figures.cache_bytes, peak: figures.cache_bytes_peak });
    let Some(BundleLen { last, peak }) = bundle_len else { return caches };
    // This server's figures include the bundle only if the server is one of its owners, so the bundle's own size is a
    // lower bound.
    let caches = caches.unwrap_or(Used { now: 0, peak: 0 });
    Some(Used { now: caches.now.max(last), peak: caches.peak.max(peak) })
}

/// The memory fields of `INFO`, each in bytes and in human-readable form. The process's sizes are 0 without `/proc`. If
/// `limited` is `None`, `used_memory` is the resident set.
fn memory_fields(bytes_max: u64, limited: Option<Used>) -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let machine = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let bytes_in = |file: &str, name: &str| dkvs_metrics::memory::kibibytes(file, name).unwrap_or(0);
    let resident = bytes_in(&status, "VmRSS:");
    let used = limited.unwrap_or_else(|| Used { now: resident, peak: bytes_in(&status, "VmHWM:") });
    let sizes = [
        ("used_memory", used.now),
        ("used_memory_rss", resident),
        ("used_memory_peak", used.peak),
        ("total_system_memory", bytes_in(&machine, "MemTotal:")),
        ("maxmemory", bytes_max),
    ];
    sizes.map(|(name, bytes)| format!("{name}:{bytes} {name}_human:{}", human(bytes))).join(" ")
}

/// A size as Redis writes it, such as `1.50M`.
fn human(bytes: u64) -> String {
    let units = [(40, 'T'), (30, 'G'), (20, 'M'), (10, 'K')];
    match units.into_iter().find(|(shift, _)| bytes >> shift > 0) {
        Some((shift, unit)) => format!("{:.2}{unit}", to_f64(bytes) / to_f64(1 << shift)),
        None => format!("{bytes}B"),
    }
}

/// The CPU time fields of `INFO`; 0 without `/proc`.
fn cpu_times() -> String {
    let [user, system] = own_stat().map_or([0; 2], |stat| [stat.utime, stat.stime]).map(seconds);
    format!("used_cpu_sys:{system:.6} used_cpu_user:{user:.6}")
}

/// The section `Keyspace`: a field for each database that has keys. Only the writer of a bundle knows how many of them
/// have an expiry. Other databases show 0, because clients expect the field.
async fn keyspace(caller: &Caller) -> String {
    let front_end = &caller.front_end;
    let line = async |(db, count): (u8, u64)| {
        let expiring = match front_end.databases.keyspace(db) {
            Some(Keyspace::Bundle(stored)) => {
                let is_held_up = front_end.peers.held_up.since(db).is_some();
                let patience = if is_held_up { Duration::ZERO } else { EXPIRING_COUNT_MAX };
                front_end.registers.transactions.count_expiring(stored, patience).await
            }
            Some(Keyspace::Registers(_) | Keyspace::Quorum) | None => 0,
        };
        format!("db{db}:keys={count},expires={},avg_ttl=0 ", expiring.min(count))
    };
    let counts = estimate_all(caller).await;
    join_all(counts.into_iter().filter(|(_, count)| *count > 0).map(line)).await.concat()
}
