//! Walks through a collection in Redis, in pieces that fit the budget's *window*: the bytes that Redis can buffer for
//! us without harm.
//!
//! A piece is a number of elements, whose lengths in bytes are not known beforehand. So the first piece is short, and
//! each has at most twice the elements of the one before. A scan (`HSCAN`, `SSCAN`, `ZSCAN`) returns elements in the
//! order of their hashes, so its pieces stay near the mean length. A list or stream may have all its long elements in a
//! row, so its pieces must allow for that.

use dkvs::Bytes;
use dkvs::register::{COLLECTION_LEN_MAX, Kind};
use dkvs_commands::{Element, EntryId, StreamElement};
use dkvs_core::register::ELEMENT_LEN_MAX;

use super::budget::Budget;
use super::replies::Replies;
use super::source::Source;
use super::stream::{ReceivedEntry, read_entry};
use super::types::RedisType;
use crate::error::Error;

/// The approximate maximum that RESP adds to an element, including the digits of a score.
pub(super) const FRAMING_LEN: usize = 48;

/// The worst-case length assumed for each unseen element. Even a piece of such elements must not make Redis evict keys.
/// Assuming the real limit of an element would make most pieces tiny.
const ELEMENT_LEN_FEARED: usize = 128 << 10;

/// A piece of a scan has room for this many copies of the longest element, because outliers may coincide by chance.
const OUTLIERS: usize = 16;

/// The most elements in the first piece.
const PIECE_FIRST: usize = 8;

/// The most elements in any piece.
const PIECE_MAX: usize = 1_024;

/// A walk through one collection. If the collection changes meanwhile, an element may be returned twice or not at all.
pub(super) struct Pieces {
    key: Bytes,
    kind: Kind,
    cursor: usize,
    /// The cursor of a stream.
    next_id: EntryId,
    /// About how many elements the next piece has.
    count: usize,
    /// The initial estimate of the mean element length.
    element_len: usize,
    /// The number of elements so far.
    seen: usize,
    /// An upper bound on the total bytes of elements that may be longer than expected, because no walk has seen them
    /// yet. 0 if an earlier walk has seen all elements, and `usize::MAX` if no bound is known.
    pub(super) unseen_len_max: usize,
    /// The length of the longest element so far.
    pub(super) longest_len: usize,
    /// The total length of the elements so far, as DKVS encodes them.
    pub(super) len: usize,
    pub(super) has_long_element: bool,
    pub(super) state: Walk,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Walk {
    Unfinished,
    Ended,
    /// The key has another type now.
    Replaced,
}

pub(super) enum Received<'a> {
    Element(Element<'a>),
    Entry(ReceivedEntry),
}

impl Pieces {
    /// Starts a walk. `element_len` is an estimate of the mean length. `longest_len` is 0 unless an earlier walk has
    /// measured it.
    pub(super) fn new(key: Bytes, kind: Kind, element_len: usize, longest_len: usize) -> Self {
        Self {
            key,
            kind,
            cursor: 0,
            next_id: EntryId::default(),
            count: PIECE_FIRST,
            element_len,
            unseen_len_max: 0,
            seen: 0,
            longest_len,
            len: 0,
            has_long_element: false,
            state: Walk::Unfinished,
        }
    }

    /// Sizes the next piece to fit the budget's window, and returns how many bytes of the window it uses.
    pub(super) fn plan(&mut self, budget: Budget) -> usize {
        let window_len = budget.window_len;
        let is_ordered = matches!(self.kind, Kind::LIST | Kind::STREAM);
        let mut element_len = self.element_len.max(self.longest_len).saturating_add(FRAMING_LEN);
        if !is_ordered {
            let mean_len = self.element_len.max(self.len / self.seen.max(1)).saturating_add(FRAMING_LEN);
            // The larger the outliers are against the window, the fewer elements a piece may have.
            let margin = 1 + OUTLIERS.saturating_mul(self.longest_len) / window_len;
            element_len = element_len.min(mean_len.saturating_mul(margin));
        }
        self.count = self.count.min(window_len / element_len).max(1);
        // Lists and streams must allow for the worst case. So must the first piece of a scan, if Redis has not reported
        // the collection's memory.
        let is_blind = self.seen == 0 && self.unseen_len_max == usize::MAX;
        let Some(eviction_len) = budget.eviction_len.filter(|_| is_ordered || is_blind) else {
            return (self.count * element_len).max(self.longest_len);
        };
        if self.unseen_len_max > eviction_len / 2 {
            self.count = self.count.min(eviction_len / 4 * 3 / ELEMENT_LEN_FEARED).max(1);
        }
        // The worst case is charged at half its length, so it may take two windows. A window is only a third of the
        // free memory.
        let feared_len = self.unseen_len_max.min(self.count * ELEMENT_LEN_FEARED);
        (self.count * element_len).max(feared_len / 2)
    }

    /// The command for the next piece.
    pub(super) fn command(&self) -> Vec<Bytes> {
        let key = self.key.clone();
        let number = |number: usize| Bytes::from(number.to_string());
        let name = RedisType::of_read(self.kind).piece.into();
        match self.kind {
            Kind::LIST => vec![name, key, number(self.cursor), number(self.cursor + self.count - 1)],
            Kind::STREAM => {
                let first = String::from(self.next_id).into();
                vec![name, key, first, "+".into(), "COUNT".into(), number(self.count)]
            }
            _ => vec![name, key, number(self.cursor), "COUNT".into(), number(self.count)],
        }
    }

    /// Reads the reply to [`command`](Self::command).
    pub(super) async fn read(
        &mut self,
        replies: &mut Replies<'_>,
        take: &mut impl FnMut(Received<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(words) = replies.array_of(&self.key).await? else {
            self.state = Walk::Replaced;
            return Ok(());
        };
        let has_more = if self.kind == Kind::STREAM {
            self.read_entries(replies, words, take).await?
        } else {
            self.read_elements(replies, words, take).await?
        };
        self.state = if has_more { Walk::Unfinished } else { Walk::Ended };
        self.count = PIECE_MAX.min(2 * self.count);
        Ok(())
    }

    /// Requests one piece after another, until the collection ends or is too long.
    pub(super) async fn read_all(
        &mut self,
        source: &Source,
        mut take: impl FnMut(Received<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while self.state == Walk::Unfinished && self.len <= COLLECTION_LEN_MAX {
            self.plan(source.budget().await?);
            source
                .redis
                .exchange(&[self.command()], async |replies| self.read(replies, &mut take).await)
                .await?;
        }
        Ok(())
    }

    /// Reads the elements of one piece, and returns whether more follow.
    async fn read_elements(
        &mut self,
        replies: &mut Replies<'_>,
        mut words: usize,
        take: &mut impl FnMut(Received<'_>) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let peer = replies.peer;
        if self.kind == Kind::LIST {
            self.cursor = if words < self.count { 0 } else { self.cursor + words };
        } else if words == 2 {
            let next = peer.of_key(&self.key, replies.whole().await?)?;
            (self.cursor, words) =
                next.zip(replies.array_of(&self.key).await?).ok_or_else(|| peer.bad_reply())?;
        } else {
            return Err(peer.bad_reply());
        }
        let kind = self.kind;
        let add = |element: Element<'_>| {
            self.add(element.flat_len(kind));
            take(Received::Element(element))
        };
        let skipped_len = replies.elements(kind, words, add).await?;
        if skipped_len > 0 {
            self.add(skipped_len);
            self.has_long_element = true;
        }
        Ok(self.cursor != 0)
    }

    /// Reads the stream entries of one piece, and returns whether more follow.
    async fn read_entries(
        &mut self,
        replies: &mut Replies<'_>,
        count: usize,
        take: &mut impl FnMut(Received<'_>) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let mut next_id = None;
        for _ in 0..count {
            let entry = read_entry(replies).await?;
            self.add(entry.len.saturating_add(StreamElement::ENTRY_OVERHEAD));
            self.has_long_element |= entry.len > ELEMENT_LEN_MAX;
            next_id = entry.id.successor();
            take(Received::Entry(entry))?;
        }
        self.next_id = next_id.unwrap_or_default();
        Ok(count >= self.count && next_id.is_some())
    }

    fn add(&mut self, element_len: usize) {
        self.seen += 1;
        self.len = self.len.saturating_add(element_len);
        self.longest_len = self.longest_len.max(element_len);
    }
}
