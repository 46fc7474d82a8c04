//! The libraries that Redis adds to Lua, and metered replacements for parts of Lua's own.

mod base;
mod bit;
mod json;
pub(super) mod load;
mod math;
mod msgpack;
mod pattern;
mod redis;
mod string;
mod structs;
mod table;

use std::rc::Rc;

use mlua::{Lua, Table};

use super::native::{Native, NativeState};
use super::register::register;

/// The native functions that only `prelude.lua` calls.
pub(super) const FOR_PRELUDE: &[(&str, Native)] =
    &[("charge_coroutine", base::charge_coroutine), ("match_from", string::match_from)];

/// Adds the libraries to `globals`.
pub(super) fn install(lua: &Lua, state: &Rc<NativeState>, globals: &Table) -> mlua::Result<()> {
    let library = |name: &str, natives| -> mlua::Result<Table> {
        let table = globals.raw_get::<Option<Table>>(name)?.map_or_else(|| lua.create_table(), Ok)?;
        register(lua, state, &table, natives)?;
        globals.raw_set(name, &table)?;
        Ok(table)
    };
    register(lua, state, globals, base::FUNCTIONS)?;
    register(lua, state, globals, load::FUNCTIONS)?;
    library("math", math::FUNCTIONS)?;
    library("string", string::FUNCTIONS)?;
    library("table", table::FUNCTIONS)?;
    library("bit", bit::FUNCTIONS)?;
    msgpack::set_constants(&library("cmsgpack", msgpack::FUNCTIONS)?)?;
    library("struct", structs::FUNCTIONS)?;
    json::set_constants(&library("cjson", json::FUNCTIONS)?)?;
    redis::set_constants(&library("redis", redis::FUNCTIONS)?)
}
