//! Wraps native functions as Lua functions. The wrapper charges for each call, and raises a failure as a Lua error.

use std::rc::Rc;

use mlua::{Function, Lua, MultiValue, Table};

use crate::errors;
use crate::meter::VALUE_UNITS;
use crate::native::{CALL_UNITS, Call, Failure, Native, NativeState};

/// Sets fields of `table` to native functions.
pub(crate) fn register(
    lua: &Lua,
    state: &Rc<NativeState>,
    table: &Table,
    natives: &[(&str, Native)],
) -> mlua::Result<()> {
    natives.iter().try_for_each(|&(name, native)| table.raw_set(name, native_function(lua, state, native)?))
}

pub(crate) fn native_function(lua: &Lua, state: &Rc<NativeState>, native: Native) -> mlua::Result<Function> {
    let state = Rc::clone(state);
    lua.create_function(move |lua, arguments| run(lua, &state, native, arguments))
}

/// A message handler for `xpcall`. It does nothing once the meter has stopped, because Lua calls a handler that fails
/// again and again, until the stack is full.
pub(crate) fn error_handler(lua: &Lua, state: &Rc<NativeState>, native: Native) -> mlua::Result<Function> {
    let state = Rc::clone(state);
    lua.create_function(move |lua, arguments| match state.meter.reason() {
        Some(_) => Ok(MultiValue::new()),
        None => run(lua, &state, native, arguments),
    })
}

fn run(lua: &Lua, state: &NativeState, native: Native, arguments: MultiValue) -> mlua::Result<MultiValue> {
    let call = Call { lua, state, meter: &state.meter, arguments };
    let charged = call.meter.charge(CALL_UNITS + call.len() * VALUE_UNITS).map_err(Failure::from);
    charged.and_then(|()| native(&call)).map_err(|failure| errors::raise(&call, failure))
}
