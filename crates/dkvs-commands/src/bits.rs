//! Commands that set, count and find the bits of a string. Bit 0 is the highest of the first byte.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bitfields::{Access, Accesses};
use crate::error::{CommandError, ParseError};
use crate::hyperloglog::{HyperLogLog, Raise};
use crate::items::Item;
use crate::reply::{Class, Reply};
use crate::slot::Slot;
use crate::stored_string::StoredString;
use crate::tree::Pager;
use crate::words::{is, number, offsets};
use crate::work::WorkBudget;

/// A Redis command for the bits of a string.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BitCommand(Operation);

/// A parsed bit command. An invalid span is kept as an error until the command runs, because Redis reports it only if
/// the key has a string.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Operation {
    /// `GETBIT` and `SETBIT`.
    One(Access),
    Fields(Accesses),
    Count(Result<Span, CommandError>),
    Find(bool, Result<Span, CommandError>),
    /// `PFADD` or `PFMERGE`, which raise cells of a HyperLogLog.
    Raise(Box<Raise>),
}

/// The first and last byte or bit. Negative offsets count from the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Span {
    first: i64,
    last: Option<i64>,
    is_in_bits: bool,
}

impl BitCommand {
    /// The command that merges a HyperLogLog into the key's. It replies `OK`.
    #[must_use]
    pub fn merge(union: &HyperLogLog) -> Self {
        Self(Operation::Raise(Box::new(Raise::of_union(union))))
    }

    /// Whether it changes a HyperLogLog.
    #[must_use]
    pub fn is_for_hyperloglog(&self) -> bool {
        matches!(self.0, Operation::Raise(_))
    }

    pub(crate) fn parse(name: &str, arguments: &[Bytes]) -> Result<Self, ParseError> {
        Ok(Self(match (name, arguments) {
            ("getbit", [offset]) => Operation::One(Access::of_bit(offset, None)?),
            ("setbit", [offset, bit]) => Operation::One(Access::of_bit(offset, Some(bit))?),
            ("bitfield" | "bitfield_ro", _) => {
                Operation::Fields(Accesses::parse(arguments, name == "bitfield")?)
            }
            ("pfadd", _) => Operation::Raise(Box::new(Raise::of_elements(arguments))),
            ("bitcount", _) => Operation::Count(Span::of_count(arguments)),
            ("bitpos", [bit, span @ ..]) => match number(bit)? {
                bit @ (0 | 1) => Operation::Find(bit == 1, Span::of_search(span)),
                _ => return Err(ParseError::Other("The bit argument must be 1 or 0.")),
            },
            ("getbit" | "setbit" | "bitpos", _) => return Err(ParseError::arity(name)),
            _ => return Err(ParseError::Unknown),
        }))
    }

    pub(crate) fn class(&self) -> Class {
        match &self.0 {
            Operation::One(access) => Access::class(&[*access]),
            Operation::Fields(accesses) => Access::class(&accesses.0),
            Operation::Count(_) | Operation::Find(..) => Class::Read,
            Operation::Raise(_) => Class::Short,
        }
    }

    pub(crate) fn carried_len(&self) -> usize {
        match &self.0 {
            Operation::Fields(accesses) => size_of_val(&accesses.0[..]),
            Operation::Raise(raise) => raise.carried_len(),
            Operation::One(_) | Operation::Count(_) | Operation::Find(..) => 0,
        }
    }

    pub(crate) fn run(&self, slot: &mut Slot, pager: Option<&Pager<'_>>) -> Result<Reply, CommandError> {
        let budget = WorkBudget(pager);
        budget.spend_bytes(self.carried_len())?;
        match (&self.0, StoredString::of(slot.value.as_ref(), pager)?) {
            (Operation::One(access), _) => {
                Ok(Access::run_all(&[*access], slot, pager)?[0].map_or(Reply::Nil, Reply::Integer))
            }
            (Operation::Fields(accesses), _) => {
                let results = Access::run_all(&accesses.0, slot, pager)?;
                Reply::array(results.into_iter().map(|result| result.map_or(Item::Nil, Item::Integer)))
            }
            (Operation::Raise(raise), _) => raise.run(slot, pager),
            (Operation::Count(_), None) => Ok(Reply::Integer(0)),
            (Operation::Find(bit, _), None) => Ok(Reply::Integer(-i64::from(*bit))),
            (Operation::Count(span), Some(string)) => {
                let mut count = 0;
                pass_masked(&string, (*span)?.bits(string.len()), true, budget, |_, byte| {
                    count += i64::from(byte.count_ones());
                    true
                })?;
                Ok(Reply::Integer(count))
            }
            (Operation::Find(bit, span), Some(string)) => find(&string, *bit, (*span)?, budget),
        }
    }
}

impl Span {
    fn of_count(words: &[Bytes]) -> Result<Self, CommandError> {
        match words {
            [] => Ok(Self::default()),
            [first, last, unit @ ..] if unit.len() <= 1 => match (number(first)?, number(last)?) {
                // This range is empty. It needs a case of its own, because two offsets that lie before the string would
                // both become 0, and select the first byte.
                (first @ ..0, last) if first > last => {
                    Ok(Self { first: 1, last: Some(0), is_in_bits: false })
                }
                (first, last) => Ok(Self { first, last: Some(last), is_in_bits: is_in_bits(unit.first())? }),
            },
            _ => Err(CommandError::Syntax),
        }
    }

    fn of_search(words: &[Bytes]) -> Result<Self, CommandError> {
        if words.len() > 3 {
            return Err(CommandError::Syntax);
        }
        let offset = |index| words.get(index).map(|word: &Bytes| number(word)).transpose();
        Ok(Self { first: offset(0)?.unwrap_or(0), is_in_bits: is_in_bits(words.get(2))?, last: offset(1)? })
    }

    fn bits(self, string_len: usize) -> Range<usize> {
        let unit = if self.is_in_bits { 1 } else { 8 };
        let units = offsets(string_len * 8 / unit, self.first, self.last.unwrap_or(-1));
        units.start * unit..units.end * unit
    }
}

fn is_in_bits(unit: Option<&Bytes>) -> Result<bool, CommandError> {
    match unit {
        None => Ok(false),
        Some(unit) if is(unit, "BYTE") => Ok(false),
        Some(unit) if is(unit, "BIT") => Ok(true),
        Some(_) => Err(CommandError::Syntax),
    }
}

/// `BITPOS`. If the span has no end, the string is treated as followed by zeros.
fn find(
    string: &StoredString<'_>,
    bit: bool,
    span: Span,
    budget: WorkBudget<'_>,
) -> Result<Reply, CommandError> {
    let bits = span.bits(string.len());
    let mut found = None;
    pass_masked(string, bits.clone(), bit, budget, |first, byte| {
        if byte != 0 {
            found = Some(first + byte.leading_zeros() as usize);
        }
        byte == 0
    })?;
    Ok(match found {
        Some(offset) => Reply::length(offset),
        None if !bit && span.last.is_none() && !bits.is_empty() => Reply::length(bits.end),
        None => Reply::Integer(-1),
    })
}

/// Calls `visit` for each byte with the offset of its first bit, and a mask of its bits that lie in `bits` and equal
/// `bit`. Stops when `visit` returns `false`.
fn pass_masked(
    string: &StoredString<'_>,
    bits: Range<usize>,
    bit: bool,
    budget: WorkBudget<'_>,
    mut visit: impl FnMut(usize, u8) -> bool,
) -> Result<(), CommandError> {
    budget.spend_bytes(bits.len() / 8)?;
    string.pass(bits.start / 8..bits.end.div_ceil(8), |start, part| {
        part.iter().zip(start..).all(|(&byte, offset)| {
            let first = offset * 8;
            let byte = if bit { byte } else { !byte };
            let mask = (u8::MAX >> bits.start.saturating_sub(first))
                & (u8::MAX << (first + 8).saturating_sub(bits.end));
            visit(first, byte & mask)
        })
    })
}
