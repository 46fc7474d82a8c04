//! Random elements: `HRANDFIELD`, `SRANDMEMBER`, `ZRANDMEMBER`, and the choice of `SPOP`.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_core::register::Kind;
use serde::{Deserialize, Serialize};

use super::copies::Copies;
use super::draft::Draft;
use super::flat::Element;
use super::shown::{FEW, Shown};
use super::table::{Table, size};
use crate::error::{CommandError, ParseError};
use crate::reply::Reply;
use crate::tree::Route;
use crate::words::{is, negatable};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// A negative count allows repetitions. Without a count, the reply is a single element.
    count: Option<i64>,
    /// `WITHVALUES` or `WITHSCORES`.
    has_pairs: bool,
}

/// SplitMix64 (Steele, Lea and Flood, "Fast Splittable Pseudorandom Number Generators"), with its state.
#[derive(Clone)]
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
        let len = table.len();
        let len_max = table.reply_len_max();
        match self.count {
            None if table.is_empty() => Ok(Reply::Nil),
            None => Ok(Reply::copy_or_nil(Some(table.entry(generator.below(len)).name))),
            Some(count @ ..0) if !table.is_empty() => {
                shown.check_count(size(count), len_max)?;
                draft.budget.spend_elements(size(count))?;
                list_drawn(draft, shown, (0..size(count)).map(move |_| generator.below(len)))
            }
            Some(count) if size(count) < len => {
                list_drawn(draft, shown, generator.distinct(size(count), draft)?.iter().copied())
            }
            // The reply has all fields. `column` lists them even if their values would not fit a reply.
            Some(_) if table.kind() == Kind::HASH && !self.has_pairs => table.column(|field| field.name),
            Some(_) => shown.list(table.all()?, len_max),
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

    /// A random number below `end`, which must not be 0.
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % end as u64).unwrap_or(0)
    }
}

/// Lists the elements at the `drawn` positions. One pass copies them, so that their pages need not stay in memory.
fn list_drawn(
    draft: &Draft<'_>,
    shown: Shown,
    drawn: impl ExactSizeIterator<Item = usize> + Clone,
) -> Result<Reply, CommandError> {
    let table = draft.table;
    let len_max = table.reply_len_max();
    // An element may be drawn many times, so its copies are charged to the work budget here. Counting pages would miss
    // them.
    let is_paid = |element: &Element<'_>| draft.budget.spend_copy(shown.len_of(*element)).is_ok();
    if let Table::Flat(flat) = table {
        return shown.list(drawn.map(|position| flat.entry(position)).take_while(is_paid), len_max);
    }
    let positions = ascending(drawn.clone(), table.len());
    let mut copies = Copies::new(shown);
    table.pass(Route::Listed(&positions), |_, element| {
        copies.push(element);
        copies.reply_len() <= len_max
    })?;
    if copies.reply_len() > len_max {
        return Err(CommandError::reply_beyond(len_max));
    }
    let copy = |position| copies.get(positions.partition_point(|other| *other < position));
    shown.list(drawn.map(copy).take_while(is_paid), len_max)
}

/// Each of the `drawn` positions once, in order. They are below `len`.
fn ascending(drawn: impl ExactSizeIterator<Item = usize>, len: usize) -> Vec<usize> {
    if drawn.len() < len / size_of::<usize>() {
        let mut positions: Vec<_> = drawn.collect();
        positions.sort_unstable();
        positions.dedup();
        return positions;
    }
    // With this many draws, a flag for each position takes less memory and time than sorting.
    let mut is_drawn = vec![false; len];
    for position in drawn {
        is_drawn[position] = true;
    }
    (0..len).filter(|position| is_drawn[*position]).collect()
}
