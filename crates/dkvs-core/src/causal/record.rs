//! A key's record on one replica: its siblings and its causal history.
//!
//! A [`Record`] is a *dotted version vector set* (Almeida et al. 2014, *Scalable and Accurate Causality Tracking
//! for Eventually Consistent Stores*): one version vector for the whole key, and siblings that each carry only the
//! dot of the event that wrote them.
//!
//! ```text
//!   replica X                        replica Y                      X merged with Y
//!   vv {A: 2, B: 1}                  vv {A: 1, B: 2}                vv {A: 2, B: 2}
//!   A2 "blue"                        A1 "red"                       A2 "blue"     Y has not heard of it
//!                                    B2 "green"                     B2 "green"    X has not heard of it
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
//! A record never drops a tombstone by itself: see [`crate::tombstone_gc`].

use std::cmp::Reverse;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::{SmallVec, smallvec};

use crate::causal::hlc::{Hlc, WallMs};
use crate::causal::version::{Actor, Dot, VersionVector};
use crate::limits::{SIBLINGS_LEN_MAX, VERSION_VECTOR_LEN_MAX};

/// Identifies a client's operation, so that retries can be deduplicated. 16 bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OpId {
    /// Drawn at random by each client.
    pub client: u64,
    /// Counted by the client.
    pub sequence: u64,
}

impl fmt::Debug for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}/{}", self.client, self.sequence)
    }
}

/// The result of a put or delete.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Body {
    /// A value, possibly empty.
    Value(Bytes),
    /// A deletion, kept as a sibling so that replicas can tell "deleted" from "never written".
    Tombstone,
}

impl Body {
    /// The value's bytes, if it is one.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Value(bytes) => Some(bytes),
            Self::Tombstone => None,
        }
    }

    /// Length of the value in bytes; 0 for a tombstone.
    #[must_use]
    pub fn len(&self) -> usize {
        self.value().map_or(0, Bytes::len)
    }

    /// Whether there are no value bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value(bytes) if bytes.len() <= 32 => write!(f, "{bytes:?}"),
            Self::Value(bytes) => write!(f, "{} bytes", bytes.len()),
            Self::Tombstone => f.write_str("tombstone"),
        }
    }
}

/// The contents of a put or delete, before it gets a dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The operation, so that a retry writes one value.
    pub op: OpId,
    /// The coordinator's timestamp.
    pub hlc: Hlc,
    /// Absolute wall time from which the value is hidden, chosen once by the coordinator.
    pub expires: Option<WallMs>,
    /// The value or tombstone. A tombstone with an expiry is an expired value whose bytes were dropped.
    pub body: Body,
}

/// A value or tombstone that no later write has replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The event that wrote it.
    pub dot: Dot,
    /// The value or deletion.
    pub write: Write,
}

impl Sibling {
    /// Concurrent siblings are shown latest first.
    ///
    /// A change of the expiry keeps the timestamp of its value, so concurrent ones tie. The longest life wins then, or
    /// a session would end although it was renewed. The dot breaks the remaining ties, so that all replicas agree.
    fn recency(&self) -> (Hlc, WallMs, Dot) {
        (self.write.hlc, self.write.expires.unwrap_or(WallMs::MAX), self.dot)
    }

    /// Whether the sibling has expired at `now`. One whose bytes were dropped has expired at any time.
    #[must_use]
    pub fn is_expired(&self, now: WallMs) -> bool {
        self.write.expires.is_some_and(|at| at <= now) || self.is_dropped()
    }

    /// Whether this is an expired value whose bytes were dropped.
    #[must_use]
    pub fn is_dropped(&self) -> bool {
        self.write.expires.is_some() && self.write.body == Body::Tombstone
    }
}

/// One replica's state of one key.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Record {
    vv: VersionVector,
    /// Sorted by dot, without duplicates, all covered by `vv`.
    siblings: SmallVec<[Sibling; 1]>,
}

impl Record {
    /// The record of a key nobody has written.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds a record from decoded parts, and adds the siblings' dots to the vector. `None` if a dot occurs twice.
    #[must_use]
    pub fn from_parts(mut vv: VersionVector, siblings: impl IntoIterator<Item = Sibling>) -> Option<Self> {
        let mut siblings: SmallVec<[Sibling; 1]> = siblings.into_iter().collect();
        siblings.sort_by_key(|sibling| sibling.dot);
        for sibling in &siblings {
            vv.add(sibling.dot);
        }
        let distinct = siblings.windows(2).all(|pair| matches!(pair, [a, b] if a.dot != b.dot));
        distinct.then_some(Self { vv, siblings })
    }

    /// A record that knows of the events in `vv`, and has no sibling yet. A decoder [pushes](Record::push) them.
    #[doc(hidden)]
    #[must_use]
    pub fn knowing(vv: VersionVector) -> Self {
        Self { vv, siblings: SmallVec::new() }
    }

    /// Appends a sibling. Returns false, and does not, unless the vector covers its dot and all other dots are lower.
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

    /// The record of an initial pair: older than any put, and equal on every server that is given the pair.
    #[must_use]
    pub fn initial(key: &[u8], value: Bytes) -> Self {
        let actor = Actor::initial(key, &value);
        let dot = Dot { actor, counter: 1 };
        let op = OpId { client: actor.incarnation, sequence: 0 };
        let write = Write { op, hlc: Hlc::default(), expires: None, body: Body::Value(value) };
        Self { vv: VersionVector::from_iter([dot]), siblings: smallvec![Sibling { dot, write }] }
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

    /// The siblings that a reader sees at `now`: unexpired, latest first, one per operation.
    #[must_use]
    pub fn values(&self, now: WallMs) -> Vec<&Sibling> {
        self.latest_first(now).into_iter().filter(|sibling| !sibling.is_expired(now)).collect()
    }

    /// All siblings, including expired ones: latest first, one per operation. An operation appears twice if only some
    /// of its duplicates have expired.
    #[must_use]
    pub fn latest_first(&self, now: WallMs) -> SmallVec<[&Sibling; 2]> {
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

    /// Bytes of values over all siblings.
    #[must_use]
    pub fn value_len(&self) -> usize {
        self.siblings.iter().map(|sibling| sibling.write.body.len()).sum()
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

    /// Drops the siblings that `context` covers, and merges `context` into the vector.
    pub fn discard(&mut self, context: &VersionVector) {
        self.siblings.retain(|sibling| !context.covers(sibling.dot));
        self.vv.merge(context);
    }

    /// Drops the bytes of values that expired before `long_ago`, and returns whether any did. The digest is unchanged.
    pub fn drop_expired(&mut self, long_ago: WallMs) -> bool {
        let mut dropped = false;
        for Sibling { write, .. } in &mut self.siblings {
            if write.body != Body::Tombstone && write.expires.is_some_and(|at| at < long_ago) {
                write.body = Body::Tombstone;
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
        !self.vv.is_empty() && self.siblings.iter().all(is_over)
    }

    /// Merges `other`. A sibling survives if both records have it, or if the record without it does not cover its dot.
    /// Bytes that either side has dropped stay dropped.
    pub fn merge(&mut self, other: &Self) {
        let ours = std::mem::take(&mut self.siblings);
        let mut theirs = other.siblings.iter().peekable();
        for sibling in ours {
            while let Some(new) = theirs.next_if(|new| new.dot < sibling.dot) {
                self.keep_unless_covered(new);
            }
            match theirs.next_if(|new| new.dot == sibling.dot) {
                Some(same) if same.is_dropped() => self.siblings.push(same.clone()),
                Some(_) => self.siblings.push(sibling),
                None if !other.vv.covers(sibling.dot) => self.siblings.push(sibling),
                None => {}
            }
        }
        for new in theirs {
            self.keep_unless_covered(new);
        }
        self.vv.merge(&other.vv);
    }

    fn keep_unless_covered(&mut self, sibling: &Sibling) {
        if !self.vv.covers(sibling.dot) {
            self.siblings.push(sibling.clone());
        }
    }

    /// Whether merging `other` would change nothing, apart from dropping expired bytes.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        self.vv.descends_from(&other.vv)
            && self.siblings.iter().all(|ours| other.holds(ours.dot) || !other.vv.covers(ours.dot))
    }

    /// The dots of the siblings that `vv` does not cover.
    #[must_use]
    pub fn dots_unknown_to(&self, vv: &VersionVector) -> Vec<Dot> {
        self.siblings.iter().map(|sibling| sibling.dot).filter(|&dot| !vv.covers(dot)).collect()
    }

    /// The dots that an owner reports to a coordinator that sent it `sent`. A blind put covers them in a second event.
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
        let covers_unseen = self.siblings.iter().any(|other| other.dot != dot && seen.covers(other.dot));
        if covers_unseen { before.clone() } else { seen }
    }

    /// Whether a sibling has this dot.
    #[must_use]
    pub fn holds(&self, dot: Dot) -> bool {
        self.siblings.binary_search_by_key(&dot, |sibling| sibling.dot).is_ok()
    }

    /// Whether the record is within the limits of its format. Only a faulty peer can make a merge exceed them.
    #[must_use]
    pub fn fits(&self) -> bool {
        self.vv.len() <= VERSION_VECTOR_LEN_MAX && self.siblings.len() <= SIBLINGS_LEN_MAX
    }

    /// Whether the merge with `other` [fits](Record::fits). Only for huge records does it take a trial to tell.
    pub(crate) fn fits_with(&self, other: &Self) -> bool {
        if self.vv.len() + other.vv.len() <= VERSION_VECTOR_LEN_MAX
            && self.siblings.len() + other.siblings.len() <= SIBLINGS_LEN_MAX
        {
            return true;
        }
        let mut merged = self.clone();
        merged.merge(other);
        merged.fits()
    }

    /// Streams the input of the record's digest: the vector and the siblings' dots.
    pub(crate) fn feed(&self, mut to: impl FnMut(&[u8])) {
        feed_dots(self.vv.iter(), &mut to);
        feed_dots(self.siblings.iter().map(|sibling| sibling.dot), &mut to);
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
        f.debug_struct("Record")
            .field("vv", &self.vv)
            .field("siblings", &siblings.collect::<Vec<_>>())
            .finish()
    }
}
