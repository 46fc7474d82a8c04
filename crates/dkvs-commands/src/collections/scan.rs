//! `HSCAN`, `SSCAN` and `ZSCAN`.
//!
//! A small collection comes in one reply, as in Redis. Without `COUNT`, so does any of up to 1 MiB. The others come in
//! parts, in the order of the hashes of their names. So an element that stays throughout a scan is returned, whatever
//! else changes.

use bytes::Bytes;
use dkvs_core::register::VALUE_LEN_MAX;
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::flat::{Element, Flat};
use super::paged::hash;
use super::shown::Shown;
use super::table::{Table, size};
use crate::error::{CommandError, ParseError};
use crate::glob;
use crate::items::{Item, Items, Word};
use crate::reply::{Reply, Shape};
use crate::words::{cursor, is, number};
use crate::work::WorkBudget;

/// Limit on the units of work of a pattern, which bounds its time on a server's thread. `*text*` needs about two units
/// for each byte.
const MATCH_WORK_MAX: usize = 8 << 20;

/// The units of work that a pattern is charged at first.
const MATCH_WORK_MIN: usize = 8 << 10;

/// The most elements and bytes in one part of a scan without `COUNT`. With `COUNT`, a part has up to 1 MiB.
const PART_COUNT: usize = 1_000;
const PART_LEN: usize = 128 << 10;

/// Redis ignores `COUNT` up to 128 short elements, and so does DKVS.
const SMALL_COUNT_MAX: usize = 128;
const SMALL_LEN_MAX: usize = 32 << 10;
const SHORT_LEN_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Scan {
    /// A scan without `COUNT`.
    Uncounted(Options),
    /// Redis reports wrong options only if there is a collection.
    Wrong(CommandError),
    /// A scan with its `COUNT`.
    Counted(Options, usize),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Options {
    pattern: Option<Word>,
    /// `NOVALUES`.
    has_only_names: bool,
}

impl Scan {
    pub(super) fn parse(from: &[u8], options: &[Bytes], is_hash: bool) -> Result<Self, ParseError> {
        cursor(from).ok_or(ParseError::Other("invalid cursor"))?;
        Ok(Self::parse_options(options, is_hash).unwrap_or_else(Self::Wrong))
    }

    pub(super) fn carried_len(&self) -> usize {
        self.options().ok().and_then(|options| options.pattern.as_deref()).map_or(0, <[u8]>::len)
    }

    pub(super) fn run(&self, draft: &Draft<'_>, shown: Shown, cursor: u64) -> Result<Reply, CommandError> {
        let table = draft.table;
        if table.is_empty() {
            return Ok(Reply::Items(Shape::Page, Items::default()));
        }
        let Options { pattern, has_only_names } = self.options()?;
        let (entries, next) = self.part(draft, cursor)?;
        let found = match pattern {
            Some(pattern) => matching(entries, pattern, draft.budget)?.into_iter(),
            None => entries.into_iter(),
        };
        let shown = if *has_only_names { Shown::Names } else { shown };
        if next == 0 {
            shown.shaped(Shape::Page, found, table.reply_len_max())
        } else {
            let items = std::iter::once(Item::Integer(next.cast_signed())).chain(shown.items(found));
            Items::pack_within(items, table.reply_len_max()).map(|items| Reply::Items(Shape::Part, items))
        }
    }

    /// The elements from a cursor on, and the next cursor, which is 0 at the end.
    fn part<'a>(&self, draft: &Draft<'a>, cursor: u64) -> Result<(Vec<Element<'a>>, u64), CommandError> {
        let table = draft.table;
        let is_short = |element: Element<'_>| element.name.len().max(element.value.len()) <= SHORT_LEN_MAX;
        let is_small =
            table.len() <= SMALL_COUNT_MAX && table.flat_len() <= SMALL_LEN_MAX && table.all()?.all(is_short);
        match (self, table) {
            (Self::Counted(_, count), Table::Paged(paged)) if !is_small => {
                paged.scan(cursor, *count, VALUE_LEN_MAX)
            }
            (Self::Counted(_, count), Table::Flat(flat)) if !is_small => {
                draft.budget.spend_elements(flat.len())?;
                Ok(flat_part(flat.checked()?, cursor, *count))
            }
            (_, Table::Paged(paged)) if table.flat_len() > VALUE_LEN_MAX => {
                paged.scan(cursor, PART_COUNT, PART_LEN)
            }
            (_, Table::Paged(_) | Table::Flat(_)) => Ok((table.all()?.collect(), 0)),
        }
    }

    fn options(&self) -> Result<&Options, CommandError> {
        match self {
            Self::Uncounted(options) | Self::Counted(options, _) => Ok(options),
            Self::Wrong(error) => Err(*error),
        }
    }

    fn parse_options(mut words: &[Bytes], is_hash: bool) -> Result<Self, CommandError> {
        let mut options = Options::default();
        let mut count = None;
        loop {
            words = match words {
                [] => break,
                [name, text, rest @ ..] if is(name, "COUNT") && number(text)? > 0 => {
                    count = Some(size(number(text)?));
                    rest
                }
                [name, pattern, rest @ ..] if is(name, "MATCH") => {
                    options.pattern = Some(pattern.into());
                    rest
                }
                [name, rest @ ..] if is_hash && is(name, "NOVALUES") => {
                    options.has_only_names = true;
                    rest
                }
                _ => return Err(CommandError::Syntax),
            };
        }
        Ok(match count {
            Some(count) => Self::Counted(options, count),
            None => Self::Uncounted(options),
        })
    }
}

/// One part of the scan of a flat collection. It equals the part that the paged form would return, so a scan survives a
/// change of form.
fn flat_part(flat: Flat<'_>, cursor: u64, count: usize) -> (Vec<Element<'_>>, u64) {
    let mut rest: Vec<_> =
        flat.all().map(|element| (hash(element.name), element)).filter(|(key, _)| *key >= cursor).collect();
    rest.sort_unstable_by_key(|(key, element)| (*key, element.name));
    // A cursor cannot point between equal keys.
    let last_key = rest.get(count.saturating_sub(1)).map_or(u64::MAX, |(key, _)| *key);
    let (part, later) = rest.split_at(rest.partition_point(|(key, _)| *key <= last_key));
    (part.iter().map(|(_, element)| *element).collect(), later.first().map_or(0, |(key, _)| *key))
}

/// Keeps the elements that match a pattern. The cost is known only by matching, so some work is charged first, and
/// twice as much whenever that runs out.
fn matching<'a>(
    elements: Vec<Element<'a>>,
    pattern: &[u8],
    budget: WorkBudget<'_>,
) -> Result<Vec<Element<'a>>, CommandError> {
    let mut found = Vec::new();
    let mut paid = 0;
    let mut used = 0;
    for element in elements {
        loop {
            let mut left = paid - used;
            if let Some(is_match) = glob::matches_within(pattern, element.name, &mut left) {
                used = paid - left;
                if is_match {
                    found.push(element);
                }
                break;
            }
            if paid >= MATCH_WORK_MAX {
                return Err(CommandError::TooMuchWork);
            }
            paid = MATCH_WORK_MIN.max(2 * paid);
            budget.spend_bytes(paid - used)?;
        }
    }
    Ok(found)
}
