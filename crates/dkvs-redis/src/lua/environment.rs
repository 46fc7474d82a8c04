//! What scripts can reach: a list of globals, behind read-only proxies.
//!
//! Stock Lua has no read-only tables. A proxy is an empty table whose hidden metatable forwards reads and refuses
//! writes. The library functions that bypass metatables call [`writable`] first.

use std::rc::Rc;

use mlua::{Function, Lua, Table, Value};

use super::errors::{self, Failure, PRELUDE_NAME};
use super::libraries;
use super::native::{self, Call, Outcome, State, excerpt};

const READ_ONLY: &str = "Attempt to modify a readonly table";

/// Lua's own globals that scripts get. `libraries` and the prelude replace parts of the tables, and add the rest.
const STOCK_GLOBALS: &str = "_VERSION assert coroutine error getmetatable ipairs math next rawequal select string table tonumber tostring type";

/// Builds the globals. Returns the table behind `_G`.
pub(super) fn build(lua: &Lua, state: &Rc<State>) -> mlua::Result<Table> {
    let (stock, globals) = (lua.globals(), lua.create_table()?);
    for name in STOCK_GLOBALS.split(' ') {
        globals.raw_set(name, stock.raw_get::<Value>(name)?)?;
    }
    for name in ["load", "next"] {
        state.internals.raw_set(name, stock.raw_get::<Function>(name)?)?;
    }
    native::register(lua, state, &state.internals, &[("caught", errors::caught)])?;
    native::register(lua, state, &state.internals, libraries::FOR_PRELUDE)?;
    lua.load(include_str!("prelude.lua")).set_name(PRELUDE_NAME).call::<()>((&state.internals, &globals))?;
    libraries::install(lua, state, &globals)?;

    let refuse = native::function(lua, state, |_| Err(Failure::message(READ_ONLY)))?;
    let protector = Protector { lua, state, refuse };
    for (name, value) in globals.pairs::<Value, Value>().collect::<mlua::Result<Vec<_>>>()? {
        if let Value::Table(library) = value {
            globals.raw_set(name, protector.proxy(&library)?)?;
        }
    }
    if let Some(metatable) = lua.type_metatable::<mlua::LuaString>() {
        metatable.raw_set("__metatable", protector.shown_metatable(globals.raw_get("string")?)?)?;
    }

    let unknown = Value::Function(native::function(lua, state, unknown_global)?);
    globals.set_metatable(Some(lua.create_table_from([("__index", &unknown)])?))?;
    let proxy = protector.proxy(&globals)?;
    if let Some(metatable) = proxy.metatable() {
        metatable.raw_set("__metatable", protector.shown_metatable(unknown)?)?;
    }
    state.internals.raw_set("environment", &proxy)?;
    globals.raw_set("_G", proxy)?;
    Ok(globals)
}

/// The table behind a proxy. Scripts must never get hold of it.
pub(super) fn behind(call: &Call<'_>, table: &Table) -> Outcome<Option<Table>> {
    Ok(if table.has_metatable() { call.state.proxies.raw_get(table)? } else { None })
}

/// The first argument, if it is a table that the script may change.
pub(super) fn writable<'a>(call: &'a Call<'_>) -> Outcome<&'a Table> {
    let table = call.table(1)?;
    match behind(call, table)? {
        Some(_) => Err(Failure::Value(call.text(READ_ONLY.as_bytes())?)),
        None => Ok(table),
    }
}

struct Protector<'a> {
    lua: &'a Lua,
    state: &'a State,
    refuse: Function,
}

impl Protector<'_> {
    fn proxy(&self, contents: &Table) -> mlua::Result<Table> {
        let (proxy, metatable) = (self.lua.create_table()?, self.lua.create_table()?);
        metatable.raw_set("__index", contents)?;
        metatable.raw_set("__newindex", &self.refuse)?;
        metatable.raw_set("__metatable", false)?;
        proxy.set_metatable(Some(metatable))?;
        self.state.proxies.raw_set(&proxy, contents)?;
        Ok(proxy)
    }

    /// What `getmetatable` returns in place of a shared metatable.
    fn shown_metatable(&self, index: Value) -> mlua::Result<Table> {
        self.proxy(&self.lua.create_table_from([("__index", index)])?)
    }
}

fn unknown_global(call: &Call<'_>) -> Outcome {
    Err(Failure::Message(match call.to_string(call.get(2))? {
        Some(name) => format!("Script attempted to access nonexistent global variable '{}'", excerpt(&name)),
        None => "Second argument to luaProtectedTableError must be a string or number".into(),
    }))
}
