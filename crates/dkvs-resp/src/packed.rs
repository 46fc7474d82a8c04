//! Replies with many elements, which stay in one buffer until they are encoded.
//!
//! A separate [`Reply`](crate::Reply) for each short element would need several times the element's bytes.

use dkvs_commands::{Item, Items};
use serde::{Deserialize, Serialize};

use crate::version::Version;

/// The elements of a reply, in one buffer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "(Grouping, Items)")]
pub struct Packed {
    /// The type of reply that the elements form.
    pub grouping: Grouping,
    pub(crate) items: Items,
    #[serde(skip)]
    count: usize,
}

/// The kind of a [`Packed`] reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grouping {
    /// Encoded like [`Reply::Array`](crate::Reply::Array).
    Array,
    /// Encoded like [`Reply::Set`](crate::Reply::Set).
    Set,
    /// Encoded like [`Reply::Map`](crate::Reply::Map).
    Map,
    /// Encoded like [`Reply::Pairs`](crate::Reply::Pairs), which RESP2 flattens.
    Pairs,
    /// An array of pairs, which stay nested in RESP2 too.
    NestedPairs,
}

impl Packed {
    /// Wraps `items`. It counts the elements, which takes linear time.
    #[must_use]
    pub fn new(grouping: Grouping, items: Items) -> Self {
        let nested = |item| match item {
            Item::Array(count) => count,
            Item::Map(count) => count.saturating_mul(2),
            Item::Nil | Item::NilArray | Item::Integer(_) | Item::Double(_) | Item::Bulk(_) => 0,
        };
        let mut count = 0;
        // `open` is the number of nested items that are still to come in the current element.
        let mut open: usize = 0;
        for item in items.iter() {
            count += usize::from(open == 0);
            open = open.saturating_sub(1).saturating_add(nested(item));
        }
        Self { grouping, items, count }
    }

    /// The type byte and the length for the reply's header.
    pub(crate) fn header(&self, version: Version) -> (u8, usize) {
        match (self.grouping, version) {
            (Grouping::Set, Version::Three) => (b'~', self.count),
            (Grouping::Map, Version::Three) => (b'%', self.count / 2),
            _ if self.is_nested(version) => (b'*', self.count / 2),
            _ => (b'*', self.count),
        }
    }

    pub(crate) fn is_nested(&self, version: Version) -> bool {
        matches!((self.grouping, version), (Grouping::NestedPairs, _) | (Grouping::Pairs, Version::Three))
    }
}

impl From<(Grouping, Items)> for Packed {
    fn from((grouping, items): (Grouping, Items)) -> Self {
        Self::new(grouping, items)
    }
}
