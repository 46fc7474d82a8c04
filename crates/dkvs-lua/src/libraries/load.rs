//! Compiles source text, for scripts and for their `loadstring` and `load`. Bytecode is never loaded.

use mlua::{Function, LuaString, Value};

use crate::errors;
use crate::meter::Buffer;
use crate::native::{Call, EXCERPT_LEN_MAX, Failure, Native, Outcome, until_nul};

/// Lua's parser has no hook, and takes quadratic time on long chains of `or` and on colliding constants. So it gets
/// the source in pieces, and the meter is checked for each.
const PIECE_LEN: usize = 256;
const UNITS_PER_BYTE: usize = 4;
const COMPILE_UNITS: usize = 500;
/// The first byte of bytecode.
const ESCAPE: u8 = 27;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[("load", load), ("loadstring", loadstring)];

/// Compiles `source`. The inner error is a syntax error.
pub(crate) fn compile(call: &Call<'_>, source: &[u8], name: &[u8]) -> Outcome<Result<Function, LuaString>> {
    let lua = call.lua;
    call.meter.charge(COMPILE_UNITS)?;
    // The parser does not protect its copy of the name from the collector (CVE-2025-49844). Lua interns strings, so a
    // name without a NUL is the same string as that copy, and keeps it alive.
    let name = call.text(until_nul(&name[..name.len().min(EXCERPT_LEN_MAX)]))?;
    // A leading space turns bytecode into a syntax error.
    let lead = if source.starts_with(&[ESCAPE]) { Some(&b" "[..]) } else { None };
    let mut pieces = lead.into_iter().chain(source.chunks(PIECE_LEN));
    let mut results = lua.scope(|scope| {
        let reader = scope.create_function_mut(|lua, ()| {
            let piece = pieces.next().unwrap_or_default();
            call.meter.charge(piece.len() * UNITS_PER_BYTE).map_err(|_| errors::unwind())?;
            lua.create_string(piece)
        })?;
        Ok(call.invoke_internal("load", (reader, name)))
    })??;
    if let Some(Value::Function(function)) = results.pop_front() {
        function.set_environment(call.state.internals.raw_get("environment")?)?;
        return Ok(Ok(function));
    }
    let error = call.resolve(&results.pop_front().unwrap_or_default())?;
    call.to_string(&error)?.map(Err).ok_or(Failure::Value(error))
}

fn loadstring(call: &Call<'_>) -> Outcome {
    let source = call.string(1)?;
    let name = if call.get(2).is_nil() { source.clone() } else { call.string(2)? };
    compiled(call, &source.as_bytes(), &name.as_bytes())
}

/// Reads all of the source first, so that no script runs inside the parser.
fn load(call: &Call<'_>) -> Outcome {
    let name = if call.get(2).is_nil() { call.lua.create_string("=(load)")? } else { call.string(2)? };
    let reader = call.function(1)?;
    let mut source = Buffer::new(call.meter);
    loop {
        let piece = match call.invoke(reader, ()) {
            Err(Failure::Value(error)) => return call.returns((Value::Nil, error)),
            results => results?.pop_front().unwrap_or_default(),
        };
        match call.to_string(&piece)? {
            Some(text) if !text.as_bytes().is_empty() => source.put(&text.as_bytes())?,
            None if !piece.is_nil() => {
                return call.returns((Value::Nil, "reader function must return a string"));
            }
            _ => return compiled(call, source.bytes(), &name.as_bytes()),
        }
    }
}

fn compiled(call: &Call<'_>, source: &[u8], name: &[u8]) -> Outcome {
    match compile(call, source, name)? {
        Ok(function) => call.returns(function),
        Err(error) => call.returns((Value::Nil, error)),
    }
}
