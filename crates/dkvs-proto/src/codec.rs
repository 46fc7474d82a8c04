//! Message bodies: bincode 2 in its standard configuration, with a size limit and no trailing bytes.
//!
//! Only this module names bincode, which is no longer maintained. docs/internals/protocol.md specifies the bytes and
//! golden tests check them, so another encoder can replace it.
//!
//! A hostile body may claim any length. So variable-length fields use `wire`, which allocates only for bytes received.

use std::ops::Range;

use bincode::enc::write::{SizeWriter, Writer};
use bincode::error::EncodeError;
use serde::{Deserialize, Serialize};

use crate::limits::{BODY_LEN_MAX, FRAME_LEN_MAX};

/// Why a body could not be decoded. The message is dropped and counted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// Not an encoding of the message.
    #[error("malformed message: {0}")]
    Malformed(String),
    /// Surplus bytes follow the message.
    #[error("{0} surplus byte(s) after the message")]
    Trailing(usize),
}

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<BODY_LEN_MAX>()
}

/// Appends the message's bytes.
///
/// # Panics
/// Never for the messages of this crate: writing to memory cannot fail, and their lengths are all known.
pub fn encode<T: Serialize>(message: &T, into: &mut Vec<u8>) {
    assert!(encode_within(message, into, usize::MAX), "a message of known lengths can be written to memory");
}

/// Appends the message's bytes if there are at most `len_max`. Otherwise it appends nothing and returns false, without
/// having copied a long value.
pub fn encode_within<T: Serialize>(message: &T, into: &mut Vec<u8>, len_max: usize) -> bool {
    let start = into.len();
    let end_max = start.saturating_add(len_max);
    let written = bincode::serde::encode_into_writer(message, Appending { into, end_max }, config());
    let fits = written.is_ok() && into.len() <= end_max;
    if !fits {
        into.truncate(start);
    }
    fits
}

/// Appends the range `part` of the message's encoding. The fields before that range are visited, but not copied.
pub(crate) fn encode_part<T: Serialize>(message: &T, part: Range<usize>, into: &mut Vec<u8>) {
    // The only possible error is the one with which the writer stops at the end of the part.
    let _ = bincode::serde::encode_into_writer(message, PartWriter { into, part }, config());
}

/// The number of bytes that [`encode`] appends.
///
/// # Panics
/// In the same case as [`encode`].
#[must_use]
pub fn encoded_len<T: Serialize>(message: &T) -> usize {
    let mut counter = SizeWriter::default();
    bincode::serde::encode_into_writer(message, &mut counter, config()).expect("all lengths are known");
    counter.bytes_written
}

/// Appends to a buffer, with a fast path for single bytes, which are most of bincode's writes.
struct Appending<'a> {
    into: &'a mut Vec<u8>,
    end_max: usize,
}

impl Writer for Appending<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        match bytes {
            [byte] => self.into.push(*byte),
            _ if self.into.len() + bytes.len() > self.end_max => return Err(EncodeError::UnexpectedEnd),
            _ => self.into.extend_from_slice(bytes),
        }
        Ok(())
    }
}

struct PartWriter<'a> {
    into: &'a mut Vec<u8>,
    /// The range that is left to write, relative to the next byte.
    part: Range<usize>,
}

impl Writer for PartWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        if self.part.is_empty() {
            return Err(EncodeError::UnexpectedEnd);
        }
        let start = self.part.start.min(bytes.len());
        let end = self.part.end.min(bytes.len());
        self.into.extend_from_slice(&bytes[start..end]);
        self.part = self.part.start - start..self.part.end - end;
        Ok(())
    }
}

/// Initial capacity in bytes, so that most messages need no reallocation.
const USUAL_LEN: usize = 256;

/// The message's bytes.
#[must_use]
pub fn to_vec<T: Serialize>(message: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(USUAL_LEN);
    encode(message, &mut bytes);
    bytes
}

/// Reads a message that takes up all of `bytes`.
///
/// # Errors
/// [`CodecError`] for anything else.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    decode_with(bytes, config())
}

/// Like [`decode`], for a relayed command or reply, which may take many messages.
///
/// # Errors
/// As for [`decode`].
pub fn decode_frame<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    decode_with(bytes, bincode::config::standard().with_limit::<FRAME_LEN_MAX>())
}

fn decode_with<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
    config: impl bincode::config::Config,
) -> Result<T, CodecError> {
    let (message, read) = bincode::serde::borrow_decode_from_slice(bytes, config)
        .map_err(|error| CodecError::Malformed(error.to_string()))?;
    if read == bytes.len() { Ok(message) } else { Err(CodecError::Trailing(bytes.len() - read)) }
}
