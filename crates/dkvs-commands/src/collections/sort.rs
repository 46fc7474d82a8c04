//! `SORT` and `SORT_RO`, without the options that reach other keys.

use std::cmp::Ordering;

use bytes::Bytes;
use dkvs_core::register::Kind;
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::flat::{Element, set_order};
use super::shown::Shown;
use super::table::Table;
use crate::double;
use crate::error::{CommandError, ParseError};
use crate::reply::Reply;
use crate::tree::Route;
use crate::words::{is, number};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sort {
    pub(crate) is_descending: bool,
    /// `ALPHA`: by bytes, as Redis does in the C locale.
    pub(crate) is_textual: bool,
    /// `BY` with a pattern that names no keys, such as `nosort`.
    pub(crate) keeps_order: bool,
    pub(crate) offset: usize,
    pub(crate) count: Option<usize>,
}

/// A copy of an element that may be in the reply.
struct Candidate {
    score: f64,
    name: Box<[u8]>,
}

/// The options that only a bundle has.
#[derive(Default)]
pub(crate) struct OtherKeys<'a> {
    pub(crate) by: Option<&'a Bytes>,
    pub(crate) gets: Vec<&'a Bytes>,
    pub(crate) store: Option<&'a Bytes>,
}

impl OtherKeys<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.by.is_none() && self.gets.is_empty() && self.store.is_none()
    }
}

impl Sort {
    pub(super) fn parse(name: &str, options: &[Bytes]) -> Result<Self, ParseError> {
        let (sort, others) = Self::parse_all(name, options)?;
        if others.is_empty() { Ok(sort) } else { Err(ParseError::SeveralKeys(name.to_ascii_uppercase())) }
    }

    pub(crate) fn parse_all<'a>(
        name: &str,
        mut options: &'a [Bytes],
    ) -> Result<(Self, OtherKeys<'a>), ParseError> {
        let mut sort = Self::default();
        let mut others = OtherKeys::default();
        while let [word, rest @ ..] = options {
            options = rest;
            match rest {
                _ if is(word, "ASC") || is(word, "DESC") => sort.is_descending = is(word, "DESC"),
                _ if is(word, "ALPHA") => sort.is_textual = true,
                [offset, count, rest @ ..] if is(word, "LIMIT") => {
                    sort.offset = usize::try_from(number(offset)?).unwrap_or(0);
                    sort.count = usize::try_from(number(count)?).ok();
                    options = rest;
                }
                [pattern, rest @ ..] if is(word, "BY") && !pattern.contains(&b'*') => {
                    sort.keeps_order = true;
                    options = rest;
                }
                [pattern, rest @ ..] if is(word, "BY") => {
                    others.by = Some(pattern);
                    options = rest;
                }
                [pattern, rest @ ..] if is(word, "GET") => {
                    others.gets.push(pattern);
                    options = rest;
                }
                [key, rest @ ..] if is(word, "STORE") && name == "sort" => {
                    others.store = Some(key);
                    options = rest;
                }
                _ => return Err(ParseError::Syntax),
            }
        }
        Ok((sort, others))
    }

    pub(super) fn run(self, draft: &Draft<'_>) -> Result<Reply, CommandError> {
        let table = draft.table.checked()?;
        let len = table.len();
        let start = self.offset.min(len);
        let end = start.saturating_add(self.count.unwrap_or(len)).min(len);
        if self.keeps_order && table.kind() != Kind::SET {
            let positions = if self.is_descending { len - end..len - start } else { start..end };
            return Shown::Names.list(table.range(positions, self.is_descending)?, table.reply_len_max());
        }
        // A reply with all elements has a known length, so one that is too long fails before the sort.
        if end - start == len {
            table.check_reply(&(0..len))?;
        }
        if let Table::Paged(paged) = table {
            paged.check_whole_pass()?;
        }
        draft.budget.spend_elements(len)?;
        let mut first = self.first(table, end)?;
        first.sort_unstable_by(|a, b| self.compare(a, b));
        Shown::Names.list(first.iter().skip(start).map(Candidate::element), table.reply_len_max())
    }

    /// The `count` elements that sort first, in any order. While searching it holds at most twice as many, and twice a
    /// reply's bytes.
    fn first(self, table: Table<'_>, count: usize) -> Result<Vec<Candidate>, CommandError> {
        let len_max = table.reply_len_max();
        let mut candidates = Vec::new();
        let mut len = 0;
        let mut consider = |name: &[u8]| {
            let score = if self.is_textual || self.keeps_order { Some(0.0) } else { score(name) };
            candidates.push(Candidate { score: score.ok_or(CommandError::NotSortable)?, name: name.into() });
            len += Shown::Names.len_of(Element::named(name));
            let is_too_long = len > 2 * len_max;
            if is_too_long || candidates.len() > 2 * count {
                self.keep_first(&mut candidates, count);
                len = candidates.iter().map(|kept| Shown::Names.len_of(kept.element())).sum();
            }
            if is_too_long && len > len_max { Err(CommandError::reply_beyond(len_max)) } else { Ok(()) }
        };
        let mut considered = Ok(());
        table.pass(Route::Forward(0..table.len()), |_, element| {
            considered = consider(element.name);
            considered.is_ok()
        })?;
        considered?;
        self.keep_first(&mut candidates, count);
        Ok(candidates)
    }

    fn keep_first(self, candidates: &mut Vec<Candidate>, count: usize) {
        if count < candidates.len() {
            candidates.select_nth_unstable_by(count, |a, b| self.compare(a, b));
            candidates.truncate(count);
        }
    }

    fn compare(self, a: &Candidate, b: &Candidate) -> Ordering {
        if self.keeps_order {
            // A set has no order that could be reversed.
            return set_order(&a.name).cmp(&set_order(&b.name));
        }
        let ascending = a.element().by_score(&b.element());
        if self.is_descending { ascending.reverse() } else { ascending }
    }
}

impl Candidate {
    fn element(&self) -> Element<'_> {
        Element::scored(&self.name, self.score)
    }
}

pub(crate) fn score(text: &[u8]) -> Option<f64> {
    let (score, is_in_range) = double::lenient(text)?;
    if is_in_range && !score.is_subnormal() { Some(score) } else { None }
}
