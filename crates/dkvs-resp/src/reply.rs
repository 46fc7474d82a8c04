//! Encodes replies in RESP2 and RESP3.

use std::borrow::Cow;
use std::iter;

use bytes::{BufMut, Bytes, BytesMut};
use dkvs_commands::{Item, Items, double_text};
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use crate::nested;
use crate::packed::Packed;
use crate::version::Version;

/// The deepest nesting in [`Items`], the single buffer in which a command returns many elements. No command exceeds it.
const NESTING_MAX: usize = 8;

/// A reply. Types that version 2 lacks become the closest type that it has, as in Redis.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// A short text such as `OK`.
    Status(Cow<'static, str>),
    /// An error. Its first word tells programs the kind of error.
    Error(Cow<'static, str>),
    /// A number.
    Integer(i64),
    /// A binary-safe string.
    Bulk(#[serde(with = "wire::bytes")] Bytes),
    /// Text for display. A bulk string in version 2.
    Verbatim(String),
    /// No value.
    Null,
    /// No list. The same as `Null` in version 3.
    NullArray,
    /// A list.
    Array(#[serde(with = "nested")] Vec<Reply>),
    /// A map. It is a flat array of keys and values in version 2.
    Map(#[serde(with = "nested")] Vec<(Reply, Reply)>),
    /// An unordered list. An array in version 2.
    Set(#[serde(with = "nested")] Vec<Reply>),
    /// An array of two-element arrays. It is one flat array in version 2.
    Pairs(#[serde(with = "nested")] Vec<(Reply, Reply)>),
    /// A floating-point number. A bulk string in version 2.
    Double(f64),
    /// The decimal digits of a number of any size. A bulk string in version 2.
    BigNumber(String),
    /// True or false. 1 or 0 in version 2.
    Boolean(bool),
    /// A message that answers no request. An array in version 2.
    Push(#[serde(with = "nested")] Vec<Reply>),
    /// A list, a set or pairs whose many elements share one buffer.
    Packed(Box<Packed>),
    /// A map, as `XREAD` returns it. It is an array of two-element arrays in version 2.
    NestedMap(#[serde(with = "nested")] Vec<(Reply, Reply)>),
}

impl Reply {
    /// `+OK`.
    pub const OK: Self = Self::Status(Cow::Borrowed("OK"));

    /// A bulk string with this text.
    pub fn text(text: impl Into<String>) -> Self {
        Self::Bulk(text.into().into())
    }

    /// A count.
    #[must_use]
    pub fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// A map whose keys are the names of its fields.
    pub fn fields<'a>(fields: impl IntoIterator<Item = (&'a str, Self)>) -> Self {
        Self::Map(fields.into_iter().map(|(name, value)| (Self::text(name), value)).collect())
    }

    /// Converts the elements that a command has packed to replies.
    pub fn unpack(items: &Items) -> impl Iterator<Item = Self> {
        let mut rest = items.iter();
        iter::from_fn(move || unpack_next(&mut rest, items.bytes(), NESTING_MAX))
    }

    /// Approximate payload size in bytes.
    #[must_use]
    pub fn payload_len(&self) -> usize {
        match self {
            Self::Status(text) | Self::Error(text) => text.len(),
            Self::Integer(_) | Self::Double(_) | Self::Boolean(_) | Self::Null | Self::NullArray => 0,
            Self::Bulk(value) => value.len(),
            Self::Packed(packed) => packed.items.bytes().len(),
            Self::Verbatim(text) | Self::BigNumber(text) => text.len(),
            Self::Array(replies) | Self::Set(replies) | Self::Push(replies) => {
                replies.iter().map(Self::payload_len).sum()
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::NestedMap(pairs) => {
                pairs.iter().map(|(key, value)| key.payload_len() + value.payload_len()).sum()
            }
        }
    }

    /// Appends the reply's bytes.
    pub fn encode(&self, version: Version, out: &mut BytesMut) {
        self.encode_head(version, out);
        if let Self::Array(replies) | Self::Set(replies) | Self::Push(replies) = self {
            for reply in replies {
                reply.encode(version, out);
            }
        } else if let Self::Map(pairs) | Self::Pairs(pairs) | Self::NestedMap(pairs) = self {
            let is_nested = self.nests_pairs(version);
            for (first, second) in pairs {
                if is_nested {
                    Self::begin_array(2, out);
                }
                first.encode(version, out);
                second.encode(version, out);
            }
        } else if let Self::Packed(packed) = self {
            for reply in packed.elements(version) {
                reply.encode(version, out);
            }
        }
    }

    /// Appends the reply without its elements, and returns the elements, so that the caller can encode them a few at a
    /// time.
    pub fn begin(
        &mut self,
        version: Version,
        out: &mut BytesMut,
    ) -> Box<dyn Iterator<Item = Self> + Send + '_> {
        self.encode_head(version, out);
        let is_nested = self.nests_pairs(version);
        if let Self::Array(replies) | Self::Set(replies) | Self::Push(replies) = self {
            Box::new(replies.drain(..))
        } else if let Self::Map(pairs) | Self::Pairs(pairs) | Self::NestedMap(pairs) = self {
            let pairs = pairs.drain(..).map(<[Self; 2]>::from);
            if is_nested {
                Box::new(pairs.map(|pair| Self::Array(pair.into())))
            } else {
                Box::new(pairs.flatten())
            }
        } else if let Self::Packed(packed) = self {
            Box::new(packed.elements(version))
        } else {
            Box::new(iter::empty())
        }
    }

    fn nests_pairs(&self, version: Version) -> bool {
        matches!((self, version), (Self::Pairs(_), Version::Three) | (Self::NestedMap(_), Version::Two))
    }

    /// Appends only the header of a reply that has elements, and the whole of any other reply.
    fn encode_head(&self, version: Version, out: &mut BytesMut) {
        match (self, version) {
            (Self::Status(text), _) => line(out, b'+', text),
            (Self::Error(text), _) => line(out, b'-', text),
            (Self::Integer(number), _) => head(out, b':', *number),
            (Self::Bulk(value), _) => bulk(out, value),
            (Self::Verbatim(text), Version::Two) => bulk(out, text.as_bytes()),
            (Self::Verbatim(text), Version::Three) => {
                length(out, b'=', text.len() + 4);
                out.put_slice(b"txt:");
                out.put_slice(text.as_bytes());
                out.put_slice(b"\r\n");
            }
            (Self::Null, Version::Two) => out.put_slice(b"$-1\r\n"),
            (Self::NullArray, Version::Two) => out.put_slice(b"*-1\r\n"),
            (Self::Null | Self::NullArray, Version::Three) => out.put_slice(b"_\r\n"),
            (Self::Array(replies), _) | (Self::Set(replies) | Self::Push(replies), Version::Two) => {
                length(out, b'*', replies.len());
            }
            (Self::Set(replies), Version::Three) => length(out, b'~', replies.len()),
            (Self::Push(replies), Version::Three) => length(out, b'>', replies.len()),
            (Self::Double(number), Version::Two) => bulk(out, double_text(*number).as_bytes()),
            (Self::Double(number), Version::Three) => line(out, b',', &double_text(*number)),
            (Self::BigNumber(digits), Version::Two) => bulk(out, digits.as_bytes()),
            (Self::BigNumber(digits), Version::Three) => line(out, b'(', digits),
            (Self::Boolean(is_true), Version::Two) => head(out, b':', (*is_true).into()),
            (Self::Boolean(is_true), Version::Three) => line(out, b'#', if *is_true { "t" } else { "f" }),
            (Self::Pairs(pairs), Version::Three) | (Self::NestedMap(pairs), Version::Two) => {
                length(out, b'*', pairs.len());
            }
            (Self::Map(pairs) | Self::NestedMap(pairs), Version::Three) => length(out, b'%', pairs.len()),
            (Self::Map(pairs) | Self::Pairs(pairs), Version::Two) => length(out, b'*', pairs.len() * 2),
            (Self::Packed(packed), _) => {
                let (kind, len) = packed.header(version);
                length(out, kind, len);
            }
        }
    }

    /// Appends a bulk string header. The bytes and CR LF follow.
    pub fn begin_bulk(len: usize, out: &mut BytesMut) {
        length(out, b'$', len);
    }

    /// Appends an array header. The elements follow.
    pub fn begin_array(len: usize, out: &mut BytesMut) {
        length(out, b'*', len);
    }
}

impl Packed {
    /// The replies that follow the header. The keys and values of a map alternate.
    pub fn elements(&self, version: Version) -> impl Iterator<Item = Reply> {
        let mut replies = Reply::unpack(&self.items);
        let is_nested = self.is_nested(version);
        iter::from_fn(move || {
            let first = replies.next()?;
            Some(if is_nested { Reply::Array(vec![first, replies.next()?]) } else { first })
        })
    }
}

fn unpack_next<'a>(
    rest: &mut impl Iterator<Item = Item<'a>>,
    buffer: &Bytes,
    levels: usize,
) -> Option<Reply> {
    let item = rest.next()?;
    let mut nested = || unpack_next(rest, buffer, levels.checked_sub(1)?);
    Some(match item {
        Item::Nil => Reply::Null,
        Item::NilArray => Reply::NullArray,
        Item::Integer(number) => Reply::Integer(number),
        Item::Double(score) => Reply::Double(score),
        Item::Bulk(text) => Reply::Bulk(buffer.slice_ref(text)),
        Item::Array(count) => Reply::Array(iter::from_fn(nested).take(count).collect()),
        Item::Map(count) => Reply::Map(iter::from_fn(|| nested().zip(nested())).take(count).collect()),
    })
}

/// Appends a one-line reply. The text may quote client input, so CR and LF become spaces.
fn line(out: &mut BytesMut, kind: u8, text: &str) {
    out.put_u8(kind);
    if text.bytes().any(|byte| byte == b'\r' || byte == b'\n') {
        out.put_slice(text.replace(['\r', '\n'], " ").as_bytes());
    } else {
        out.put_slice(text.as_bytes());
    }
    out.put_slice(b"\r\n");
}

fn bulk(out: &mut BytesMut, value: &[u8]) {
    // Reserve once, so that a long value causes no second reallocation.
    out.reserve(value.len() + 32);
    length(out, b'$', value.len());
    out.put_slice(value);
    out.put_slice(b"\r\n");
}

fn length(out: &mut BytesMut, kind: u8, len: usize) {
    head(out, kind, i64::try_from(len).unwrap_or(i64::MAX));
}

fn head(out: &mut BytesMut, kind: u8, number: i64) {
    out.put_u8(kind);
    out.put_slice(itoa::Buffer::new().format(number).as_bytes());
    out.put_slice(b"\r\n");
}
