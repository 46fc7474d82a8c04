//! Causal contexts: which versions of a key a client has seen.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use data_encoding::HEXLOWER_PERMISSIVE;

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
        HEXLOWER_PERMISSIVE.encode_write(&self.0, f)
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
        HEXLOWER_PERMISSIVE.decode(text.as_bytes()).map(Self::from_bytes).map_err(|_| ContextParseError)
    }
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
