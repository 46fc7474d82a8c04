//! Single elements and their [entries](super::paged), for a client that moves a collection without holding all of it. A
//! sorted set has two entries for each member: the *first half* of its tree is ordered by score, and the *second half*
//! by the hash of the name.

use dkvs_core::register::Kind;
use dkvs_proto::page::{Descriptor, Page, key_of};

use super::bundle::entry::KeyRecord;
use super::flat::{Element, Flat, Number, has_index};
use super::paged::{decode_entry, describe_tree, hashed_entry, insertion, ordered_entry};
use crate::tree::TreeBuilder;

/// An order of a tree's entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryOrder {
    /// By score, as in the first half of a sorted set.
    Score,
    /// By the hash of the name, as in the hashed entries of this kind.
    Name(Kind),
    /// In the order in which a hash's fields were inserted.
    Insertion,
    /// The order of the keys and expiries in a bundle's directory.
    Directory,
    /// The order of a stream's records, by their bytes.
    Record,
}

impl EntryOrder {
    /// Entries are ordered by this number first.
    #[must_use]
    pub fn key(self, entry: &[u8]) -> u64 {
        match self {
            Self::Score | Self::Name(_) | Self::Directory | Self::Record => key_of(entry),
            Self::Insertion => insertion(entry),
        }
    }

    /// The field or member, which orders entries with the same key.
    #[must_use]
    pub fn name(self, entry: &[u8]) -> &[u8] {
        match self {
            Self::Score => decode_entry(Kind::SORTED_SET, entry, false).name,
            Self::Name(kind) => decode_entry(kind, entry, true).name,
            Self::Insertion => decode_entry(Kind::HASH, entry, true).name,
            Self::Directory => KeyRecord::name_in(entry),
            Self::Record => entry,
        }
    }
}

impl<'a> Element<'a> {
    /// The elements of a flat collection. `None` if the bytes are malformed.
    #[must_use]
    pub fn all_of(kind: Kind, bytes: &'a [u8]) -> Option<impl Iterator<Item = Self>> {
        Flat::open(kind, bytes).and_then(Flat::checked).ok().map(Flat::all)
    }

    /// Decodes a tree's entry. An entry of a sorted set must be from its first half.
    #[must_use]
    pub fn of_entry(kind: Kind, entry: &'a [u8]) -> Self {
        decode_entry(kind, entry, matches!(kind, Kind::HASH | Kind::SET))
    }

    /// The element's entry in a list, or in the first half of a sorted set.
    #[must_use]
    pub fn to_ordered_entry(self, kind: Kind) -> Option<Vec<u8>> {
        ordered_entry(kind, self)
    }

    /// The element's entry in a hash, in a set, or in the second half of a sorted set. `position` is the number of
    /// elements before it.
    #[must_use]
    pub fn to_hashed_entry(self, kind: Kind, position: u64) -> Option<Vec<u8>> {
        (!matches!(kind, Kind::LIST | Kind::STREAM)).then(|| hashed_entry(kind, self, position))
    }

    /// The bytes that the element adds to a flat collection, which is what size limits count.
    #[must_use]
    pub fn flat_len(self, kind: Kind) -> usize {
        self.stored_len(kind) + size_of::<Number>() * if has_index(kind) { 2 } else { 1 }
    }
}

impl TreeBuilder {
    /// Like [`into_root`](Self::into_root), with the descriptor of a collection of this kind.
    #[must_use]
    pub fn finish(self, kind: Kind) -> Option<(Descriptor, Vec<Vec<Page>>)> {
        let (root, batches) = self.into_root()?;
        Some((describe_tree(kind, root), batches))
    }
}
