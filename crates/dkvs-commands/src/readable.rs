//! The elements of a collection as people and other programs read them, in exports and over HTTP.
//!
//! ```text
//!   kind        JSON
//!   list, set   ["milk", {"base64": "/wE="}]
//!   hash        [["apples", "3"]]
//!   zset        [["ada", "1.5"], ["bob", "inf"]]
//! ```
//! Scores are text, because JSON has no infinity, and many of its parsers round numbers.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize, Serializer};

use crate::{Collection, double_text};

/// Serializes the elements of a collection as an array.
#[derive(Clone, Copy, Debug)]
pub struct Readable<'a>(pub &'a Collection);

/// The bytes as text, if they are UTF-8 without control characters other than tabs and line breaks. JSON would escape
/// such a character in up to six bytes, so base64 suits those values better.
#[must_use]
pub fn plain_text(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    // Most text has no byte that begins a control character: 0xc2 begins U+0080 to U+009F. This is a `fold`, because
    // `any` exits early, which keeps the compiler from checking many bytes at once.
    let is_suspect =
        bytes.iter().fold(false, |any, &byte| any | (byte < b' ') | (byte == 0x7f) | (byte == 0xc2));
    if is_suspect && text.chars().any(|c| c.is_control() && !matches!(c, '\n' | '\r' | '\t')) {
        return None;
    }
    Some(text)
}

impl Serialize for Readable<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Collection::Hash(fields) => to.collect_seq(
                fields.iter().map(|(field, value)| (ReadableBytes(field), ReadableBytes(value))),
            ),
            Collection::List(elements) | Collection::Set(elements) => {
                to.collect_seq(elements.iter().map(|element| ReadableBytes(element)))
            }
            Collection::SortedSet(members) => to.collect_seq(
                members.iter().map(|(member, score)| (ReadableBytes(member), double_text(*score))),
            ),
        }
    }
}

/// Serializes bytes as a string if they are [plain text](plain_text), and else as `{"base64": …}`.
#[derive(Clone, Copy, Debug)]
pub struct ReadableBytes<'a>(pub &'a [u8]);

impl Serialize for ReadableBytes<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match plain_text(self.0) {
            Some(text) => to.serialize_str(text),
            None => to.collect_map([("base64", BASE64_STANDARD.encode(self.0))]),
        }
    }
}

/// Like [`ReadableBytes`], but it owns the bytes, and can be deserialized.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(try_from = "TextOrBase64")]
pub struct ReadableBuf(pub Vec<u8>);

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = r#"bytes must be a string, or {"base64":"..."}"#)]
enum TextOrBase64 {
    Text(String),
    Base64 { base64: String },
}

impl Serialize for ReadableBuf {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        ReadableBytes(&self.0).serialize(to)
    }
}

impl From<&[u8]> for ReadableBuf {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.to_vec())
    }
}

impl TryFrom<TextOrBase64> for ReadableBuf {
    type Error = String;

    fn try_from(written: TextOrBase64) -> Result<Self, String> {
        match written {
            TextOrBase64::Text(text) => Ok(Self(text.into())),
            TextOrBase64::Base64 { base64 } => {
                BASE64_STANDARD.decode(base64).map(Self).map_err(|error| format!("\"base64\": {error}"))
            }
        }
    }
}
