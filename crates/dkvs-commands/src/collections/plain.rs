//! Collections as plain elements, for import and export.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_core::register::{COLLECTION_LEN_MAX, ELEMENT_LEN_MAX, Kind, VALUE_LEN_MAX};

use super::flat::{Element, Flat};
use crate::error::CommandError;

/// The elements of a hash, list, set or sorted set.
#[derive(Clone, Debug, PartialEq)]
pub enum Collection {
    /// Fields with their values, in the order of insertion.
    Hash(Vec<(Bytes, Bytes)>),
    /// Elements from left to right.
    List(Vec<Bytes>),
    /// Members.
    Set(Vec<Bytes>),
    /// Members with their scores.
    SortedSet(Vec<(Bytes, f64)>),
}

impl Collection {
    /// Undoes [`encode`](Self::encode). `None` for any other bytes, and for other kinds.
    #[must_use]
    pub fn decode(kind: Kind, bytes: &Bytes) -> Option<Self> {
        let collection = Self::gather(kind, Element::all_of(kind, bytes)?, |part| bytes.slice_ref(part))?;
        // A collection has only one encoding, so this checks order, index and uniqueness.
        if collection.encode_within(bytes.len()).ok()? != bytes {
            return None;
        }
        Some(collection)
    }

    /// Copies elements. `None` if the kind is not a hash, list, set or sorted set.
    pub fn of_elements<'a>(kind: Kind, elements: impl Iterator<Item = Element<'a>>) -> Option<Self> {
        Self::gather(kind, elements, Bytes::copy_from_slice)
    }

    /// The kind of the value.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Hash(_) => Kind::HASH,
            Self::List(_) => Kind::LIST,
            Self::Set(_) => Kind::SET,
            Self::SortedSet(_) => Kind::SORTED_SET,
        }
    }

    /// The bytes of the value. A field or member that is repeated counts once, with its last value or score.
    ///
    /// # Errors
    /// [`TooLong`](CommandError::TooLong) beyond 1 MiB, [`NotFloat`](CommandError::NotFloat) if a score
    /// is NaN, and [`Malformed`](CommandError::Malformed) if it is empty.
    pub fn encode(&self) -> Result<Bytes, CommandError> {
        self.encode_within(VALUE_LEN_MAX)
    }

    /// Like [`encode`](Self::encode), up to the largest collection that a register holds.
    ///
    /// # Errors
    /// Like those of `encode`, but with a limit of 1 GiB, and of 8 MiB for each element.
    pub fn encode_large(&self) -> Result<Bytes, CommandError> {
        if self.longest_element() > ELEMENT_LEN_MAX {
            return Err(CommandError::TooLong);
        }
        self.encode_within(COLLECTION_LEN_MAX)
    }

    /// `own` copies or shares the bytes of a name or a value.
    fn gather<'a>(
        kind: Kind,
        elements: impl Iterator<Item = Element<'a>>,
        own: impl Fn(&[u8]) -> Bytes,
    ) -> Option<Self> {
        Some(match kind {
            Kind::HASH => Self::Hash(elements.map(|field| (own(field.name), own(field.value))).collect()),
            Kind::LIST => Self::List(elements.map(|element| own(element.name)).collect()),
            Kind::SET => Self::Set(elements.map(|member| own(member.name)).collect()),
            Kind::SORTED_SET => {
                Self::SortedSet(elements.map(|member| (own(member.name), member.score)).collect())
            }
            _ => return None,
        })
    }

    /// The bytes of its longest element, with its field.
    fn longest_element(&self) -> usize {
        let longest = match self {
            Self::Hash(fields) => fields.iter().map(|(name, value)| name.len() + value.len()).max(),
            Self::List(elements) | Self::Set(elements) => elements.iter().map(Bytes::len).max(),
            Self::SortedSet(members) => members.iter().map(|(name, _)| name.len()).max(),
        };
        longest.unwrap_or(0)
    }

    fn encode_within(&self, len_max: usize) -> Result<Bytes, CommandError> {
        let mut entries = match self {
            Self::Hash(fields) => {
                last_of_each_name(fields.iter().map(|(name, value)| Element::field(name, value)))
            }
            Self::List(elements) => elements.iter().map(|element| Element::named(element)).collect(),
            Self::Set(members) => last_of_each_name(members.iter().map(|member| Element::named(member))),
            Self::SortedSet(members) if members.iter().any(|(_, score)| score.is_nan()) => {
                return Err(CommandError::NotFloat);
            }
            Self::SortedSet(members) => {
                last_of_each_name(members.iter().map(|(name, score)| Element::scored(name, *score)))
            }
        };
        Element::sort(self.kind(), &mut entries);
        Flat::encode(self.kind(), entries, len_max)
            .map_err(|_| CommandError::TooLong)?
            .ok_or(CommandError::Malformed)
    }
}

/// Deduplicates by name: keeps the last entry of each name, at the position of the first.
pub(super) fn last_of_each_name<'a>(entries: impl Iterator<Item = Element<'a>>) -> Vec<Element<'a>> {
    let mut merged = Vec::new();
    let mut indices = BTreeMap::new();
    for entry in entries {
        let index = *indices.entry(entry.name).or_insert(merged.len());
        match merged.get_mut(index) {
            Some(earlier) => *earlier = entry,
            None => merged.push(entry),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &'static str) -> Vec<Bytes> {
        text.split(' ').map(Bytes::from).collect()
    }

    #[test]
    fn stored_bytes_stay_as_they_were_released() {
        let table: [(Collection, &[u8]); 4] = [
            (
                Collection::Hash(words("b a b").into_iter().zip(words("old  xy")).collect()),
                b"\x02\0\0\0\x07\0\0\0\x0c\0\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0bxy\x01\0\0\0a",
            ),
            (Collection::List(words("b  b")), b"\x03\0\0\0\x01\0\0\0\x01\0\0\0\x02\0\0\0bb"),
            (
                Collection::Set(words("01 10 9 -1 9")),
                b"\x04\0\0\0\x02\0\0\0\x03\0\0\0\x05\0\0\0\x07\0\0\0-191001",
            ),
            (
                Collection::SortedSet(words("a b").into_iter().zip([1.5, -0.0]).collect()),
                b"\x02\0\0\0\x09\0\0\0\x12\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0b\0\0\0\0\0\0\xf8\x3fa",
            ),
        ];
        for (collection, stored) in table {
            let (kind, stored) = (collection.kind(), Bytes::from(stored));
            assert_eq!(collection.encode().as_ref(), Ok(&stored));
            assert_eq!(Collection::decode(kind, &stored).unwrap().encode().as_ref(), Ok(&stored));
            assert_eq!(Collection::decode(kind, &stored.slice(..stored.len() - 1)), None);
            assert_eq!(Collection::decode(Kind::STRING, &stored), None);
        }
    }

    #[test]
    fn what_no_register_can_hold_is_refused() {
        let list = |len| Collection::List(vec![vec![0; len].into()]).encode().map(|bytes| bytes.len());
        assert_eq!(list(VALUE_LEN_MAX - 8), Ok(VALUE_LEN_MAX));
        assert_eq!(list(VALUE_LEN_MAX - 7), Err(CommandError::TooLong));
        assert_eq!(Collection::Set(Vec::new()).encode(), Err(CommandError::Malformed));
        assert_eq!(Collection::SortedSet(vec![("a".into(), f64::NAN)]).encode(), Err(CommandError::NotFloat));
        let unordered = Collection::List(words("b a")).encode().unwrap();
        assert_eq!(Collection::decode(Kind::SET, &unordered), None);
    }
}
