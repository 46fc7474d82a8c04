//! The parts in which a record stores a CRDT: a counter, set or hash that merges. This file has their data, and
//! [`crate::merging`] gives them their meaning.

use bytes::Bytes;

use crate::causal::hlc::{Hlc, WallMs};
use crate::causal::version::Dot;
use crate::register::Kind;

/// A sibling that combines with the others of its record, instead of competing with them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The event that wrote the part.
    pub dot: Dot,
    /// The part's contents.
    pub body: PartBody,
}

/// The three kinds of parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartBody {
    /// The *head*: the type and the expiry of some elements. Each edit rewrites the head, so that it survives wherever
    /// that edit's elements do.
    Head(CrdtHeader),
    /// A member, a field, or a counter's start value. An element is never rewritten.
    Element(Element),
    /// One actor's increments. Only the actor of the part's dot rewrites a share.
    Share(Share),
}

/// Identifies a head: one creation of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadId {
    /// The type. A counter has [`Kind::STRING`].
    pub kind: Kind,
    /// The timestamp of the creation.
    pub created: Hlc,
}

/// The type and the expiry of some elements: their *head*, for short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrdtHeader {
    /// The head's identity. Concurrent edits leave several copies of a head with one id.
    pub id: HeadId,
    /// The time of the edit that wrote this copy.
    pub written: Hlc,
    /// The wall time from which the head's elements are hidden.
    pub expires: Option<WallMs>,
    /// When `expires` was set or removed.
    pub expiry_set: Hlc,
    /// Whether a server has found that the head expired long ago. A marked head is expired, whatever the clock says.
    pub is_marked: bool,
}

/// A member of a set, a field of a hash, or the start of a counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Element {
    /// The head that gives the element its type and expiry.
    pub head: HeadId,
    /// The element's timestamp. Among elements with the same name, the latest supplies the value.
    pub written: Hlc,
    /// Orders the fields of a hash by their insertion.
    pub position: u64,
    /// The member or field name; empty for a counter.
    pub name: Bytes,
    /// The value. `None` means zero, in an element that an increment has created.
    pub value: Option<Bytes>,
}

/// The sum of one actor's increments to one element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The dot of the element. Readers include the share only as long as they include that element.
    pub element: Dot,
    /// The sum. It may exceed 64 bits, if another actor subtracts what this one adds.
    pub total: i128,
}

impl Part {
    /// The part as a head; `None` for another kind.
    #[must_use]
    pub fn head(&self) -> Option<&CrdtHeader> {
        if let PartBody::Head(head) = &self.body { Some(head) } else { None }
    }

    /// The part as an element; `None` for another kind.
    #[must_use]
    pub fn element(&self) -> Option<&Element> {
        if let PartBody::Element(element) = &self.body { Some(element) } else { None }
    }

    /// The part as a share; `None` for another kind.
    #[must_use]
    pub fn share(&self) -> Option<&Share> {
        if let PartBody::Share(share) = &self.body { Some(share) } else { None }
    }

    /// The length of an element's name and value, in bytes; 0 for another kind.
    pub(crate) fn value_len(&self) -> usize {
        self.element().map_or(0, |element| element.name.len() + element.value.as_ref().map_or(0, Bytes::len))
    }
}

impl CrdtHeader {
    /// Whether the head's elements are hidden at `now`.
    #[must_use]
    pub fn is_expired(&self, now: WallMs) -> bool {
        self.is_marked || self.expires.is_some_and(|at| at <= now)
    }

    /// The expiry, or the largest time if there is none. It orders heads by how long they live.
    pub(crate) fn end(&self) -> WallMs {
        self.expires.unwrap_or(WallMs::MAX)
    }
}

/// Combines the copies of each head into one, which has the expiry that was set last. Heads without elements are left
/// out.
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
