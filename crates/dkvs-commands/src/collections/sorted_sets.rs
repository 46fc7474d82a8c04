//! Commands for sorted sets.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::edit::{TableEdit, one};
use super::flat::Element;
use super::lists::End;
use super::random::Sample;
use super::ranges::{By, Selection};
use super::scan::Scan;
use super::shown::Shown;
use super::table::Table;
use crate::double;
use crate::error::{CommandError, ParseError};
use crate::items::{Item, Items, Word};
use crate::reply::{Class, Reply, Shape};
use crate::words::{is, pop_count};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SortedSetCommand {
    Score(Word),
    Scores(Items),
    Rank {
        member: Word,
        is_reversed: bool,
        with_score: bool,
    },
    Len,
    Count(Selection),
    Range(Selection),
    Random(Sample),
    Scan(Scan),
    /// `ZADD` and `ZINCRBY`. Scores and members alternate.
    Add(Items, Flags),
    Remove(Items),
    RemoveRange(Selection),
    /// `ZRANGESTORE` into its source.
    KeepRange(Selection),
    /// `ZPOPMIN` and `ZPOPMAX`. With a count, they reply with pairs.
    Pop(End, Option<usize>),
}

/// The options of `ZADD`, by their names in Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Flags {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    ch: bool,
    incr: bool,
}

impl Flags {
    pub(super) fn is_increment(self) -> bool {
        self.incr
    }

    /// Whether the new scores do not depend on the old ones.
    pub(super) fn only_sets(self) -> bool {
        Self { ch: false, ..self } == Self::default()
    }
}

impl SortedSetCommand {
    pub(super) fn parse(name: &str, arguments: &[Bytes]) -> Result<Self, ParseError> {
        let is_reversed = name.starts_with("zrev");
        let by = match name {
            _ if name.contains("lex") => By::Lex,
            _ if name.contains("score") || name == "zcount" => By::Score,
            _ => By::Rank,
        };
        Ok(match (name, arguments) {
            ("zscore", [member]) => Self::Score(member.into()),
            ("zmscore", [_, ..]) => Self::Scores(Items::of_words(arguments)?),
            ("zrank" | "zrevrank", [_, option]) if !is(option, "WITHSCORE") => {
                return Err(ParseError::Syntax);
            }
            ("zrank" | "zrevrank", [member] | [member, _]) => {
                Self::Rank { member: member.into(), is_reversed, with_score: arguments.len() == 2 }
            }
            ("zcard", []) => Self::Len,
            ("zcount" | "zlexcount", [min, max]) => Self::Count(Selection::between(by, min, max)?),
            ("zrange", [from, to, options @ ..]) => {
                Self::Range(Selection::parse([from, to], options, None, true)?)
            }
            (
                "zrevrange" | "zrangebyscore" | "zrevrangebyscore" | "zrangebylex" | "zrevrangebylex",
                [from, to, options @ ..],
            ) => Self::Range(Selection::parse([from, to], options, Some((by, is_reversed)), true)?),
            ("zrandmember", _) => Self::Random(Sample::parse(arguments, Some("WITHSCORES"))?),
            ("zscan", [cursor, options @ ..]) => Self::Scan(Scan::parse(cursor, options, false)?),
            ("zadd", [_, _, ..]) | ("zincrby", [_, _]) => parse_add(arguments, name == "zincrby")?,
            ("zrem", [_, ..]) => Self::Remove(Items::of_words(arguments)?),
            ("zremrangebyrank" | "zremrangebyscore" | "zremrangebylex", [min, max]) => {
                Self::RemoveRange(Selection::between(by, min, max)?)
            }
            ("zpopmin", _) => Self::Pop(End::First, pop_count(arguments)?),
            ("zpopmax", _) => Self::Pop(End::Last, pop_count(arguments)?),
            (
                "zscore" | "zmscore" | "zrank" | "zrevrank" | "zcard" | "zcount" | "zlexcount" | "zrange"
                | "zrevrange" | "zrangebyscore" | "zrevrangebyscore" | "zrangebylex" | "zrevrangebylex"
                | "zscan" | "zadd" | "zincrby" | "zrem" | "zremrangebyrank" | "zremrangebyscore"
                | "zremrangebylex",
                _,
            ) => return Err(ParseError::arity(name)),
            _ => return Err(ParseError::Unknown),
        })
    }

    pub(super) fn class(&self) -> Class {
        match self {
            Self::Score(_) | Self::Scores(_) | Self::Rank { .. } | Self::Len | Self::Count(_) => Class::Read,
            Self::Range(_) | Self::Random(_) | Self::Scan(_) => Class::Read,
            Self::Add(..) | Self::Remove(_) | Self::RemoveRange(_) | Self::KeepRange(_) => Class::Short,
            Self::Pop(..) => Class::Long,
        }
    }

    pub(super) fn reads_many(&self) -> bool {
        matches!(self, Self::Scan(_))
            || matches!(self, Self::Range(selection) if !selection.is_few())
            || matches!(self, Self::Random(sample) if sample.is_large())
    }

    pub(super) fn carried_len(&self) -> usize {
        match self {
            Self::Score(member) | Self::Rank { member, .. } => member.len(),
            Self::Scores(items) | Self::Add(items, _) | Self::Remove(items) => items.bytes().len(),
            Self::Count(range) | Self::Range(range) | Self::RemoveRange(range) | Self::KeepRange(range) => {
                range.carried_len()
            }
            Self::Scan(scan) => scan.carried_len(),
            Self::Len | Self::Random(_) | Self::Pop(..) => 0,
        }
    }

    pub(super) fn run(&self, draft: &mut Draft<'_>, seed: u64) -> Result<Reply, CommandError> {
        let set = draft.table;
        let score = |member| set.find(member).map(|entry| entry.score);
        match self {
            Self::Score(member) => Ok(Reply::double_or_nil(score(member))),
            Self::Scores(members) => {
                draft.spend_on(members)?;
                Reply::array(members.words().map(|member| score(member).map_or(Item::Nil, Item::Double)))
            }
            Self::Rank { member, is_reversed, with_score } => rank(set, member, *is_reversed, *with_score),
            Self::Len => Ok(Reply::length(set.len())),
            Self::Count(selection) => Ok(Reply::length(selection.positions(set).len())),
            Self::Range(selection) => selection.list(set),
            Self::Random(sample) => sample.run(draft, Shown::WithScores, seed),
            Self::Scan(scan) => scan.run(draft, Shown::WithScores, seed),
            Self::Add(pairs, flags) => add(draft, pairs, *flags),
            Self::Remove(members) => draft.remove_named(members),
            Self::RemoveRange(selection) => {
                let removed = selection.positions(set);
                draft.remove([removed.clone()]).map(|()| Reply::length(removed.len()))
            }
            Self::KeepRange(selection) => {
                let kept = selection.positions(set);
                draft.store(kept.clone()).map(|()| Reply::length(kept.len()))
            }
            Self::Pop(end, count) => {
                let popped = set.end(count.unwrap_or(1), *end == End::Last);
                if count.is_some() {
                    set.check_reply(&popped)?;
                }
                draft.remove([popped.clone()])?;
                let shape = if count.is_some() { Shape::Pairs } else { Shape::Array };
                Shown::WithScores.shaped(shape, set.range(popped, *end == End::Last)?, set.reply_len_max())
            }
        }
    }
}

fn rank(set: Table<'_>, member: &[u8], is_reversed: bool, with_score: bool) -> Result<Reply, CommandError> {
    let Some(position) = set.position(member) else {
        return Ok(if with_score { Reply::NilArray } else { Reply::Nil });
    };
    let rank = if is_reversed { set.len() - 1 - position } else { position };
    if with_score {
        Reply::array([Item::count(rank), Item::Double(set.entry(position).score)])
    } else {
        Ok(Reply::length(rank))
    }
}

fn parse_add(mut arguments: &[Bytes], incr: bool) -> Result<SortedSetCommand, ParseError> {
    let mut flags = Flags { incr, ..Flags::default() };
    while let [word, rest @ ..] = arguments {
        let Flags { nx, xx, gt, lt, ch, incr } = &mut flags;
        let known = [("NX", nx), ("XX", xx), ("GT", gt), ("LT", lt), ("CH", ch), ("INCR", incr)];
        let Some((_, flag)) = known.into_iter().find(|(name, _)| is(word, name)) else { break };
        *flag = true;
        arguments = rest;
    }
    let (pairs @ [_, ..], []) = arguments.as_chunks() else { return Err(ParseError::Syntax) };
    if flags.nx && flags.xx {
        return Err(ParseError::Incompatible("XX and NX"));
    } else if u8::from(flags.nx) + u8::from(flags.gt) + u8::from(flags.lt) > 1 {
        return Err(ParseError::Incompatible("GT, LT, and/or NX"));
    } else if flags.incr && pairs.len() > 1 {
        return Err(ParseError::Other("INCR option supports a single increment-element pair"));
    }
    let items =
        pairs.iter().map(|[score, member]| Some([Item::Double(double::exact(score)?), Item::Bulk(member)]));
    let items: Vec<_> = items.collect::<Option<_>>().ok_or(CommandError::NotFloat)?;
    Ok(SortedSetCommand::Add(Items::arguments(items.into_iter().flatten())?, flags))
}

fn add(draft: &mut Draft<'_>, pairs: &Items, flags: Flags) -> Result<Reply, CommandError> {
    draft.spend_on(pairs)?;
    // A member may be named twice, and then its second score applies on top of its first.
    let set = draft.table;
    let mut scores = BTreeMap::new();
    let mut counted = 0;
    let mut last = None;
    for (score, member) in pairs.doubles().zip(pairs.words()) {
        let old = scores.get(member).copied().or_else(|| set.find(member).map(|entry| entry.score));
        let is_excluded = if old.is_some() { flags.nx } else { flags.xx };
        if is_excluded {
            continue;
        }
        let new = match old {
            Some(old) if flags.incr => old + score,
            Some(_) | None => score,
        };
        if new.is_nan() {
            return Err(CommandError::ScoreNotNumber);
        } else if old.is_some_and(|old| (flags.gt && new <= old) || (flags.lt && new >= old)) {
            continue;
        } else if old != Some(new) {
            scores.insert(member, new);
            counted += i64::from(old.is_none() || flags.ch);
        }
        last = Some(new);
    }

    let removed = scores.keys().filter_map(|member| set.position(member)).map(one).collect();
    let mut entries: Vec<_> =
        scores.into_iter().map(|(member, score)| Element::scored(member, score)).collect();
    entries.sort_unstable_by(Element::by_score);
    draft.apply(TableEdit {
        removed,
        added: entries.into_iter().map(|entry| (set.rank(entry), entry)).collect(),
    })?;
    Ok(if flags.incr { Reply::double_or_nil(last) } else { Reply::Integer(counted) })
}
