//! A collection as a [tree of pages](crate::tree): how its elements become entries, and in which order.
//!
//! This format is stored on disk, so it must never change. The first eight bytes of an entry are its key.
//!
//! | kind | an entry | order |
//! |---|---|---|
//! | list | element | the list's |
//! | stream | [record](super::streams) | by their bytes |
//! | set | hash of the member, member | by key, then by name |
//! | hash | hash of the field, u64 number of its insertion, the [flat](super::flat) entry | the same |
//! | sorted set, first half | score in an encoding that sorts, member | the same |
//! | sorted set, second half | hash of the member, the flat entry | the same |
//!
//! A sorted set has each member twice: the first half of its entries is ordered by score, and the second half serves
//! lookups by name. Entries with equal keys are searched by name. So colliding names cost no more than equal scores,
//! and the hash needs no secret. The hash is also the cursor of a scan.

use std::ops::Range;

use bytes::Bytes;
use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::{Child, Descriptor, key_of};
use xxhash_rust::xxh3::xxh3_64;

use super::copies::Copies;
use super::edit::TableEdit;
use super::flat::{Element, Flat, Number, partition_point, set_order};
use super::shown::Shown;
use crate::error::CommandError;
use crate::reply::Reply;
use crate::tree::{Pager, Route, Splice, Tree, build};
use crate::work::WorkBudget;

pub(super) const KEY_LEN: usize = size_of::<u64>();
const SIGN: u64 = 1 << 63;

/// A view of a paged collection.
pub(crate) struct Paged<'a> {
    pub(super) kind: Kind,
    pub(super) pager: &'a Pager<'a>,
    pub(super) descriptor: Descriptor,
    pub(super) tree: Tree<'a>,
}

/// A new entry, and the position before which it goes. It sorts as the tree does: by key, then by name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PlacedEntry<'a> {
    key: u64,
    name: &'a [u8],
    position: usize,
    entry: Vec<u8>,
}

impl<'a> Paged<'a> {
    /// `None` unless the value is a collection's descriptor.
    pub(crate) fn of(value: Option<&Value>, pager: Option<&'a Pager<'a>>) -> Option<Self> {
        let is_collection = |value: &&Value| !matches!(value.kind, Kind::BUNDLE | Kind::PAGED_STRING);
        let (value, pager) = value.filter(is_collection).zip(pager)?;
        let descriptor = Descriptor::of(value)?;
        Some(Self { kind: value.kind, pager, descriptor, tree: Tree::new(descriptor.root, pager) })
    }

    /// Makes the pages of a flat collection, and returns its descriptor.
    pub(crate) fn from_flat(value: &Value, pager: &Pager<'_>) -> Result<Bytes, CommandError> {
        let kind = value.kind;
        let flat = Flat::open(kind, &value.bytes)?.checked()?;
        WorkBudget(Some(pager)).spend_elements(flat.len())?;
        let mut by_name: Vec<_> = match kind {
            Kind::LIST | Kind::STREAM => Vec::new(),
            Kind::HASH | Kind::SET | Kind::SORTED_SET => {
                flat.all().map(|element| hash(element.name)).zip(0..).collect()
            }
            _ => return Err(CommandError::Malformed),
        };
        by_name.sort_unstable_by(|a, b| {
            a.0.cmp(&b.0).then_with(|| flat.entry(a.1).name.cmp(flat.entry(b.1).name))
        });
        let by_position = flat.all().filter_map(|element| ordered_entry(kind, element));
        let by_name = by_name.into_iter().map(|(_, at)| hashed_entry(kind, flat.entry(at), at as u64));
        let root = build(by_position.chain(by_name), pager).ok_or(CommandError::Malformed)?;
        Ok(describe_tree(kind, root).encode())
    }

    /// The same collection as one value.
    pub(crate) fn to_flat(&self) -> Result<Bytes, CommandError> {
        let elements = self.in_flat_order();
        self.pager.check()?;
        Flat::encode(self.kind, elements, self.descriptor.flat_len)?.ok_or(CommandError::Malformed)
    }

    pub(crate) fn len(&self) -> usize {
        self.descriptor.root.count / if self.kind == Kind::SORTED_SET { 2 } else { 1 }
    }

    pub(super) fn element(&self, position: usize) -> Element<'_> {
        self.decode(self.tree.entry(position), self.hashed().contains(&position))
    }

    /// The positions must all be [`hashed`](Self::hashed), or none.
    pub(super) fn elements(&self, positions: Range<usize>) -> impl DoubleEndedIterator<Item = Element<'_>> {
        let is_hashed = self.hashed().contains(&positions.start);
        self.tree.entries(&positions).into_iter().map(move |entry| self.decode(entry, is_hashed))
    }

    pub(super) fn in_flat_order(&self) -> impl DoubleEndedIterator<Item = Element<'_>> {
        let mut entries = self.tree.entries(&(0..self.len()));
        match self.kind {
            Kind::HASH => entries.sort_by_cached_key(|entry| insertion(entry)),
            Kind::SET => entries.sort_by_cached_key(|entry| set_order(self.decode(entry, true).name)),
            _ => {}
        }
        entries.into_iter().map(|entry| self.decode(entry, self.hashed().contains(&0)))
    }

    /// See [`Table::pass`](super::table::Table::pass).
    pub(super) fn pass(
        &self,
        route: &Route<'_>,
        mut visit: impl FnMut(usize, Element<'_>) -> bool,
    ) -> Result<(), CommandError> {
        let hashed = self.hashed();
        self.tree.pass(route, &mut |position, entry| {
            visit(position, self.decode(entry, hashed.contains(&position)))
        })
    }

    /// See [`Table::column`](super::table::Table::column).
    pub(super) fn column(&self, part: fn(Element<'_>) -> &[u8]) -> Result<Reply, CommandError> {
        let len_max = self.pager.reply_len_max();
        Shown::Names.check_count(self.len(), len_max)?;
        self.check_whole_pass()?;
        let mut parts = Copies::new(Shown::Names);
        let mut order = Vec::new();
        self.tree.pass(&Route::Forward(0..self.len()), &mut |_, entry| {
            order.push((insertion(entry), order.len()));
            parts.push(Element::named(part(self.decode(entry, true))));
            parts.reply_len() <= len_max
        })?;
        if parts.reply_len() > len_max {
            return Err(CommandError::reply_beyond(len_max));
        }
        order.sort_unstable();
        Shown::Names.list(order.into_iter().map(|(_, index)| parts.get(index)), len_max)
    }

    /// Fails if one command may not read all elements.
    pub(super) fn check_whole_pass(&self) -> Result<(), CommandError> {
        if self.tree.is_longer(&(0..self.len()), self.pager.size_limits.pass_len_max) {
            Err(CommandError::ReadTooLarge)
        } else {
            Ok(())
        }
    }

    /// Fails if these entries are too long for any reply that has their names and values.
    pub(super) fn check_reply(&self, positions: &Range<usize>) -> Result<(), CommandError> {
        let len_max = self.pager.reply_len_max();
        let (shown, overhead) = match self.kind {
            Kind::LIST | Kind::STREAM => (Shown::Names, 0),
            Kind::HASH => (Shown::WithValues, 2 * KEY_LEN + size_of::<Number>()),
            _ => (Shown::Names, KEY_LEN),
        };
        let count = positions.len();
        shown.check_count(count, len_max)?;
        // The limit on the reply is converted to a limit on the entries. The two differ only by a fixed overhead for
        // each element.
        let entries_len_max = len_max - count * shown.len_of(Element::default()) + count * overhead;
        if self.tree.is_longer(positions, entries_len_max) {
            Err(CommandError::reply_beyond(len_max))
        } else {
            Ok(())
        }
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<Element<'_>> {
        self.lookup(name).map(|(_, element)| element)
    }

    pub(super) fn position(&self, name: &[u8]) -> Option<usize> {
        let (position, element) = self.lookup(name)?;
        if self.kind == Kind::SORTED_SET {
            Some(self.rank(element)).filter(|rank| *rank < self.len())
        } else {
            Some(position)
        }
    }

    pub(super) fn rank(&self, member: Element<'_>) -> usize {
        match self.kind {
            Kind::SORTED_SET => self.seek(0..self.len(), score_key(member.score), member.name).0,
            _ => self.rank_by_name(member.name),
        }
    }

    pub(super) fn rank_of_score(&self, score: f64, counts_equal: bool) -> usize {
        self.tree.seek(&(0..self.len()), score_key(score).saturating_add(counts_equal.into()))
    }

    /// The elements from a cursor on, and the next cursor, which is 0 at the end.
    pub(super) fn scan(
        &self,
        cursor: u64,
        count_max: usize,
        len_max: usize,
    ) -> Result<(Vec<Element<'_>>, u64), CommandError> {
        let tree = &self.tree;
        let hashed = self.hashed();
        let start = tree.seek(&hashed, cursor);
        if start == hashed.end {
            return Ok((Vec::new(), 0));
        }
        let mut end = start.saturating_add(count_max).min(hashed.end);
        if tree.is_longer(&(start..end), len_max) {
            end = tree.position_near(tree.len_of(&(0..start)) + len_max).unwrap_or(start);
        }
        let last_key = tree.key(end.max(start + 1) - 1).ok_or(CommandError::Malformed)?;
        // A cursor cannot point between equal keys.
        let end = tree.seek(&hashed, last_key.saturating_add(1));
        let next = if end < hashed.end { tree.key(end).ok_or(CommandError::Malformed)? } else { 0 };
        // With a page missing, `end` is wrong, and reading up to it would request pages that are not needed.
        self.pager.check()?;
        Ok((self.elements(start..end).collect(), next))
    }

    /// Writes the pages that an edit changes, and returns the new descriptor. `None` if no element is left.
    pub(super) fn apply(
        &self,
        TableEdit { removed, added }: TableEdit<'_>,
    ) -> Result<Option<Bytes>, CommandError> {
        if added.is_empty() && removed.contains(&(0..self.len())) {
            return Ok(None);
        }
        let mut splice = Splice { removed, added: Vec::new() };
        if self.kind == Kind::SORTED_SET {
            // Each member has a second entry, by which its name is found.
            let members = splice.removed.iter().cloned().flatten().map(|rank| self.element(rank));
            let by_name: Vec<_> = members.map(|member| self.rank_by_name(member.name)).collect();
            splice.removed.extend(by_name.into_iter().map(|position| position..position + 1));
        }
        // Only lists, streams and sorted sets have entries at the positions that the command has chosen.
        let ordered = |&(position, element)| Some((position, ordered_entry(self.kind, element)?));
        splice.added.extend(added.iter().filter_map(ordered));

        let mut insertions = self.descriptor.insertions;
        if !matches!(self.kind, Kind::LIST | Kind::STREAM) {
            let hashed = self.place_by_hash(added, &mut insertions);
            splice.added.extend(hashed.into_iter().map(|placed| (placed.position, placed.entry)));
        }
        let root = splice.apply(&self.tree, self.pager.size_limits.change_len_max)?;
        Ok(root.map(|root| self.describe(root, insertions)))
    }

    pub(super) fn describe(&self, root: Child, insertions: u64) -> Bytes {
        Descriptor { root, flat_len: flat_len(self.kind, root), insertions, ..self.descriptor }.encode()
    }

    /// Finds the places of added elements among the [`hashed`](Self::hashed) entries. `insertions` is the counter from
    /// which each new element gets its insertion number.
    fn place_by_hash<'e>(
        &self,
        added: Vec<(usize, Element<'e>)>,
        insertions: &mut u64,
    ) -> Vec<PlacedEntry<'e>> {
        let mut placed = Vec::with_capacity(added.len());
        for (position, element) in added {
            let replaces_field = self.kind == Kind::HASH && position < self.len();
            let (position, number) = if replaces_field {
                // A replaced field keeps its insertion number, and so its place in the reply to `HGETALL`.
                (position, insertion(self.tree.entry(position)))
            } else {
                *insertions = insertions.wrapping_add(1);
                (self.rank_by_name(element.name), *insertions)
            };
            let entry = hashed_entry(self.kind, element, number);
            placed.push(PlacedEntry { key: key_of(&entry), name: element.name, position, entry });
        }
        // Several new entries may fall between the same two old entries, and a splice adds them in the order given.
        placed.sort_unstable();
        placed
    }

    /// The positions of the entries that are ordered by the hashes of their names.
    pub(super) fn hashed(&self) -> Range<usize> {
        match self.kind {
            Kind::LIST | Kind::STREAM => 0..0,
            Kind::SORTED_SET => self.len()..2 * self.len(),
            _ => 0..self.len(),
        }
    }

    fn lookup(&self, name: &[u8]) -> Option<(usize, Element<'_>)> {
        let (position, element) = self.seek(self.hashed(), hash(name), name);
        Some((position, element.filter(|element| element.name == name)?))
    }

    pub(super) fn rank_by_name(&self, name: &[u8]) -> usize {
        self.seek(self.hashed(), hash(name), name).0
    }

    /// The first of these positions whose entry is not before this key and name, with its element if it has the key.
    fn seek(&self, positions: Range<usize>, key: u64, name: &[u8]) -> (usize, Option<Element<'_>>) {
        let (first, entry) = self.tree.find(&positions, key);
        let element = entry.map(|entry| self.decode(entry, self.hashed().contains(&first)));
        if element.is_none_or(|element| element.name >= name) {
            return (first, element);
        }
        // Several entries may have this key, and they are ordered by name.
        let end = self.tree.seek(&positions, key.saturating_add(1));
        let position = partition_point(first + 1..end, |position| self.element(position).name < name);
        (position, if position < end { Some(self.element(position)) } else { None })
    }

    fn decode<'e>(&self, entry: &'e [u8], is_hashed: bool) -> Element<'e> {
        decode_entry(self.kind, entry, is_hashed)
    }
}

pub(super) fn decode_entry(kind: Kind, entry: &[u8], is_hashed: bool) -> Element<'_> {
    let after = |len| entry.get(len..).unwrap_or_default();
    match kind {
        Kind::LIST | Kind::STREAM => Element::named(entry),
        Kind::SORTED_SET if !is_hashed => Element::scored(after(KEY_LEN), score_of(key_of(entry))),
        Kind::HASH => Element::read(Kind::HASH, after(2 * KEY_LEN)).unwrap_or_default(),
        kind => Element::read(kind, after(KEY_LEN)).unwrap_or_default(),
    }
}

/// The entry of a list or a stream, or the entry in the first half of a sorted set.
pub(super) fn ordered_entry(kind: Kind, element: Element<'_>) -> Option<Vec<u8>> {
    match kind {
        Kind::LIST | Kind::STREAM => Some(element.name.to_vec()),
        Kind::SORTED_SET => Some([&score_key(element.score).to_be_bytes(), element.name].concat()),
        _ => None,
    }
}

pub(super) fn hashed_entry(kind: Kind, element: Element<'_>, insertion: u64) -> Vec<u8> {
    let mut entry = Vec::with_capacity(2 * KEY_LEN + element.stored_len(kind));
    entry.extend_from_slice(&hash(element.name).to_be_bytes());
    if kind == Kind::HASH {
        entry.extend_from_slice(&insertion.to_be_bytes());
    }
    element.write(kind, &mut entry);
    entry
}

pub(super) fn insertion(entry: &[u8]) -> u64 {
    key_of(entry.get(KEY_LEN..).unwrap_or_default())
}

/// The hash of a name. It has 52 bits, so that JavaScript and Lua can hold a cursor exactly.
pub(super) fn hash(name: &[u8]) -> u64 {
    xxh3_64(name) >> 12
}

/// Encodes a score as a key with the same order. -0 becomes 0.
fn score_key(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

fn score_of(key: u64) -> f64 {
    f64::from_bits(if key & SIGN == 0 { !key } else { key & !SIGN })
}

/// The descriptor of a collection whose tree was built from its entries.
pub(crate) fn describe_tree(kind: Kind, root: Child) -> Descriptor {
    let insertions = root.count as u64 / if kind == Kind::SORTED_SET { 2 } else { 1 };
    Descriptor { root, flat_len: flat_len(kind, root), insertions, garbage: 0, generation: 0 }
}

/// The length of a tree's collection in flat form. The two forms differ by a fixed number of bytes for each entry.
fn flat_len(kind: Kind, Child { count, len, .. }: Child) -> usize {
    let elements_len = match kind {
        Kind::LIST | Kind::STREAM => len + 4 * count,
        Kind::SET => len.saturating_sub(4 * count),
        Kind::HASH => len.saturating_sub(8 * count),
        _ => (len + 4 * count) / 2,
    };
    size_of::<u32>() + elements_len
}
