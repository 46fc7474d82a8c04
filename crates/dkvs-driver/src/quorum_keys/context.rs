//! Causal contexts: which versions of a key a client has seen.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use crate::into_bytes::IntoBytes;

/// The versions of one key that a client has seen. Pass it to a put or delete to replace those versions. You can store
/// it as bytes or as hexadecimal text.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Context(pub(crate) Bytes);

impl Context {
    /// Restores a context from its [bytes](Context::as_bytes). Servers refuse it if it is corrupt or for another key.
    #[must_use]
    pub fn from_bytes<B>(bytes: impl IntoBytes<B>) -> Self {
        Self(bytes.into_bytes())
    }

    /// Whether the key had never been written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The opaque bytes from the server. Empty if the key had never been written.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl From<Context> for Bytes {
    fn from(context: Context) -> Self {
        context.0
    }
}

impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.0, f)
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

/// Writes many digits at once. `{:02x}` would run the formatter for each byte, and a range has a context for each item.
pub fn write_hex(bytes: &[u8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut pairs = [[0; 2]; 64];
    for chunk in bytes.chunks(pairs.len()) {
        for (pair, byte) in pairs.iter_mut().zip(chunk) {
            *pair = [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]];
        }
        f.write_str(str::from_utf8(pairs[..chunk.len()].as_flattened()).expect("digits are ASCII"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_of_any_length_has_two_digits_for_each_byte() {
        for last in 0..=u8::MAX {
            let digits: Vec<_> = (0..=last).map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(Context((0..=last).collect()).to_string(), digits.concat());
        }
    }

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
