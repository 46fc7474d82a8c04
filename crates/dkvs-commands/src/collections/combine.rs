//! Unions, intersections and differences of sets and sorted sets.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_core::register::{Kind, VALUE_LEN_MAX, Value};
use serde::{Deserialize, Serialize};

use super::flat::{Element, Flat};
use super::shown::Shown;
use super::table::Table;
use crate::double;
use crate::error::CommandError;
use crate::events::Event;
use crate::items::{ITEMS_LEN_MAX, Item, Items};
use crate::reply::{Reply, Shape};
use crate::slot::Slot;
use crate::tree::SOURCES_LEN_MAX;
use crate::words::{integer, is};

/// A set operation such as `SUNION` or `ZINTERCARD`, without its keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Combination {
    operator: Operator,
    /// Whether it is a command for sorted sets. These take sets too, whose members have the score 1.
    has_scores: bool,
    /// Redis reports wrong options only after it has checked the kinds of the values.
    options: Result<Options, CommandError>,
    /// The full number of members in each source, if some sources were filtered down to the relevant members.
    #[serde(skip)]
    pub(crate) full_counts: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Operator {
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Options {
    /// One weight for each source, or none.
    weights: Items,
    aggregate: Aggregate,
    with_scores: bool,
    /// If set, the reply is the number of members, up to this limit. 0 means no limit.
    counts: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
}

impl Combination {
    /// The event of a command that stores it.
    pub(crate) fn event(&self) -> Event {
        let (for_sets, for_sorted_sets) = match self.operator {
            Operator::Union => ("sunionstore", "zunionstore"),
            Operator::Intersection => ("sinterstore", "zinterstore"),
            Operator::Difference => ("sdiffstore", "zdiffstore"),
        };
        if self.has_scores { Event::of('z', for_sorted_sets) } else { Event::of('s', for_sets) }
    }

    /// Reads the options that follow the `sources` keys of the named command.
    pub(super) fn parse(name: &str, sources: usize, options: &[Bytes]) -> Self {
        let operator = match name {
            _ if name.contains("union") => Operator::Union,
            _ if name.contains("inter") => Operator::Intersection,
            _ => Operator::Difference,
        };
        Self {
            full_counts: Vec::new(),
            operator,
            has_scores: name.starts_with('z'),
            options: Options::parse(name, sources, options),
        }
    }

    /// The reply for the values of the keys, in the order in which the command names them.
    #[must_use]
    pub fn run(&self, values: &[Option<&Value>]) -> Reply {
        self.reply(values.iter().copied(), ITEMS_LEN_MAX)
    }

    pub(crate) fn reply<'a>(&self, values: impl Iterator<Item = Option<&'a Value>>, len_max: usize) -> Reply {
        let reply = self.members(values).and_then(|(members, options)| match options.counts {
            Some(0) => Ok(Reply::length(members.len())),
            Some(limit) => Ok(Reply::length(members.len().min(limit))),
            None if self.has_scores => {
                Shown::scores_if(options.with_scores).list(members.into_iter(), len_max)
            }
            None => Shown::Names.shaped(Shape::Set, members.into_iter(), len_max),
        });
        reply.unwrap_or_else(Reply::Error)
    }

    /// The index of a short source that contains all members of the result, given the lengths of all sources. A union
    /// has none.
    pub(crate) fn pivot(&self, lens: &[usize]) -> Option<usize> {
        match self.operator {
            Operator::Union => None,
            Operator::Intersection => (0..lens.len()).min_by_key(|index| lens[*index]),
            Operator::Difference => Some(0),
        }
    }

    pub(super) fn error(&self) -> Option<CommandError> {
        self.options.as_ref().err().copied()
    }

    pub(super) fn carried_len(&self) -> usize {
        self.options.as_ref().map_or(0, |options| options.weights.bytes().len())
    }

    /// Replaces the value by a combination of itself, named `copies` times as a source. The result has no expiry.
    pub(super) fn store(&self, slot: &mut Slot, copies: usize) -> Result<Reply, CommandError> {
        // Copies of no value combine to nothing, however many there are.
        let copies = if slot.value.is_some() { copies } else { 1 };
        let (value, count) = self.value(std::iter::repeat_n(slot.value.as_ref(), copies), VALUE_LEN_MAX)?;
        slot.replace_if_different(value);
        Ok(Reply::length(count))
    }

    /// The result as a flat value, and the number of its members.
    pub(crate) fn value<'a>(
        &self,
        values: impl Iterator<Item = Option<&'a Value>>,
        len_max: usize,
    ) -> Result<(Option<Value>, usize), CommandError> {
        let (members, _) = self.members(values)?;
        let kind = self.kinds()[0];
        let count = members.len();
        Ok((Flat::encode(kind, members, len_max)?.map(|bytes| Value { kind, bytes, expires: None }), count))
    }

    /// The kinds of sources. The first is that of the result.
    pub(crate) fn kinds(&self) -> &'static [Kind] {
        if self.has_scores { &[Kind::SORTED_SET, Kind::SET] } else { &[Kind::SET] }
    }

    /// The result, in the order of its kind.
    fn members<'a>(
        &self,
        values: impl Iterator<Item = Option<&'a Value>>,
    ) -> Result<(Vec<Element<'a>>, &Options), CommandError> {
        let mut tables = Vec::new();
        let mut len = 0;
        for value in values {
            // Opening a source is work too, however short it is.
            len += value.map_or(0, |value| value.bytes.len() + size_of::<Table<'_>>());
            // Only a bundle sets `full_counts`. It has already checked its sources against a limit of its own.
            if len > SOURCES_LEN_MAX && self.full_counts.is_empty() {
                return Err(CommandError::TooMuchWork);
            }
            tables.push(Table::of(value, self.kinds())?.checked()?);
        }
        let options = self.options.as_ref().map_err(|error| *error)?;
        let weights = options.weights.doubles().chain(std::iter::repeat(1.0));
        let mut sources: Vec<_> =
            tables.into_iter().zip(weights).map(|(table, weight)| Source { table, weight }).collect();
        if self.operator != Operator::Difference {
            // The sources are sorted by size, because Redis adds their scores in that order, which decides the
            // rounding.
            let mut numbered = Vec::from_iter(sources.into_iter().enumerate());
            numbered.sort_by_key(|(index, source)| {
                self.full_counts.get(*index).copied().unwrap_or(source.table.len())
            });
            sources = numbered.into_iter().map(|(_, source)| source).collect();
        }
        let mut members = match (self.operator, &sources[..]) {
            (Operator::Union, _) | (_, []) => union(&sources, options.aggregate),
            (Operator::Intersection, [first, others @ ..]) => intersection(*first, others, options.aggregate),
            (Operator::Difference, [first, others @ ..]) => difference(*first, others),
        };
        Element::sort(self.kinds()[0], &mut members);
        Ok((members, options))
    }
}

impl Options {
    fn parse(name: &str, sources: usize, mut words: &[Bytes]) -> Result<Self, CommandError> {
        let counts = name.ends_with("card");
        let stores = name.ends_with("store");
        let weighs = !counts && !name.contains("diff");
        let mut options = Self { counts: counts.then_some(0), ..Self::default() };
        while let [word, rest @ ..] = words {
            words = match rest {
                _ if weighs && is(word, "WEIGHTS") && rest.len() >= sources => {
                    let weights =
                        rest[..sources].iter().map(|weight| double::exact(weight).map(Item::Double));
                    let weights: Vec<_> =
                        weights.collect::<Option<_>>().ok_or(CommandError::WeightNotFloat)?;
                    options.weights = Items::arguments(weights)?;
                    &rest[sources..]
                }
                [how, rest @ ..] if weighs && is(word, "AGGREGATE") => {
                    let known = [("SUM", Aggregate::Sum), ("MIN", Aggregate::Min), ("MAX", Aggregate::Max)];
                    options.aggregate =
                        known.iter().find(|(name, _)| is(how, name)).ok_or(CommandError::Syntax)?.1;
                    rest
                }
                _ if !counts && !stores && is(word, "WITHSCORES") => {
                    options.with_scores = true;
                    rest
                }
                [limit, rest @ ..] if counts && is(word, "LIMIT") => {
                    let limit = integer(limit).and_then(|limit| usize::try_from(limit).ok());
                    options.counts = Some(limit.ok_or(CommandError::NegativeLimit)?);
                    rest
                }
                _ => return Err(CommandError::Syntax),
            };
        }
        Ok(options)
    }
}

impl Aggregate {
    fn of(self, so_far: f64, score: f64) -> f64 {
        match self {
            Self::Sum => or_zero(so_far + score),
            Self::Min if score < so_far => score,
            Self::Max if score > so_far => score,
            Self::Min | Self::Max => so_far,
        }
    }
}

#[derive(Clone, Copy)]
struct Source<'a> {
    table: Table<'a>,
    weight: f64,
}

impl<'a> Source<'a> {
    fn entries(self) -> impl Iterator<Item = Element<'a>> {
        self.table.directed(0..self.table.len(), false)
    }

    fn score(self, entry: Element<'_>) -> f64 {
        self.weight * if self.table.kind() == Kind::SET { 1.0 } else { entry.score }
    }
}

fn union<'a>(sources: &[Source<'a>], aggregate: Aggregate) -> Vec<Element<'a>> {
    let mut scores = BTreeMap::new();
    for source in sources {
        for entry in source.entries() {
            let score = or_zero(source.score(entry));
            scores
                .entry(entry.name)
                .and_modify(|so_far| *so_far = aggregate.of(*so_far, score))
                .or_insert(score);
        }
    }
    scores.into_iter().map(|(name, score)| Element::scored(name, score)).collect()
}

fn intersection<'a>(first: Source<'a>, others: &[Source<'a>], aggregate: Aggregate) -> Vec<Element<'a>> {
    let common = |entry: Element<'a>| {
        let score = others.iter().try_fold(or_zero(first.score(entry)), |so_far, other| {
            Some(aggregate.of(so_far, other.score(other.table.find(entry.name)?)))
        });
        Some(Element::scored(entry.name, score?))
    };
    first.entries().filter_map(common).collect()
}

/// The members of `first` that no other source has. It scans the others once, because searching many small sources for
/// each member would be quadratic.
fn difference<'a>(first: Source<'a>, others: &[Source<'a>]) -> Vec<Element<'a>> {
    let mut is_kept = vec![true; first.table.len()];
    for entry in others.iter().flat_map(|other| other.entries()) {
        if let Some(position) = first.table.position(entry.name) {
            is_kept[position] = false;
        }
    }
    let kept = first.entries().zip(is_kept).filter(|(_, is_kept)| *is_kept);
    kept.map(|(entry, _)| Element::scored(entry.name, first.score(entry))).collect()
}

/// Replaces NaN by 0, as Redis does for infinity times 0 and for the sum of both infinities.
fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
