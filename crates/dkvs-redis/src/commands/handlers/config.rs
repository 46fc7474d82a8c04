//! `CONFIG`: the settings, under the names that they have in Redis.

use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use dkvs_commands::{EventFlags, glob, integer, is};
use dkvs_core::keyspace::RegisterName;
use dkvs_core::numbering::REDIS_DATABASES;
use dkvs_proto::message::refused::USE_BUNDLE;
use dkvs_resp::{BULK_LEN_MAX, Reply};
use dkvs_transaction::failure::Failure;

use crate::commands::spec::{Answer, Running};
use crate::commands::tasks::{each, start};
use crate::session::{Caller, Session};
use crate::slow_log::SlowLog;

const EVENTS: &str = "notify-keyspace-events";
const SLOW_LOG_THRESHOLD: &str = "slowlog-log-slower-than";
const SLOW_LOG_LEN: &str = "slowlog-max-len";

/// A parameter that `CONFIG SET` can change.
struct Adjustable<'a> {
    value: &'a AtomicI64,
    min: i64,
}

impl<'a> Adjustable<'a> {
    fn find(slow_log: &'a SlowLog, name: &str) -> Option<Self> {
        match name {
            SLOW_LOG_THRESHOLD => Some(Self { value: &slow_log.threshold_us, min: -1 }),
            SLOW_LOG_LEN => Some(Self { value: &slow_log.len_max, min: 0 }),
            _ => None,
        }
    }

    fn parse(&self, text: &[u8]) -> Result<i64, String> {
        let number = integer(text).ok_or("argument couldn't be parsed into an integer")?;
        if number < self.min {
            return Err(format!("argument must be between {} and {} inclusive", self.min, i64::MAX));
        }
        Ok(number)
    }
}

/// The parameters of Redis that have a meaning here, or that clients ask for. Each bundle stores [`EVENTS`].
fn parameters(caller: &Caller) -> Vec<(&'static str, String)> {
    let front_end = &caller.front_end;
    let (bytes_max, policy) = caller.memory_policy();
    let idle = front_end.config.idle_max.map_or(0, |idle| idle.as_secs());
    vec![
        ("appendonly", "no".into()),
        ("cluster-enabled", if front_end.config.is_cluster { "yes" } else { "no" }.into()),
        ("daemonize", "no".into()),
        ("databases", REDIS_DATABASES.end.to_string()),
        ("latency-monitor-threshold", "0".into()),
        ("maxclients", front_end.config.connections_max.to_string()),
        ("maxmemory", bytes_max.to_string()),
        ("maxmemory-policy", policy.into()),
        (EVENTS, String::new()),
        ("proto-max-bulk-len", BULK_LEN_MAX.to_string()),
        ("save", String::new()),
        (SLOW_LOG_THRESHOLD, front_end.slow_log.threshold_us.load(Ordering::Relaxed).to_string()),
        (SLOW_LOG_LEN, front_end.slow_log.len_max.load(Ordering::Relaxed).to_string()),
        ("timeout", idle.to_string()),
    ]
}

/// `CONFIG GET pattern [pattern …]`: as in Redis, a name without wildcards is echoed in the client's case.
pub(crate) fn get(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let patterns = arguments[2..].to_vec();
    let caller = caller.clone();
    start(async move {
        let mut found = Vec::new();
        for (name, mut value) in parameters(&caller) {
            let typed = patterns.iter().find(|pattern| is(pattern, name));
            let matches = |pattern: &Bytes| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes());
            if !patterns.iter().any(matches) {
                continue;
            }
            // Only a client that names the parameter waits for it, and gets an error if it cannot be read.
            if name == EVENTS && typed.is_some() {
                caller.front_end.databases.await_keyspace(caller.db).await?;
            }
            if name == EVENTS
                && let Some(bundle) = caller.shared_register()
            {
                match caller.front_end.registers.event_flags(&bundle).await {
                    Ok(flags) => value = flags.to_string(),
                    Err(failure) if typed.is_some() => return Err(failure),
                    // Monitors ask for all parameters with a pattern. In an outage they still get the others, without
                    // this one.
                    Err(_) => continue,
                }
            }
            found.push((
                typed.map_or(Reply::text(name), |typed| Reply::Bulk(typed.clone())),
                Reply::text(value),
            ));
        }
        Ok(Reply::Map(found))
    })
}

/// `CONFIG SET parameter value [parameter value …]`: sets all or none. Only the slow log and keyspace events can be
/// changed, because the other settings come from the server's configuration file.
pub(crate) fn set(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    if !arguments.len().is_multiple_of(2) {
        return Err(Failure::SYNTAX);
    }
    let pairs = arguments[2..].to_vec();
    let caller = caller.clone();
    start(async move {
        if pairs.iter().step_by(2).any(|name| is(name, EVENTS)) {
            caller.front_end.databases.await_keyspace(caller.db).await?;
        }
        let Changes { numbers, events } = Changes::parse(&caller, &pairs)?;
        if let Some(flags) = events {
            set_events(&caller, flags).await?;
        }
        for (parameter, number) in numbers {
            parameter.value.store(number, Ordering::Relaxed);
        }
        caller.front_end.slow_log.trim();
        Ok(Reply::OK)
    })
}

/// Stores the flags in all bundles. Only an admin may do that, whose credential is never limited to some databases.
///
/// No step covers several bundles. So the first one orders concurrent calls: each call writes it first, and copies its
/// flags to the others until they stay the same.
async fn set_events(caller: &Caller, mut flags: EventFlags) -> Result<(), Failure> {
    let front_end = &caller.front_end;
    if !front_end.cluster.has_registers() && caller.shared_register().is_none() {
        return Ok(());
    }
    let stored = front_end.databases.await_numbering().await?.stored_bundles();
    let first = RegisterName::of_bundle(stored.start);
    set_events_in(caller, first.clone(), flags).await?;
    loop {
        let others = (stored.start + 1..stored.end).map(RegisterName::of_bundle);
        let results = each(Vec::from_iter(others), |bundle| set_events_in(caller, bundle, flags)).await;
        results.into_iter().collect::<Result<(), _>>()?;
        let latest = front_end.registers.event_flags(&first).await?;
        if latest == flags {
            return Ok(());
        }
        flags = latest;
    }
}

async fn set_events_in(caller: &Caller, bundle: RegisterName, flags: EventFlags) -> Result<(), Failure> {
    let registers = &caller.front_end.registers;
    let present = registers.event_flags(&bundle).await?;
    if flags == present { Ok(()) } else { registers.set_event_flags(bundle, flags).await }
}

/// What a `CONFIG SET` asks for.
#[derive(Default)]
struct Changes<'a> {
    numbers: Vec<(Adjustable<'a>, i64)>,
    events: Option<EventFlags>,
}

impl<'a> Changes<'a> {
    fn parse(caller: &'a Caller, pairs: &[Bytes]) -> Result<Self, Failure> {
        let known = parameters(caller);
        let pairs = pairs.chunks_exact(2);
        let mut changes = Self::default();
        let mut immutable = None;
        for (index, pair) in pairs.clone().enumerate() {
            let Some((name, present)) = known.iter().find(|(known, _)| is(&pair[0], known)) else {
                let name = String::from_utf8_lossy(&pair[0]);
                let text = format_args!("Unknown option or number of arguments for CONFIG SET - '{name}'");
                return Err(Failure::unsupported(text));
            };
            if pairs.clone().take(index).any(|other| other[0].eq_ignore_ascii_case(&pair[0])) {
                return Err(Failure::other(failed(&pair[0], "duplicate parameter")));
            }
            if let Some(parameter) = Adjustable::find(&caller.front_end.slow_log, name) {
                let number = parameter
                    .parse(&pair[1])
                    .map_err(|reason| Failure::other(failed(name.as_bytes(), &reason)))?;
                changes.numbers.push((parameter, number));
            } else if *name == EVENTS {
                changes.events = Some(parse_events(caller, &pair[1])?);
            } else if pair[1] != *present {
                immutable = immutable.or(Some(&pair[0]));
            }
        }
        immutable
            .map_or(Ok(changes), |name| Err(Failure::unsupported(failed(name, "can't set immutable config"))))
    }
}

fn parse_events(caller: &Caller, text: &[u8]) -> Result<EventFlags, Failure> {
    let failed = |reason: &str| failed(EVENTS.as_bytes(), reason);
    if text.contains(&b'm') {
        return Err(Failure::unsupported(failed("DKVS has no event for a key miss: leave out the m")));
    }
    let flags = EventFlags::parse(text);
    let flags = flags
        .ok_or_else(|| Failure::other(failed("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")))?;
    if !flags.is_empty() && caller.shared_register().is_none() {
        return Err(Failure::unsupported(failed(&format!(
            "only a bundle has keyspace notifications: {USE_BUNDLE}"
        ))));
    }
    Ok(flags)
}

fn failed(name: &[u8], reason: &str) -> String {
    let name = String::from_utf8_lossy(name);
    format!("CONFIG SET failed (possibly related to argument '{name}') - {reason}")
}

/// `CONFIG REWRITE`
pub(crate) fn rewrite(_: &mut Session, _: &[Bytes]) -> Answer {
    Err(Failure::fixed("ERR The server is running without a config file"))
}
