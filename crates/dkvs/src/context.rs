//! Contexts: the knowledge that a client has of a key.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use crate::into_bytes::IntoBytes;

/// The values of a key that a client has seen. Pass it to a put or delete that replaces these values. It
/// belongs to one key. You can store it as bytes, or as text in hexadecimal.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Context(pub(crate) Bytes);

impl Context {
    /// The context with these [bytes](Context::as_bytes). Servers refuse it if they are damaged, or of another key.
    #[must_use]
    pub fn from_bytes<B>(bytes: impl IntoBytes<B>) -> Self {
        Self(bytes.into_bytes())
    }

    /// Whether the key had never been written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The bytes as the server made them. They are empty if the key had
    /// never been written.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Context({self})")
    }
}

/// The text is not a context.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a context is an even number of hexadecimal digits, as a get prints it")]
pub struct ContextParseError;

impl FromStr for Context {
    type Err = ContextParseError;

    fn from_str(text: &str) -> Result<Self, ContextParseError> {
        if !text.len().is_multiple_of(2) || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(ContextParseError);
        }
        let byte = |pair: &[u8]| {
            let digits = std::str::from_utf8(pair).map_err(|_| ContextParseError)?;
            u8::from_str_radix(digits, 16).map_err(|_| ContextParseError)
        };
        text.as_bytes().chunks(2).map(byte).collect::<Result<Vec<u8>, _>>().map(|bytes| Self(bytes.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_survives_being_text() {
        let context = Context(Bytes::from_static(&[0, 1, 0xab, 0xff]));
        assert_eq!(context.to_string(), "0001abff");
        assert_eq!("0001ABff".parse(), Ok(context));
        for bad in ["0", "0g", "+1", "é", "0x00"] {
            assert_eq!(bad.parse::<Context>(), Err(ContextParseError), "{bad}");
        }
    }
}
