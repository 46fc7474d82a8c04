//! Commands for sets.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::edit::{TableEdit, one};
use super::flat::{Element, set_order};
use super::random::{Generator, Sample};
use super::scan::Scan;
use super::shown::Shown;
use crate::error::{CommandError, ParseError};
use crate::items::{Item, Items, Word};
use crate::reply::{Class, Reply, Shape};
use crate::words::pop_count;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SetCommand {
    Has(Word),
    HasMany(Items),
    Len,
    All,
    Random(Sample),
    Scan(Scan),
    Add(Items),
    Remove(Items),
    /// `SPOP`. With a count, it replies with a set.
    Pop(Option<usize>),
}

impl SetCommand {
    pub(super) fn parse(name: &str, arguments: &[Bytes]) -> Result<Self, ParseError> {
        Ok(match (name, arguments) {
            ("sismember", [member]) => Self::Has(member.into()),
            ("smismember", [_, ..]) => Self::HasMany(Items::of_words(arguments)?),
            ("scard", []) => Self::Len,
            ("smembers", []) => Self::All,
            ("srandmember", _) => Self::Random(Sample::parse(arguments, None)?),
            ("sscan", [cursor, options @ ..]) => Self::Scan(Scan::parse(cursor, options, false)?),
            ("sadd", [_, ..]) => Self::Add(Items::of_words(arguments)?),
            ("srem", [_, ..]) => Self::Remove(Items::of_words(arguments)?),
            ("spop", _) => Self::Pop(pop_count(arguments)?),
            ("sismember" | "smismember" | "scard" | "smembers" | "sscan" | "sadd" | "srem", _) => {
                return Err(ParseError::arity(name));
            }
            _ => return Err(ParseError::Unknown),
        })
    }

    pub(super) fn class(&self) -> Class {
        match self {
            Self::Has(_) | Self::HasMany(_) | Self::Len | Self::All | Self::Random(_) | Self::Scan(_) => {
                Class::Read
            }
            Self::Add(_) | Self::Remove(_) => Class::Short,
            Self::Pop(_) => Class::Long,
        }
    }

    pub(super) fn reads_many(&self) -> bool {
        matches!(self, Self::All | Self::Scan(_)) || matches!(self, Self::Random(sample) if sample.is_large())
    }

    pub(super) fn carried_len(&self) -> usize {
        match self {
            Self::Has(member) => member.len(),
            Self::HasMany(members) | Self::Add(members) | Self::Remove(members) => members.bytes().len(),
            Self::Scan(scan) => scan.carried_len(),
            Self::Len | Self::All | Self::Random(_) | Self::Pop(_) => 0,
        }
    }

    pub(super) fn run(&self, draft: &mut Draft<'_>, seed: u64) -> Result<Reply, CommandError> {
        let set = draft.table;
        let has = |member| i64::from(set.position(member).is_some());
        match self {
            Self::Has(member) => Ok(Reply::Integer(has(member))),
            Self::HasMany(members) => {
                draft.spend_on(members)?;
                Reply::array(members.words().map(has).map(Item::Integer))
            }
            Self::Len => Ok(Reply::length(set.len())),
            Self::All => Shown::Names.shaped(Shape::Set, set.all()?, set.reply_len_max()),
            Self::Random(sample) => sample.run(draft, Shown::Names, seed),
            Self::Scan(scan) => scan.run(draft, Shown::Names, seed),
            Self::Add(members) => add(draft, members),
            Self::Remove(members) => draft.remove_named(members),
            Self::Pop(Some(count)) if *count >= set.len() => {
                draft.keep(0..0)?;
                Shown::Names.shaped(Shape::Set, set.all()?, set.reply_len_max())
            }
            Self::Pop(count) => {
                let positions = Generator(seed).distinct(count.unwrap_or(1), draft)?;
                draft.remove(positions.iter().copied().map(one))?;
                let mut popped = positions.into_iter().map(|position| set.entry(position));
                match count {
                    Some(_) => Shown::Names.shaped(Shape::Set, popped, set.reply_len_max()),
                    None => Ok(Reply::copy_or_nil(popped.next().map(|entry| entry.name))),
                }
            }
        }
    }
}

fn add(draft: &mut Draft<'_>, members: &Items) -> Result<Reply, CommandError> {
    draft.spend_on(members)?;
    let set = draft.table;
    let mut new: Vec<_> = members.words().filter(|member| set.position(member).is_none()).collect();
    new.sort_by_cached_key(|member| set_order(member));
    new.dedup();
    let added =
        new.iter().map(|member| Element::named(member)).map(|member| (set.rank(member), member)).collect();
    draft.apply(TableEdit { removed: Vec::new(), added }).map(|()| Reply::length(new.len()))
}
