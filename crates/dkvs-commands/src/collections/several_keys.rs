//! Commands on collections that name several keys.
//!
//! A change is one step on one register. So all its keys must be the same, unless they are in a bundle. A read may
//! fetch its keys one by one.

use bytes::Bytes;

use super::combine::Combination;
use super::command::Operation;
use super::lists::{End, ListCommand};
use super::ranges::Selection;
use super::sets::SetCommand;
use super::sorted_sets::SortedSetCommand;
use crate::command::Command;
use crate::error::ParseError;
use crate::words::{at_least, is, number};

pub(super) const SIDES: [&str; 2] = ["LEFT", "RIGHT"];
const NO_KEYS: &str = "numkeys should be greater than 0";

/// How a command with several keys runs outside a bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeveralKeys<'a> {
    /// All keys are this one.
    Same(&'a Bytes, Command),
    /// The reply is a combination of the values of these keys.
    Combined(&'a [Bytes], Combination),
}

/// A parsed command with several keys, which may or may not be the same.
pub(crate) enum KeysCommand<'a> {
    Read(&'a [Bytes], Combination),
    /// `operation` is what it does if all keys are the same.
    Change {
        key: &'a Bytes,
        others: &'a [Bytes],
        operation: Operation,
    },
}

impl<'a> SeveralKeys<'a> {
    /// Reads a Redis command from its name, in any case, and all its arguments.
    ///
    /// `LMPOP` and `ZMPOP` become pops with a count, whose replies lack the key.
    ///
    /// # Errors
    /// The errors that Redis reports before it looks at the keys, and [`ParseError::SeveralKeys`].
    pub fn parse(name: &[u8], arguments: &'a [Bytes]) -> Result<Self, ParseError> {
        match KeysCommand::parse(name, arguments)? {
            KeysCommand::Read(keys, combination) => Ok(Self::Combined(keys, combination)),
            KeysCommand::Change { key, others, operation } if others.iter().all(|other| other == key) => {
                Ok(Self::Same(key, operation.into_command()?))
            }
            KeysCommand::Change { .. } => {
                Err(ParseError::SeveralKeys(String::from_utf8_lossy(name).to_ascii_uppercase()))
            }
        }
    }
}

impl<'a> KeysCommand<'a> {
    pub(crate) fn parse(name: &[u8], arguments: &'a [Bytes]) -> Result<Self, ParseError> {
        let name = &String::from_utf8_lossy(name).to_ascii_lowercase()[..];
        let list_move = |from, to| Operation::List(ListCommand::Move { from, to });
        let store = |sources: &[Bytes], options| {
            Operation::Store(Combination::parse(name, sources.len(), options), sources.len())
        };
        let (key, others, operation) = match (name, arguments) {
            ("sunion" | "sinter" | "sdiff", [_, ..]) => return Ok(Self::combined(name, arguments, &[])),
            ("zunion" | "zinter" | "zdiff" | "zintercard", [count, rest @ ..]) if !rest.is_empty() => {
                let (keys, options) = sources(name, count, rest)?;
                return Ok(Self::combined(name, keys, options));
            }
            ("sintercard", [count, rest @ ..]) if !rest.is_empty() => return Self::sintercard(count, rest),

            ("sunionstore" | "sinterstore" | "sdiffstore", [key, sources @ ..]) if !sources.is_empty() => {
                (key, sources, store(sources, &[]))
            }
            ("zunionstore" | "zinterstore" | "zdiffstore", [key, count, rest @ ..]) if !rest.is_empty() => {
                let (sources, options) = sources(name, count, rest)?;
                (key, sources, store(sources, options))
            }
            ("zrangestore", [key, _, from, to, options @ ..]) => {
                let selection = Selection::parse([from, to], options, None, false)?;
                (key, &arguments[1..2], Operation::SortedSet(SortedSetCommand::KeepRange(selection)))
            }
            ("rpoplpush", [key, _]) => (key, &arguments[1..], list_move(End::Last, End::First)),
            ("lmove", [key, _, from, to]) => {
                (key, &arguments[1..2], list_move(End::parse(from, SIDES)?, End::parse(to, SIDES)?))
            }
            ("smove", [key, _, member]) => {
                // A move within one set changes nothing, and only replies whether the set has the member.
                (key, &arguments[1..2], Operation::Set(SetCommand::Has(member.into())))
            }
            ("lmpop", [count, key, _, ..]) => {
                let (keys, end, count) = pop(count, &arguments[1..], SIDES)?;
                (key, keys, Operation::List(ListCommand::Pop(end, Some(count))))
            }
            ("zmpop", [count, key, _, ..]) => {
                let (keys, end, count) = pop(count, &arguments[1..], ["MIN", "MAX"])?;
                (key, keys, Operation::SortedSet(SortedSetCommand::Pop(end, Some(count))))
            }
            (
                "sunion" | "sinter" | "sdiff" | "zunion" | "zinter" | "zdiff" | "zintercard" | "sintercard"
                | "sunionstore" | "sinterstore" | "sdiffstore" | "zunionstore" | "zinterstore" | "zdiffstore"
                | "zrangestore" | "rpoplpush" | "lmove" | "smove" | "lmpop" | "zmpop",
                _,
            ) => return Err(ParseError::arity(name)),
            _ => return Err(ParseError::Unknown),
        };
        Ok(Self::Change { key, others, operation })
    }

    fn combined(name: &str, keys: &'a [Bytes], options: &[Bytes]) -> Self {
        Self::Read(keys, Combination::parse(name, keys.len(), options))
    }

    /// Parses `SINTERCARD`, which unlike `ZINTERCARD` checks its options before the keys.
    fn sintercard(count: &[u8], rest: &'a [Bytes]) -> Result<Self, ParseError> {
        let too_many = ParseError::Other("Number of keys can't be greater than number of args");
        let (keys, options) = rest.split_at_checked(at_least(1, count, NO_KEYS)?).ok_or(too_many)?;
        let combination = Combination::parse("sintercard", keys.len(), options);
        combination.error().map_or(Ok(Self::Read(keys, combination)), |error| Err(error.into()))
    }
}

/// Splits the words after `numkeys` into keys and options, for `ZUNION` and similar commands.
fn sources<'a>(
    name: &str,
    count: &[u8],
    rest: &'a [Bytes],
) -> Result<(&'a [Bytes], &'a [Bytes]), ParseError> {
    let count = usize::try_from(number(count)?).ok().filter(|count| *count > 0);
    rest.split_at_checked(count.ok_or_else(|| ParseError::NoSource(name.to_owned()))?)
        .ok_or(ParseError::Syntax)
}

/// The keys, the end and the count of `LMPOP` or `ZMPOP`.
pub(super) fn pop<'a>(
    count: &[u8],
    rest: &'a [Bytes],
    ends: [&str; 2],
) -> Result<(&'a [Bytes], End, usize), ParseError> {
    let Some((keys, [end, options @ ..])) = rest.split_at_checked(at_least(1, count, NO_KEYS)?) else {
        return Err(ParseError::Syntax);
    };
    let end = End::parse(end, ends)?;
    let (count, rest) = match options {
        [name, count, rest @ ..] if is(name, "COUNT") => {
            (at_least(1, count, "count should be greater than 0")?, rest)
        }
        rest => (1, rest),
    };
    if rest.is_empty() { Ok((keys, end, count)) } else { Err(ParseError::Syntax) }
}
