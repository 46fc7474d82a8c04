//! Replies as Lua values, and Lua values as replies.

use std::borrow::Borrow;
use std::iter;

use bytes::Bytes;
use dkvs_commands::double_text;
use dkvs_resp::{Grouping, Reply, Version};
use mlua::{IntoLua, Lua, LuaString, Table, Value};

use crate::meter::VALUE_UNITS;
use crate::native::{Call, Outcome, until_nul};
use crate::number;

/// The deepest nesting of a reply. Encoding and dropping a reply also recurse, and run on threads with ordinary stacks.
const DEPTH_MAX: usize = 256;
/// The meter's charge for converting a table, which is searched for six special fields.
const TABLE_UNITS: usize = 100;

/// Converts a command's reply to a Lua value. `version` is the protocol version that the script has chosen.
pub(crate) fn to_value(call: &Call<'_>, reply: &Reply, version: Version) -> Outcome<Value> {
    call.meter.charge(VALUE_UNITS)?;
    let lua = call.lua;
    let tagged = |tag, value| Ok(Value::Table(single_field(lua, tag, value)?));
    match (reply, version) {
        (Reply::Status(text), _) => tagged("ok", call.text(text.as_bytes())?),
        (Reply::Error(text), _) => {
            let table = coded_error_table(lua, text.replace(['\r', '\n'], " ").as_bytes())?;
            table.raw_set("ignore_error_stats_update", true)?;
            Ok(Value::Table(table))
        }
        (Reply::Integer(integer), _) => Ok(Value::Number(*integer as f64)),
        (Reply::Bulk(bytes), _) => call.text(bytes),
        (Reply::Null | Reply::NullArray, Version::Two) => Ok(Value::Boolean(false)),
        (Reply::Null | Reply::NullArray, Version::Three) => Ok(Value::Nil),
        (Reply::Boolean(is_true), Version::Two) => Ok(Value::Integer((*is_true).into())),
        (Reply::Boolean(is_true), Version::Three) => Ok(Value::Boolean(*is_true)),
        (Reply::Double(double), Version::Two) => call.text(double_text(*double).as_bytes()),
        (Reply::Double(double), Version::Three) => tagged("double", Value::Number(*double)),
        (Reply::Verbatim(text) | Reply::BigNumber(text), Version::Two) => call.text(text.as_bytes()),
        (Reply::BigNumber(digits), Version::Three) => tagged("big_number", call.text(digits.as_bytes())?),
        (Reply::Verbatim(text), Version::Three) => {
            let fields = single_field(lua, "string", call.text(text.as_bytes())?)?;
            fields.raw_set("format", "txt")?;
            tagged("verbatim_string", Value::Table(fields))
        }
        (Reply::Array(items) | Reply::Push(items), _) | (Reply::Set(items), Version::Two) => {
            list(lua, items.iter().map(|item| to_value(call, item, version)))
        }
        (Reply::Map(pairs) | Reply::Pairs(pairs), Version::Two) => {
            list(lua, pairs.iter().flat_map(|(a, b)| [a, b]).map(|item| to_value(call, item, version)))
        }
        (Reply::Pairs(pairs), Version::Three) | (Reply::NestedMap(pairs), Version::Two) => {
            let pair =
                |(a, b): &(Reply, Reply)| list(lua, [a, b].iter().map(|item| to_value(call, item, version)));
            list(lua, pairs.iter().map(pair))
        }
        (Reply::Set(members), Version::Three) => tagged("set", set(call, members.iter())?),
        (Reply::Map(pairs) | Reply::NestedMap(pairs), Version::Three) => {
            tagged("map", map(call, pairs.iter().map(|(key, value)| (key, value)))?)
        }
        (Reply::Packed(packed), _) => {
            let mut items = packed.elements(version);
            match (packed.grouping, version) {
                (Grouping::Set, Version::Three) => tagged("set", set(call, items)?),
                (Grouping::Map, Version::Three) => {
                    tagged("map", map(call, iter::from_fn(|| items.next().zip(items.next())))?)
                }
                _ => list(lua, items.map(|item| to_value(call, &item, version))),
            }
        }
    }
}

fn set(call: &Call<'_>, members: impl Iterator<Item: Borrow<Reply>>) -> Outcome<Value> {
    let set = call.lua.create_table()?;
    for member in members {
        set.raw_set(to_value(call, member.borrow(), Version::Three)?, true)?;
    }
    Ok(Value::Table(set))
}

fn map<R: Borrow<Reply>>(call: &Call<'_>, pairs: impl Iterator<Item = (R, R)>) -> Outcome<Value> {
    let map = call.lua.create_table()?;
    for (key, value) in pairs {
        let key = to_value(call, key.borrow(), Version::Three)?;
        map.raw_set(key, to_value(call, value.borrow(), Version::Three)?)?;
    }
    Ok(Value::Table(map))
}

/// Converts a Lua value to the reply for a client that speaks `version`. No metamethod runs.
pub(crate) fn to_reply(call: &Call<'_>, value: &Value, version: Version, depth: usize) -> Outcome<Reply> {
    call.meter.charge(VALUE_UNITS)?;
    Ok(if let Value::String(text) = value {
        Reply::Bulk(to_bytes(call, text)?)
    } else if let Value::Table(table) = value {
        table_to_reply(call, table, version, depth)?
    } else if let Value::Boolean(is_true) = *value {
        match call.state.settings.get().version {
            Version::Three => Reply::Boolean(is_true),
            Version::Two if is_true => Reply::Integer(1),
            Version::Two => Reply::Null,
        }
    } else {
        number::of(value).map_or(Reply::Null, |number| Reply::Integer(number::truncate(number)))
    })
}

pub(crate) fn to_bytes(call: &Call<'_>, text: &LuaString) -> Outcome<Bytes> {
    let bytes = text.as_bytes();
    call.meter.charge_bytes(bytes.len())?;
    Ok(Bytes::copy_from_slice(&bytes))
}

pub(crate) fn single_field(lua: &Lua, name: &str, value: impl IntoLua) -> mlua::Result<Table> {
    lua.create_table_from([(name, value)])
}

pub(crate) fn error_table(lua: &Lua, code: &[u8], message: &[u8]) -> mlua::Result<Table> {
    single_field(lua, "err", lua.create_string([code, b" ", trim_line_ends(message)].concat())?)
}

/// Builds an error table from `text`. Its first word is the error's code, unless it is the only word.
pub(crate) fn coded_error_table(lua: &Lua, text: &[u8]) -> mlua::Result<Table> {
    match memchr::memchr(b' ', text) {
        Some(space) => error_table(lua, &text[..space], &text[space + 1..]),
        None => error_table(lua, b"ERR", text),
    }
}

fn list(lua: &Lua, items: impl Iterator<Item = Outcome<Value>>) -> Outcome<Value> {
    let table = lua.create_table_with_capacity(items.size_hint().0, 0)?;
    for (index, item) in (1..).zip(items) {
        table.raw_seti(index, item?)?;
    }
    Ok(Value::Table(table))
}

fn table_to_reply(call: &Call<'_>, table: &Table, version: Version, depth: usize) -> Outcome<Reply> {
    if depth == DEPTH_MAX {
        return Err(call
            .meter
            .stop(format!("ERR reached lua stack limit: a reply may nest {DEPTH_MAX} tables"))
            .into());
    }
    call.meter.charge(TABLE_UNITS)?;
    if let Some(reply) = scalar_reply(call, table, version)? {
        return Ok(reply);
    }
    let nested = |value: &Value| to_reply(call, value, version, depth + 1);
    if let Value::Table(map) = table.raw_get("map")? {
        let pairs = map.pairs().map(|pair| {
            let (key, value) = pair?;
            Ok((nested(&key)?, nested(&value)?))
        });
        return pairs.collect::<Outcome<_>>().map(Reply::Map);
    }
    if let Value::Table(set) = table.raw_get("set")? {
        return set.pairs::<_, Value>().map(|pair| nested(&pair?.0)).collect::<Outcome<_>>().map(Reply::Set);
    }
    table.sequence_values().map(|item| nested(&item?)).collect::<Outcome<_>>().map(Reply::Array)
}

/// The reply for a table such as `{ok = "text"}`.
fn scalar_reply(call: &Call<'_>, table: &Table, version: Version) -> Outcome<Option<Reply>> {
    let field = |table: &Table, name| -> Outcome<Option<Bytes>> {
        table.raw_get::<Value>(name)?.as_string().map(|text| to_bytes(call, text)).transpose()
    };
    let text = |bytes: &[u8]| -> Outcome<String> {
        // Each invalid byte may become a replacement character of three bytes.
        call.meter.charge_bytes(if str::from_utf8(bytes).is_ok() { 0 } else { 3 * bytes.len() })?;
        Ok(String::from_utf8_lossy(bytes).into_owned())
    };
    if let Some(error) = field(table, "err")? {
        let mut error = text(until_nul(&error))?;
        error.truncate(error.trim_end_matches(['\r', '\n']).len());
        return Ok(Some(Reply::Error(error.into())));
    }
    if let Some(status) = field(table, "ok")? {
        return Ok(Some(Reply::Status(text(until_nul(&status))?.into())));
    }
    if let Some(double) = number::of(&table.raw_get("double")?) {
        return Ok(Some(Reply::Double(double)));
    }
    if let Some(digits) = field(table, "big_number")? {
        return Ok(Some(Reply::BigNumber(text(&digits)?.replace(['\r', '\n'], " "))));
    }
    if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
        && field(&verbatim, "format")?.is_some()
        && let Some(bytes) = field(&verbatim, "string")?
    {
        return Ok(Some(match version {
            Version::Two => Reply::Bulk(bytes),
            Version::Three => Reply::Verbatim(text(&bytes)?),
        }));
    }
    Ok(None)
}

fn trim_line_ends(mut text: &[u8]) -> &[u8] {
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    text
}
