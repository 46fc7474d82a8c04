//! Commands about the server, which client libraries and monitors send when they connect.

use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::{ParseError, is};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::machine::time;

use super::cluster::replication_offset;
use crate::commands::spec::Answer;
use crate::session::Session;

/// `TIME`
pub(crate) fn now(_: &mut Session, _: &[Bytes]) -> Answer {
    Ok(time_reply(time::since_1970()))
}

pub(crate) fn time_reply(now: Duration) -> Reply {
    let parts = [now.as_secs().to_string(), now.subsec_micros().to_string()];
    Reply::Array(parts.map(Reply::text).to_vec())
}

/// `ROLE`: a primary without replicas, because every server accepts writes.
pub(crate) fn role(session: &mut Session, _: &[Bytes]) -> Answer {
    let offset = replication_offset(session.front_end());
    Ok(Reply::Array(vec![Reply::text("master"), Reply::Integer(offset), Reply::Array(Vec::new())]))
}

/// `FUNCTION FLUSH [ASYNC | SYNC]`: no functions can be loaded, so there are none to delete.
pub(crate) fn function_flush(_: &mut Session, arguments: &[Bytes]) -> Answer {
    match &arguments[2..] {
        [] => Ok(Reply::OK),
        [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => Ok(Reply::OK),
        [_] => Err(Failure::fixed("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")),
        _ => Err(ParseError::subcommand("FUNCTION", &arguments[1]).into()),
    }
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
pub(crate) fn function_list(_: &mut Session, arguments: &[Bytes]) -> Answer {
    let mut has_pattern = false;
    let mut has_code = false;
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

/// `MODULE LIST`, `LATENCY LATEST` and `LATENCY HISTORY event`: DKVS has no modules and records no latency events.
/// `CONFIG GET` accordingly reports `latency-monitor-threshold` as 0.
pub(crate) fn nothing(_: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::Array(Vec::new()))
}

/// `LATENCY RESET [event …]`
pub(crate) fn latency_reset(_: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::Integer(0))
}

/// `MONITOR`
pub(crate) fn monitor(session: &mut Session, _: &[Bytes]) -> Answer {
    if session.caller.is_in_exec {
        return Err(Failure::fixed("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    session.has_monitored = true;
    session.front_end().monitors.add(&session.client);
    Ok(Reply::OK)
}
