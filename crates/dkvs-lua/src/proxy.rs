//! Read-only tables.
//!
//! Stock Lua has no read-only tables. A proxy is an empty table whose hidden metatable forwards reads and refuses
//! writes. The library functions that bypass metatables call [`writable`] first.

use std::rc::Rc;

use mlua::{Function, Lua, Table, Value};

use crate::native::{Call, Failure, NativeState, Outcome};
use crate::register::native_function;

const READ_ONLY: &str = "Attempt to modify a readonly table";

/// The table behind a proxy. Scripts must never get hold of it.
pub(crate) fn behind(call: &Call<'_>, table: &Table) -> Outcome<Option<Table>> {
    Ok(if table.has_metatable() { call.state.proxies.raw_get(table)? } else { None })
}

/// The first argument, if it is a table that the script may change.
pub(crate) fn writable<'a>(call: &'a Call<'_>) -> Outcome<&'a Table> {
    let table = call.table(1)?;
    match behind(call, table)? {
        Some(_) => Err(Failure::Value(call.text(READ_ONLY.as_bytes())?)),
        None => Ok(table),
    }
}

/// Makes proxies.
pub(crate) struct Protector<'a> {
    lua: &'a Lua,
    state: &'a NativeState,
    refuse: Function,
}

impl<'a> Protector<'a> {
    pub(crate) fn new(lua: &'a Lua, state: &'a Rc<NativeState>) -> mlua::Result<Self> {
        let refuse = native_function(lua, state, |_| Err(Failure::message(READ_ONLY)))?;
        Ok(Self { lua, state, refuse })
    }

    pub(crate) fn proxy(&self, contents: &Table) -> mlua::Result<Table> {
        let proxy = self.lua.create_table()?;
        let metatable = self.lua.create_table()?;
        metatable.raw_set("__index", contents)?;
        metatable.raw_set("__newindex", &self.refuse)?;
        metatable.raw_set("__metatable", false)?;
        proxy.set_metatable(Some(metatable))?;
        self.state.proxies.raw_set(&proxy, contents)?;
        Ok(proxy)
    }

    /// What `getmetatable` returns in place of a shared metatable.
    pub(crate) fn shown_metatable(&self, index: Value) -> mlua::Result<Table> {
        self.proxy(&self.lua.create_table_from([("__index", index)])?)
    }
}
