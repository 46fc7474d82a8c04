//! The lines of an export: one JSON object for each key.
//!
//! ```text
//!   {"dkvs_export":7,"ring":"…","servers":["…"],"started":MS}               the first line
//!   {"key":"color","value":"green","written":[MS,COUNTER],"expires":MS}     a key with one value
//!   {"key":"cart","siblings":[{"value":"apples",…},{"deleted":true,…}]}     a key with several
//!   {"key":"tags","type":"set","elements":["a","b"],"expires":MS}           a collection that merges
//!   {"partition":"room","sort":"7","value":"hello",…}                       an item
//!   {"db":101,"key":"n","type":"string","value":"7","version":N}            a register
//!   {"db":101,"key":"l","type":"list","elements":["a","b"],"version":N}     a register with a collection
//!   {"db":0,"key":"n","type":"string","value":"7","version":N}              a key of a bundle
//!   {"db":0,"key":"s","type":"stream","elements":[{"entry":…},…],…}         a stream
//!   {"dkvs_export_end":true}                                                the last line
//! ```
//!
//! Text stays text, and other bytes become base64. The first and last lines are optional. They tell an import that it
//! knows the format and that the file is complete.
//!
//! This module has the types and writes lines, and [`read`] reads them.

mod read;

use std::borrow::Cow;
use std::io::{self, Write};

use bytes::Bytes;
use dkvs::register::{BUNDLES, Collection, Kind, Versioned};
use dkvs::{EXPIRES_MAX, Got, Hlc, Version, WallMs};
use dkvs_commands::{Readable, StreamDecoder, StreamElement};
use dkvs_core::item::ItemName;
use dkvs_core::limits::EXPIRES_MIN;
use dkvs_core::numbering;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::header::Header;
use super::section::Section;
use super::text_fields::{Base64, text_or_base64};
use crate::error::Error;
use crate::large::Payload;

/// The low bits of a timestamp, which hold its counter. The milliseconds are above them.
const COUNTER_BITS: u32 = 16;

/// A line of a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Line {
    Start(Header),
    Key { key: Bytes, holds: Holds },
    End,
}

/// The content of a key's line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Holds {
    Siblings(Vec<Sibling>),
    /// A hash, set or sorted set that merges.
    Collection(dkvs::register::Value),
    Register(RegisterLine),
}

impl Holds {
    /// The bytes of the key's values.
    pub(crate) fn value_len(&self) -> usize {
        let len = |value: &Sibling| if let Content::Value(bytes) = &value.content { bytes.len() } else { 0 };
        match self {
            Self::Siblings(values) => values.iter().map(len).sum(),
            Self::Collection(value) => value.bytes.len(),
            Self::Register(register) => register.value.len(),
        }
    }

    pub(crate) fn section(&self, key: &[u8]) -> Section {
        match self {
            Self::Siblings(_) | Self::Collection(_) => Section::of_quorum_key(key),
            Self::Register(register) => Section::Registers(register.db),
        }
    }
}

/// The line of a register, or of a key in a bundle.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RegisterLine {
    pub(crate) db: u8,
    pub(crate) kind: Kind,
    pub(crate) value: Payload,
    /// The register's version. 0 in files from other programs.
    pub(crate) version: u64,
    pub(crate) expires: Option<WallMs>,
    /// Set if the collection spans several lines, so that `value` has only some of its elements.
    pub(crate) part: Option<Part>,
    /// The elements of a stream. `value` is empty until a [`Joiner`](super::parts::Joiner) has encoded them.
    pub(crate) stream: Vec<StreamElement>,
}

impl RegisterLine {
    pub(crate) fn is_bundled(&self) -> bool {
        BUNDLES.contains(&self.db)
    }
}

/// The number of a line among those of its collection, from 1, and their count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part(pub(crate) usize, pub(crate) usize);

/// A sibling in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sibling {
    pub(crate) content: Content,
    /// The time of its write. Files of other programs do not have it.
    pub(crate) written: Option<Hlc>,
    pub(crate) expires: Option<WallMs>,
}

impl Sibling {
    pub(crate) fn is_live(&self) -> bool {
        matches!(self.content, Content::Value(_))
    }

    pub(crate) fn is_equal(&self, version: &Version) -> bool {
        match &self.content {
            Content::Value(value) => version.value.as_ref() == Some(value),
            Content::Deleted => version.value.is_none() && !version.has_expired(),
            Content::Expired => version.has_expired(),
        }
    }
}

#[cfg(test)]
impl Sibling {
    pub(crate) fn live(text: &'static str, written: u64) -> Self {
        Self { content: Content::Value(text.into()), written: Some(Hlc::from_bits(written)), expires: None }
    }

    pub(crate) fn deleted(written: u64) -> Self {
        Self { content: Content::Deleted, ..Self::live("", written) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Value(Bytes),
    Deleted,
    /// An expired value. Among other siblings it can still be the last write.
    Expired,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct EndJson {
    dkvs_export_end: bool,
}

/// The fields of a key, a sibling and a register. A key with one value has that value's fields inline.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct FieldsJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<u64>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<Base64<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    partition: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition_base64: Option<Base64<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    sort: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort_base64: Option<Base64<'a>>,
    #[serde(rename = "type", borrow, skip_serializing_if = "Option::is_none")]
    kind: Option<Cow<'a, str>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<Base64<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    part: Option<Part>,
    #[serde(skip_serializing_if = "Option::is_none")]
    elements: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deleted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    written: Option<(WallMs, u16)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<WallMs>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    siblings: Vec<FieldsJson<'a>>,
}

/// The line of a key, before it is written. It borrows the key's values.
pub(crate) struct Unwritten<'a>(FieldsJson<'a>);

impl Unwritten<'_> {
    pub(crate) fn to_vec(&self) -> Vec<u8> {
        line(&self.0)
    }

    pub(crate) fn write_to(&self, to: &mut dyn Write) -> io::Result<()> {
        serde_json::to_writer(&mut *to, &self.0)?;
        to.write_all(b"\n")
    }
}

/// The first line of an export.
pub(crate) fn start(header: &Header) -> Vec<u8> {
    line(header)
}

/// Whether `bytes` may be a prefix of the first line.
pub(crate) fn may_start(bytes: &[u8]) -> bool {
    let always = b"{\"dkvs_export\":";
    bytes.starts_with(always) || always.starts_with(bytes)
}

/// The last line of an export.
pub(crate) fn end() -> Vec<u8> {
    line(&EndJson { dkvs_export_end: true })
}

/// The line of a key. `None` if the key has no value.
pub(crate) fn of_key<'a>(key: &'a [u8], got: &'a Got) -> Option<Unwritten<'a>> {
    let versions = got.versions();
    versions.iter().find(|version| version.value.is_some())?;
    let fields = match versions {
        [Version { value: Some(bytes), expires, .. }] if got.kind() != Kind::STRING => FieldsJson {
            kind: Some(got.kind().name().into()),
            elements: Collection::decode(got.kind(), bytes).map(|elements| json!(Readable(&elements))),
            expires: expires.map(readable_expiry),
            ..FieldsJson::default()
        },
        [version] => sibling(version),
        versions => FieldsJson { siblings: versions.iter().map(sibling).collect(), ..FieldsJson::default() },
    };
    Some(Unwritten(fields.named(key)))
}

/// An object with only the fields that name a key or an item.
pub fn name_json(key: &[u8]) -> impl Serialize {
    FieldsJson::default().named(key)
}

/// The line of a key of which only a value is known.
pub(crate) fn of_value(key: &[u8], value: &[u8]) -> Vec<u8> {
    let (value, value_base64) = text_or_base64(value);
    line(&FieldsJson { value, value_base64, ..FieldsJson::default() }.named(key))
}

/// The line of a register.
pub(crate) fn of_register<'a>(db: u8, key: &'a [u8], got: &'a Versioned) -> Result<Unwritten<'a>, Error> {
    let unknown = || Error::UnknownType(Bytes::copy_from_slice(key));
    let elements = match got.kind {
        Kind::STRING => None,
        Kind::STREAM => Some(json!(StreamDecoder::decode_flat(&got.value).ok_or_else(unknown)?)),
        _ => Some(json!(Readable(&got.collection().ok_or_else(unknown)?))),
    };
    Ok(of_part(db, key, got, elements, None))
}

/// The line of a register, or of one part of it, with the given elements.
pub(crate) fn of_part<'a>(
    db: u8,
    key: &'a [u8],
    got: &'a Versioned,
    elements: Option<serde_json::Value>,
    part: Option<Part>,
) -> Unwritten<'a> {
    let (value, value_base64) = if elements.is_some() { (None, None) } else { text_or_base64(&got.value) };
    let (key, key_base64) = text_or_base64(key);
    Unwritten(FieldsJson {
        db: Some(numbering::number_of_stored(db).into()),
        key,
        key_base64,
        kind: Some(got.kind.name().into()),
        value,
        value_base64,
        part,
        elements,
        version: Some(got.version),
        expires: expiry_in_file(got),
        ..FieldsJson::default()
    })
}

/// A register's expiry, as a file has it.
pub(crate) fn expiry_in_file(got: &Versioned) -> Option<WallMs> {
    got.expires.map(readable_expiry)
}

/// Keeps an expiry within the years 1973 to 10889, which a file may have. A clock that was reset gives an earlier one,
/// and Redis commands can give a register a later one.
fn readable_expiry(time: WallMs) -> WallMs {
    time.clamp(EXPIRES_MIN, EXPIRES_MAX)
}

fn sibling(version: &Version) -> FieldsJson<'_> {
    let (value, value_base64) = version.value.as_deref().map(text_or_base64).unwrap_or_default();
    let counter = version.written.bits() & ((1 << COUNTER_BITS) - 1);
    FieldsJson {
        value,
        value_base64,
        deleted: version.value.is_none() && !version.has_expired(),
        written: Some((version.written.wall_ms(), u16::try_from(counter).unwrap_or(u16::MAX))),
        expires: version.expires.map(readable_expiry),
        ..FieldsJson::default()
    }
}

fn line(object: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(object).expect("these objects are always JSON");
    line.push(b'\n');
    line
}

impl<'a> FieldsJson<'a> {
    fn named(mut self, key: &'a [u8]) -> Self {
        if let Some(item) = ItemName::of(key) {
            (self.partition, self.partition_base64) = text_or_base64(item.partition_key);
            (self.sort, self.sort_base64) = text_or_base64(item.sort_key);
        } else {
            (self.key, self.key_base64) = text_or_base64(key);
        }
        self
    }
}
