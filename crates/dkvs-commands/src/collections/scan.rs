//! `HSCAN`, `SSCAN` and `ZSCAN`.
//!
//! Up to 1 MiB, one reply has all elements, as with a small collection of Redis. A larger collection comes in parts, in
//! the order of the hashes of its names. So an element that stays throughout a scan is returned, whatever else changes.

use bytes::Bytes;
use dkvs_core::register::VALUE_LEN_MAX;
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::flat::Element;
use super::shown::Shown;
use super::table::Table;
use crate::error::{CommandError, ParseError};
use crate::glob;
use crate::items::{Item, Items, Word};
use crate::reply::{Reply, Shape};
use crate::words::{cursor, is, number};
use crate::work::WorkBudget;

/// Bounds the time that a pattern takes on a server's thread. `*text*` needs about two steps for each byte.
const MATCH_STEPS_MAX: usize = 8 << 20;

/// A pattern first pays for this many steps.
const MATCH_STEPS_MIN: usize = 8 << 10;

/// The elements and the bytes of one part. `COUNT` is only a hint in Redis too.
const PART_COUNT: usize = 1_000;
const PART_LEN: usize = 128 << 10;

/// Redis reports wrong options only if there is a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Scan(Result<Options, CommandError>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Options {
    pattern: Option<Word>,
    /// `NOVALUES`.
    has_only_names: bool,
}

impl Scan {
    pub(super) fn parse(from: &[u8], options: &[Bytes], is_hash: bool) -> Result<Self, ParseError> {
        cursor(from).ok_or(ParseError::Other("invalid cursor"))?;
        Ok(Self(Options::parse(options, is_hash)))
    }

    pub(super) fn carried_len(&self) -> usize {
        self.0.as_ref().ok().and_then(|options| options.pattern.as_deref()).map_or(0, <[u8]>::len)
    }

    pub(super) fn run(&self, draft: &Draft<'_>, shown: Shown, cursor: u64) -> Result<Reply, CommandError> {
        let table = draft.table;
        if table.is_empty() {
            return Ok(Reply::Items(Shape::Page, Items::default()));
        }
        let Options { pattern, has_only_names } = self.0.as_ref().map_err(|error| *error)?;
        let (entries, next): (Vec<_>, _) = match table {
            Table::Paged(paged) if paged.descriptor.flat_len > VALUE_LEN_MAX => {
                let (part, next) = paged.scan(cursor, PART_COUNT, PART_LEN);
                (part.collect(), next)
            }
            Table::Paged(_) | Table::Flat(_) => (table.all()?.collect(), 0),
        };
        let found = match pattern {
            Some(pattern) => matching(entries, pattern, draft.budget)?.into_iter(),
            None => entries.into_iter(),
        };
        let shown = if *has_only_names { Shown::Names } else { shown };
        if next == 0 {
            shown.shaped(Shape::Page, found, table.reply_len_max())
        } else {
            let items = std::iter::once(Item::Integer(next.cast_signed())).chain(shown.items(found));
            Items::pack(items).map(|items| Reply::Items(Shape::Part, items))
        }
    }
}

impl Options {
    fn parse(mut words: &[Bytes], is_hash: bool) -> Result<Self, CommandError> {
        let mut options = Self::default();
        loop {
            words = match words {
                [] => return Ok(options),
                [name, count, rest @ ..] if is(name, "COUNT") && number(count)? > 0 => rest,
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
    }
}

/// Only matching shows what a pattern costs. So it pays for some steps, and for twice as many whenever they run out.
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
            if paid >= MATCH_STEPS_MAX {
                return Err(CommandError::TooMuchWork);
            }
            paid = MATCH_STEPS_MIN.max(2 * paid);
            budget.spend_bytes(paid - used)?;
        }
    }
    Ok(found)
}
