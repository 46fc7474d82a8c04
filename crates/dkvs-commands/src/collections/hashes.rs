//! Commands for hashes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::edit::{TableEdit, one};
use super::flat::Element;
use super::plain::last_of_each_name;
use super::random::Sample;
use super::scan::Scan;
use super::shown::Shown;
use crate::error::{CommandError, ParseError};
use crate::float;
use crate::items::{Item, Items, Word};
use crate::reply::{Class, Reply, Shape};
use crate::words::{integer, number};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HashCommand {
    Get(Word),
    GetMany(Items),
    Exists(Word),
    ValueLen(Word),
    Len,
    All,
    Fields,
    Values,
    Random(Sample),
    Scan(Scan),
    /// `HSET`, or `HMSET`, which replies `OK`. Fields and values alternate.
    Set {
        pairs: Items,
        replies_ok: bool,
    },
    SetNx(Word, Word),
    Delete(Items),
    Add(Word, i64),
    AddFloat(Word, Word),
}

impl HashCommand {
    pub(super) fn parse(name: &str, arguments: &[Bytes]) -> Result<Self, ParseError> {
        Ok(match (name, arguments) {
            ("hget", [field]) => Self::Get(field.into()),
            ("hmget", [_, ..]) => Self::GetMany(Items::of_words(arguments)?),
            ("hexists", [field]) => Self::Exists(field.into()),
            ("hstrlen", [field]) => Self::ValueLen(field.into()),
            ("hlen", []) => Self::Len,
            ("hgetall", []) => Self::All,
            ("hkeys", []) => Self::Fields,
            ("hvals", []) => Self::Values,
            ("hrandfield", _) => Self::Random(Sample::parse(arguments, Some("WITHVALUES"))?),
            ("hscan", [cursor, options @ ..]) => Self::Scan(Scan::parse(cursor, options, true)?),
            ("hset" | "hmset", [_, ..]) if arguments.len().is_multiple_of(2) => {
                Self::Set { pairs: Items::of_words(arguments)?, replies_ok: name == "hmset" }
            }
            ("hsetnx", [field, value]) => Self::SetNx(field.into(), value.into()),
            ("hdel", [_, ..]) => Self::Delete(Items::of_words(arguments)?),
            ("hincrby", [field, by]) => Self::Add(field.into(), number(by)?),
            ("hincrbyfloat", [field, by]) => match float::is_finite(by).ok_or(CommandError::NotFloat)? {
                true => Self::AddFloat(field.into(), by.into()),
                false => return Err(ParseError::Other("value is NaN or Infinity")),
            },
            (
                "hget" | "hmget" | "hexists" | "hstrlen" | "hlen" | "hgetall" | "hkeys" | "hvals" | "hscan"
                | "hset" | "hmset" | "hsetnx" | "hdel" | "hincrby" | "hincrbyfloat",
                _,
            ) => return Err(ParseError::arity(name)),
            _ => return Err(ParseError::Unknown),
        })
    }

    pub(super) fn class(&self) -> Class {
        match self {
            Self::Get(_) | Self::GetMany(_) | Self::Exists(_) | Self::ValueLen(_) | Self::Len => Class::Read,
            Self::All | Self::Fields | Self::Values | Self::Random(_) | Self::Scan(_) => Class::Read,
            Self::Set { .. } | Self::SetNx(..) | Self::Delete(_) | Self::Add(..) => Class::Short,
            Self::AddFloat(..) => Class::Long,
        }
    }

    pub(super) fn reads_many(&self) -> bool {
        matches!(self, Self::All | Self::Fields | Self::Values | Self::Scan(_))
            || matches!(self, Self::Random(sample) if sample.is_large())
    }

    pub(super) fn carried_len(&self) -> usize {
        match self {
            Self::Get(field) | Self::Exists(field) | Self::ValueLen(field) | Self::Add(field, _) => {
                field.len()
            }
            Self::GetMany(items) | Self::Set { pairs: items, .. } | Self::Delete(items) => {
                items.bytes().len()
            }
            Self::SetNx(field, value) | Self::AddFloat(field, value) => field.len() + value.len(),
            Self::Scan(scan) => scan.carried_len(),
            Self::Len | Self::All | Self::Fields | Self::Values | Self::Random(_) => 0,
        }
    }

    pub(super) fn run(&self, draft: &mut Draft<'_>, seed: u64) -> Result<Reply, CommandError> {
        let hash = draft.table;
        let len_max = hash.reply_len_max();
        let value = |field| hash.find(field).map(|entry| entry.value);
        match self {
            Self::Get(field) => Ok(Reply::copy_or_nil(value(field))),
            Self::GetMany(fields) => {
                draft.spend_on(fields)?;
                // A field may be named many times, so its copies are charged to the work budget here. Counting pages
                // would miss them.
                let is_paid =
                    |value: &Option<&[u8]>| draft.budget.spend_copy(value.map_or(0, <[u8]>::len)).is_ok();
                let values = fields
                    .words()
                    .map(value)
                    .take_while(is_paid)
                    .map(|value| value.map_or(Item::Nil, Item::Bulk));
                Ok(Reply::Items(Shape::Array, Items::pack_within(values, len_max)?))
            }
            Self::Exists(field) => Ok(Reply::Integer(value(field).is_some().into())),
            Self::ValueLen(field) => Ok(Reply::length(value(field).map_or(0, <[u8]>::len))),
            Self::Len => Ok(Reply::length(hash.len())),
            Self::All => Shown::WithValues.shaped(Shape::Map, hash.all()?, len_max),
            Self::Fields => hash.column(|field| field.name),
            Self::Values => hash.column(|field| field.value),
            Self::Random(sample) => sample.run(draft, Shown::WithValues, seed),
            Self::Scan(scan) => scan.run(draft, Shown::WithValues, seed),
            Self::Set { pairs, replies_ok } => {
                set(draft, pairs).map(|added| if *replies_ok { Reply::Ok } else { Reply::length(added) })
            }
            Self::SetNx(field, _) if value(field).is_some() => Ok(Reply::Integer(0)),
            Self::SetNx(field, value) => {
                draft.put(None, Element::field(field, value)).map(|()| Reply::Integer(1))
            }
            Self::Delete(fields) => draft.remove_named(fields),
            Self::Add(field, by) => {
                let before = value(field).map_or(Some(0), integer).ok_or(CommandError::FieldNotInteger)?;
                let sum = before.checked_add(*by).ok_or(CommandError::Overflow)?;
                draft.put(hash.position(field), Element::field(field, sum.to_string().as_bytes()))?;
                Ok(Reply::Integer(sum))
            }
            Self::AddFloat(field, by) => {
                // Parsing has checked the argument.
                let sum = float::add(value(field).unwrap_or(b"0"), by).map_err(|error| {
                    if error == CommandError::NotFloat { CommandError::FieldNotFloat } else { error }
                })?;
                draft.put(hash.position(field), Element::field(field, sum.as_bytes()))?;
                Ok(Reply::Bulk(sum.into()))
            }
        }
    }
}

/// `HSET`, on a flat or a paged hash. Returns the number of new fields.
fn set(draft: &mut Draft<'_>, pairs: &Items) -> Result<usize, CommandError> {
    draft.spend_on(pairs)?;
    let hash = draft.table;
    let mut words = pairs.words();
    let fields = std::iter::from_fn(|| Some(Element::field(words.next()?, words.next()?)));
    let mut edit = TableEdit::default();
    for field in last_of_each_name(fields) {
        // A hash lists its fields in the order of their insertion, so one that exists keeps its place.
        if let Some(position) = hash.position(field.name) {
            edit.removed.push(one(position));
            edit.added.push((position, field));
        } else {
            edit.added.push((hash.len(), field));
        }
    }
    let new_fields = edit.added.len() - edit.removed.len();
    draft.apply(edit)?;
    Ok(new_fields)
}
