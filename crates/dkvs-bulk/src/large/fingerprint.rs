//! Fingerprints, which compare two collections without holding either in memory.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

use dkvs::register::Kind;
use dkvs_commands::{Element, StreamDecoder, StreamElement};

/// A random salt, so that nobody can craft a collection that a restore would mistake for the one in its backup.
static SALT: LazyLock<u64> = LazyLock::new(rand::random);

/// The sum of the elements' hashes. The order of elements matters only in a list and in a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    pub(super) kind: Kind,
    pub(crate) count: u64,
    sum: u64,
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
        Self { kind, count: 0, sum: 0 }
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

    /// The whole fingerprint, hashed to one number.
    pub(crate) fn digest(self) -> u64 {
        hash_of((self.kind.0, self.count, self.sum))
    }

    pub(super) fn add(&mut self, Element { name, value, score }: Element<'_>) {
        let position = if matches!(self.kind, Kind::LIST | Kind::HASH) { self.count } else { 0 };
        // A register stores -0 as 0, and adding 0.0 makes the same change here.
        let score = (score + 0.0).to_bits();
        self.add_hash_of((position, name, value, score));
    }

    fn add_hash_of(&mut self, element: impl Hash) {
        self.sum = self.sum.wrapping_add(hash_of(element));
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
        self.fingerprint.add_hash_of((is_of_group.then_some(self.group), element));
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
