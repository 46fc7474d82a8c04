//! Bytes in a [line](super::line): text in the field `NAME`, or base64 in the field `NAME_base64`.

use std::borrow::Cow;

use base64::Engine;
use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use dkvs_commands::plain_text;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The field `NAME_base64`.
pub(super) enum Base64<'a> {
    /// As a line has it.
    Encoded(String),
    /// Bytes that are encoded while the line is written, which saves a copy.
    Plain(&'a [u8]),
}

pub(super) fn bytes(
    text: Option<Cow<'_, str>>,
    base64: Option<Base64<'_>>,
    name: &str,
) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(Some(text.into_owned().into())),
        (None, Some(Base64::Encoded(base64))) => {
            let bytes = BASE64_STANDARD.decode(base64);
            bytes.map(|bytes| Some(bytes.into())).map_err(|error| format!("\"{name}_base64\": {error}"))
        }
        (None, Some(Base64::Plain(bytes))) => Ok(Some(Bytes::copy_from_slice(bytes))),
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(format!("it has both \"{name}\" and \"{name}_base64\"")),
    }
}

pub(super) fn text_or_base64(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<Base64<'_>>) {
    match plain_text(bytes) {
        Some(text) => (Some(text.into()), None),
        None => (None, Some(Base64::Plain(bytes))),
    }
}

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Encoded(text) => to.serialize_str(text),
            Self::Plain(bytes) => to.collect_str(&Base64Display::new(bytes, &BASE64_STANDARD)),
        }
    }
}

impl<'de> Deserialize<'de> for Base64<'_> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from).map(Self::Encoded)
    }
}
