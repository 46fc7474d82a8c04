//! The library `cjson` and its settings.
//!
//! serde_json cannot stand in for it: Lua's strings need not be UTF-8, and scripts depend on cjson's number format,
//! its lenient parser and its error texts.

mod decode;
mod encode;

use mlua::{IntoLua, Table, Value};

use crate::native::{Call, Failure, Native, Outcome, excerpt};
use crate::settings::{InvalidNumbers, JsonSettings};

const INT_MAX: i64 = i32::MAX as i64;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("decode", decode::decode),
    ("decode_invalid_numbers", |call| call.returns(switch(call, |json| &mut json.decodes_invalid_numbers)?)),
    ("decode_max_depth", |call| {
        call.returns(integer(call, 1, 1, INT_MAX, |json| &mut json.decode_depth_max)?)
    }),
    ("encode", encode::encode),
    ("encode_invalid_numbers", encode_invalid_numbers),
    ("encode_keep_buffer", |call| call.returns(switch(call, |json| &mut json.keeps_buffer)?)),
    ("encode_max_depth", |call| {
        call.returns(integer(call, 1, 1, INT_MAX, |json| &mut json.encode_depth_max)?)
    }),
    ("encode_number_precision", |call| call.returns(integer(call, 1, 1, 14, |json| &mut json.precision)?)),
    ("encode_sparse_array", encode_sparse_array),
];

pub(super) fn set_constants(library: &Table) -> mlua::Result<()> {
    library.raw_set("null", Value::NULL)?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")
}

fn check_one_argument(call: &Call<'_>) -> Outcome<()> {
    if call.len() == 1 { Ok(()) } else { Err(Failure::argument(1, "expected 1 argument")) }
}

fn encode_sparse_array(call: &Call<'_>) -> Outcome {
    call.returns((
        switch(call, |json| &mut json.converts_sparse)?,
        integer(call, 2, 0, INT_MAX, |json| &mut json.sparse_ratio)?,
        integer(call, 3, 0, INT_MAX, |json| &mut json.sparse_safe_len)?,
    ))
}

fn encode_invalid_numbers(call: &Call<'_>) -> Outcome {
    let new = if call.get(1).as_string().is_some_and(|option| option == "null") {
        Some(InvalidNumbers::Null)
    } else {
        on_or_off(call)?.map(|is_on| if is_on { InvalidNumbers::Print } else { InvalidNumbers::Refuse })
    };
    call.returns(match set(call, new, |json| &mut json.invalid_numbers) {
        InvalidNumbers::Refuse => Value::Boolean(false),
        InvalidNumbers::Print => Value::Boolean(true),
        InvalidNumbers::Null => "null".into_lua(call.lua)?,
    })
}

fn switch(call: &Call<'_>, setting: fn(&mut JsonSettings) -> &mut bool) -> Outcome<bool> {
    Ok(set(call, on_or_off(call)?, setting))
}

fn on_or_off(call: &Call<'_>) -> Outcome<Option<bool>> {
    if call.get(1).is_nil() || call.get(1).is_boolean() {
        return Ok(call.get(1).as_boolean());
    }
    let option = call.string(1)?;
    match &*option.as_bytes() {
        b"on" => Ok(Some(true)),
        b"off" => Ok(Some(false)),
        _ => Err(Failure::argument(1, format!("invalid option '{}'", excerpt(&option)))),
    }
}

fn integer(
    call: &Call<'_>,
    index: usize,
    min: i64,
    max: i64,
    setting: fn(&mut JsonSettings) -> &mut i64,
) -> Outcome<i64> {
    let new = if call.get(index).is_nil() { None } else { Some(call.integer(index)?) };
    if new.is_some_and(|new| !(min..=max).contains(&new)) {
        return Err(Failure::argument(1, format!("expected integer between {min} and {max}")));
    }
    Ok(set(call, new, setting))
}

/// Changes a setting if there is a new value. Returns the value in force.
fn set<T: Copy>(call: &Call<'_>, new: Option<T>, setting: fn(&mut JsonSettings) -> &mut T) -> T {
    call.update_settings(|settings| {
        let value = setting(&mut settings.json);
        *value = new.unwrap_or(*value);
        *value
    })
}
