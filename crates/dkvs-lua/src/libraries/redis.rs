//! The library `redis`: `redis.call`, which passes commands to the host, and its helpers.

use bytes::Bytes;
use dkvs_resp::{Reply, Version};
use mlua::{Table, Value};

use crate::convert::{coded_error_table, error_table, single_field, to_bytes, to_value};
use crate::host::Request;
use crate::native::{Call, Failure, Native, Outcome, until_nul};
use crate::script::sha1_hex;
use crate::{number, short_values};

/// The meter's charge for a command, without its arguments and its reply.
const COMMAND_UNITS: usize = 40;
const LOGGED_LINES_MAX: usize = 100;
const LOGGED_LINE_LEN_MAX: usize = 1024;
const BAD_REPLY_ARGUMENT: &[u8] = b"wrong number or type of arguments";

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("acl_check_cmd", acl_check_cmd),
    ("call", |call| call.returns(command(call)?)),
    ("error_reply", error_reply),
    ("log", log),
    ("pcall", pcall),
    ("replicate_commands", |call| call.returns(true)),
    ("set_repl", set_repl),
    ("setresp", setresp),
    ("sha1hex", sha1hex),
    ("status_reply", status_reply),
    // These two answer as Redis does outside its debugger.
    ("breakpoint", |call| call.returns(false)),
    ("debug", |call| call.returns(())),
];

const CONSTANTS: [(&str, i32); 10] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
    ("REDIS_VERSION_NUM", 0x07_02_00),
];

pub(super) fn set_constants(library: &Table) -> mlua::Result<()> {
    CONSTANTS.into_iter().try_for_each(|(name, value)| library.raw_set(name, value))?;
    library.raw_set("REDIS_VERSION", "7.2.0")
}

fn ask(call: &Call<'_>, request: Request) -> Outcome<Reply> {
    call.meter.charge(COMMAND_UNITS)?;
    Ok(call.state.host.ask(request)?.map_err(|reason| call.meter.stop(reason))?)
}

fn words(call: &Call<'_>) -> Outcome<Vec<Bytes>> {
    if call.len() == 0 {
        return Err(Failure::Redis("Please specify at least one argument for this redis lib call"));
    }
    let word = |value: &Value| match (value.as_string(), number::of(value)) {
        (Some(text), _) => to_bytes(call, text),
        (None, Some(number)) => {
            call.meter.charge(number::TEXT_UNITS)?;
            Ok(number::argument_text(number).into())
        }
        (None, None) => Err(Failure::Redis("Lua redis lib command arguments must be strings or integers")),
    };
    call.arguments.iter().map(word).collect()
}

fn command(call: &Call<'_>) -> Outcome<Value> {
    let reply = ask(call, Request::Call(words(call)?))?;
    let version = call.state.settings.get().version;
    let len = short_values::input_len(&reply);
    let value = short_values::build(call.lua, len, || to_value(call, &reply, version))??;
    if matches!(reply, Reply::Error(_)) { Err(Failure::Value(value)) } else { Ok(value) }
}

fn pcall(call: &Call<'_>) -> Outcome {
    match command(call) {
        Err(Failure::Value(error)) => call.returns(error),
        Err(Failure::Redis(message)) => call.returns(error_table(call.lua, b"ERR", message.as_bytes())?),
        outcome => call.returns(outcome?),
    }
}

fn acl_check_cmd(call: &Call<'_>) -> Outcome {
    let Reply::Boolean(is_allowed) = ask(call, Request::IsAllowed(words(call)?))? else {
        return Err(Failure::Redis("Invalid command passed to redis.acl_check_cmd()"));
    };
    call.returns(is_allowed)
}

fn error_reply(call: &Call<'_>) -> Outcome {
    let (Value::String(text), 1) = (call.get(1), call.len()) else {
        return call.returns(error_table(call.lua, b"ERR", BAD_REPLY_ARGUMENT)?);
    };
    let text = text.as_bytes();
    call.meter.charge_bytes(text.len())?;
    call.returns(coded_error_table(call.lua, until_nul(text.strip_prefix(b"-").unwrap_or(&text)))?)
}

fn status_reply(call: &Call<'_>) -> Outcome {
    let (Value::String(text), 1) = (call.get(1), call.len()) else {
        return call.returns(error_table(call.lua, b"ERR", BAD_REPLY_ARGUMENT)?);
    };
    call.returns(single_field(call.lua, "ok", text)?)
}

fn sha1hex(call: &Call<'_>) -> Outcome {
    if call.len() != 1 {
        return Err(Failure::Redis("wrong number of arguments"));
    }
    let text = call.to_string(call.get(1))?.map(|text| text.as_bytes());
    let bytes = text.as_deref().unwrap_or_default();
    call.meter.charge(50 + bytes.len() / 4)?;
    call.returns(sha1_hex(bytes))
}

fn log(call: &Call<'_>) -> Outcome {
    if call.len() < 2 {
        return Err(Failure::Redis("redis.log() requires two arguments or more."));
    }
    let level = call.to_number(call.get(1))?.map(number::truncate);
    let level = level.ok_or(Failure::Redis("First argument must be a number (log level)."))?;
    if !(0..=3).contains(&level) {
        return Err(Failure::Redis("Invalid debug level."));
    }
    let lines = call.update_settings(|settings| {
        settings.logged_lines += 1;
        settings.logged_lines
    });
    if lines <= LOGGED_LINES_MAX {
        let mut line = Vec::new();
        for value in call.arguments.iter().skip(1) {
            if let Some(text) = call.to_string(value)? {
                line.extend(text.as_bytes().iter().chain(b" ").take(LOGGED_LINE_LEN_MAX - line.len()));
            }
        }
        tracing::debug!(level, line = %line.trim_ascii_end().escape_ascii(), "a script logged");
    }
    call.returns(())
}

fn setresp(call: &Call<'_>) -> Outcome {
    let version = match sole_integer(call, "redis.setresp() requires one argument.")? {
        2 => Version::Two,
        3 => Version::Three,
        _ => return Err(Failure::Redis("RESP version must be 2 or 3.")),
    };
    call.update_settings(|settings| settings.version = version);
    call.returns(())
}

/// Only checks its argument: all writes are replicated.
fn set_repl(call: &Call<'_>) -> Outcome {
    match sole_integer(call, "redis.set_repl() requires one argument.")? {
        0..=3 => call.returns(()),
        _ => Err(Failure::Redis(
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

/// The only argument, as an integer. A value that is not a number yields 0.
fn sole_integer(call: &Call<'_>, complaint: &'static str) -> Outcome<i64> {
    if call.len() != 1 {
        return Err(Failure::Redis(complaint));
    }
    Ok(call.to_number(call.get(1))?.map_or(0, number::truncate))
}
