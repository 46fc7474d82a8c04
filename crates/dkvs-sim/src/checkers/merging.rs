//! The edits and reads of a key that merges, and what each must have seen.

use std::collections::BTreeMap;

use dkvs_core::causal::hlc::WallMs;

use super::clocks;
use super::evidence::{Evidence, Fate, Key, Write};
use crate::history::merging::{Change, DIGITS, Term};
use crate::history::{History, Micros, Operation};

/// The facts about one key.
pub(crate) struct MergingKey<'a> {
    pub(crate) key: &'a Key<'a>,
    /// Those that have not failed.
    edits: Vec<EditEvidence<'a>>,
    pub(crate) reads: Vec<Read<'a>>,
}

pub(crate) struct EditEvidence<'a> {
    pub(crate) op: &'a Operation,
    /// The operation with its read quorum.
    as_read: Operation,
    pub(crate) change: Change,
    pub(crate) is_acknowledged: bool,
    /// The earliest and the latest end of its TTL.
    pub(crate) expires: Option<(WallMs, WallMs)>,
}

pub(crate) struct Read<'a> {
    pub(crate) op: &'a Operation,
    pub(crate) sums: &'a BTreeMap<u32, u64>,
    /// Whether an expiry or an eviction may have come before it.
    pub(crate) may_follow_an_end: bool,
}

/// An acknowledged change of the expiry.
struct Extension<'a> {
    edit: &'a EditEvidence<'a>,
    /// The latest time of any clock until it has returned.
    ended: WallMs,
    /// From then on it may have missed elements: an edit has added them concurrently, to a key that was emptied.
    whole_until: Micros,
}

impl<'a> MergingKey<'a> {
    pub(crate) fn all(evidence: &'a Evidence<'a>) -> impl Iterator<Item = Self> {
        evidence.keys.values().map(|key| Self::of(evidence.history, key))
    }

    fn of(history: &'a History, key: &'a Key<'a>) -> Self {
        let edits: Vec<_> = key.writes.iter().filter_map(|write| EditEvidence::of(history, write)).collect();
        let extensions: Vec<_> =
            edits.iter().filter_map(|edit| Extension::of(history, key, edit, &edits)).collect();
        let read = |op: &'a Operation| {
            let sums = history.merging.sums.get(&op.id)?;
            let (_, by_then) = clocks::of_read(history, op.called, end(op));
            let known = extensions.iter().filter(|it| end(op) < it.whole_until && key.keeps(it.edit.op, op));
            let may_have_ended = |edit: &EditEvidence<'_>| {
                let Some((earliest, _)) = edit.expires else { return false };
                let is_replaced =
                    known.clone().any(|it| edit.is_seen_by(key, it.edit) && it.ended < earliest);
                history.merging.evicts || (earliest <= by_then && !is_replaced)
            };
            let may_follow_an_end = edits.iter().filter(|edit| edit.op.called <= end(op)).any(may_have_ended);
            Some(Read { op, sums, may_follow_an_end })
        };
        let reads = key.reads.iter().filter_map(|get| read(get.op)).collect();
        Self { key, edits, reads }
    }

    /// The edits that a read may show.
    pub(crate) fn edits_until(&self, read: &Read<'_>) -> impl Iterator<Item = &EditEvidence<'a>> + Clone {
        self.edits.iter().take_while(|edit| edit.op.called <= end(read.op))
    }

    /// The edits that a read must know of.
    pub(crate) fn edits_known_to(&self, read: &Read<'_>) -> impl Iterator<Item = &EditEvidence<'a>> {
        self.edits_until(read).filter(|edit| edit.is_acknowledged && self.key.keeps(edit.op, read.op))
    }

    /// Whether an edit must have read the result of a successful operation.
    pub(crate) fn has_seen(&self, edit: &EditEvidence<'_>, earlier: &Operation) -> bool {
        self.key.keeps(earlier, &edit.as_read)
    }
}

impl<'a> EditEvidence<'a> {
    fn of(history: &History, write: &Write<'a>) -> Option<Self> {
        if write.fate == Fate::Failed {
            return None;
        }
        let op = write.op;
        let edit = history.merging.edits.get(&op.id)?;
        let ends = |ttl_ms| {
            let last = if write.is_acknowledged() { end(op) } else { op.deadline };
            let (earliest, latest) = clocks::of_write(history, op.called, last);
            (earliest + ttl_ms, latest + ttl_ms)
        };
        Some(Self {
            op,
            as_read: Operation { quorum: edit.read_quorum, counts: edit.read_counts.clone(), ..op.clone() },
            change: edit.change,
            is_acknowledged: write.is_acknowledged(),
            expires: write.ttl_ms.map(ends),
        })
    }

    /// Whether a later edit must have read this one.
    fn is_seen_by(&self, key: &Key<'_>, later: &EditEvidence<'_>) -> bool {
        self.is_acknowledged && key.keeps(self.op, &later.as_read)
    }
}

impl<'a> Extension<'a> {
    fn of(
        history: &History,
        key: &Key<'_>,
        edit: &'a EditEvidence<'a>,
        all: &[EditEvidence<'a>],
    ) -> Option<Self> {
        if !edit.is_acknowledged || !matches!(edit.change, Change::Expire | Change::Persist) {
            return None;
        }
        let mut others = all.iter().filter(|other| other.op.id != edit.op.id);
        let concurrent = others.find(|other| !other.is_seen_by(key, edit) && !edit.is_seen_by(key, other));
        let is_removal = |other: &&EditEvidence<'_>| {
            matches!(other.change, Change::Remove(_) | Change::Set(_) | Change::Delete | Change::BlindDelete)
        };
        let both = concurrent.zip(all.iter().find(is_removal));
        Some(Self {
            edit,
            ended: clocks::of_write(history, 0, end(edit.op)).1,
            whole_until: both.map_or(Micros::MAX, |(other, removal)| other.op.called.max(removal.op.called)),
        })
    }
}

impl Read<'_> {
    /// The terms that count in its sums.
    pub(crate) fn terms(&self) -> impl Iterator<Item = Term> {
        let all = self.sums.keys().flat_map(|&name| (0..=DIGITS).map(move |digit| Term { name, digit }));
        all.filter(|term| self.shows(*term))
    }

    pub(crate) fn shows(&self, term: Term) -> bool {
        term.count_in(self.sums) > 0
    }
}

/// When an operation has returned.
pub(crate) fn end(op: &Operation) -> Micros {
    op.returned.unwrap_or(Micros::MAX)
}
