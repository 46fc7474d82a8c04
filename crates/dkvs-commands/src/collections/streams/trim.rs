//! `XTRIM`, and the same options of `XADD`.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::id::{IdRange, StreamId};
use super::records::{first, last};
use super::stream::Stream;
use crate::error::{CommandError, ParseError};
use crate::events::Event;
use crate::reply::Reply;
use crate::words::{is, not_negative};

/// With `~`, entries are removed in blocks of this many, so that most additions leave the first pages alone. A partial
/// block is removed too if it has more than `BLOCK_LEN_MAX` bytes.
const BLOCK_COUNT: usize = 100;
const BLOCK_LEN_MAX: usize = 4 << 10;

/// The `LIMIT` of a trim with `~` that names none.
const DEFAULT_LIMIT: usize = 100 * BLOCK_COUNT;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Trim {
    kept: KeptEntries,
    /// The most entries to remove, if the trim is approximate (`~`). `None` for an exact trim.
    rough_limit: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum KeptEntries {
    /// `MAXLEN`
    Last(usize),
    /// `MINID`
    From(StreamId),
}

/// A [`Trim`] while it is parsed.
#[derive(Default)]
pub(super) struct TrimOptions {
    kept: Option<KeptEntries>,
    is_rough: bool,
    limit: Option<usize>,
}

impl Trim {
    pub(super) fn parse(words: &[Bytes]) -> Result<Self, ParseError> {
        const NO_STRATEGY: ParseError =
            ParseError::Other("syntax error, XTRIM must be called with a trimming strategy");
        let mut options = TrimOptions::default();
        if !options.read(words)?.is_empty() {
            return Err(ParseError::Syntax);
        } else if options.kept.is_none() && options.limit == Some(0) {
            return Err(NO_STRATEGY);
        }
        options.finish()?.ok_or(NO_STRATEGY)
    }

    pub(super) fn run(self, stream: &mut Stream<'_>) -> Result<Reply, CommandError> {
        let entries = stream.entries(IdRange::ALL)?;
        let count = self.count(stream, &entries, None)?;
        stream.records.cut(first(&entries, count));
        Ok(Reply::length(count))
    }

    /// The trim of an `XADD`, which counts the `new` entry although the stream does not have it yet. Returns whether
    /// that entry survives the trim.
    pub(super) fn run_before_adding(
        self,
        stream: &mut Stream<'_>,
        new: StreamId,
    ) -> Result<bool, CommandError> {
        let entries = stream.entries(IdRange::ALL)?;
        let count = self.count(stream, &entries, Some(new))?;
        stream.records.cut(first(&entries, count));
        stream.event = (count > 0).then_some(Event::of('t', "xtrim"));
        Ok(count <= entries.len())
    }

    /// The number of entries to remove.
    fn count(
        self,
        stream: &Stream<'_>,
        entries: &Range<usize>,
        new: Option<StreamId>,
    ) -> Result<usize, CommandError> {
        let length = entries.len() + usize::from(new.is_some());
        let excess = match self.kept {
            KeptEntries::Last(count) => length.saturating_sub(count),
            KeptEntries::From(id) if new.is_some_and(|new| new < id) => length,
            KeptEntries::From(id) => stream.entries(IdRange::before(id))?.len(),
        };
        let Some(limit) = self.rough_limit else { return Ok(excess) };
        let allowed = first(entries, excess.min(limit));
        // As in Redis, blocks count from the first entry that the stream ever had.
        let added = usize::try_from(stream.counters()?.added).unwrap_or(usize::MAX);
        let kept = entries.len() - allowed.len();
        let rest = last(&allowed, added.saturating_sub(kept) % BLOCK_COUNT);
        // `rest` is the partial block at the end. It stays, unless it is long or the trim removes everything.
        if excess.min(limit) == length || stream.records.table.is_longer(&rest, BLOCK_LEN_MAX) {
            Ok(excess.min(limit))
        } else {
            Ok(allowed.len() - rest.len())
        }
    }
}

impl TrimOptions {
    /// Reads the options at the start of `words`, and returns the other words.
    pub(super) fn read<'w>(&mut self, mut words: &'w [Bytes]) -> Result<&'w [Bytes], ParseError> {
        loop {
            words = match words {
                [name, limit, rest @ ..] if is(name, "LIMIT") => {
                    self.limit = Some(not_negative(limit, "The LIMIT argument must be >= 0.")?);
                    rest
                }
                [name, ..] if !is(name, "MAXLEN") && !is(name, "MINID") => return Ok(words),
                [name, sign, threshold, rest @ ..] if sign == "~" || sign == "=" => {
                    self.is_rough = sign == "~";
                    self.read_threshold(name, threshold)?;
                    rest
                }
                [name, threshold, rest @ ..] => {
                    self.read_threshold(name, threshold)?;
                    rest
                }
                [] | [_] => return Ok(words),
            };
        }
    }

    pub(super) fn finish(self) -> Result<Option<Trim>, ParseError> {
        const NO_STRATEGY: &str = "syntax error, LIMIT cannot be used without specifying a trimming strategy";
        const NOT_ROUGH: &str = "syntax error, LIMIT cannot be used without the special ~ option";
        let rough_limit = match (self.limit, self.is_rough) {
            (Some(1..), _) if self.kept.is_none() => return Err(ParseError::Other(NO_STRATEGY)),
            (Some(_), false) => return Err(ParseError::Other(NOT_ROUGH)),
            (None, false) => None,
            (None, true) => Some(DEFAULT_LIMIT),
            (Some(0), true) => Some(usize::MAX),
            (Some(limit), true) => Some(limit),
        };
        Ok(self.kept.map(|kept| Trim { kept, rough_limit }))
    }

    fn read_threshold(&mut self, name: &[u8], threshold: &[u8]) -> Result<(), ParseError> {
        if self.kept.is_some() {
            return Err(ParseError::Incompatible("syntax error, MAXLEN and MINID"));
        }
        self.kept = Some(if is(name, "MAXLEN") {
            KeptEntries::Last(not_negative(threshold, "The MAXLEN argument must be >= 0.")?)
        } else {
            KeptEntries::From(StreamId::parse(threshold)?)
        });
        Ok(())
    }
}
