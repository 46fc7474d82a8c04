//! `CONFIG`: the settings, under the names that they have in Redis.

use bytes::Bytes;
use dkvs::register::BUNDLES;
use dkvs_commands::{glob, is};
use dkvs_resp::{BULK_LEN_MAX, Reply};

use crate::commands::spec::Answer;
use crate::failure::Failure;
use crate::session::{Caller, Session};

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
        ("slowlog-log-slower-than", "-1".into()),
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

/// `CONFIG SET parameter value [parameter value …]`: succeeds only if it changes nothing, because settings come from
/// the server's configuration file.
pub(crate) fn set(session: &mut Session, arguments: &[Bytes]) -> Answer {
    if !arguments.len().is_multiple_of(2) {
        return Err(Failure::SYNTAX);
    }
    let known = parameters(&session.caller);
    let pairs = arguments[2..].chunks_exact(2);
    let failed = |name: &[u8], reason| {
        let name = String::from_utf8_lossy(name);
        let text = format_args!("CONFIG SET failed (possibly related to argument '{name}') - {reason}");
        Err(Failure::other(text))
    };
    let mut changed = None;
    for (index, pair) in pairs.clone().enumerate() {
        let Some((_, present)) = known.iter().find(|(known, _)| is(&pair[0], known)) else {
            let name = String::from_utf8_lossy(&pair[0]);
            let text = format_args!("Unknown option or number of arguments for CONFIG SET - '{name}'");
            return Err(Failure::other(text));
        };
        if pairs.clone().take(index).any(|other| other[0].eq_ignore_ascii_case(&pair[0])) {
            return failed(&pair[0], "duplicate parameter");
        }
        if pair[1] != *present {
            changed = changed.or(Some(&pair[0]));
        }
    }
    changed.map_or(Ok(Reply::OK), |name| failed(name, "can't set immutable config"))
}

/// `CONFIG RESETSTAT`: the counters go on, because monitors compute rates from them.
pub(crate) fn resetstat(_: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::OK)
}

/// `CONFIG REWRITE`
pub(crate) fn rewrite(_: &mut Session, _: &[Bytes]) -> Answer {
    Err(Failure::fixed("ERR The server is running without a config file"))
}
