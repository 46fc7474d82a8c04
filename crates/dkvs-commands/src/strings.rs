//! Commands for strings. `INCR` and its kin are [`Command::Add`](crate::Command::Add).

use bytes::{Bytes, BytesMut};
use dkvs_core::register::{VALUE_LEN_MAX, Value};
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use crate::error::{CommandError, ParseError, TimedCommand};
use crate::expiry::{Lifetime, Time, Unit};
use crate::float;
use crate::reply::{Class, Reply};
use crate::slot::{Slot, signed};
use crate::words::{is, number};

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
                Self::SetRange(number(offset)?.try_into().map_err(|_| ParseError::Offset)?, part.clone())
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

    pub(crate) fn run(&self, slot: &mut Slot) -> Result<Reply, CommandError> {
        match self {
            Self::Get => Ok(Reply::bulk_or_nil(slot.string()?)),
            Self::Set { value, only_if, lifetime, get } => set(slot, value, *only_if, *lifetime, *get),
            Self::SetNx(value) => {
                let reply = set(slot, value, Some(Presence::Absent), Lifetime::Forever, false)?;
                Ok(Reply::Integer((reply == Reply::Ok).into()))
            }
            Self::GetDel => {
                let reply = Reply::bulk_or_nil(slot.string()?);
                slot.replace(None);
                Ok(reply)
            }
            Self::GetEx(lifetime) => get_ex(slot, *lifetime),
            Self::Append(tail) => overwrite(slot, slot.string()?.map_or(0, Bytes::len), tail),
            Self::SetRange(offset, part) if !part.is_empty() => {
                overwrite(slot, usize::try_from(*offset).unwrap_or(usize::MAX), part)
            }
            Self::Len | Self::SetRange(..) => Ok(Reply::length(slot.string()?.map_or(0, Bytes::len))),
            Self::GetRange(start, end) => {
                Ok(Reply::Bulk(slot.string()?.map(|value| range(value, *start, *end)).unwrap_or_default()))
            }
            Self::AddFloat(by) => {
                let sum = Bytes::from(float::add(slot.string()?.map_or(b"0", |text| text), by)?);
                slot.rewrite(sum.clone());
                Ok(Reply::Bulk(sum))
            }
            Self::DelIfEq(expected) => {
                let is_equal = slot.string()? == Some(expected);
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

    /// `None` if no option speaks of the expiry.
    fn lifetime(&self, command: TimedCommand) -> Result<Option<Lifetime>, CommandError> {
        let time = self.time.map(|(unit, time)| Time::positive(unit, time, command)).transpose()?;
        Ok(time.map(Lifetime::Until).or(self.lifetime))
    }
}

fn set(
    slot: &mut Slot,
    value: &Bytes,
    only_if: Option<Presence>,
    lifetime: Lifetime,
    get: bool,
) -> Result<Reply, CommandError> {
    let end = match lifetime {
        Lifetime::Until(time) => Some(time.at(signed(slot.now))?),
        Lifetime::Keep | Lifetime::Forever => None,
    };
    let old = if get { Some(Reply::bulk_or_nil(slot.string()?)) } else { None };
    if only_if.is_some_and(|wanted| slot.value.is_some() != (wanted == Presence::Present)) {
        return Ok(old.unwrap_or(Reply::Nil));
    }
    let expires = if lifetime == Lifetime::Keep { slot.expires() } else { None };
    slot.replace(Some(Value { expires, ..Value::string(value.clone()) }));
    if let Some(end) = end {
        slot.expire_at(end);
    }
    Ok(old.unwrap_or(Reply::Ok))
}

fn get_ex(slot: &mut Slot, lifetime: Result<Lifetime, CommandError>) -> Result<Reply, CommandError> {
    let Some(value) = slot.string()?.cloned() else { return Ok(Reply::Nil) };
    match lifetime? {
        Lifetime::Keep => {}
        Lifetime::Forever => _ = slot.persist(),
        Lifetime::Until(time) => slot.expire_at(time.at(signed(slot.now))?),
    }
    Ok(Reply::Bulk(value))
}

/// Writes `part` at `offset`, after zeros if the string is shorter. Replies with the new length.
fn overwrite(slot: &mut Slot, offset: usize, part: &[u8]) -> Result<Reply, CommandError> {
    let old_len = slot.string()?.map_or(0, Bytes::len);
    let end =
        offset.checked_add(part.len()).filter(|end| *end <= VALUE_LEN_MAX).ok_or(CommandError::TooLong)?;
    let old = slot.value.as_mut().map(|value| std::mem::take(&mut value.bytes)).unwrap_or_default();
    // The commands of a transaction edit their copy in place.
    let mut new = old.try_into_mut().unwrap_or_else(|shared| {
        let mut copy = BytesMut::with_capacity(old_len.max(end));
        copy.extend_from_slice(&shared);
        copy
    });
    new.resize(old_len.max(end), 0);
    new[offset..end].copy_from_slice(part);
    let reply = Reply::length(new.len());
    slot.rewrite(new.into());
    Ok(reply)
}

/// The bytes from `start` to `end`, inclusive. Negative offsets count from the end.
fn range(value: &Bytes, start: i64, end: i64) -> Bytes {
    let len = i64::try_from(value.len()).unwrap_or(i64::MAX);
    let index = |index: i64| if index < 0 { index.saturating_add(len).max(0) } else { index };
    let is_reversed = start < 0 && end < 0 && start > end;
    let from = index(start);
    let to = index(end).min(len - 1);
    match (usize::try_from(from), usize::try_from(to)) {
        (Ok(from), Ok(to)) if from <= to && !is_reversed => {
            let part = value.slice(from..=to);
            // A slice keeps the whole value in memory, so a small part is copied.
            if part.len() < value.len() / 2 { Bytes::copy_from_slice(&part) } else { part }
        }
        _ => Bytes::new(),
    }
}
