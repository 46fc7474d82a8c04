//! Integers of any width within a string: `BITFIELD`, and single bits.

use std::ops::Range;

use bytes::Bytes;
use dkvs_core::register::VALUE_LEN_MAX;
use dkvs_proto::limits::LIST_LEN_MAX;
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use crate::error::{CommandError, ParseError};
use crate::reply::Class;
use crate::slot::Slot;
use crate::stored_string::StringDraft;
use crate::tree::Pager;
use crate::words::{integer, is, number};

/// The most accesses whose results fit a short reply.
const SHORT_MAX: usize = 3;

/// The subcommands of a `BITFIELD`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Accesses(#[serde(with = "wire::list")] pub(crate) Vec<Access>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Access {
    /// The offset in bits. The width is in bits too.
    offset: u32,
    width: u8,
    is_signed: bool,
    action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Action {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl Accesses {
    pub(crate) fn parse(mut words: &[Bytes], may_write: bool) -> Result<Self, ParseError> {
        let mut accesses = Vec::new();
        let mut overflow = Overflow::Wrap;
        while let [word, rest @ ..] = words {
            words = match rest {
                [how, rest @ ..] if is(word, "OVERFLOW") => {
                    let known =
                        [("WRAP", Overflow::Wrap), ("SAT", Overflow::Saturate), ("FAIL", Overflow::Fail)];
                    let found = known.into_iter().find(|(name, _)| is(how, name));
                    overflow = found.ok_or(ParseError::Other("Invalid OVERFLOW type specified"))?.1;
                    rest
                }
                [kind, offset, rest @ ..] if is(word, "GET") => {
                    accesses.push(Access::get(kind, offset)?);
                    rest
                }
                [kind, offset, value, rest @ ..] if is(word, "SET") || is(word, "INCRBY") => {
                    let field = Access::get(kind, offset)?;
                    let action = if is(word, "SET") { Action::Set } else { Action::Add };
                    accesses.push(Access { action: action(number(value)?, overflow), ..field });
                    rest
                }
                _ => return Err(ParseError::Syntax),
            };
        }
        if !may_write && Access::class(&accesses) != Class::Read {
            return Err(ParseError::Other("BITFIELD_RO only supports the GET subcommand"));
        } else if accesses.len() > LIST_LEN_MAX || size_of_val(&accesses[..]) > VALUE_LEN_MAX {
            return Err(CommandError::TooMuchWork.into());
        }
        Ok(Self(accesses))
    }
}

impl Access {
    /// `GETBIT`, or `SETBIT` with its new bit.
    pub(crate) fn of_bit(offset: &[u8], bit: Option<&Bytes>) -> Result<Self, ParseError> {
        let offset = bit_offset(offset, 1)?;
        let action = match bit.map(|bit| integer(bit)) {
            None => Action::Get,
            Some(Some(bit @ (0 | 1))) => Action::Set(bit, Overflow::Wrap),
            Some(_) => return Err(ParseError::Other("bit is not an integer or out of range")),
        };
        Ok(Self { offset, width: 1, is_signed: false, action })
    }

    pub(crate) fn class(accesses: &[Self]) -> Class {
        match accesses.len() {
            _ if accesses.iter().all(|access| access.action == Action::Get) => Class::Read,
            ..=SHORT_MAX => Class::Short,
            _ => Class::Long,
        }
    }

    /// Runs the accesses, and returns a result for each. `None` means an overflow with `OVERFLOW FAIL`.
    pub(crate) fn run_all(
        accesses: &[Self],
        slot: &mut Slot,
        pager: Option<&Pager<'_>>,
    ) -> Result<Vec<Option<i64>>, CommandError> {
        let mut string = StringDraft::of(slot, pager)?;
        let writes = accesses.iter().filter(|access| access.action != Action::Get);
        let written_end = writes.map(|access| access.bytes().end).max();
        // As in Redis, even a write that fails makes the string long enough.
        string.grow(written_end.unwrap_or(0))?;
        let mut results = Vec::with_capacity(accesses.len());
        for access in accesses {
            results.push(access.run(&mut string)?.and_then(|result| result.try_into().ok()));
        }
        if written_end.is_some() {
            slot.replace_if_different(Some(string.finish(slot)?));
        }
        Ok(results)
    }

    fn get(kind: &[u8], offset: &[u8]) -> Result<Self, ParseError> {
        let width = kind.get(1..).and_then(integer).and_then(|width| u8::try_from(width).ok());
        let ((Some(sign @ b'i'), Some(width @ 1..=64)) | (Some(sign @ b'u'), Some(width @ 1..=63))) =
            (kind.first(), width)
        else {
            return Err(ParseError::Other(
                "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            ));
        };
        let offset =
            offset.strip_prefix(b"#").map_or_else(|| bit_offset(offset, 1), |at| bit_offset(at, width))?;
        Ok(Self { offset, width, is_signed: *sign == b'i', action: Action::Get })
    }

    fn run(self, string: &mut StringDraft<'_>) -> Result<Option<i128>, CommandError> {
        // The field spans at most nine bytes, which are read as one number.
        let bytes = self.bytes();
        let around = bytes.clone().fold(0, |around, offset| around << 8 | i128::from(string.byte(offset)));
        let shift = 8 * bytes.end - self.bits().end;
        let old = self.wrapped(around >> shift);
        let (wanted, overflow) = match self.action {
            Action::Get => return Ok(Some(old)),
            Action::Set(value, overflow) if !self.is_signed => (value.cast_unsigned().into(), overflow),
            Action::Set(value, overflow) => (value.into(), overflow),
            Action::Add(by, overflow) => (old + i128::from(by), overflow),
        };
        let Range { start, end } = self.values();
        let new = match overflow {
            Overflow::Wrap => self.wrapped(wanted),
            Overflow::Saturate => wanted.clamp(start, end - 1),
            Overflow::Fail if self.values().contains(&wanted) => wanted,
            Overflow::Fail => return Ok(None),
        };
        let mask = ((1 << self.bits().len()) - 1) << shift;
        let around = (around & !mask | new << shift & mask).to_be_bytes();
        string.write(bytes.start, &around[around.len() - bytes.len()..])?;
        Ok(Some(if matches!(self.action, Action::Set(..)) { old } else { new }))
    }

    fn bytes(self) -> Range<usize> {
        self.bits().start / 8..self.bits().end.div_ceil(8)
    }

    /// The field's range of bits. The width is clamped, because a decoded command may have any.
    fn bits(self) -> Range<usize> {
        let start = self.offset as usize;
        start..start.saturating_add(self.width.clamp(1, 64).into())
    }

    fn values(self) -> Range<i128> {
        let count = 1 << self.bits().len();
        if self.is_signed { -count / 2..count - count / 2 } else { 0..count }
    }

    fn wrapped(self, value: i128) -> i128 {
        let Range { start, end } = self.values();
        (value - start).rem_euclid(end - start) + start
    }
}

/// Parses an offset in multiples of `unit` bits. Redis allows offsets within 512 MiB.
fn bit_offset(text: &[u8], unit: u8) -> Result<u32, ParseError> {
    let offset = integer(text).and_then(|count| u32::try_from(count).ok()?.checked_mul(unit.into()));
    offset.ok_or(ParseError::Other("bit offset is not an integer or out of range"))
}
