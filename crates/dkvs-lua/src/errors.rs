//! How errors travel from native functions to scripts, and from scripts to clients.
//!
//! mlua raises a Rust error as an opaque userdata, but scripts expect a string or a table. So [`raise`] saves the value
//! that the script should see in `NativeState::thrown`, and every place that catches errors replaces the userdata with
//! it. The same places refuse to catch anything once the meter, which enforces the script's limits, has stopped the
//! run.

use mlua::{Lua, Value};

use crate::convert::{error_table, single_field};
use crate::native::{Call, Failure, Outcome, type_name, until_nul};

/// The chunk name of `prelude.lua`, the sandbox's own Lua code. Clients never see it in an error.
pub(crate) const PRELUDE_NAME: &str = "=prelude";
/// The meter's charge for raising an error. It is high because mlua builds a traceback for each one.
const RAISE_UNITS: usize = 2000;

/// Saves the error's Lua value, and returns the mlua error that unwinds the Lua stack.
pub(crate) fn raise(call: &Call<'_>, failure: Failure) -> mlua::Error {
    call.state.thrown.take();
    match value_of(call, failure) {
        Ok(value) => drop(call.state.thrown.replace(Some(value))),
        // No memory or no stack is left to build the value. The code that catches this error handles that case.
        Err(Failure::Lua(error)) => return error,
        Err(_) => {}
    }
    unwind()
}

/// An error whose meaning is kept elsewhere: in the meter, or in `NativeState::thrown`.
pub(crate) fn unwind() -> mlua::Error {
    mlua::Error::RuntimeError(String::new())
}

/// `caught(error)` in the prelude: what the script sees of an error.
pub(crate) fn caught(call: &Call<'_>) -> Outcome {
    let error = call.resolve(call.get(1))?;
    if let Value::String(text) = &error
        && let Some(message) = without_prelude_position(&text.as_bytes())
    {
        return call.returns(call.text(message)?);
    }
    call.returns(error)
}

/// The handler for errors that a script does not catch. Returns the error reply as a table.
pub(crate) fn uncaught(call: &Call<'_>) -> Outcome {
    let error = call.resolve(call.get(1))?;
    let frame =
        (1..8).filter_map(|level| Frame::at(call.lua, level)).find(|frame| frame.source != PRELUDE_NAME);
    let mut reply = Vec::new();
    if let Value::Table(table) = &error {
        match call.to_string(&table.raw_get("err")?)? {
            Some(text) => reply.extend(until_nul(&text.as_bytes())),
            None => reply.extend(b"ERR unknown error"),
        }
    } else {
        reply.extend(b"ERR ");
        match (call.to_string(&error)?, error.as_boolean()) {
            (Some(text), _) => {
                let text = text.as_bytes();
                let message = without_prelude_position(&text);
                reply.extend(message.and(frame.as_ref()).map(Frame::position).unwrap_or_default().bytes());
                reply.extend(until_nul(message.unwrap_or(&text)));
            }
            (None, Some(boolean)) => reply.extend(boolean.to_string().bytes()),
            (None, None) => reply.extend(type_name(&error).bytes()),
        }
    }
    if let Some(Frame { source, line, .. }) = frame {
        let sha = call.state.settings.get().sha;
        reply.extend(format!(" script: {}, on {source}:{line}.", sha.escape_ascii()).bytes());
    }
    call.returns(single_field(call.lua, "err", call.text(&reply)?)?)
}

/// A running Lua function.
struct Frame {
    source: String,
    short_source: String,
    line: usize,
}

impl Frame {
    /// The function at this level of the call stack. `None` for a native function.
    fn at(lua: &Lua, level: usize) -> Option<Self> {
        lua.inspect_stack(level, |frame| {
            let line = frame.current_line()?;
            let source = frame.source();
            Some(Self { source: source.source?.into(), short_source: source.short_src?.into(), line })
        })?
    }

    fn position(&self) -> String {
        format!("{}:{}: ", self.short_source, self.line)
    }
}

fn value_of(call: &Call<'_>, failure: Failure) -> Outcome<Value> {
    call.meter.charge(RAISE_UNITS)?;
    let message = match failure {
        Failure::Message(message) => message,
        Failure::Argument(index, complaint) => bad_argument(call.lua, index, &complaint),
        Failure::Value(value) => return Ok(value),
        Failure::Redis(message) => {
            return Ok(Value::Table(error_table(call.lua, b"ERR", message.as_bytes())?));
        }
        Failure::Lua(error) => return call.mlua_message(&error),
        Failure::Stopped => return Err(Failure::Stopped),
    };
    let position = Frame::at(call.lua, 1).as_ref().map(Frame::position).unwrap_or_default();
    call.text((position + &message).as_bytes())
}

fn bad_argument(lua: &Lua, index: usize, complaint: &str) -> String {
    let names = lua.inspect_stack(0, |frame| {
        let names = frame.names();
        (names.name.map(String::from), names.name_what == Some("method"))
    });
    let (name, is_method) = names.unwrap_or_default();
    let name = name.as_deref().unwrap_or("?");
    match index.checked_sub(is_method.into()) {
        Some(0) if is_method => format!("calling '{name}' on bad self ({complaint})"),
        shown => format!("bad argument #{} to '{name}' ({complaint})", shown.unwrap_or(0)),
    }
}

fn without_prelude_position(message: &[u8]) -> Option<&[u8]> {
    let rest = message.strip_prefix(&PRELUDE_NAME.as_bytes()[1..])?.strip_prefix(b":")?;
    rest[rest.iter().take_while(|byte| byte.is_ascii_digit()).count()..].strip_prefix(b": ")
}
