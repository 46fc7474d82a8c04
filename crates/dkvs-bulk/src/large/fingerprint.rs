//! Tells whether two collections are equal, without holding either.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::LazyLock;

use dkvs::register::Kind;
use dkvs_commands::{Element, StreamDecoder, StreamElement};

/// Its key is random, so nobody can write a collection that a restore would take for that of its backup.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The sum of the elements' hashes. Their order counts only in a list and in a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    pub(super) kind: Kind,
    pub(crate) count: u64,
    sum: u64,
}

/// Makes the fingerprint of a stream from its elements, so that neither sections nor the order of groups count.
pub(super) struct StreamHasher {
    fingerprint: Fingerprint,
    decoder: StreamDecoder,
    /// The hash of the last group's name.
    group: u64,
}

impl Fingerprint {
    pub(super) fn new(kind: Kind) -> Self {
        Self { kind, count: 0, sum: 0 }
    }

    /// That of an encoded collection. A string counts as one element.
    pub(crate) fn of_flat(kind: Kind, bytes: &[u8]) -> Self {
        let mut fingerprint = Self::new(kind);
        let elements = if kind == Kind::STRING { None } else { Element::all_of(kind, bytes) };
        match elements {
            Some(records) if kind == Kind::STREAM => {
                let mut hasher = StreamHasher::new();
                hasher.add_records(records);
                return hasher.finish();
            }
            Some(elements) => elements.for_each(|element| fingerprint.add(element)),
            None => fingerprint.add(Element { name: bytes, value: &[], score: 0.0 }),
        }
        fingerprint
    }

    /// All of it in one number.
    pub(crate) fn digest(self) -> u64 {
        HASHER.hash_one((self.kind.0, self.count, self.sum))
    }

    pub(super) fn add(&mut self, Element { name, value, score }: Element<'_>) {
        let position = if matches!(self.kind, Kind::LIST | Kind::HASH) { self.count } else { 0 };
        // A register stores -0 as 0.
        let score = (score + 0.0).to_bits();
        self.add_hash_of((position, name, value, score));
    }

    fn add_hash_of(&mut self, element: impl Hash) {
        self.sum = self.sum.wrapping_add(HASHER.hash_one(element));
        self.count += 1;
    }
}

impl StreamHasher {
    pub(super) fn new() -> Self {
        Self { fingerprint: Fingerprint::new(Kind::STREAM), decoder: StreamDecoder::default(), group: 0 }
    }

    pub(super) fn add(&mut self, element: &StreamElement) {
        if let StreamElement::Group { name, .. } = element {
            self.group = HASHER.hash_one(name);
        }
        let is_of_group = matches!(element, StreamElement::Consumer { .. } | StreamElement::Pending { .. });
        self.fingerprint.add_hash_of((is_of_group.then_some(self.group), element));
    }

    pub(super) fn add_records<'a>(&mut self, records: impl Iterator<Item = Element<'a>>) {
        for record in records {
            match self.decoder.decode(record.name) {
                Ok(Some(element)) => self.add(&element),
                Ok(None) => {}
                // A malformed stream equals no saved one, so a restore replaces it.
                Err(_) => self.fingerprint.add(record),
            }
        }
    }

    pub(super) fn finish(self) -> Fingerprint {
        self.fingerprint
    }
}
