//! A key's record on one replica: its siblings and its causal history.
//!
//! A [`Record`] is a *dotted version vector set* (Almeida et al. 2014, *Scalable and Accurate Causality Tracking
//! for Eventually Consistent Stores*): one version vector for the whole key, and siblings that each carry only the
//! dot of the event that wrote them.
//!
//! ```text
//!   replica X                        replica Y                      X merged with Y
//!   vv {A: 2, B: 1}                  vv {A: 1, B: 2}                vv {A: 2, B: 2}
//!   A2 "blue"                        A1 "red"                       A2 "blue"     Y has not seen A2
//!                                    B2 "green"                     B2 "green"    X has not seen B2
//!                                                                   (A1 is gone: X knows it and no longer has it)
//! ```
//!
//! Invariants:
//! - The record's own vector covers the dot of each sibling.
//! - `merge` is commutative, associative and idempotent, so records may be reordered, duplicated or delayed.
//! - Only [`Record::event`] or [`Record::discard`] with a covering context removes a value. Merges spread the removal.
//! - Replicas exchange whole records. A vector sent with only some of its siblings would delete the others.
//!
//! # Expiry
//! An expired value is hidden from readers, but remains a sibling that a put has to replace. Merges, events and digests
//! ignore the clock, so replicas with skewed clocks still hold equal records. Long after the expiry,
//! [`Record::drop_expired`] turns the value into a tombstone with the same dot, which wins over it in every merge.
//!
//! # Parts
//! A counter or a set has [parts](crate::causal::part) beside its ordinary, *plain* siblings. One kind of part is the
//! *head*, which has the type and the expiry; the others are *elements* (members, fields, start values) and shares.
//! Parts have dots too, and merge by the same rule. An [edit](crate::merging::Editor) is a write that replaces only
//! some of them.
//!
//! A record never drops a tombstone by itself: see [`crate::tombstone_gc`].

use std::cmp::Reverse;
use std::fmt;

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

use crate::causal::hlc::{Hlc, WallMs};
use crate::causal::part::{CrdtHeader, Part, PartBody};
pub use crate::causal::sibling::{Body, OpId, Sibling, Write};
use crate::causal::version::{Actor, Dot, VersionVector};
use crate::limits::{PARTS_LEN_MAX, SIBLINGS_LEN_MAX, VERSION_VECTOR_LEN_MAX};
use crate::merging::MergedValue;
use crate::register::Kind;

/// One replica's state of one key.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Record {
    vv: VersionVector,
    /// Sorted by dot, without duplicates, all covered by `vv`.
    siblings: SmallVec<[Sibling; 1]>,
    /// Sorted, distinct and covered like `siblings`. No part has the dot of a sibling.
    parts: Vec<Part>,
}

impl Record {
    /// The record of a key nobody has written.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds a record without parts, and adds the siblings' dots to the vector. `None` if a dot occurs twice.
    #[must_use]
    pub fn from_siblings(mut vv: VersionVector, siblings: impl IntoIterator<Item = Sibling>) -> Option<Self> {
        let mut siblings: SmallVec<[Sibling; 1]> = siblings.into_iter().collect();
        siblings.sort_by_key(|sibling| sibling.dot);
        for sibling in &siblings {
            vv.add(sibling.dot);
        }
        let distinct = siblings.windows(2).all(|pair| matches!(pair, [a, b] if a.dot != b.dot));
        if !distinct {
            return None;
        }
        Some(Self { vv, siblings, parts: Vec::new() })
    }

    /// A record with the vector `vv` and no siblings yet. A decoder then [pushes](Record::push) the siblings.
    #[doc(hidden)]
    #[must_use]
    pub fn knowing(vv: VersionVector) -> Self {
        Self { vv, siblings: SmallVec::new(), parts: Vec::new() }
    }

    /// Appends a sibling, if the vector covers its dot and all other siblings have lower dots. Returns whether it did.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn push(&mut self, sibling: Sibling) -> bool {
        let is_next = self.siblings.last().is_none_or(|last| last.dot < sibling.dot);
        let fits = is_next && self.vv.covers(sibling.dot);
        if fits {
            self.siblings.push(sibling);
        }
        fits
    }

    /// Like [`Record::push`], for a part. All siblings must be pushed before the first part.
    #[doc(hidden)]
    #[must_use]
    pub fn push_part(&mut self, part: Part) -> bool {
        let is_next = self.parts.last().is_none_or(|last| last.dot < part.dot);
        let fits = is_next && self.vv.covers(part.dot) && !self.holds_sibling(part.dot);
        if fits {
            self.parts.push(part);
        }
        fits
    }

    /// The record of an initial pair, a key and value from a server's command line. It is older than any put, and equal
    /// on every server that is given the pair.
    #[must_use]
    pub fn initial(key: &[u8], value: Bytes) -> Self {
        let actor = Actor::initial(key, &value);
        let dot = Dot { actor, counter: 1 };
        let op = OpId { client: actor.incarnation, sequence: 0 };
        let write = Write { op, hlc: Hlc::default(), expires: None, body: Body::Value(value) };
        Self {
            vv: VersionVector::from_iter([dot]),
            siblings: smallvec![Sibling { dot, write }],
            parts: Vec::new(),
        }
    }

    /// The record's version vector.
    #[must_use]
    pub fn vv(&self) -> &VersionVector {
        &self.vv
    }

    /// The siblings, sorted by dot. A retried put may appear twice; see [`Record::values`].
    #[must_use]
    pub fn siblings(&self) -> &[Sibling] {
        &self.siblings
    }

    /// The parts, sorted by dot.
    #[must_use]
    #[doc(hidden)]
    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// All copies of all heads.
    #[doc(hidden)]
    pub fn heads(&self) -> impl Iterator<Item = &CrdtHeader> {
        self.parts.iter().filter_map(Part::head)
    }

    /// The latest timestamp in the record. No element is later than its head.
    #[must_use]
    pub fn last_written(&self) -> Option<Hlc> {
        let plain = self.siblings.iter().map(|sibling| sibling.write.hlc).max();
        plain.max(self.heads().map(|head| head.written).max())
    }

    /// The timestamp for a tombstone that no client has requested: just before the latest plain sibling. Such a
    /// tombstone hides what the siblings hid, but neither a rewrite of them nor a later write.
    #[must_use]
    pub fn removal_time(&self) -> Hlc {
        // A set or hash gets the oldest timestamp, since a later string would hide the members that others add.
        if MergedValue::of(self, 0).is_some_and(|merged| merged.kind() != Kind::STRING) {
            return Hlc::default();
        }
        self.siblings.iter().map(|sibling| sibling.write.hlc.previous()).max().unwrap_or_default()
    }

    /// Whether a sibling or a head has an expiry, which may have passed.
    #[must_use]
    pub fn has_expiry(&self) -> bool {
        self.siblings.iter().any(|sibling| sibling.write.expires.is_some())
            || self.heads().any(|head| head.expires.is_some())
    }

    /// The siblings that a reader sees at `now`: unexpired, latest first, one per operation.
    #[must_use]
    pub fn values(&self, now: WallMs) -> Vec<&Sibling> {
        self.latest_first(now).into_iter().filter(|sibling| !sibling.is_expired(now)).collect()
    }

    /// All siblings, including expired ones: latest first, one per operation. An operation appears twice if only some
    /// of its duplicates have expired.
    #[must_use]
    pub fn latest_first(&self, now: WallMs) -> SmallVec<[&Sibling; 2]> {
        if let [only] = &self.siblings[..] {
            return smallvec![only];
        }
        let mut latest_first: SmallVec<[&Sibling; 2]> = self.siblings.iter().collect();
        latest_first.sort_by_key(|sibling| Reverse(sibling.recency()));
        let mut shown = SmallVec::with_capacity(latest_first.len());
        for sibling in latest_first {
            let is_same = |earlier: &&Sibling| {
                earlier.write.op == sibling.write.op && earlier.is_expired(now) == sibling.is_expired(now)
            };
            if !shown.iter().any(is_same) {
                shown.push(sibling);
            }
        }
        shown
    }

    /// The unexpired sibling with the latest timestamp. With `now` = 0, only values whose bytes
    /// were dropped are skipped.
    #[must_use]
    pub fn winner(&self, now: WallMs) -> Option<&Sibling> {
        let shown = self.siblings.iter().filter(|sibling| !sibling.is_expired(now));
        shown.max_by_key(|sibling| sibling.recency())
    }

    /// The sibling that `op` wrote, if nobody has replaced it.
    #[must_use]
    pub fn written_by(&self, op: OpId) -> Option<&Sibling> {
        self.siblings.iter().find(|sibling| sibling.write.op == op)
    }

    /// Bytes of values over all siblings and parts.
    #[must_use]
    pub fn value_len(&self) -> usize {
        let plain: usize = self.siblings.iter().map(|sibling| sibling.write.body.len()).sum();
        plain + self.parts.iter().map(Part::value_len).sum::<usize>()
    }

    /// Adds a put or delete. It replaces initial values and those that `context` covers. The others remain siblings.
    ///
    /// # Panics
    /// When `dot` is already known. Reusing a dot would lose a value.
    pub fn event(&mut self, context: &VersionVector, dot: Dot, write: Write) {
        self.discard(context);
        assert!(!self.vv.covers(dot), "dot {dot:?} was used before: {:?} knows it", self.vv);
        self.siblings.retain(|sibling| !sibling.dot.actor.is_initial());
        self.vv.add(dot);
        let at = self.siblings.partition_point(|sibling| sibling.dot < dot);
        self.siblings.insert(at, Sibling { dot, write });
    }

    /// Adds a part under a new dot.
    pub(crate) fn add_part(&mut self, part: Part) {
        assert!(!self.vv.covers(part.dot), "dot {:?} was used before: {:?} knows it", part.dot, self.vv);
        self.vv.add(part.dot);
        self.parts.insert(self.parts.partition_point(|other| other.dot < part.dot), part);
    }

    /// Removes the parts that `is_removed` selects. The vector still covers them, so merges spread their removal.
    pub(crate) fn remove_parts(&mut self, is_removed: impl Fn(&Part) -> bool) {
        self.parts.retain(|part| !is_removed(part));
    }

    /// Drops the siblings and parts that `context` covers, and merges `context` into the vector.
    pub fn discard(&mut self, context: &VersionVector) {
        self.siblings.retain(|sibling| !context.covers(sibling.dot));
        self.remove_parts(|part| context.covers(part.dot));
        self.vv.merge(context);
    }

    /// Drops the bytes of values that expired before `long_ago`, and returns whether any did. The digest is unchanged.
    ///
    /// Expired heads are only marked as expired for good. Their elements stay, because another owner may have extended
    /// the expiry.
    pub fn drop_expired(&mut self, long_ago: WallMs) -> bool {
        let mut dropped = false;
        for Sibling { write, .. } in &mut self.siblings {
            if write.body != Body::Tombstone && write.expires.is_some_and(|at| at < long_ago) {
                write.body = Body::Tombstone;
                dropped = true;
            }
        }
        for part in &mut self.parts {
            if let PartBody::Head(head) = &mut part.body
                && !head.is_marked
                && head.expires.is_some_and(|at| at < long_ago)
            {
                head.is_marked = true;
                dropped = true;
            }
        }
        dropped
    }

    /// Whether the record has only tombstones and values that expired before `long_ago`. False for an empty record.
    #[must_use]
    pub fn is_deleted(&self, long_ago: WallMs) -> bool {
        let is_over = |Sibling { write, .. }: &Sibling| {
            write.body == Body::Tombstone || write.expires.is_some_and(|at| at < long_ago)
        };
        // A plain sibling may hide parts that never expire.
        let are_parts_over =
            || MergedValue::of(self, long_ago.saturating_sub(1)).is_none_or(|merged| merged.has_expired());
        !self.vv.is_empty() && self.siblings.iter().all(is_over) && are_parts_over()
    }

    /// Merges `other`. A sibling survives if both records have it, or if the record without it does not cover its dot.
    /// Bytes that either side has dropped stay dropped.
    pub fn merge(&mut self, other: &Self) {
        let ours = std::mem::take(&mut self.siblings);
        survivors(ours, &self.vv, &other.siblings, &other.vv, |sibling| self.siblings.push(sibling));
        if !self.parts.is_empty() || !other.parts.is_empty() {
            let ours = std::mem::take(&mut self.parts);
            survivors(ours, &self.vv, &other.parts, &other.vv, |part| self.parts.push(part));
        }
        self.vv.merge(&other.vv);
    }

    /// Whether merging `other` would change nothing, apart from dropping expired bytes.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        self.vv.descends_from(&other.vv)
            && self.dots().all(|ours| other.holds(ours) || !other.vv.covers(ours))
    }

    /// The dots of the siblings and parts that `vv` does not cover.
    #[must_use]
    pub fn dots_unknown_to(&self, vv: &VersionVector) -> Vec<Dot> {
        self.dots().filter(|&dot| !vv.covers(dot)).collect()
    }

    /// The dots that an owner reports to a coordinator that sent it `sent`. A put without a context covers them in a
    /// second event.
    ///
    /// They are the local siblings that `sent` does not cover. If there are any, the uncovered entries of the local
    /// vector are added, because a third owner may still hold values that those siblings replaced.
    ///
    /// The result is empty if a sibling of `sent` was already replaced here: a put must not undo later writes.
    #[must_use]
    pub fn missed_by(&self, sent: &Self) -> Vec<Dot> {
        let mut missed = self.dots_unknown_to(&sent.vv);
        let replaced = |dot| self.vv.covers(dot) && !self.holds(dot);
        if missed.is_empty() || sent.siblings.iter().any(|sibling| replaced(sibling.dot)) {
            return Vec::new();
        }
        missed.extend(self.vv.iter().filter(|&dot| !sent.vv.covers(dot) && !self.holds(dot)));
        missed
    }

    /// The context to return to a client whose put became event `dot`. `before` is the context that the client sent.
    ///
    /// A vector that covers `dot` also covers its actor's earlier dots. If one of those is a sibling that the client
    /// has not seen, `dot` is left out. Otherwise the client's next put would replace that sibling too.
    #[must_use]
    pub fn seen_after(&self, before: &VersionVector, dot: Dot) -> VersionVector {
        let mut seen = before.clone();
        seen.add(dot);
        let covers_unseen = self.dots().any(|other| other != dot && seen.covers(other));
        if covers_unseen { before.clone() } else { seen }
    }

    /// Whether a sibling or a part has this dot.
    #[must_use]
    pub fn holds(&self, dot: Dot) -> bool {
        self.holds_sibling(dot) || self.parts.binary_search_by_key(&dot, |part| part.dot).is_ok()
    }

    fn holds_sibling(&self, dot: Dot) -> bool {
        self.siblings.binary_search_by_key(&dot, |sibling| sibling.dot).is_ok()
    }

    fn dots(&self) -> impl Iterator<Item = Dot> {
        self.siblings.iter().map(Dotted::dot).chain(self.parts.iter().map(Dotted::dot))
    }

    /// Whether the record is within the limits of its format. Only a faulty peer can make a merge exceed them.
    #[must_use]
    pub fn fits(&self) -> bool {
        self.vv.len() <= VERSION_VECTOR_LEN_MAX
            && self.siblings.len() <= SIBLINGS_LEN_MAX
            && self.parts.len() <= PARTS_LEN_MAX
    }

    /// Whether the merge with `other` [fits](Record::fits). Only huge records need a trial merge.
    pub(crate) fn fits_with(&self, other: &Self) -> bool {
        if self.vv.len() + other.vv.len() <= VERSION_VECTOR_LEN_MAX
            && self.siblings.len() + other.siblings.len() <= SIBLINGS_LEN_MAX
            && self.parts.len() + other.parts.len() <= PARTS_LEN_MAX
        {
            return true;
        }
        let mut merged = self.clone();
        merged.merge(other);
        merged.fits()
    }

    /// Streams the input of the record's digest: the vector, and the dots of siblings and parts.
    pub(crate) fn feed(&self, mut to: impl FnMut(&[u8])) {
        feed_dots(self.vv.iter(), &mut to);
        feed_dots(self.siblings.iter().map(|sibling| sibling.dot), &mut to);
        if !self.parts.is_empty() {
            feed_dots(self.parts.iter().map(|part| part.dot), &mut to);
        }
    }
}

/// A sibling or a part, reduced to what a merge needs.
trait Dotted: Clone {
    fn dot(&self) -> Dot;

    /// Whether a server has found that this item expired long ago, and has dropped a sibling's bytes or marked a head.
    fn is_over(&self) -> bool;
}

impl Dotted for Sibling {
    fn dot(&self) -> Dot {
        self.dot
    }

    fn is_over(&self) -> bool {
        self.is_dropped()
    }
}

impl Dotted for Part {
    fn dot(&self) -> Dot {
        self.dot
    }

    fn is_over(&self) -> bool {
        self.head().is_some_and(|head| head.is_marked)
    }
}

/// Passes the survivors of a merge to `keep`, in the order of their dots. An item survives if both sides have it, or if
/// the other side's vector does not cover it.
fn survivors<T: Dotted>(
    ours: impl IntoIterator<Item = T>,
    our_vv: &VersionVector,
    theirs: &[T],
    their_vv: &VersionVector,
    mut keep: impl FnMut(T),
) {
    let mut theirs = theirs.iter().peekable();
    for own in ours {
        while let Some(new) = theirs.next_if(|new| new.dot() < own.dot()) {
            if !our_vv.covers(new.dot()) {
                keep(new.clone());
            }
        }
        match theirs.next_if(|new| new.dot() == own.dot()) {
            // The expired form wins, or each merge would bring back what was dropped.
            Some(same) if same.is_over() => keep(same.clone()),
            Some(_) => keep(own),
            None if !their_vv.covers(own.dot()) => keep(own),
            // The other copy has seen this sibling and lacks it, so a write has replaced it.
            None => {}
        }
    }
    for new in theirs.filter(|new| !our_vv.covers(new.dot())) {
        keep(new.clone());
    }
}

fn feed_dots(dots: impl ExactSizeIterator<Item = Dot>, to: &mut impl FnMut(&[u8])) {
    to(&(dots.len() as u64).to_be_bytes());
    for Dot { actor, counter } in dots {
        to(&actor.incarnation.to_be_bytes());
        to(&actor.epoch.to_be_bytes());
        to(&counter.to_be_bytes());
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let siblings = self.siblings.iter().map(|sibling| (sibling.dot, &sibling.write.body));
        let mut record = f.debug_struct("Record");
        record.field("vv", &self.vv).field("siblings", &siblings.collect::<Vec<_>>());
        if !self.parts.is_empty() {
            record.field("parts", &self.parts);
        }
        record.finish()
    }
}
