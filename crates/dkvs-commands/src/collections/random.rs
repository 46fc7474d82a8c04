//! Random elements: `HRANDFIELD`, `SRANDMEMBER`, `ZRANDMEMBER`, and the choice of `SPOP`.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::shown::{FEW, Shown};
use super::table::size;
use crate::error::{CommandError, ParseError};
use crate::reply::Reply;
use crate::words::{is, negatable};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sample {
    /// A negative count allows repetitions. Without a count, the reply is no list.
    count: Option<i64>,
    /// `WITHVALUES` or `WITHSCORES`.
    has_pairs: bool,
}

/// SplitMix64 (Steele, Lea and Flood, "Fast Splittable Pseudorandom Number Generators"), with its state.
pub(super) struct Generator(pub(super) u64);

impl Sample {
    /// `pairs` is the option that asks for pairs, if the command has one.
    pub(super) fn parse(arguments: &[Bytes], pairs: Option<&str>) -> Result<Self, ParseError> {
        let [count, options @ ..] = arguments else { return Ok(Self { count: None, has_pairs: false }) };
        if pairs.is_none() && !options.is_empty() {
            return Err(ParseError::Syntax);
        }
        let count = negatable(count)?;
        let has_pairs = match options {
            [] => false,
            [option] if pairs.is_some_and(|pairs| is(option, pairs)) => true,
            _ => return Err(ParseError::Syntax),
        };
        if has_pairs && count.abs() > i64::MAX / 2 {
            return Err(ParseError::Other("value is out of range"));
        }
        Ok(Self { count: Some(count), has_pairs })
    }

    pub(super) fn is_large(self) -> bool {
        self.count.is_some_and(|count| count.unsigned_abs() > FEW)
    }

    pub(super) fn run(self, draft: &Draft<'_>, pairs: Shown, seed: u64) -> Result<Reply, CommandError> {
        let table = draft.table;
        let shown = if self.has_pairs { pairs } else { Shown::Names };
        let mut generator = Generator(seed);
        let entry = |position| table.entry(position);
        let mut any = std::iter::from_fn(|| {
            if table.is_empty() { None } else { Some(entry(generator.below(table.len()))) }
        });
        let len_max = table.reply_len_max();
        match self.count {
            None => Ok(Reply::copy_or_nil(any.next().map(|entry| entry.name))),
            Some(count @ ..0) if !table.is_empty() => {
                shown.check_count(size(count), len_max)?;
                draft.budget.spend_elements(size(count))?;
                shown.list(any.take(size(count)), len_max)
            }
            Some(count) if size(count) >= table.len() => shown.list(table.all()?, len_max),
            Some(count) => {
                shown.list(generator.distinct(size(count), draft)?.into_iter().map(entry), len_max)
            }
        }
    }
}

impl Generator {
    /// `count` different positions in random order, or all of them.
    pub(super) fn distinct(&mut self, count: usize, draft: &Draft<'_>) -> Result<Vec<usize>, CommandError> {
        let len = draft.table.len();
        let count = count.min(len);
        Shown::Names.check_count(count, draft.table.reply_len_max())?;
        draft.budget.spend_elements(count)?;
        // A Fisher-Yates shuffle that stores only what it has moved, so that a small sample is cheap.
        let mut moved = BTreeMap::new();
        let draw = |next| {
            let drawn = next + self.below(len - next);
            let displaced = moved.remove(&next).unwrap_or(next);
            if drawn == next { displaced } else { moved.insert(drawn, displaced).unwrap_or(drawn) }
        };
        Ok((0..count).map(draw).collect())
    }

    /// `end` is not 0.
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % end as u64).unwrap_or(0)
    }
}
