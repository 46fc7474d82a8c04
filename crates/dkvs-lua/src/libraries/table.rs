//! The functions of `table` that write, or that loop in C, where the hook that counts a script's instructions would not
//! see them.
//!
//! Because of holes, `#` can be a billion for a table with 31 elements. So the heap's size does not bound these loops.

use mlua::{Table, Value};

use crate::meter::{Buffer, VALUE_UNITS};
use crate::native::{Call, Failure, Native, Outcome, type_name};
use crate::proxy::writable;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("concat", concat),
    ("foreach", foreach),
    ("foreachi", foreachi),
    ("insert", insert),
    ("remove", remove),
    ("sort", sort),
];

/// Lua's `#`.
pub(super) fn len(table: &Table) -> i64 {
    i64::try_from(table.raw_len()).unwrap_or(i64::MAX)
}

/// Returns the number of keys and the highest key, if all keys are array indexes.
pub(super) fn indexes(call: &Call<'_>, table: &Table) -> Outcome<Option<(i64, i64)>> {
    let mut count = 0;
    let mut highest = 0;
    for pair in table.pairs::<Value, Value>() {
        call.meter.charge(VALUE_UNITS)?;
        let (Value::Integer(index @ 1..=0x7fff_ffff), _) = pair? else { return Ok(None) };
        count += 1;
        highest = highest.max(index);
    }
    Ok(Some((count, highest)))
}

fn concat(call: &Call<'_>) -> Outcome {
    let separator = if call.get(2).is_nil() { call.lua.create_string("")? } else { call.string(2)? };
    let table = call.table(1)?;
    let separator = separator.as_bytes();
    let mut out = Buffer::new(call.meter);
    let first = call.integer_or(3, 1)?;
    let last = call.integer_or(4, len(table))?;
    for index in first..=last {
        call.meter.charge(VALUE_UNITS)?;
        let item = table.raw_get(index)?;
        let Some(text) = call.to_string(&item)? else {
            let kind = type_name(&item);
            return Err(Failure::Message(format!(
                "invalid value ({kind}) at index {index} in table for 'concat'"
            )));
        };
        out.put(&text.as_bytes())?;
        if index < last {
            out.put(&separator)?;
        }
    }
    call.returns(call.text(out.bytes())?)
}

fn foreach(call: &Call<'_>) -> Outcome {
    visit(call, call.table(1)?.pairs())
}

fn foreachi(call: &Call<'_>) -> Outcome {
    let table = call.table(1)?;
    visit(call, (1..=len(table)).map(|index| Ok((Value::Integer(index), table.raw_get(index)?))))
}

fn visit(call: &Call<'_>, entries: impl Iterator<Item = mlua::Result<(Value, Value)>>) -> Outcome {
    let visitor = call.function(2)?;
    for entry in entries {
        if let Some(result) = call.invoke(visitor, entry?)?.pop_front().filter(|result| !result.is_nil()) {
            return call.returns(result);
        }
    }
    call.returns(())
}

fn insert(call: &Call<'_>) -> Outcome {
    let table = writable(call)?;
    let end = len(table) + 1;
    let position = match call.len() {
        2 => end,
        3 => call.integer(2)?,
        _ => return Err(Failure::message("wrong number of arguments to 'insert'")),
    };
    if position < end {
        shift(call, table, position..end, 1)?;
    }
    table.raw_set(position, call.get(call.len()))?;
    call.returns(())
}

fn remove(call: &Call<'_>) -> Outcome {
    let table = writable(call)?;
    let last = len(table);
    let position = call.integer_or(2, last)?;
    if !(1..=last).contains(&position) {
        return call.returns(());
    }
    let removed: Value = table.raw_get(position)?;
    if position < last {
        shift(call, table, position + 1..last + 1, -1)?;
    }
    table.raw_set(last, Value::Nil)?;
    call.returns(removed)
}

/// Moves elements by one place. The loop is in `prelude.lua`, where it is several times faster than through mlua.
fn shift(call: &Call<'_>, table: &Table, indexes: std::ops::Range<i64>, by: i64) -> Outcome<()> {
    let (from, to) = if by > 0 { (indexes.end - 1, indexes.start) } else { (indexes.start, indexes.end - 1) };
    let metatable = call.metatable(table)?;
    table.set_metatable(None)?;
    let moved = call.invoke_internal("shift", (table, from, to, by));
    table.set_metatable(metatable)?;
    moved.map(drop)
}

fn sort(call: &Call<'_>) -> Outcome {
    let table = writable(call)?;
    let before = if call.get(2).is_nil() { None } else { Some(call.function(2)?) };
    call.invoke_internal("sort", (table, before))
}
