//! `CONFIG`: the settings, under the names that they have in Redis.

use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use dkvs::register::BUNDLES;
use dkvs_commands::{glob, integer, is};
use dkvs_resp::{BULK_LEN_MAX, Reply};

use crate::commands::spec::Answer;
use crate::failure::Failure;
use crate::session::{Caller, Session};
use crate::slow_log::SlowLog;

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

/// The parameters of Redis that have a meaning here, or that clients ask for.
fn parameters(caller: &Caller) -> Vec<(&'static str, String)> {
    let front_end = &caller.front_end;
    let (bytes_max, policy) = caller.memory_policy();
    let idle = front_end.config.idle_max.map_or(0, |idle| idle.as_secs());
    vec![
        ("appendonly", "no".into()),
        ("cluster-enabled", "no".into()),
        ("daemonize", "no".into()),
        ("databases", BUNDLES.end.to_string()),
        ("latency-monitor-threshold", "0".into()),
        ("maxclients", front_end.config.connections_max.to_string()),
        ("maxmemory", bytes_max.to_string()),
        ("maxmemory-policy", policy.into()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", BULK_LEN_MAX.to_string()),
        ("save", String::new()),
        (SLOW_LOG_THRESHOLD, front_end.slow_log.threshold_us.load(Ordering::Relaxed).to_string()),
        (SLOW_LOG_LEN, front_end.slow_log.len_max.load(Ordering::Relaxed).to_string()),
        ("timeout", idle.to_string()),
    ]
}

/// `CONFIG GET pattern [pattern …]`: as in Redis, a name without wildcards is echoed in the client's case.
pub(crate) fn get(session: &mut Session, arguments: &[Bytes]) -> Answer {
    let shown = |name: &'static str| {
        let patterns = &arguments[2..];
        if let Some(typed) = patterns.iter().find(|pattern| is(pattern, name)) {
            return Some(Reply::Bulk(typed.clone()));
        }
        let matches = |pattern: &Bytes| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes());
        if patterns.iter().any(matches) { Some(Reply::text(name)) } else { None }
    };
    let found = parameters(&session.caller).into_iter();
    Ok(Reply::Map(found.filter_map(|(name, value)| Some((shown(name)?, Reply::text(value)))).collect()))
}

/// `CONFIG SET parameter value [parameter value …]`: sets all or none. Only the slow log can be changed, because
/// the other settings come from the server's configuration file.
pub(crate) fn set(session: &mut Session, arguments: &[Bytes]) -> Answer {
    if !arguments.len().is_multiple_of(2) {
        return Err(Failure::SYNTAX);
    }
    let known = parameters(&session.caller);
    let pairs = arguments[2..].chunks_exact(2);
    let failed = |name: &[u8], reason: &str| {
        let name = String::from_utf8_lossy(name);
        format!("CONFIG SET failed (possibly related to argument '{name}') - {reason}")
    };
    let slow_log = &session.front_end().slow_log;
    let mut adjusted = Vec::new();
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
        if let Some(parameter) = Adjustable::find(slow_log, name) {
            let number = parameter
                .parse(&pair[1])
                .map_err(|reason| Failure::other(failed(name.as_bytes(), &reason)))?;
            adjusted.push((parameter, number));
        } else if pair[1] != *present {
            immutable = immutable.or(Some(&pair[0]));
        }
    }
    if let Some(name) = immutable {
        return Err(Failure::unsupported(failed(name, "can't set immutable config")));
    }
    for (parameter, number) in adjusted {
        parameter.value.store(number, Ordering::Relaxed);
    }
    slow_log.trim();
    Ok(Reply::OK)
}

/// `CONFIG RESETSTAT`: the counters go on, because monitors compute rates from them.
pub(crate) fn resetstat(_: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::OK)
}

/// `CONFIG REWRITE`
pub(crate) fn rewrite(_: &mut Session, _: &[Bytes]) -> Answer {
    Err(Failure::fixed("ERR The server is running without a config file"))
}
