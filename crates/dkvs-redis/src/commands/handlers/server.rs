//! Commands about the server, which client libraries and monitors send when they connect.

use std::fmt::Write;
use std::iter;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dkvs::Quorum;
use dkvs::register::{DATABASES, Db0};
use dkvs_commands::is;
use dkvs_proto::message::front_end::TopicKind;
use tokio::time::timeout;

use super::connection::REDIS_VERSION;
use super::listing::count_registers;
use super::scripting::split_eval;
use crate::commands::spec::{Answer, Run, Running, Spec};
use crate::commands::tasks::start;
use crate::failure::Failure;
use crate::front_end::FrontEnd;
use crate::machine::time;
use crate::session::{Caller, Session};
use dkvs_commands::glob;
use dkvs_commands::integer;
use dkvs_resp::{BULK_LEN_MAX, Reply};

/// Timeout for the key count in `INFO`. Many clients send it first, so it must not wait for down servers.
const COUNTING_MAX: Duration = Duration::from_millis(100);

/// `TIME`
pub(crate) fn now(_: &mut Session, _: &FrontEnd, _: &[Bytes]) -> Answer {
    Ok(time_reply(time::since_1970()))
}

pub(crate) fn time_reply(now: Duration) -> Reply {
    let parts = [now.as_secs().to_string(), now.subsec_micros().to_string()];
    Reply::Array(parts.map(Reply::text).to_vec())
}

/// `ROLE`: a primary without replicas, because each server takes writes.
pub(crate) fn role(_: &mut Session, _: &FrontEnd, _: &[Bytes]) -> Answer {
    Ok(Reply::Array(vec![Reply::text("master"), Reply::Integer(0), Reply::Array(Vec::new())]))
}

/// `FUNCTION FLUSH [ASYNC | SYNC]`: no functions can be loaded, so there are none to delete.
pub(crate) fn function_flush(_: &mut Session, _: &FrontEnd, arguments: &[Bytes]) -> Answer {
    match &arguments[2..] {
        [] => Ok(Reply::OK),
        [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => Ok(Reply::OK),
        [_] => Err(Failure::fixed("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")),
        _ => Err(too_many("FUNCTION", &arguments[1])),
    }
}

/// The arity error of a subcommand that counts its own arguments.
pub(crate) fn too_many(command: &str, subcommand: &[u8]) -> Failure {
    let name = String::from_utf8_lossy(subcommand);
    Failure::other(format_args!(
        "unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP."
    ))
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
pub(crate) fn function_list(_: &mut Session, _: &FrontEnd, arguments: &[Bytes]) -> Answer {
    let (mut has_pattern, mut has_code) = (false, false);
    let mut rest = &arguments[2..];
    while let [option, after @ ..] = rest {
        rest = match after {
            _ if !has_code && is(option, "WITHCODE") => {
                has_code = true;
                after
            }
            [] if !has_pattern && is(option, "LIBRARYNAME") => {
                return Err(Failure::fixed("ERR library name argument was not given"));
            }
            [_, after @ ..] if !has_pattern && is(option, "LIBRARYNAME") => {
                has_pattern = true;
                after
            }
            _ => {
                let option = String::from_utf8_lossy(option);
                return Err(Failure::other(format_args!("Unknown argument {option}")));
            }
        };
    }
    Ok(Reply::Array(Vec::new()))
}

/// `MODULE LIST`, `LATENCY LATEST` and `LATENCY HISTORY event`: there are no modules, and the parameter
/// `latency-monitor-threshold` says that times are not recorded.
pub(crate) fn nothing(_: &mut Session, _: &FrontEnd, _: &[Bytes]) -> Answer {
    Ok(Reply::Array(Vec::new()))
}

/// `LATENCY RESET [event …]`
pub(crate) fn latency_reset(_: &mut Session, _: &FrontEnd, _: &[Bytes]) -> Answer {
    Ok(Reply::Integer(0))
}

/// `SLOWLOG GET [count]`: the parameter `slowlog-log-slower-than` says that there is no such log.
pub(crate) fn slowlog_get(_: &mut Session, _: &FrontEnd, arguments: &[Bytes]) -> Answer {
    match &arguments[2..] {
        [] => Ok(Reply::Array(Vec::new())),
        [count] if integer(count).is_some_and(|count| count >= -1) => Ok(Reply::Array(Vec::new())),
        [_] => Err(Failure::fixed("ERR count should be greater than or equal to -1")),
        _ => Err(too_many("SLOWLOG", &arguments[1])),
    }
}

/// `SLOWLOG LEN`
pub(crate) fn slowlog_len(_: &mut Session, _: &FrontEnd, _: &[Bytes]) -> Answer {
    Ok(Reply::Integer(0))
}

/// `SLOWLOG RESET`
pub(crate) fn slowlog_reset(_: &mut Session, _: &FrontEnd, _: &[Bytes]) -> Answer {
    Ok(Reply::OK)
}

/// `CLUSTER …`
pub(crate) fn cluster(_: &mut Session, _: &FrontEnd, _: &[Bytes]) -> Answer {
    Err(Failure::fixed("ERR This instance has cluster support disabled"))
}

/// `INFO [section …]`
pub(crate) fn info(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let (caller, wanted) = (caller.clone(), arguments[1..].to_vec());
    start(async move {
        let all = ["all", "default", "everything"];
        let wants = |section: &str| {
            let is_wanted = |name: &Bytes| is(name, section) || all.iter().any(|all| is(name, all));
            wanted.is_empty() || wanted.iter().any(is_wanted)
        };
        let mut info = String::new();
        for (section, lines) in sections(&caller.front_end) {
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
fn sections(front_end: &FrontEnd) -> [(&'static str, String); 9] {
    let uptime = front_end.started.elapsed().as_secs();
    let topics = |kind| front_end.subscriptions.count(kind);
    let (memory, clients, clients_max) =
        (resident(), front_end.clients.len(), front_end.config.connections_max);
    [
        (
            "Server",
            format!(
                "redis_version:{REDIS_VERSION} dkvs_version:{} redis_mode:standalone os:{} arch_bits:{} \
                 process_id:{} uptime_in_seconds:{uptime} uptime_in_days:{}",
                env!("CARGO_PKG_VERSION"),
                std::env::consts::OS,
                usize::BITS,
                std::process::id(),
                uptime / (24 * 60 * 60),
            ),
        ),
        ("Clients", format!("connected_clients:{clients} maxclients:{clients_max} blocked_clients:0")),
        (
            "Memory",
            format!(
                "used_memory:{memory} used_memory_rss:{memory} maxmemory:0 maxmemory_policy:noeviction \
                 number_of_cached_scripts:{}",
                front_end.scripts.count()
            ),
        ),
        ("Persistence", "loading:0 async_loading:0".into()),
        (
            "Stats",
            format!(
                "total_connections_received:{} total_commands_processed:{} instantaneous_ops_per_sec:{} \
                 pubsub_channels:{} pubsub_patterns:{} pubsubshard_channels:{}",
                front_end.clients.accepted(),
                front_end.commands(),
                front_end.commands_per_s(),
                topics(TopicKind::Channel),
                topics(TopicKind::Pattern),
                topics(TopicKind::Shard)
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
    let (user, system) = (next(), next());
    format!("used_cpu_sys:{system:.6} used_cpu_user:{user:.6}")
}

/// The section `Keyspace`: a field for each database that has keys.
async fn keyspace(caller: &Caller) -> String {
    let (quorum_keys, _) = tokio::join!(count(caller), timeout(COUNTING_MAX, count_registers(caller)));
    let mut counts = caller.front_end.register_counts.each_ref().map(|count| count.load(Ordering::Relaxed));
    if caller.front_end.cluster.redis_db0() == Db0::Quorum {
        counts[0] = quorum_keys;
    }
    let counts = counts.iter().enumerate().filter(|(_, count)| **count > 0);
    counts.map(|(db, count)| format!("db{db}:keys={count},expires=0,avg_ttl=0 ")).collect()
}

/// Estimates the quorum keys from each server's replica count. A server that does not answer counts as average.
async fn count(caller: &Caller) -> u64 {
    let cluster = &caller.front_end.cluster;
    let copies = cluster.quorum(caller.quorum_choice).map_or(1, Quorum::n) as u64;
    let counts: Vec<u64> =
        cluster.statuses(COUNTING_MAX).await.into_iter().flatten().map(|status| status.keys).collect();
    let (held, answered) = (counts.iter().sum::<u64>(), counts.len() as u64);
    (held * cluster.ring().servers().len() as u64).div_ceil((answered * copies).max(1))
}

/// The parameters of Redis that have a meaning here, or that clients ask for.
fn parameters(front_end: &FrontEnd) -> Vec<(&'static str, String)> {
    let idle = front_end.config.idle_max.map_or(0, |idle| idle.as_secs());
    vec![
        ("appendonly", "no".into()),
        ("cluster-enabled", "no".into()),
        ("daemonize", "no".into()),
        ("databases", DATABASES.to_string()),
        ("latency-monitor-threshold", "0".into()),
        ("maxclients", front_end.config.connections_max.to_string()),
        ("maxmemory", "0".into()),
        ("maxmemory-policy", "noeviction".into()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", BULK_LEN_MAX.to_string()),
        ("save", String::new()),
        ("slowlog-log-slower-than", "-1".into()),
        ("timeout", idle.to_string()),
    ]
}

/// `CONFIG GET pattern [pattern …]`: as in Redis, a name without wildcards is echoed in the client's case.
pub(crate) fn config_get(_: &mut Session, front_end: &FrontEnd, arguments: &[Bytes]) -> Answer {
    let shown = |name: &'static str| {
        let patterns = &arguments[2..];
        let typed = patterns.iter().find(|pattern| is(pattern, name)).cloned().map(Reply::Bulk);
        let matches = |pattern: &Bytes| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes());
        typed.or_else(|| patterns.iter().any(matches).then(|| Reply::text(name)))
    };
    let found = parameters(front_end).into_iter();
    Ok(Reply::Map(found.filter_map(|(name, value)| Some((shown(name)?, Reply::text(value)))).collect()))
}

/// `CONFIG SET parameter value [parameter value …]`: succeeds only if it changes nothing, because settings come from
/// the server's configuration file.
pub(crate) fn config_set(_: &mut Session, front_end: &FrontEnd, arguments: &[Bytes]) -> Answer {
    if !arguments.len().is_multiple_of(2) {
        return Err(Failure::SYNTAX);
    }
    let (known, pairs) = (parameters(front_end), arguments[2..].chunks_exact(2));
    let failed = |name: &[u8], reason| {
        let name = String::from_utf8_lossy(name);
        let text = format_args!("CONFIG SET failed (possibly related to argument '{name}') - {reason}");
        Err(Failure::other(text))
    };
    let mut changed = None;
    for (place, pair) in pairs.clone().enumerate() {
        let Some((_, present)) = known.iter().find(|(known, _)| is(&pair[0], known)) else {
            let name = String::from_utf8_lossy(&pair[0]);
            let text = format_args!("Unknown option or number of arguments for CONFIG SET - '{name}'");
            return Err(Failure::other(text));
        };
        if pairs.clone().take(place).any(|other| other[0].eq_ignore_ascii_case(&pair[0])) {
            return failed(&pair[0], "duplicate parameter");
        }
        if pair[1] != *present {
            changed = changed.or(Some(&pair[0]));
        }
    }
    changed.map_or(Ok(Reply::OK), |name| failed(name, "can't set immutable config"))
}

/// `CONFIG RESETSTAT`: the counters go on, because monitors compute rates from them.
pub(crate) fn config_resetstat(_: &mut Session, _: &FrontEnd, _: &[Bytes]) -> Answer {
    Ok(Reply::OK)
}

/// `CONFIG REWRITE`
pub(crate) fn config_rewrite(_: &mut Session, _: &FrontEnd, _: &[Bytes]) -> Answer {
    Err(Failure::fixed("ERR The server is running without a config file"))
}

/// `COMMAND`
pub(crate) fn commands(all: &'static [Spec], _: &[Bytes]) -> Answer {
    Ok(Reply::Array(all.iter().map(describe).collect()))
}

/// `COMMAND COUNT`
pub(crate) fn command_count(all: &'static [Spec], _: &[Bytes]) -> Answer {
    Ok(Reply::count(all.len()))
}

/// `COMMAND LIST [FILTERBY (PATTERN pattern | MODULE name | ACLCAT category)]`: with the subcommands. No command
/// is from a module, and none has a category.
pub(crate) fn command_list(all: &'static [Spec], arguments: &[Bytes]) -> Answer {
    let pattern = match &arguments[2..] {
        [] => Some(Bytes::from_static(b"*")),
        [filter, by, value] if is(filter, "FILTERBY") => match () {
            () if is(by, "PATTERN") => Some(value.to_ascii_lowercase().into()),
            () if is(by, "MODULE") || is(by, "ACLCAT") => None,
            () => return Err(Failure::SYNTAX),
        },
        _ => return Err(Failure::SYNTAX),
    };
    let names = all.iter().flat_map(|command| iter::once(command).chain(command.subcommands));
    let is_wanted =
        |name: &&str| pattern.as_ref().is_some_and(|pattern| glob::matches(pattern, name.as_bytes()));
    Ok(Reply::Array(names.map(|command| command.name).filter(is_wanted).map(Reply::text).collect()))
}

/// `COMMAND INFO [name …]`
pub(crate) fn command_info(all: &'static [Spec], arguments: &[Bytes]) -> Answer {
    if arguments.len() == 2 {
        return commands(all, arguments);
    }
    let describe = |name: &Bytes| find(all, name).map_or(Reply::Null, describe);
    Ok(Reply::Array(arguments[2..].iter().map(describe).collect()))
}

/// `COMMAND GETKEYS command [argument …]`
pub(crate) fn command_getkeys(all: &'static [Spec], arguments: &[Bytes]) -> Answer {
    let command = &arguments[2..];
    let spec = find(all, &command[0]).ok_or(Failure::fixed("ERR Invalid command specified"))?;
    if matches!(spec.run, Run::Script) && spec.takes(command.len()) {
        return Ok(Reply::Array(split_eval(command)?.0.iter().cloned().map(Reply::Bulk).collect()));
    }
    if spec.places.first == 0 {
        return Err(Failure::fixed("ERR The command has no key arguments"));
    }
    if !spec.takes(command.len()) {
        return Err(Failure::fixed("ERR Invalid number of arguments specified for command"));
    }
    Ok(Reply::Array(spec.places.keys(command).cloned().map(Reply::Bulk).collect()))
}

/// `CLIENT HELP`, `CONFIG HELP` and the like
pub(crate) fn help(all: &'static [Spec], arguments: &[Bytes]) -> Answer {
    let command = find(all, &arguments[0]).ok_or(Failure::SYNTAX)?;
    let name = command.name.to_uppercase();
    let head = format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let subcommand = |spec: &Spec| spec.name.rsplit('|').next().unwrap_or_default().to_uppercase();
    let lines = iter::once(head).chain(command.subcommands.iter().map(subcommand));
    Ok(Reply::Array(lines.map(|line| Reply::Status(line.into())).collect()))
}

/// Finds a command, or a subcommand by its whole name, such as `config|get`.
fn find(all: &'static [Spec], name: &[u8]) -> Option<&'static Spec> {
    all.iter()
        .flat_map(|command| iter::once(command).chain(command.subcommands))
        .find(|spec| is(name, spec.name))
}

/// The ten fields of Redis 7.
fn describe(command: &Spec) -> Reply {
    let Spec { name, arity, flags, places, subcommands, .. } = command;
    let flags = flags.iter().map(|flag| Reply::Status((*flag).into())).collect();
    let number = |place: usize| Reply::count(place);
    Reply::Array(vec![
        Reply::text(*name),
        Reply::Integer((*arity).into()),
        Reply::Set(flags),
        number(places.first),
        Reply::Integer(i64::try_from(places.last).unwrap_or(0)),
        number(places.step),
        Reply::Set(Vec::new()),
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
        Reply::Array(subcommands.iter().map(describe).collect()),
    ])
}
