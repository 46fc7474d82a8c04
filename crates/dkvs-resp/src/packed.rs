//! Replies with many elements, which stay in one buffer until they are encoded.
//!
//! As a [`Reply`] of its own, a short element would take several times its bytes.

use std::iter;

use dkvs_commands::{Item, Items};

use crate::reply::{Reply, Version};

/// The elements of a reply, in one buffer.
#[derive(Clone, Debug, PartialEq)]
pub struct Packed {
    /// The reply that it stands for.
    pub grouping: Grouping,
    items: Items,
    count: usize,
}

/// The kind of a [`Packed`] reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grouping {
    /// As [`Reply::Array`].
    Array,
    /// As [`Reply::Set`].
    Set,
    /// As [`Reply::Map`].
    Map,
    /// As [`Reply::Pairs`].
    Pairs,
    /// An array of pairs, also in version 2.
    NestedPairs,
}

impl Packed {
    /// Counts the items, so it takes time in proportion to them.
    #[must_use]
    pub fn new(grouping: Grouping, items: Items) -> Self {
        let count = items.iter().count();
        Self { grouping, items, count }
    }

    /// The replies that follow its header. The keys and values of a map alternate.
    pub fn elements(&self, version: Version) -> impl Iterator<Item = Reply> {
        let mut replies = self.items.iter().map(|item| match item {
            Item::Nil => Reply::Null,
            Item::Integer(number) => Reply::Integer(number),
            Item::Double(score) => Reply::Double(score),
            Item::Bulk(text) => Reply::Bulk(self.items.bytes().slice_ref(text)),
        });
        let is_nested = self.is_nested(version);
        iter::from_fn(move || {
            let first = replies.next()?;
            Some(if is_nested { Reply::Array(vec![first, replies.next()?]) } else { first })
        })
    }

    pub(crate) fn buffer_len(&self) -> usize {
        self.items.bytes().len()
    }

    /// The type and the length in its header.
    pub(crate) fn header(&self, version: Version) -> (u8, usize) {
        match (self.grouping, version) {
            (Grouping::Set, Version::Three) => (b'~', self.count),
            (Grouping::Map, Version::Three) => (b'%', self.count / 2),
            _ if self.is_nested(version) => (b'*', self.count / 2),
            _ => (b'*', self.count),
        }
    }

    fn is_nested(&self, version: Version) -> bool {
        matches!((self.grouping, version), (Grouping::NestedPairs, _) | (Grouping::Pairs, Version::Three))
    }
}
