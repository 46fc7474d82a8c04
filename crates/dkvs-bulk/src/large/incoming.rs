//! Collects the elements of a collection from a file or from Redis, and uploads them as a tree.

use std::io;

use dkvs::register::{Collection, Kind, Register, VALUE_LEN_MAX};
use dkvs::{Bytes, WallMs};
use dkvs_commands::{Element, EntryOrder, StreamEncoder};

use super::Pacer;
use super::fingerprint::Fingerprint;
use super::sort::{Sorted, Sorter};
use crate::error::Error;

/// A value to be stored in a register.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    /// A string, or a collection in its flat encoding.
    Flat(Bytes),
    Large(Box<Incoming>),
}

/// A key from Redis, or a bundle's key from a file.
pub(crate) struct ImportedKey {
    pub(crate) key: Bytes,
    pub(crate) kind: Kind,
    pub(crate) value: Payload,
    pub(crate) expires: Option<WallMs>,
}

/// How much is kept of a large collection. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    /// Enough to compare the collection.
    Fingerprint,
    /// Enough to find a repeated field or member.
    Names,
    /// Enough to store the collection.
    Elements,
}

/// Collects the elements of a collection of any size.
pub(crate) struct Collector {
    kind: Kind,
    keep: Keep,
    flat_len: usize,
    /// The elements, until they are too many for a flat value.
    first: Vec<OwnedElement>,
    large: Option<Sorting>,
}

struct OwnedElement {
    name: Box<[u8]>,
    value: Box<[u8]>,
    score: f64,
}

/// A large collection whose elements are still arriving.
struct Sorting {
    keep: Keep,
    fingerprint: Fingerprint,
    ordered: Sorter,
    hashed: Sorter,
}

/// A whole large collection, as the entries of its tree. The `ordered` entries come first, and are sorted by position,
/// score or stream record. The `hashed` ones follow, and serve lookups by field or member.
#[derive(Debug)]
pub(crate) struct Incoming {
    keep: Keep,
    pub(super) flat_len: usize,
    pub(crate) fingerprint: Fingerprint,
    ordered: Sorted,
    hashed: Sorted,
}

impl Payload {
    /// The length of the value's flat encoding.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Flat(bytes) => bytes.len(),
            Self::Large(large) => large.flat_len,
        }
    }

    pub(crate) fn fingerprint(&self, kind: Kind) -> Fingerprint {
        match self {
            Self::Flat(bytes) => Fingerprint::of_flat(kind, bytes),
            Self::Large(large) => large.fingerprint,
        }
    }

    /// Whether a large collection has a field or member twice.
    pub(crate) async fn has_repeats(&self) -> io::Result<bool> {
        let Self::Large(large) = self else { return Ok(false) };
        assert_ne!(large.keep, Keep::Fingerprint, "the check needs the names");
        let mut reader = large.hashed.reader()?;
        let mut pacer = Pacer::default();
        while let Some(entry) = reader.next()? {
            pacer.passed(&entry).await;
        }
        Ok(reader.has_repeats)
    }

    /// Returns the bytes to store, in a change that must follow at once. A large collection is uploaded first, and the
    /// bytes are its descriptor.
    pub(crate) async fn prepare(&self, register: &Register) -> Result<Bytes, Error> {
        match self {
            Self::Flat(bytes) => Ok(bytes.clone()),
            Self::Large(large) => Box::pin(large.upload(register)).await,
        }
    }
}

impl Collector {
    pub(crate) fn new(kind: Kind, keep: Keep) -> Self {
        // A flat collection begins with its count.
        Self { kind, keep, flat_len: size_of::<u32>(), first: Vec::new(), large: None }
    }

    /// The length that the flat encoding of the elements so far would have.
    pub(crate) fn flat_len(&self) -> usize {
        self.flat_len
    }

    pub(crate) fn push(&mut self, element: Element<'_>) -> io::Result<()> {
        self.flat_len += element.flat_len(self.kind);
        if self.flat_len <= VALUE_LEN_MAX {
            let Element { name, value, score } = element;
            self.first.push(OwnedElement { name: name.into(), value: value.into(), score });
            return Ok(());
        }
        let large = self.large.get_or_insert_with(|| Sorting::new(self.kind, self.keep));
        for earlier in std::mem::take(&mut self.first) {
            large.push(earlier.borrowed())?;
        }
        large.push(element)
    }

    /// Returns the collection. `None` if it has no element, or is flat and has a name twice. For a large collection
    /// that check is slow, and is left to [`Payload::has_repeats`].
    pub(crate) fn finish(self) -> io::Result<Option<Payload>> {
        let flat_len = self.flat_len;
        let Some(Sorting { keep, fingerprint, ordered, hashed }) = self.large else {
            let elements = self.first.iter().map(OwnedElement::borrowed);
            let bytes = if self.kind == Kind::STREAM {
                StreamEncoder::flatten(elements.map(|record| record.name).collect())
            } else {
                Collection::of_elements(self.kind, elements).and_then(|collection| collection.encode().ok())
            };
            // An encoding of another length than expected means that a name was repeated.
            return Ok(bytes.filter(|bytes| bytes.len() == flat_len).map(Payload::Flat));
        };
        let large =
            Incoming { keep, flat_len, fingerprint, ordered: ordered.finish()?, hashed: hashed.finish()? };
        Ok(Some(Payload::Large(large.into())))
    }
}

impl OwnedElement {
    fn borrowed(&self) -> Element<'_> {
        Element { name: &self.name, value: &self.value, score: self.score }
    }
}

impl Sorting {
    fn new(kind: Kind, keep: Keep) -> Self {
        let order = match kind {
            Kind::SORTED_SET => Some(EntryOrder::Score),
            Kind::STREAM => Some(EntryOrder::Record),
            _ => None,
        };
        Self {
            keep,
            fingerprint: Fingerprint::new(kind),
            ordered: Sorter::new(order),
            hashed: Sorter::new(Some(EntryOrder::Name(kind))),
        }
    }

    fn push(&mut self, mut element: Element<'_>) -> io::Result<()> {
        let Fingerprint { kind, count: position, .. } = self.fingerprint;
        self.fingerprint.add(element);
        match self.keep {
            Keep::Fingerprint => return Ok(()),
            Keep::Names => element.value = &[],
            Keep::Elements => {
                if let Some(entry) = element.to_ordered_entry(kind) {
                    self.ordered.push(&entry)?;
                }
            }
        }
        element.to_hashed_entry(kind, position).map_or(Ok(()), |entry| self.hashed.push(&entry))
    }
}

impl Incoming {
    /// The entries of the collection's tree: first the ordered ones, then the hashed ones.
    pub(crate) fn tree_entries(&self) -> [&Sorted; 2] {
        assert_eq!(self.keep, Keep::Elements, "a tree needs the elements");
        [&self.ordered, &self.hashed]
    }

    async fn upload(&self, register: &Register) -> Result<Bytes, Error> {
        let mut upload = register.driver().begin_upload().await?;
        for entries in self.tree_entries() {
            let mut reader = entries.reader()?;
            while let Some(entry) = reader.next()? {
                upload.push(entry).await?;
            }
            // Servers do not validate the leaves of an upload, so repeated names must be caught here.
            if reader.has_repeats {
                return Err(Error::refusal("the collection has a field or member twice"));
            }
        }
        Ok(upload.finish(self.fingerprint.kind).await?)
    }
}

impl PartialEq for Incoming {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Eq for Incoming {}
