//! Variable-length fields that allocate for the bytes received, never for a claimed length.
//!
//! serde reserves up to 1 MiB for a `Vec` of any claimed length, and the whole length for a byte string. Use
//! these modules with `#[serde(with = "...")]`.

use serde::{Deserialize, Serialize};

/// A byte string in a tuple or a list.
#[derive(Serialize, Deserialize)]
pub(crate) struct Key(#[serde(with = "bytes")] pub(crate) ::bytes::Bytes);

/// Byte strings.
pub mod bytes {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    /// Writes the field.
    pub fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(bytes)
    }

    /// Reads the field.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        <&[u8]>::deserialize(from).map(Bytes::copy_from_slice)
    }
}

/// An optional digest, as a byte string of 16 bytes or none. serde would read an array one byte at a time.
pub(crate) mod digest {
    use dkvs_core::merkle::EntryHash;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(digest: &Option<EntryHash>, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(digest.as_ref().map_or(&[], |digest| digest.as_bytes()))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<EntryHash>, D::Error> {
        let bytes = <&[u8]>::deserialize(from)?;
        let digest = || bytes.try_into().map_err(|_| D::Error::invalid_length(bytes.len(), &"a digest"));
        Ok(if bytes.is_empty() { None } else { Some(EntryHash::from_bytes(digest()?)) })
    }
}

/// Text.
pub mod text {
    use serde::{Deserialize, Deserializer, Serializer};

    /// Writes the field.
    pub fn serialize<S: Serializer>(text: &str, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(text)
    }

    /// Reads the field.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
        <&str>::deserialize(from).map(str::to_owned)
    }
}

/// Lists of at most [`LIST_LEN_MAX`](crate::limits::LIST_LEN_MAX) elements. Each must take at least one byte.
pub mod list {
    use std::fmt;
    use std::marker::PhantomData;

    use serde::de::{Error, SeqAccess, Visitor};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::limits::LIST_LEN_MAX;

    /// Caps preallocation for untrusted lengths.
    const TRUSTED_LEN_MAX: usize = 8;

    /// Writes the field.
    pub fn serialize<S: Serializer, T: Serialize>(list: &[T], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(list)
    }

    /// Reads the field.
    pub fn deserialize<'de, D, T>(from: D) -> Result<Vec<T>, D::Error>
    where
        D: Deserializer<'de>,
        T: Deserialize<'de>,
    {
        from.deserialize_seq(ListVisitor(PhantomData))
    }

    struct ListVisitor<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for ListVisitor<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut arrived: A) -> Result<Vec<T>, A::Error> {
            let mut list = Vec::with_capacity(arrived.size_hint().unwrap_or(0).min(TRUSTED_LEN_MAX));
            while let Some(element) = arrived.next_element()? {
                if list.len() == LIST_LEN_MAX {
                    return Err(A::Error::custom(format_args!("more than {LIST_LEN_MAX} elements")));
                }
                list.push(element);
            }
            Ok(list)
        }
    }
}

/// Lists of byte strings.
pub mod keys {
    use bytes::Bytes;
    use serde::{Deserializer, Serializer};

    use super::Key;

    /// Writes the field.
    pub fn serialize<S: Serializer>(keys: &[Bytes], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(keys.iter().cloned().map(Key))
    }

    /// Reads the field.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Bytes>, D::Error> {
        let keys: Vec<Key> = super::list::deserialize(from)?;
        Ok(keys.into_iter().map(|Key(key)| key).collect())
    }
}

/// Lists of any number of byte strings, for the words of a relayed command.
pub mod words {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer};

    use super::Key;
    pub use super::keys::serialize;

    /// Reads the field.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Bytes>, D::Error> {
        Ok(Vec::deserialize(from)?.into_iter().map(|Key(word)| word).collect())
    }
}

/// Optional byte strings.
pub mod optional_key {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Key;

    /// Writes the field.
    pub fn serialize<S: Serializer>(key: &Option<Bytes>, to: S) -> Result<S::Ok, S::Error> {
        key.clone().map(Key).serialize(to)
    }

    /// Reads the field.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Bytes>, D::Error> {
        Ok(Option::deserialize(from)?.map(|Key(key)| key))
    }
}

/// Lists and maps of byte strings, each with a value.
pub mod keyed {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Key;

    /// Writes the field.
    pub fn serialize<S, C, T>(pairs: &C, to: S) -> Result<S::Ok, S::Error>
    where
        S: Serializer,
        C: Clone + IntoIterator<Item = (Bytes, T)>,
        T: Serialize,
    {
        to.collect_seq(pairs.clone().into_iter().map(|(key, value)| (Key(key), value)))
    }

    /// Reads the field.
    pub fn deserialize<'de, D, C, T>(from: D) -> Result<C, D::Error>
    where
        D: Deserializer<'de>,
        C: FromIterator<(Bytes, T)>,
        T: Deserialize<'de>,
    {
        let pairs: Vec<(Key, T)> = super::list::deserialize(from)?;
        Ok(pairs.into_iter().map(|(Key(key), value)| (key, value)).collect())
    }
}
