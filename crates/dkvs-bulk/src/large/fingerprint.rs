//! Fingerprints, which compare two collections without holding either in memory.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

use dkvs::register::Kind;
use dkvs_commands::{Element, StreamDecoder, StreamElement};

/// A random salt, so that nobody can craft a collection that a restore would mistake for the one in its backup.
static SALT: LazyLock<u64> = LazyLock::new(rand::random);

/// How closely two values must agree to count as equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Likeness {
    Exact,
    /// As far as a move from or to Redis can keep them. Redis has no order for the fields of a hash. Its releases
    /// differ in the counters of a stream, and the times of its consumer groups go by the clock of each server.
    Moved,
    /// The same, for a key that should have been moved already. If it is about to expire, either side may lack it.
    Settled,
}

/// The sum of the elements' hashes. The order of elements matters only in a list and in a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    pub(super) kind: Kind,
    pub(crate) count: u64,
    sum: u64,
    /// The sum of what counts in a move.
    moved_sum: u64,
}

/// Computes a fingerprint from stored elements. A stream is decoded first, so that neither the layout of its records
/// nor the order of its consumer groups matters.
pub(super) struct Fingerprinter {
    pub(super) fingerprint: Fingerprint,
    decoder: StreamDecoder,
    /// The hash of the last consumer group's name. It ties the consumers and pending entries that follow to their
    /// group.
    group: u64,
}

impl Fingerprint {
    pub(super) fn new(kind: Kind) -> Self {
        Self { kind, count: 0, sum: 0, moved_sum: 0 }
    }

    /// The fingerprint of an encoded collection. A string is treated as one element.
    pub(crate) fn of_flat(kind: Kind, bytes: &[u8]) -> Self {
        let mut hasher = Fingerprinter::new(kind);
        let elements = if kind == Kind::STRING { None } else { Element::all_of(kind, bytes) };
        match elements {
            Some(elements) => hasher.add_stored(elements),
            None => hasher.fingerprint.add(Element { name: bytes, value: &[], score: 0.0 }),
        }
        hasher.fingerprint
    }

    /// The fingerprint, hashed to one number.
    pub(crate) fn digest(self, likeness: Likeness) -> u64 {
        let sum = if likeness == Likeness::Exact { self.sum } else { self.moved_sum };
        hash_of((self.kind.0, self.count, sum))
    }

    pub(super) fn add(&mut self, Element { name, value, score }: Element<'_>) {
        let position = if self.kind == Kind::LIST { self.count } else { 0 };
        // A register stores -0 as 0, and adding 0.0 makes the same change here.
        let score = (score + 0.0).to_bits();
        let moved = hash_of((position, name, value, score));
        self.add_hashes(if self.kind == Kind::HASH { hash_of((self.count, moved)) } else { moved }, moved);
    }

    fn add_hashes(&mut self, exact: u64, moved: u64) {
        self.sum = self.sum.wrapping_add(exact);
        self.moved_sum = self.moved_sum.wrapping_add(moved);
        self.count += 1;
    }
}

impl Fingerprinter {
    pub(super) fn new(kind: Kind) -> Self {
        Self { fingerprint: Fingerprint::new(kind), decoder: StreamDecoder::default(), group: 0 }
    }

    pub(super) fn add_decoded(&mut self, element: &StreamElement) {
        if let StreamElement::Group { name, .. } = element {
            self.group = hash_of(name);
        }
        let is_of_group = matches!(element, StreamElement::Consumer { .. } | StreamElement::Pending { .. });
        let exact = hash_of((is_of_group.then_some(self.group), element));
        let moved = match element {
            StreamElement::Entry { .. } => exact,
            StreamElement::Counters { last_id, .. } => hash_of(last_id),
            StreamElement::Group { name, last_delivered_id, .. } => hash_of((name, last_delivered_id)),
            StreamElement::Consumer { name, .. } => hash_of((self.group, name)),
            StreamElement::Pending { id, consumer, deliveries, .. } => {
                hash_of((self.group, id, consumer, deliveries))
            }
        };
        self.fingerprint.add_hashes(exact, moved);
    }

    pub(super) fn add_stored<'a>(&mut self, elements: impl Iterator<Item = Element<'a>>) {
        if self.fingerprint.kind != Kind::STREAM {
            return elements.for_each(|element| self.fingerprint.add(element));
        }
        for record in elements {
            match self.decoder.decode(record.name) {
                Ok(Some(element)) => self.add_decoded(&element),
                Ok(None) => {}
                // A malformed stream equals no saved one, so a restore replaces it.
                Err(_) => self.fingerprint.add(record),
            }
        }
    }
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    (*SALT, value).hash(&mut hasher);
    hasher.finish()
}
