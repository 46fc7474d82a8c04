//! Parses a JSON body so that an invalid one needs about its own size in memory, and gets a short error message.
//!
//! Derived parsers alone guarantee neither. An untagged enum buffers any JSON before it inspects it, an error quotes a
//! whole string, and a list needs many times the size of its short elements. [`Text`], [`NoString`] and [`Checked`]
//! each prevent one of these.

use std::fmt;
use std::io::Write;
use std::marker::PhantomData;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{DeserializeOwned, Error, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::answer::{Early, usage};

const TEXT_RULE: &str = "names and values must be strings, or objects with the field base64";

/// Bytes in JSON, as [`dkvs_commands::ReadableBytes`] writes them.
pub(crate) enum Text {
    Plain(String),
    Base64(String),
}

/// An object, a list or an integer. A string in its place is refused without being quoted.
pub(crate) struct NoString<T>(pub(crate) T);

/// A `T` that is parsed and dropped. A list of these takes no memory, so a first pass can check and count with it.
pub(crate) struct Checked<T>(PhantomData<T>);

/// Parses a body. `forms` describes the valid bodies, for the error message.
pub(crate) fn parsed<T: DeserializeOwned>(body: &[u8], forms: &str) -> Result<T, Early> {
    serde_json::from_slice(body).map(|NoString(parsed)| parsed).map_err(|wrong| {
        let place = format!("line {}, column {}", wrong.line(), wrong.column());
        let fault = if wrong.is_eof() {
            "it ends early".into()
        } else if breaks_text_rule(&wrong) {
            format!("it differs at {place}: {TEXT_RULE}")
        } else {
            format!("it differs at {place}")
        };
        usage(&format!("the body must be {forms}, but {fault}; nothing was written"))
    })
}

fn breaks_text_rule(wrong: &serde_json::Error) -> bool {
    // The message may quote an unknown field of any length, so only its start is copied.
    let mut start = [0; 256];
    let _ = write!(&mut start[..], "{wrong}");
    String::from_utf8_lossy(&start).contains(TEXT_RULE)
}

impl Text {
    pub(crate) fn into_bytes(self, field: &str) -> Result<Bytes, Early> {
        match self {
            Self::Plain(text) => Ok(text.into()),
            Self::Base64(text) => match BASE64_STANDARD.decode(text) {
                Ok(bytes) => Ok(bytes.into()),
                Err(_) => Err(usage(&format!("{field} is no base64 with padding; nothing was written"))),
            },
        }
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(TextVisitor)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = Text;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(TEXT_RULE)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Text, E> {
        Ok(Text::Plain(text.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Text, A::Error> {
        #[derive(Deserialize)]
        struct Encoded {
            base64: String,
        }
        let encoded = Encoded::deserialize(MapAccessDeserializer::new(fields));
        encoded.map(|encoded| Text::Base64(encoded.base64)).map_err(|_| Error::custom(TEXT_RULE))
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for NoString<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(NoStringVisitor(PhantomData)).map(Self)
    }
}

struct NoStringVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for NoStringVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object, a list or an integer")
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<T, E> {
        Err(E::custom("a string is out of place"))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        T::deserialize(number.into_deserializer())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        T::deserialize(number.into_deserializer())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<T, A::Error> {
        T::deserialize(SeqAccessDeserializer::new(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<T, A::Error> {
        T::deserialize(MapAccessDeserializer::new(fields))
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Checked<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        T::deserialize(from).map(|_| Self(PhantomData))
    }
}
