//! Commands for strings. `INCR` and its variants are [`Command::Add`](crate::Command::Add).

use std::ops::Range;

use bytes::Bytes;
use dkvs_core::register::Value;
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use crate::error::{CommandError, ParseError, TimedCommand};
use crate::expiry::{Lifetime, Time, Unit};
use crate::float;
use crate::reply::{Class, Reply};
use crate::slot::{Slot, signed};
use crate::stored_string::{StoredString, StringDraft};
use crate::tree::Pager;
use crate::words::{is, not_negative, number, offsets};

/// A Redis command that reads or writes a string.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StringCommand {
    /// `GET`.
    Get,
    /// `SET`, `SETEX`, `PSETEX` and `GETSET`.
    Set {
        /// The new value.
        #[serde(with = "wire::bytes")]
        value: Bytes,
        /// `NX` or `XX`.
        only_if: Option<Presence>,
        /// The new value's expiry.
        lifetime: Lifetime,
        /// Whether to reply with the old value.
        get: bool,
    },
    /// `SETNX`.
    SetNx(#[serde(with = "wire::bytes")] Bytes),
    /// `GETDEL`.
    GetDel,
    /// `GETEX`. Redis reports an invalid time only if there is a string.
    GetEx(Result<Lifetime, CommandError>),
    /// `APPEND`.
    Append(#[serde(with = "wire::bytes")] Bytes),
    /// `STRLEN`.
    Len,
    /// `SETRANGE`, with the offset.
    SetRange(u64, #[serde(with = "wire::bytes")] Bytes),
    /// `GETRANGE` and `SUBSTR`, with the first and last offset.
    GetRange(i64, i64),
    /// `INCRBYFLOAT`. Redis reads the argument only after it has checked the value's kind.
    AddFloat(#[serde(with = "wire::bytes")] Bytes),
    /// `DELIFEQ` of Valkey: deletes the string if it is this one.
    DelIfEq(#[serde(with = "wire::bytes")] Bytes),
}

/// The condition of a `SET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Presence {
    /// `NX`: the key has no value.
    Absent,
    /// `XX`: it has one.
    Present,
}

/// The options of `SET` or `GETEX`. Redis checks all of them before it reads the time.
#[derive(Default)]
struct Options<'a> {
    only_if: Option<Presence>,
    get: bool,
    /// `KEEPTTL` or `PERSIST`.
    lifetime: Option<Lifetime>,
    time: Option<(Unit, &'a [u8])>,
}

impl StringCommand {
    pub(crate) fn parse(name: &str, arguments: &[Bytes]) -> Result<Self, ParseError> {
        let set = |value: &Bytes, only_if, lifetime, get| Self::Set {
            value: value.clone(),
            only_if,
            lifetime,
            get,
        };
        let until = |unit, time, command| Time::positive(unit, time, command).map(Lifetime::Until);
        Ok(match (name, arguments) {
            ("get", []) => Self::Get,
            ("set", [value, options @ ..]) => {
                let options = Options::parse(options, TimedCommand::Set)?;
                let lifetime = options.lifetime(TimedCommand::Set)?.unwrap_or(Lifetime::Forever);
                set(value, options.only_if, lifetime, options.get)
            }
            ("setex", [time, value]) => {
                set(value, None, until(Unit::Seconds, time, TimedCommand::Setex)?, false)
            }
            ("psetex", [time, value]) => {
                set(value, None, until(Unit::Milliseconds, time, TimedCommand::Psetex)?, false)
            }
            ("getset", [value]) => set(value, None, Lifetime::Forever, true),
            ("setnx", [value]) => Self::SetNx(value.clone()),
            ("getdel", []) => Self::GetDel,
            ("getex", options) => {
                let lifetime = Options::parse(options, TimedCommand::Getex)?.lifetime(TimedCommand::Getex);
                Self::GetEx(lifetime.map(|lifetime| lifetime.unwrap_or(Lifetime::Keep)))
            }
            ("append", [tail]) => Self::Append(tail.clone()),
            ("strlen", []) => Self::Len,
            ("setrange", [offset, part]) => {
                Self::SetRange(not_negative(offset, "offset is out of range")? as u64, part.clone())
            }
            ("getrange" | "substr", [start, end]) => Self::GetRange(number(start)?, number(end)?),
            ("incrbyfloat", [by]) => Self::AddFloat(by.clone()),
            ("delifeq", [expected]) => Self::DelIfEq(expected.clone()),
            (
                "get" | "set" | "setex" | "psetex" | "getset" | "setnx" | "getdel" | "append" | "strlen"
                | "setrange" | "getrange" | "substr" | "incrbyfloat" | "delifeq",
                _,
            ) => return Err(ParseError::arity(name)),
            _ => return Err(ParseError::Unknown),
        })
    }

    pub(crate) fn class(&self) -> Class {
        match self {
            Self::Get | Self::Len | Self::GetRange(..) | Self::GetEx(Ok(Lifetime::Keep) | Err(_)) => {
                Class::Read
            }
            Self::Set { get: false, .. }
            | Self::SetNx(_)
            | Self::Append(_)
            | Self::SetRange(..)
            | Self::DelIfEq(_) => Class::Short,
            Self::Set { get: true, .. } | Self::GetDel | Self::GetEx(_) | Self::AddFloat(_) => Class::Long,
        }
    }

    pub(crate) fn needs_time(&self) -> bool {
        matches!(self, Self::Set { lifetime: Lifetime::Until(_), .. } | Self::GetEx(Ok(Lifetime::Until(_))))
    }

    /// The length of the bytes that the command carries.
    pub(crate) fn carried_len(&self) -> usize {
        match self {
            Self::Set { value: bytes, .. }
            | Self::SetNx(bytes)
            | Self::Append(bytes)
            | Self::SetRange(_, bytes)
            | Self::AddFloat(bytes)
            | Self::DelIfEq(bytes) => bytes.len(),
            Self::Get | Self::GetDel | Self::GetEx(_) | Self::Len | Self::GetRange(..) => 0,
        }
    }

    pub(crate) fn run(&self, slot: &mut Slot, pager: Option<&Pager<'_>>) -> Result<Reply, CommandError> {
        let stored = |slot: &Slot| StoredString::of(slot.value.as_ref(), pager);
        let len = |slot: &Slot| stored(slot).map(|string| string.map_or(0, |string| string.len()));
        match self {
            Self::Get => Ok(Reply::bulk_or_nil(slot.string(pager)?)),
            Self::Set { value, only_if, lifetime, get } => set(slot, pager, value, *only_if, *lifetime, *get),
            Self::SetNx(value) => {
                let reply = set(slot, pager, value, Some(Presence::Absent), Lifetime::Forever, false)?;
                Ok(Reply::Integer((reply == Reply::Ok).into()))
            }
            Self::GetDel => {
                let reply = Reply::bulk_or_nil(slot.string(pager)?);
                slot.replace(None);
                Ok(reply)
            }
            Self::GetEx(lifetime) => get_ex(slot, pager, *lifetime),
            Self::Append(tail) => overwrite(slot, pager, len(slot)?, tail),
            Self::SetRange(offset, part) if !part.is_empty() => {
                overwrite(slot, pager, usize::try_from(*offset).unwrap_or(usize::MAX), part)
            }
            Self::Len | Self::SetRange(..) => Ok(Reply::length(len(slot)?)),
            Self::GetRange(start, end) => {
                let part = stored(slot)?.map(|string| string.read(range(string.len(), *start, *end)));
                Ok(Reply::Bulk(part.transpose()?.unwrap_or_default()))
            }
            Self::AddFloat(by) => {
                let sum = Bytes::from(float::add(slot.number_text(pager)?.as_deref().unwrap_or(b"0"), by)?);
                slot.rewrite(sum.clone());
                Ok(Reply::Bulk(sum))
            }
            Self::DelIfEq(expected) => {
                let is_equal = len(slot)? == expected.len() && slot.string(pager)?.as_ref() == Some(expected);
                if is_equal {
                    slot.replace(None);
                }
                Ok(Reply::Integer(is_equal.into()))
            }
        }
    }
}

impl<'a> Options<'a> {
    fn parse(arguments: &'a [Bytes], command: TimedCommand) -> Result<Self, ParseError> {
        let is_set = command == TimedCommand::Set;
        let mut read = Self::default();
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            // An option may be repeated, but not contradicted.
            let is_contradicted = match () {
                () if is_set && is(word, "NX") => {
                    read.only_if.replace(Presence::Absent) == Some(Presence::Present)
                }
                () if is_set && is(word, "XX") => {
                    read.only_if.replace(Presence::Present) == Some(Presence::Absent)
                }
                () if is_set && is(word, "GET") => {
                    read.get = true;
                    false
                }
                () if is(word, if is_set { "KEEPTTL" } else { "PERSIST" }) => {
                    read.lifetime = Some(if is_set { Lifetime::Keep } else { Lifetime::Forever });
                    read.time.is_some()
                }
                () => {
                    let (unit, time) = Unit::of_option(word).zip(words.next()).ok_or(ParseError::Syntax)?;
                    let before = read.time.replace((unit, time));
                    read.lifetime.is_some() || before.is_some_and(|(before, _)| before != unit)
                }
            };
            if is_contradicted {
                return Err(ParseError::Syntax);
            }
        }
        Ok(read)
    }

    /// The lifetime that the options set. `None` if no option concerns the expiry.
    fn lifetime(&self, command: TimedCommand) -> Result<Option<Lifetime>, CommandError> {
        let time = self.time.map(|(unit, time)| Time::positive(unit, time, command)).transpose()?;
        Ok(time.map(Lifetime::Until).or(self.lifetime))
    }
}

fn set(
    slot: &mut Slot,
    pager: Option<&Pager<'_>>,
    value: &Bytes,
    only_if: Option<Presence>,
    lifetime: Lifetime,
    get: bool,
) -> Result<Reply, CommandError> {
    let end = match lifetime {
        Lifetime::Until(time) => Some((time.at(signed(slot.now))?, time)),
        Lifetime::Keep | Lifetime::Forever => None,
    };
    let old = if get { Some(Reply::bulk_or_nil(slot.string(pager)?)) } else { None };
    if only_if.is_some_and(|wanted| slot.value.is_some() != (wanted == Presence::Present)) {
        return Ok(old.unwrap_or(Reply::Nil));
    }
    let expires = if lifetime == Lifetime::Keep { slot.expires() } else { None };
    slot.replace(Some(Value { expires, ..Value::string(value.clone()) }));
    if let Some((end, asked)) = end {
        slot.expire_at(end, asked);
    }
    Ok(old.unwrap_or(Reply::Ok))
}

fn get_ex(
    slot: &mut Slot,
    pager: Option<&Pager<'_>>,
    lifetime: Result<Lifetime, CommandError>,
) -> Result<Reply, CommandError> {
    let Some(value) = slot.string(pager)? else { return Ok(Reply::Nil) };
    match lifetime? {
        Lifetime::Keep => {}
        Lifetime::Forever => _ = slot.persist(),
        Lifetime::Until(time) => slot.expire_at(time.at(signed(slot.now))?, time),
    }
    Ok(Reply::Bulk(value))
}

/// Writes `part` at `offset`, after zeros if the string is shorter. Replies with the new length.
fn overwrite(
    slot: &mut Slot,
    pager: Option<&Pager<'_>>,
    offset: usize,
    part: &[u8],
) -> Result<Reply, CommandError> {
    let mut draft = StringDraft::of(slot, pager)?;
    draft.write(offset, part)?;
    let reply = Reply::length(draft.len());
    slot.replace(Some(draft.finish(slot)?));
    Ok(reply)
}

/// The [`offsets`] that `GETRANGE` selects in a string of this length.
fn range(len: usize, start: i64, end: i64) -> Range<usize> {
    // Two offsets before the string would both become 0, and select the first byte although the range is empty.
    let is_reversed = start < 0 && end < 0 && start > end;
    if is_reversed { 0..0 } else { offsets(len, start, end) }
}
