//! The libraries that Redis adds to Lua, and metered replacements for parts of Lua's own.

mod base;
mod bit;
mod json;
pub(super) mod load;
mod math;
mod msgpack;
mod pattern;
pub(super) mod redis;
mod string;
mod structs;
mod table;

use std::rc::Rc;

use mlua::{Lua, Table};

use super::native::{Native, State, register};
use crate::protocol::Version;

/// The native functions that only `prelude.lua` calls.
pub(super) const FOR_PRELUDE: &[(&str, Native)] =
    &[("charge_coroutine", base::charge_coroutine), ("match_from", string::match_from)];

/// The state of the libraries. Each run starts with a new one.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub(super) sha: [u8; 40],
    /// Set by `redis.setresp`.
    pub(super) version: Version,
    /// `None` until the script seeds the generator or uses it.
    random: Option<math::Rand48>,
    json: json::JsonSettings,
    logged_lines: usize,
    /// The least heap size that `collectgarbage` has seen, in bytes.
    heap_floor: usize,
}

impl Settings {
    pub(super) fn new(sha: &str) -> Self {
        Self {
            sha: sha.as_bytes().try_into().unwrap_or([b'0'; 40]),
            version: Version::Two,
            random: None,
            json: json::JsonSettings::DEFAULT,
            logged_lines: 0,
            heap_floor: usize::MAX,
        }
    }
}

/// Adds the libraries to `globals`.
pub(super) fn install(lua: &Lua, state: &Rc<State>, globals: &Table) -> mlua::Result<()> {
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
