//! The record of a key on one of its owners: the current values, and the history of the replaced ones.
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
//! - `merge` is commutative, associative and idempotent, so replicas may exchange records in any order,
//!   twice, late.
//! - A value leaves a record only by [`Record::event`] or [`Record::discard`] with a context that covers it,
//!   here or at a replica whose record was merged.
//! - Replicas exchange whole records, never one value with a vector. If the vector covered more than the
//!   values beside it, the receiver would delete values of its own.
//!
//! # Expiry
//! A value may have a wall time at which it expires. From then on readers do not see it, but it remains a
//! value that a put has to replace. Merges, events and fingerprints ignore the clock, so replicas with
//! different clocks still hold equal records. Long after that time [`Record::drop_expired`] drops the value's
//! bytes. A tombstone with the same dot and expiry remains, and replaces the value in every merge.
//!
//! A record never forgets a tombstone by itself. That needs proof that no replica holds an older value.

use std::cmp::Reverse;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::{SmallVec, smallvec};

use crate::causal::hlc::{Hlc, WallMs};
use crate::causal::version::{Actor, Dot, VersionVector};
use crate::limits::{SIBLINGS_LEN_MAX, VERSION_VECTOR_LEN_MAX};

/// Names one operation of one client, so that a retry can be told from a second operation. 16 bytes.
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
    /// A deletion, kept as a value so that replicas can tell "deleted" from "never heard of".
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
    /// The value or tombstone. A tombstone that expires is a value whose bytes were dropped after its time.
    pub body: Body,
}

/// One value that nobody has replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The event that wrote it.
    pub dot: Dot,
    /// The value or deletion.
    pub write: Write,
}

impl Sibling {
    /// Concurrent siblings are shown latest first; the dot breaks ties so that all replicas agree.
    fn recency(&self) -> (Hlc, Dot) {
        (self.write.hlc, self.dot)
    }

    /// Whether readers do not see this sibling at this time. A value without its bytes is hidden at any time.
    #[must_use]
    pub fn is_expired(&self, now: WallMs) -> bool {
        self.write.expires.is_some_and(|at| at <= now) || self.is_dropped()
    }

    /// Whether it is a value that has lost its bytes after its time.
    #[must_use]
    pub fn is_dropped(&self) -> bool {
        self.write.expires.is_some() && self.write.body == Body::Tombstone
    }
}

/// All that one replica knows of one key.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Record {
    vv: VersionVector,
    /// In the order of their dots; no dot twice; all covered by `vv`.
    siblings: SmallVec<[Sibling; 1]>,
}

impl Record {
    /// The record of a key nobody has written.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A record from its parts, as read from a disk or a message. The vector learns the siblings' dots.
    /// Returns `None` when a dot stands twice.
    #[must_use]
    pub fn from_parts(mut vv: VersionVector, siblings: impl IntoIterator<Item = Sibling>) -> Option<Self> {
        let mut siblings: SmallVec<[Sibling; 1]> = siblings.into_iter().collect();
        siblings.sort_by_key(|sibling| sibling.dot);
        siblings.iter().for_each(|sibling| vv.add(sibling.dot));
        let distinct = siblings.windows(2).all(|pair| matches!(pair, [a, b] if a.dot != b.dot));
        distinct.then_some(Self { vv, siblings })
    }

    /// The record of a pair given at start: older than any put, and the same wherever the pair is given.
    #[must_use]
    pub fn initial(key: &[u8], value: Bytes) -> Self {
        let actor = Actor::initial(key, &value);
        let dot = Dot { actor, counter: 1 };
        let op = OpId { client: actor.incarnation, sequence: 0 };
        let write = Write { op, hlc: Hlc::default(), expires: None, body: Body::Value(value) };
        Self { vv: VersionVector::from_iter([dot]), siblings: smallvec![Sibling { dot, write }] }
    }

    /// All events this record knows of.
    #[must_use]
    pub fn vv(&self) -> &VersionVector {
        &self.vv
    }

    /// The values nobody has replaced, in the order of their dots. A retried put may stand here twice; see
    /// [`Record::values`].
    #[must_use]
    pub fn siblings(&self) -> &[Sibling] {
        &self.siblings
    }

    /// The siblings a reader is shown at this time: latest first, those of one operation as one, and none that has
    /// expired.
    #[must_use]
    pub fn values(&self, now: WallMs) -> Vec<&Sibling> {
        self.latest_first(now).into_iter().filter(|sibling| !sibling.is_expired(now)).collect()
    }

    /// All siblings, also the expired ones: latest first, those of one operation as one. If the copies of an
    /// operation expire at different times, one that has expired stands beside one that has not.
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

    /// The sibling that readers see first at this time: the latest by its timestamp, then by its dot. At time
    /// 0 no value has expired, and only values without their bytes are left out.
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

    /// Adds a put or delete. It replaces all values that `context` covers, and the others stay beside the new
    /// value. An initial value is older than any put, so it is always replaced.
    ///
    /// # Panics
    /// When `dot` is already known: the caller's numbering is broken, and going on would lose a value.
    pub fn event(&mut self, context: &VersionVector, dot: Dot, write: Write) {
        self.discard(context);
        assert!(!self.vv.covers(dot), "dot {dot:?} was used before: {:?} knows it", self.vv);
        self.siblings.retain(|sibling| !sibling.dot.actor.is_initial());
        self.vv.add(dot);
        let at = self.siblings.partition_point(|sibling| sibling.dot < dot);
        self.siblings.insert(at, Sibling { dot, write });
    }

    /// Drops the siblings that `context` covers, and remembers that they are gone.
    pub fn discard(&mut self, context: &VersionVector) {
        self.siblings.retain(|sibling| !context.covers(sibling.dot));
        self.vv.merge(context);
    }

    /// Drops the bytes of values whose time came before `long_ago`. Returns whether there were any. Nothing else of the
    /// record changes, nor does its fingerprint.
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

    /// Whether the record has only tombstones and values that expired before `long_ago`. Returns `false` for
    /// an empty record.
    #[must_use]
    pub fn is_deleted(&self, long_ago: WallMs) -> bool {
        let is_over = |Sibling { write, .. }: &Sibling| {
            write.body == Body::Tombstone || write.expires.is_some_and(|at| at < long_ago)
        };
        !self.vv.is_empty() && self.siblings.iter().all(is_over)
    }

    /// Learns all that `other` knows: keeps the siblings both have, and those of either that the other has not
    /// heard of. Of one that has lost its bytes in either, the bytes are gone.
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
        theirs.for_each(|new| self.keep_unless_covered(new));
        self.vv.merge(&other.vv);
    }

    fn keep_unless_covered(&mut self, sibling: &Sibling) {
        if !self.vv.covers(sibling.dot) {
            self.siblings.push(sibling.clone());
        }
    }

    /// Whether merging `other` into this would change nothing, but perhaps drop bytes that have expired.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        self.vv.descends_from(&other.vv)
            && self.siblings.iter().all(|ours| other.holds(ours.dot) || !other.vv.covers(ours.dot))
    }

    /// The dots of this record's siblings that `vv` has not heard of.
    #[must_use]
    pub fn dots_unknown_to(&self, vv: &VersionVector) -> Vec<Dot> {
        self.siblings.iter().map(|sibling| sibling.dot).filter(|&dot| !vv.covers(dot)).collect()
    }

    /// Returns the dots that an owner reports to a coordinator that has sent the record `sent`. They name the
    /// values here that `sent` does not know. If there are any, they also include the latest dots of all
    /// other events that `sent` does not know. A put without a context must then cover them all in a second
    /// event. The values alone are not enough, because a third owner may hold values that they have replaced.
    ///
    /// The result is empty if a value of `sent` is already replaced here. The values here may be the ones
    /// that replaced it, and a put must not undo later writes.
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

    /// Returns the context for a client whose put is event `dot` of this record. `before` is the client's
    /// context before the put.
    ///
    /// A vector that names the put's dot also covers its actor's dots before it. When one of those is a value here
    /// that the client has not seen, the put itself must stay unseen too, or the client's next put would replace both.
    #[must_use]
    pub fn seen_after(&self, before: &VersionVector, dot: Dot) -> VersionVector {
        let mut seen = before.clone();
        seen.add(dot);
        let covers_unseen = self.siblings.iter().any(|other| other.dot != dot && seen.covers(other.dot));
        if covers_unseen { before.clone() } else { seen }
    }

    /// Whether the value of this event is here.
    #[must_use]
    pub fn holds(&self, dot: Dot) -> bool {
        self.siblings.binary_search_by_key(&dot, |sibling| sibling.dot).is_ok()
    }

    /// Whether the record is within the limits of its layout. Only nonsense from another server can make a
    /// merge exceed them.
    #[must_use]
    pub fn fits(&self) -> bool {
        self.vv.len() <= VERSION_VECTOR_LEN_MAX && self.siblings.len() <= SIBLINGS_LEN_MAX
    }

    /// Hands out the bytes of the record's fingerprint, piece by piece.
    pub(crate) fn feed(&self, to: &mut dyn FnMut(&[u8])) {
        let mut add = |dots: &mut dyn ExactSizeIterator<Item = Dot>| {
            to(&(dots.len() as u64).to_be_bytes());
            for Dot { actor, counter } in dots {
                to(&actor.incarnation.to_be_bytes());
                to(&actor.epoch.to_be_bytes());
                to(&counter.to_be_bytes());
            }
        };
        add(&mut self.vv.iter());
        add(&mut self.siblings.iter().map(|sibling| sibling.dot));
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
