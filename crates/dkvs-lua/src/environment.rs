//! What scripts can reach: a list of globals, behind read-only [proxies](super::proxy).

use std::rc::Rc;

use mlua::{Function, Lua, Table, Value};

use crate::errors::{self, PRELUDE_NAME};
use crate::libraries;
use crate::native::{Call, Failure, NativeState, Outcome, excerpt};
use crate::proxy::Protector;
use crate::register::{native_function, register};

/// Lua's own globals that scripts get. `libraries` and the *prelude*, the Lua code in `prelude.lua`, replace parts of
/// the tables, and add the rest.
const STOCK_GLOBALS: &str = "_VERSION assert coroutine error getmetatable ipairs math next rawequal \
    select string table tonumber tostring type";

/// Builds the globals. Returns the table behind `_G`.
pub(crate) fn build(lua: &Lua, state: &Rc<NativeState>) -> mlua::Result<Table> {
    let stock = lua.globals();
    let globals = lua.create_table()?;
    for name in STOCK_GLOBALS.split(' ') {
        globals.raw_set(name, stock.raw_get::<Value>(name)?)?;
    }
    for name in ["load", "next"] {
        state.internals.raw_set(name, stock.raw_get::<Function>(name)?)?;
    }
    register(lua, state, &state.internals, &[("caught", errors::caught)])?;
    register(lua, state, &state.internals, libraries::FOR_PRELUDE)?;
    lua.load(include_str!("prelude.lua")).set_name(PRELUDE_NAME).call::<()>((&state.internals, &globals))?;
    libraries::install(lua, state, &globals)?;

    let protector = Protector::new(lua, state)?;
    for (name, value) in globals.pairs::<Value, Value>().collect::<mlua::Result<Vec<_>>>()? {
        if let Value::Table(library) = value {
            globals.raw_set(name, protector.proxy(&library)?)?;
        }
    }
    if let Some(metatable) = lua.type_metatable::<mlua::LuaString>() {
        metatable.raw_set("__metatable", protector.shown_metatable(globals.raw_get("string")?)?)?;
    }

    let unknown = Value::Function(native_function(lua, state, unknown_global)?);
    globals.set_metatable(Some(lua.create_table_from([("__index", &unknown)])?))?;
    let proxy = protector.proxy(&globals)?;
    #[expect(clippy::disallowed_methods, reason = "no script has run yet")]
    if let Some(metatable) = proxy.metatable() {
        metatable.raw_set("__metatable", protector.shown_metatable(unknown)?)?;
    }
    state.internals.raw_set("environment", &proxy)?;
    globals.raw_set("_G", proxy)?;
    // Nothing reads the stock globals from now on, but mlua would search them for each frame of an error's traceback.
    stock.clear()?;
    Ok(globals)
}

fn unknown_global(call: &Call<'_>) -> Outcome {
    Err(Failure::Message(match call.to_string(call.get(2))? {
        Some(name) => format!("Script attempted to access nonexistent global variable '{}'", excerpt(&name)),
        None => "Second argument to luaProtectedTableError must be a string or number".into(),
    }))
}
