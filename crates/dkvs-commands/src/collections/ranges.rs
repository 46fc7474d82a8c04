//! Ranges of a sorted set: by rank, by score, or by member where all scores are equal.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::shown::{FEW, Shown};
use super::table::{Table, size};
use crate::double::{self, Double};
use crate::error::{CommandError, ParseError};
use crate::items::Word;
use crate::reply::Reply;
use crate::words::{is, number};

/// The arguments of `ZRANGE` and its variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Selection {
    bounds: Bounds,
    is_reversed: bool,
    /// The offset of `LIMIT`. A negative offset selects nothing.
    offset: i64,
    /// The count of `LIMIT`. A negative count means no limit.
    count: i64,
    with_scores: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Lex,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Bounds {
    Ranks(i64, i64),
    Cuts(Cut, Cut),
}

/// A place between members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Cut {
    Start,
    End,
    Score { score: Double, is_after: bool },
    Member { member: Word, is_after: bool },
}

impl Selection {
    pub(super) fn between(by: By, min: &Bytes, max: &Bytes) -> Result<Self, ParseError> {
        Self::parse([min, max], &[], Some((by, false)), false)
    }

    /// Whether the bounds are ranks, scores or members.
    pub(super) fn by(&self) -> By {
        match self.bounds {
            Bounds::Ranks(..) => By::Rank,
            Bounds::Cuts(Cut::Score { .. }, _) => By::Score,
            Bounds::Cuts(..) => By::Lex,
        }
    }

    /// `form` is the kind of bounds and the direction, if the command's name implies them. Otherwise the options set
    /// them.
    pub(super) fn parse(
        [from, to]: [&Bytes; 2],
        mut options: &[Bytes],
        form: Option<(By, bool)>,
        takes_scores: bool,
    ) -> Result<Self, ParseError> {
        let (mut by, mut is_reversed) = form.unzip();
        let mut limit = (0, -1);
        let mut with_scores = false;
        while let [word, rest @ ..] = options {
            options = rest;
            match rest {
                _ if takes_scores && is(word, "WITHSCORES") => with_scores = true,
                [offset, count, rest @ ..] if is(word, "LIMIT") => {
                    limit = (number(offset)?, number(count)?);
                    options = rest;
                }
                _ if is_reversed.is_none() && is(word, "REV") => is_reversed = Some(true),
                _ if by.is_none() && is(word, "BYSCORE") => by = Some(By::Score),
                _ if by.is_none() && is(word, "BYLEX") => by = Some(By::Lex),
                _ => return Err(ParseError::Syntax),
            }
        }
        let (offset, count) = limit;
        let is_reversed = is_reversed == Some(true);
        let (min, max) = if is_reversed { (to, from) } else { (from, to) };
        let cuts = |cut: fn(&Bytes, bool) -> Option<Cut>, error| {
            let (min, max) = cut(min, false).zip(cut(max, true)).ok_or(ParseError::Other(error))?;
            Ok(Bounds::Cuts(min, max))
        };
        let bounds = match by.unwrap_or(By::Rank) {
            By::Rank if count != -1 => Err(ParseError::Other(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            )),
            By::Lex if with_scores => {
                Err(ParseError::Other("syntax error, WITHSCORES not supported in combination with BYLEX"))
            }
            By::Rank => Ok(Bounds::Ranks(number(from)?, number(to)?)),
            By::Score => cuts(Cut::of_score, "min or max is not a float"),
            By::Lex => cuts(Cut::of_member, "min or max not valid string range item"),
        }?;
        Ok(Self { bounds, is_reversed, offset, count, with_scores })
    }

    pub(super) fn is_few(&self) -> bool {
        match self.bounds {
            Bounds::Ranks(first, last) => is_few(first, last),
            Bounds::Cuts(..) => u64::try_from(self.count).is_ok_and(|count| count <= FEW),
        }
    }

    pub(super) fn carried_len(&self) -> usize {
        let len = |cut: &Cut| if let Cut::Member { member, .. } = cut { member.len() } else { 0 };
        match &self.bounds {
            Bounds::Ranks(..) => 0,
            Bounds::Cuts(min, max) => len(min) + len(max),
        }
    }

    pub(crate) fn positions(&self, set: Table<'_>) -> Range<usize> {
        // `part` counts from the end of `whole` at which the reply begins.
        let (whole, part) = match &self.bounds {
            Bounds::Ranks(first, last) => (0..set.len(), set.span(*first, *last)),
            Bounds::Cuts(..) if self.offset < 0 => return 0..0,
            Bounds::Cuts(min, max) => {
                let whole = min.position(set)..max.position(set);
                let start = size(self.offset).min(whole.len());
                let count = usize::try_from(self.count).unwrap_or(usize::MAX).min(whole.len() - start);
                (whole, start..start + count)
            }
        };
        if self.is_reversed {
            whole.end - part.end..whole.end - part.start
        } else {
            whole.start + part.start..whole.start + part.end
        }
    }

    pub(super) fn list(&self, set: Table<'_>) -> Result<Reply, CommandError> {
        let members = set.range(self.positions(set), self.is_reversed)?;
        Shown::scores_if(self.with_scores).list(members, set.reply_len_max())
    }
}

impl Cut {
    fn of_score(text: &Bytes, is_max: bool) -> Option<Self> {
        let exclusive = text.strip_prefix(b"(");
        let (score, _) = double::lenient(exclusive.unwrap_or(text))?;
        Some(Self::Score { score: score.into(), is_after: is_max == exclusive.is_none() })
    }

    fn of_member(text: &Bytes, is_max: bool) -> Option<Self> {
        let cut = |is_after| Some(Self::Member { member: (&text.slice(1..)).into(), is_after });
        match text[..] {
            // Redis reads these bounds as C strings, which end at a NUL byte.
            [b'-'] | [b'-', 0, ..] => Some(Self::Start),
            [b'+'] | [b'+', 0, ..] => Some(Self::End),
            [b'[', ..] => cut(is_max),
            [b'(', ..] => cut(!is_max),
            _ => None,
        }
    }

    fn position(&self, set: Table<'_>) -> usize {
        match self {
            Self::Start => 0,
            Self::End => set.len(),
            Self::Score { score, is_after } => set.rank_of_score((*score).into(), *is_after),
            Self::Member { member, is_after } => {
                set.partition_point(|entry| *entry.name < **member || (*is_after && *entry.name == **member))
            }
        }
    }
}

/// Whether the ranks from `first` to `last` are few in a collection of any size.
pub(super) fn is_few(first: i64, last: i64) -> bool {
    (first < 0) == (last < 0) && first.abs_diff(last) < FEW
}
