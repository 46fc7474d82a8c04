//! The parts of counters and collections that merge. [`crate::merging`] gives them their meaning.

use bytes::Bytes;

use crate::causal::hlc::{Hlc, WallMs};
use crate::causal::version::Dot;
use crate::register::Kind;

/// A sibling that combines with the others of its record, instead of competing with them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The event that wrote it.
    pub dot: Dot,
    /// What it holds.
    pub body: PartBody,
}

/// The three kinds of parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartBody {
    /// Each edit writes it again, so it survives wherever that edit's elements do.
    Head(CrdtHeader),
    /// It is written once.
    Element(Element),
    /// Only the actor of its dot writes it again.
    Share(Share),
}

/// Names one creation of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadId {
    /// The type. That of a counter is [`Kind::STRING`].
    pub kind: Kind,
    /// When it was created.
    pub created: Hlc,
}

/// The type and the expiry of some elements: their *head*, for short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrdtHeader {
    /// Concurrent edits leave several copies with one id.
    pub id: HeadId,
    /// The time of the edit that wrote this copy.
    pub written: Hlc,
    /// The wall time from which its elements are hidden.
    pub expires: Option<WallMs>,
    /// When `expires` was set or removed.
    pub expiry_set: Hlc,
    /// Whether a server has found it long expired. It has then expired by any clock.
    pub is_marked: bool,
}

#[doc(hidden)]
#[deprecated(note = "use `CrdtHeader`")]
pub type Head = CrdtHeader;

/// A member of a set, a field of a hash, or the start of a counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Element {
    /// The head that it lives and expires with.
    pub head: HeadId,
    /// Of the elements with one name, the latest has the value.
    pub written: Hlc,
    /// Orders the fields of a hash by their insertion.
    pub position: u64,
    /// Empty for a counter.
    pub name: Bytes,
    /// `None` is the zero with which an increment creates an element.
    pub value: Option<Bytes>,
}

/// All that one actor has added to an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The share counts while the element with this dot does.
    pub element: Dot,
    /// It may pass 64 bits, if another actor subtracts what this one adds.
    pub total: i128,
}

impl Part {
    /// The head, if it is one.
    #[must_use]
    pub fn head(&self) -> Option<&CrdtHeader> {
        if let PartBody::Head(head) = &self.body { Some(head) } else { None }
    }

    /// The element, if it is one.
    #[must_use]
    pub fn element(&self) -> Option<&Element> {
        if let PartBody::Element(element) = &self.body { Some(element) } else { None }
    }

    /// The share, if it is one.
    #[must_use]
    pub fn share(&self) -> Option<&Share> {
        if let PartBody::Share(share) = &self.body { Some(share) } else { None }
    }

    /// The bytes of its name and value.
    pub(crate) fn value_len(&self) -> usize {
        self.element().map_or(0, |element| element.name.len() + element.value.as_ref().map_or(0, Bytes::len))
    }
}

impl CrdtHeader {
    /// Whether its elements are hidden at `now`.
    #[must_use]
    pub fn is_expired(&self, now: WallMs) -> bool {
        self.is_marked || self.expires.is_some_and(|at| at <= now)
    }

    /// Orders heads by how long they live.
    pub(crate) fn end(&self) -> WallMs {
        self.expires.unwrap_or(WallMs::MAX)
    }
}

/// One head for each id that has elements. Of its copies, the expiry that was set last holds.
pub(crate) fn united_heads(parts: &[Part]) -> Vec<CrdtHeader> {
    let mut heads: Vec<CrdtHeader> = Vec::new();
    let rank = |head: &CrdtHeader| (head.expiry_set, head.end(), head.is_marked);
    for copy in parts.iter().filter_map(Part::head) {
        match heads.iter_mut().find(|head| head.id == copy.id) {
            Some(head) => {
                let written = head.written.max(copy.written);
                *head = CrdtHeader { written, ..std::cmp::max_by_key(*head, *copy, rank) };
            }
            None => heads.push(*copy),
        }
    }
    heads.retain(|head| parts.iter().filter_map(Part::element).any(|element| element.head == head.id));
    heads
}
