//! Computes the value that a reader sees from the parts of a record. It depends only on the record and the time. The
//! [parent module](super) defines the kinds of parts (heads, elements and shares) and plain siblings.
//!
//! 1. The latest string or head decides the type, even if it has expired. Tombstones hide no parts.
//! 2. An element is visible while its head has not expired. The elements of concurrent creators are combined.
//! 3. A name's value is that of its latest element, plus the shares of all its elements.
//! 4. In a counter, the latest plain sibling competes with the elements. A deleted or expired one is zero.
//! 5. A counter to which nobody has added is only a number with an expiry. A later plain sibling hides it.
//! 6. A later plain sibling also invalidates a counter's *seals*, the elements that close older ones to further
//!    increments (see `fold.rs`). A seal may hold the sum of an element that the sibling's context has covered.

use std::cmp::Reverse;

use bytes::Bytes;

use crate::causal::hlc::{Hlc, WallMs};
use crate::causal::part::{CrdtHeader, Element, Part, united_heads};
use crate::causal::record::{Record, Sibling};
use crate::causal::version::Dot;
use crate::register::Kind;

/// A counter or a collection at one time.
#[derive(Clone, Debug)]
pub struct MergedValue<'a> {
    record: &'a Record,
    now: WallMs,
    /// The most recently written head of the value's type. It may have expired.
    latest: CrdtHeader,
    /// The unexpired heads of the value's type, longest-lived first.
    pub(super) heads: Vec<CrdtHeader>,
    /// The counter's *base*: the plain sibling that is later than all its elements, and so replaces their start value.
    base: Option<&'a Sibling>,
}

/// A name with its value. A counter has one member, without a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The field or member.
    pub name: Bytes,
    /// The value. A sum is in decimal digits, and may exceed 64 bits.
    pub value: Bytes,
}

/// A visible element, and the sum of its shares.
struct Counted<'a> {
    dot: Dot,
    element: &'a Element,
    added: i128,
}

impl<'a> MergedValue<'a> {
    /// The record's value at `now`. `None` if the key is a plain one, which is read from its siblings alone.
    #[must_use]
    #[inline]
    pub fn of(record: &'a Record, now: WallMs) -> Option<Self> {
        if record.parts().is_empty() { None } else { Self::of_parts(record, now) }
    }

    fn of_parts(record: &'a Record, now: WallMs) -> Option<Self> {
        let mut heads = united_heads(record.parts());
        let is_string = |sibling: &&Sibling| sibling.write.body.value().is_some() || sibling.is_dropped();
        let last_string = record.siblings().iter().filter(is_string).map(|sibling| sibling.write.hlc).max();
        let last_head = heads.iter().max_by_key(|head| head.written)?;
        let kind = if last_string > Some(last_head.written) { Kind::STRING } else { last_head.id.kind };
        heads.retain(|head| head.id.kind == kind);
        let latest = *heads.iter().max_by_key(|head| head.written)?;
        heads.retain(|head| !head.is_expired(now));
        heads.sort_by_key(|head| Reverse(head.end()));
        let base = last_plain(record).filter(|plain| kind == Kind::STRING && beats_elements(plain, record));
        let merged = Self { record, now, latest, heads, base };
        if base.is_some() && !merged.has_increments() {
            return None; // Rule 5: the later plain sibling hides this counter.
        }
        Some(merged)
    }

    /// The type. A counter has [`Kind::STRING`].
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.latest.id.kind
    }

    /// Whether all heads have expired, so that no element is visible.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        self.heads.is_empty()
    }

    /// When the longest-lived part of the value expires, or has expired. `None` if it never does.
    #[must_use]
    pub fn expires(&self) -> Option<WallMs> {
        let of_parts = self.heads.first().unwrap_or(&self.latest).expires?;
        match self.live_base() {
            Some(base) => Some(base.write.expires?.max(of_parts)),
            None => Some(of_parts),
        }
    }

    /// The timestamp that is reported to clients. For a counter it is just before that of its start value. So a sum
    /// that is written back with this timestamp, as by an import, loses against the counter, and the shares are not
    /// added to it a second time.
    #[must_use]
    pub fn written(&self) -> Hlc {
        if self.kind() != Kind::STRING {
            return self.latest.written;
        }
        let start = counter_elements(self.record).map(|element| element.written).max();
        start.map_or(self.latest.written, Hlc::previous)
    }

    /// The members, in the order of their insertion.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let mut counted = self.counted();
        // The sort is stable, so dots break the remaining ties.
        counted.sort_by_key(|counted| (&counted.element.name, Reverse(precedence(counted.element))));
        let mut by_name: Vec<_> =
            counted.chunk_by(|one, other| one.element.name == other.element.name).collect();
        by_name.sort_by_key(|rivals| rivals.iter().map(|rival| rival.element.position).min());
        by_name.into_iter().map(|rivals| self.member(rivals)).collect()
    }

    /// The number with this name, which increments may have pushed beyond 64 bits. `None` if it is absent, or not a
    /// number.
    #[must_use]
    pub fn sum_of(&self, name: &[u8]) -> Option<i128> {
        let mut rivals = self.counted();
        rivals.retain(|counted| counted.element.name == name);
        rivals.sort_by_key(|counted| Reverse(precedence(counted.element)));
        let start = self.start(rivals.first()?.element).map_or(Some(0), |text| number(text))?;
        Some(added(&rivals).saturating_add(start.into()))
    }

    /// Combines `rivals`, the elements of one name with the latest first, into a member.
    fn member(&self, rivals: &[Counted<'_>]) -> Member {
        let latest = rivals[0].element;
        Member { name: latest.name.clone(), value: sum(self.start(latest), added(rivals)) }
    }

    /// The value to which the shares of a name are added.
    fn start<'b>(&'b self, latest: &'b Element) -> Option<&'b Bytes> {
        match self.base {
            Some(_) => self.live_base().and_then(|base| base.write.body.value()),
            None => latest.value.as_ref(),
        }
    }

    fn counted(&self) -> Vec<Counted<'a>> {
        let mut counted: Vec<_> =
            self.elements().map(|(dot, element)| Counted { dot, element, added: 0 }).collect();
        for share in self.record.parts().iter().filter_map(Part::share) {
            if let Ok(index) = counted.binary_search_by_key(&share.element, |counted| counted.dot) {
                counted[index].added = counted[index].added.saturating_add(share.total);
            }
        }
        counted
    }

    fn has_increments(&self) -> bool {
        let shares = || self.record.parts().iter().filter_map(Part::share);
        self.elements().any(|(dot, _)| shares().any(|share| share.element == dot))
    }

    /// Whether a plain sibling would become a counter's start, if the elements that have expired were removed.
    pub(super) fn has_plain_behind_expired(&self) -> bool {
        let Some(plain) = last_plain(self.record) else { return false };
        let latest_live = self.elements().map(|(_, element)| precedence(element)).max();
        self.kind() == Kind::STRING && self.base.is_none() && Some((plain.write.hlc, true)) > latest_live
    }

    /// The visible elements, in the order of their dots.
    fn elements(&self) -> impl Iterator<Item = (Dot, &'a Element)> {
        let all = self.record.parts().iter().filter_map(|part| Some((part.dot, part.element()?)));
        all.filter(|(_, element)| {
            self.heads.iter().any(|head| head.id == element.head) && !(self.has_base() && is_seal(element))
        })
    }

    /// Whether a plain sibling is later than all elements of the counter.
    pub(super) fn has_base(&self) -> bool {
        self.base.is_some()
    }

    /// The plain value to which a counter's shares are added.
    pub(super) fn live_base(&self) -> Option<&'a Sibling> {
        self.base.filter(|base| base.is_live(self.now))
    }
}

/// The plain sibling that was written last, even if it is a deletion or has expired.
pub(super) fn last_plain(record: &Record) -> Option<&Sibling> {
    record.siblings().iter().max_by_key(|sibling| sibling.recency())
}

/// Parses an integer as Redis does: it must fit 64 bits, and be in its shortest form.
pub(super) fn number(text: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    if number.to_string().as_bytes() != text {
        return None; // Rust also parses "+1" and "01".
    }
    Some(number)
}

/// Whether a plain sibling is later than all elements of a counter. It loses against an element that was converted from
/// it. Expired elements compete too, or the plain value would reappear when they expire.
fn beats_elements(plain: &Sibling, record: &Record) -> bool {
    Some((plain.write.hlc, true)) > counter_elements(record).map(precedence).max()
}

fn counter_elements(record: &Record) -> impl Iterator<Item = &Element> {
    record.parts().iter().filter_map(Part::element).filter(|element| element.head.kind == Kind::STRING)
}

/// Whether a counter's element is a seal, which closes the earlier elements for a fold. The element that creates a
/// counter has position 0.
pub(super) fn is_seal(element: &Element) -> bool {
    element.head.kind == Kind::STRING && element.position > 0
}

/// The rank of an element among those with its name: the latest wins, and the zero of an increment loses a tie.
pub(super) fn precedence(element: &Element) -> (Hlc, bool) {
    (element.written, element.value.is_some())
}

fn added(rivals: &[Counted<'_>]) -> i128 {
    rivals.iter().map(|rival| rival.added).fold(0, i128::saturating_add)
}

/// Adds the shares to a start value. A start value that is not a number is returned unchanged.
fn sum(start: Option<&Bytes>, added: i128) -> Bytes {
    match start {
        None => added.to_string().into(),
        Some(text) if added == 0 => text.clone(),
        Some(text) => number(text)
            .map_or_else(|| text.clone(), |start| added.saturating_add(start.into()).to_string().into()),
    }
}
