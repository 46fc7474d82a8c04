//! Commands for lists.

use std::ops::Range;

use bytes::Bytes;
use dkvs_proto::page::ENTRY_OVERHEAD;
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::edit::{TableEdit, one};
use super::flat::Element;
use super::ranges::is_few;
use super::shown::Shown;
use super::table::{Table, size};
use crate::error::{CommandError, ParseError};
use crate::items::{ITEMS_LEN_MAX, Item, Items, Word};
use crate::reply::{Class, Reply};
use crate::tree::{CHANGE_LEN_MAX, Route};
use crate::words::{at_least, is, negatable, number, pop_count};

/// A *gap* is a range of adjacent elements that `LREM` removes. With more gaps than this, it would have to copy more
/// elements between them than a change may have.
const GAPS_MAX: usize = CHANGE_LEN_MAX / ENTRY_OVERHEAD;

/// A number of positions that is too large for a reply to `LPOS`.
const POSITIONS_TOO_MANY: usize = ITEMS_LEN_MAX / size_of::<i64>();

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ListCommand {
    Len,
    /// Redis reports an index that is no integer only if there is a list.
    Get(Option<i64>),
    Range(i64, i64),
    Find(Word, Search),
    Push {
        end: End,
        elements: Items,
        needs_list: bool,
    },
    Insert {
        pivot: Word,
        element: Word,
        is_after: bool,
    },
    /// `LSET`. As in `Get`, the index is `None` if it is no integer.
    Set(Option<i64>, Word),
    Remove(i64, Word),
    Trim(i64, i64),
    /// A pop. With a count, it replies with a list.
    Pop(End, Option<usize>),
    /// `LMOVE` and `RPOPLPUSH` within one list.
    Move {
        from: End,
        to: End,
    },
}

/// The head or tail of a list, or the lowest or highest scores of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum End {
    First,
    Last,
}

/// The options of `LPOS`. A limit of 0 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Search {
    rank: i64,
    count: Option<usize>,
    compared_max: usize,
}

impl ListCommand {
    pub(super) fn parse(name: &str, arguments: &[Bytes]) -> Result<Self, ParseError> {
        let end = if name.starts_with('l') { End::First } else { End::Last };
        Ok(match (name, arguments) {
            ("llen", []) => Self::Len,
            ("lindex", [index]) => Self::Get(number(index).ok()),
            ("lrange", [first, last]) => Self::Range(number(first)?, number(last)?),
            ("lpos", [element, options @ ..]) => Self::Find(element.into(), Search::parse(options)?),
            ("lpush" | "rpush" | "lpushx" | "rpushx", [_, ..]) => {
                Self::Push { end, elements: Items::of_words(arguments)?, needs_list: name.ends_with('x') }
            }
            ("linsert", [side, pivot, element]) => {
                let is_after = End::parse(side, ["BEFORE", "AFTER"])? == End::Last;
                Self::Insert { pivot: pivot.into(), element: element.into(), is_after }
            }
            ("lset", [index, element]) => Self::Set(number(index).ok(), element.into()),
            ("lrem", [count, element]) => Self::Remove(number(count)?, element.into()),
            ("ltrim", [first, last]) => Self::Trim(number(first)?, number(last)?),
            ("lpop" | "rpop", [] | [_]) => Self::Pop(end, pop_count(arguments)?),
            (
                "llen" | "lindex" | "lrange" | "lpos" | "lpush" | "rpush" | "lpushx" | "rpushx" | "linsert"
                | "lset" | "lrem" | "ltrim" | "lpop" | "rpop",
                _,
            ) => return Err(ParseError::arity(name)),
            _ => return Err(ParseError::Unknown),
        })
    }

    pub(super) fn class(&self) -> Class {
        match self {
            Self::Len | Self::Get(_) | Self::Range(..) | Self::Find(..) => Class::Read,
            Self::Push { .. } | Self::Insert { .. } | Self::Set(..) | Self::Remove(..) | Self::Trim(..) => {
                Class::Short
            }
            Self::Pop(..) | Self::Move { .. } => Class::Long,
        }
    }

    pub(super) fn reads_many(&self) -> bool {
        matches!(self, Self::Range(first, last) if !is_few(*first, *last))
    }

    pub(super) fn carried_len(&self) -> usize {
        match self {
            Self::Find(element, _) | Self::Set(_, element) | Self::Remove(_, element) => element.len(),
            Self::Push { elements, .. } => elements.bytes().len(),
            Self::Insert { pivot, element, .. } => pivot.len() + element.len(),
            Self::Len
            | Self::Get(_)
            | Self::Range(..)
            | Self::Trim(..)
            | Self::Pop(..)
            | Self::Move { .. } => 0,
        }
    }

    pub(super) fn run(&self, draft: &mut Draft<'_>) -> Result<Reply, CommandError> {
        let list = draft.table;
        match self {
            Self::Get(_) | Self::Pop(_, None) | Self::Move { .. } if list.is_empty() => Ok(Reply::Nil),
            Self::Push { needs_list: true, .. } | Self::Insert { .. } if list.is_empty() => {
                Ok(Reply::Integer(0))
            }
            Self::Pop(..) if list.is_empty() => Ok(Reply::NilArray),
            Self::Set(..) if list.is_empty() => Err(CommandError::NoKey),

            Self::Len => Ok(Reply::length(list.len())),
            Self::Get(index) => Ok(Reply::copy_or_nil(position(list, *index)?.map(|at| list.entry(at).name))),
            Self::Range(first, last) => {
                Shown::Names.list(list.range(list.span(*first, *last), false)?, list.reply_len_max())
            }
            Self::Find(element, search) => search.run(list, element),
            Self::Push { end, elements, .. } => push(draft, *end, elements),
            Self::Insert { pivot, element, is_after } => {
                let Some(at) = Search::FIRST.positions(list, pivot)?.pop() else {
                    return Ok(Reply::Integer(-1));
                };
                let added = vec![(at + usize::from(*is_after), Element::named(element))];
                draft.apply(TableEdit { removed: Vec::new(), added }).map(|()| Reply::length(list.len() + 1))
            }
            Self::Set(index, element) => {
                let position = position(list, *index)?.ok_or(CommandError::NoIndex)?;
                draft.put(Some(position), Element::named(element)).map(|()| Reply::Ok)
            }
            Self::Remove(count, element) => remove(draft, *count, element),
            Self::Trim(first, last) => draft.keep(list.span(*first, *last)).map(|()| Reply::Ok),
            Self::Pop(end, count) => {
                let popped = list.end(count.unwrap_or(1), *end == End::Last);
                if count.is_some() {
                    list.check_reply(&popped)?;
                }
                draft.remove([popped.clone()])?;
                match count {
                    Some(_) => {
                        Shown::Names.list(list.range(popped, *end == End::Last)?, list.reply_len_max())
                    }
                    None => Ok(Reply::copy_or_nil(Some(list.entry(popped.start).name))),
                }
            }
            Self::Move { from, to } => {
                let popped = list.end(1, *from == End::Last);
                let entry = list.entry(popped.start);
                draft.apply(TableEdit { removed: vec![popped], added: vec![(to.position(list), entry)] })?;
                Ok(Reply::copy_or_nil(Some(entry.name)))
            }
        }
    }
}

impl End {
    pub(super) fn parse(word: &[u8], [first, last]: [&str; 2]) -> Result<Self, ParseError> {
        match word {
            _ if is(word, first) => Ok(Self::First),
            _ if is(word, last) => Ok(Self::Last),
            _ => Err(ParseError::Syntax),
        }
    }

    fn position(self, list: Table<'_>) -> usize {
        if self == Self::First { 0 } else { list.len() }
    }
}

impl Search {
    const FIRST: Self = Self { rank: 1, count: None, compared_max: 0 };

    fn parse(options: &[Bytes]) -> Result<Self, ParseError> {
        const RANK_ZERO: &str = "RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                                 or use negative to start from the end of the list";
        let mut search = Self::FIRST;
        for option in options.chunks(2) {
            match option {
                [name, rank] if is(name, "RANK") => match negatable(rank)? {
                    0 => return Err(ParseError::Other(RANK_ZERO)),
                    rank => search.rank = rank,
                },
                [name, count] if is(name, "COUNT") => {
                    search.count = Some(at_least(0, count, "COUNT can't be negative")?);
                }
                [name, len] if is(name, "MAXLEN") => {
                    search.compared_max = at_least(0, len, "MAXLEN can't be negative")?;
                }
                _ => return Err(ParseError::Syntax),
            }
        }
        Ok(search)
    }

    fn run(self, list: Table<'_>, element: &[u8]) -> Result<Reply, CommandError> {
        let mut found = self.positions(list, element)?.into_iter();
        match self.count {
            Some(_) => Reply::array(found.map(Item::count)),
            None => Ok(found.next().map_or(Reply::Nil, Reply::length)),
        }
    }

    fn positions(self, list: Table<'_>, element: &[u8]) -> Result<Vec<usize>, CommandError> {
        let wanted = self.count.map_or(1, limit).min(POSITIONS_TOO_MANY);
        let mut rank = 0;
        let mut found = Vec::new();
        each_match(list, element, self.rank < 0, self.compared_max, |position| {
            rank += 1;
            if rank >= size(self.rank) {
                found.push(position);
            }
            found.len() < wanted
        })?;
        Ok(found)
    }
}

/// `LREM`. Adjacent matches make one gap, so that a large list can drop whole subtrees.
fn remove(draft: &mut Draft<'_>, count: i64, element: &[u8]) -> Result<Reply, CommandError> {
    let mut gaps: Vec<Range<usize>> = Vec::new();
    let mut removed = 0;
    each_match(draft.table, element, count < 0, 0, |position| {
        match gaps.last_mut() {
            Some(gap) if gap.end == position => gap.end += 1,
            Some(gap) if gap.start == position + 1 => gap.start -= 1,
            Some(_) | None => gaps.push(one(position)),
        }
        removed += 1;
        removed < limit(size(count)) && gaps.len() <= GAPS_MAX
    })?;
    if gaps.len() > GAPS_MAX {
        return Err(CommandError::ChangeTooLarge);
    }
    draft.remove(gaps).map(|()| Reply::length(removed))
}

fn push(draft: &mut Draft<'_>, end: End, elements: &Items) -> Result<Reply, CommandError> {
    draft.spend_on(elements)?;
    let position = end.position(draft.table);
    let mut added: Vec<_> = elements.words().map(|element| (position, Element::named(element))).collect();
    if end == End::First {
        added.reverse();
    }
    let reply = Reply::length(draft.table.len() + added.len());
    draft.apply(TableEdit { removed: Vec::new(), added }).map(|()| reply)
}

/// Resolves an index to a position. `None` if it is out of range.
fn position(list: Table<'_>, index: Option<i64>) -> Result<Option<usize>, CommandError> {
    let index = index.ok_or(CommandError::NotInteger)?;
    Ok(list.span(index, index).next())
}

/// Calls `visit` with the positions of `element` among the first or last `compared_max` elements, until it returns
/// `false`.
fn each_match(
    list: Table<'_>,
    element: &[u8],
    is_reversed: bool,
    compared_max: usize,
    mut visit: impl FnMut(usize) -> bool,
) -> Result<(), CommandError> {
    let len = list.checked()?.len();
    let compared = len.min(limit(compared_max));
    // The search reads a *window* of positions at a time, and after a page miss requests all pages of that window.
    // Doubling the window fetches few pages for an early match, and needs few fetches for a late one.
    let mut window = 0..compared.min(1);
    let mut wants_more = true;
    while wants_more && !window.is_empty() {
        let route = if is_reversed {
            Route::Backward(len - window.end..len - window.start)
        } else {
            Route::Forward(window.clone())
        };
        list.pass(route, |position, entry| {
            wants_more = entry.name != element || visit(position);
            wants_more
        })?;
        window = window.end..compared.min(2 * window.end);
    }
    Ok(())
}

fn limit(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}
