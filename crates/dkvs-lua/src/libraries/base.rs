//! Global functions that must respect read-only tables or the meter.

use mlua::{MultiValue, Table, Value};

use crate::meter::VALUE_UNITS;
use crate::native::{Call, Failure, Native, Outcome, VALUES_MAX, excerpt};
use crate::proxy::{behind, writable};

/// The meter's charge for a coroutine. It covers the allocation, and the last instructions, which may end before the
/// hook that counts them is due.
const COROUTINE_UNITS: usize = 200;
/// The meter's charge for a garbage collection. It is fixed, because the heap's size depends on earlier scripts.
const COLLECTION_UNITS: usize = 100_000;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("collectgarbage", collectgarbage),
    ("gcinfo", |call| call.returns(heap_len(call) / 1024)),
    ("pairs", pairs),
    ("rawget", rawget),
    ("rawset", rawset),
    ("setmetatable", setmetatable),
    ("unpack", unpack),
];

pub(super) fn charge_coroutine(call: &Call<'_>) -> Outcome {
    call.meter.charge(COROUTINE_UNITS)?;
    call.returns(())
}

/// All scripts share the collector, so the options that tune it do nothing.
fn collectgarbage(call: &Call<'_>) -> Outcome {
    let option = if call.get(1).is_nil() { call.lua.create_string("collect")? } else { call.string(1)? };
    match &*option.as_bytes() {
        option @ (b"collect" | b"step") => {
            call.meter.charge(COLLECTION_UNITS)?;
            call.lua.gc_collect()?;
            if option == b"step" { call.returns(true) } else { call.returns(0) }
        }
        b"count" => call.returns(heap_len(call) as f64 / 1024.0),
        b"stop" | b"restart" => call.returns(0),
        b"setpause" | b"setstepmul" => call.returns(200),
        _ => Err(Failure::argument(1, format!("invalid option '{}'", excerpt(&option)))),
    }
}

/// The heap size that the script sees. It is relative to the smallest size that this execution has observed, because
/// the real size would leak information about other clients' scripts.
fn heap_len(call: &Call<'_>) -> usize {
    const EMPTY_HEAP_LEN: usize = 64 << 10;
    let used = call.lua.used_memory();
    call.update_settings(|settings| {
        settings.heap_floor = settings.heap_floor.min(used);
        EMPTY_HEAP_LEN + used - settings.heap_floor
    })
}

fn pairs(call: &Call<'_>) -> Outcome {
    let mut table = call.table(1)?.clone();
    if let Some(contents) = behind(call, &table)? {
        let fields = contents.pairs::<Value, Value>().collect::<mlua::Result<Vec<_>>>()?;
        call.meter.charge(4 * VALUE_UNITS * fields.len())?;
        table = call.lua.create_table_from(fields)?;
    }
    call.returns((call.state.internals.raw_get::<Value>("next")?, table, Value::Nil))
}

fn rawget(call: &Call<'_>) -> Outcome {
    let table = call.table(1)?;
    call.returns(behind(call, table)?.as_ref().unwrap_or(table).raw_get::<Value>(call.any(2)?)?)
}

fn rawset(call: &Call<'_>) -> Outcome {
    let table = writable(call)?;
    table.raw_set(call.any(2)?, call.any(3)?)?;
    call.returns(table)
}

fn setmetatable(call: &Call<'_>) -> Outcome {
    let table = writable(call)?;
    let metatable: Option<Table> = match call.arguments.get(1) {
        Some(Value::Nil) => None,
        Some(Value::Table(metatable)) => Some(metatable.clone()),
        _ => return Err(Failure::argument(2, "nil or table expected")),
    };
    if let Some(old) = call.metatable(table)?
        && !old.raw_get::<Value>("__metatable")?.is_nil()
    {
        return Err(Failure::message("cannot change a protected metatable"));
    }
    table.set_metatable(metatable)?;
    call.returns(table)
}

/// Replaces Lua's own `unpack`, which overflows an `int` when it computes the length of the range (CVE-2025-46817).
fn unpack(call: &Call<'_>) -> Outcome {
    let table = call.table(1)?;
    let first = call.integer_or(2, 1)?;
    let last = call.integer_or(3, super::table::len(table))?;
    let count = usize::try_from(last.saturating_sub(first).saturating_add(1).max(0)).unwrap_or(usize::MAX);
    if count > VALUES_MAX - call.len().min(VALUES_MAX) {
        return Err(Failure::message("too many results to unpack"));
    }
    call.meter.charge(count * VALUE_UNITS)?;
    Ok((first..=last).map(|index| table.raw_get(index)).collect::<mlua::Result<MultiValue>>()?)
}
