//! `SORT` and `SORT_RO`, without the options that reach other keys.

use bytes::Bytes;
use dkvs_core::register::Kind;
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::flat::Element;
use super::shown::Shown;
use crate::double;
use crate::error::{CommandError, ParseError};
use crate::reply::Reply;
use crate::words::{is, number};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sort {
    is_descending: bool,
    /// `ALPHA`: by bytes, as Redis does in the C locale.
    is_textual: bool,
    /// `BY` with a pattern that names no keys, such as `nosort`.
    keeps_order: bool,
    offset: usize,
    count: Option<usize>,
}

impl Sort {
    pub(super) fn parse(name: &str, mut options: &[Bytes]) -> Result<Self, ParseError> {
        let mut sort = Self::default();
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
                [_, ..] if is(word, "BY") || is(word, "GET") || (is(word, "STORE") && name == "sort") => {
                    return Err(ParseError::Other(
                        "SORT takes no BY pattern, GET or STORE here: DKVS cannot reach several keys in one step",
                    ));
                }
                _ => return Err(ParseError::Syntax),
            }
        }
        Ok(sort)
    }

    pub(super) fn run(self, draft: &Draft<'_>) -> Result<Reply, CommandError> {
        let table = draft.table;
        draft.budget.spend_elements(table.len())?;
        let scored = |Element { name, .. }| {
            let score = if self.is_textual || self.keeps_order { Some(0.0) } else { score(name) };
            score.map(|score| Element::scored(name, score)).ok_or(CommandError::NotSortable)
        };
        let mut entries = table.checked()?.all()?.map(scored).collect::<Result<Vec<_>, _>>()?;
        if !self.keeps_order {
            entries.sort_unstable_by(Element::by_score);
        }
        // A set has no order that could be reversed.
        if self.is_descending && !(self.keeps_order && table.kind() == Kind::SET) {
            entries.reverse();
        }
        let shown = entries.into_iter().skip(self.offset).take(self.count.unwrap_or(usize::MAX));
        Shown::Names.list(shown, table.reply_len_max())
    }
}

fn score(text: &[u8]) -> Option<f64> {
    let (score, is_in_range) = double::lenient(text)?;
    if is_in_range && !score.is_subnormal() { Some(score) } else { None }
}
