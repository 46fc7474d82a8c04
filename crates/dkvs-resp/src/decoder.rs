//! An incremental decoder of RESP requests.
//!
//! ```text
//!   *3\r\n  $3\r\nSET\r\n  $1\r\na\r\n  $1\r\n1\r\n       an array of 3 byte strings
//!   SET a 1\r\n                                           the same, as an inline command
//! ```
//! The decoder resumes where it stopped, so it scans each byte once, however a request is fragmented. Bulk arguments
//! are slices of the input buffer, not copies.
//!
//! All per-request limits are here. After an error the framing is lost, and the connection must be closed.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use dkvs_commands::integer;

use crate::inline::words;

/// The longest inline command or length header, in bytes, as in Redis.
const LINE_LEN_MAX: usize = 64 * 1024;

/// The most arguments of a request. Redis had the same limit up to version 6.
const ARGUMENTS_MAX: usize = 1024 * 1024;

/// The longest argument, in bytes. No server can be configured to accept a longer value.
pub const BULK_LEN_MAX: usize = 64 * 1024 * 1024;

/// The longest request, in bytes: enough for an `MSET` of many values.
pub const REQUEST_LEN_MAX: usize = 4 * BULK_LEN_MAX;

/// Redis rejects a count or length above these two as invalid, and so does DKVS. A request below them that is still too
/// large for DKVS gets an error that names DKVS's own limit.
const VALID_COUNT_MAX: usize = i32::MAX as usize;
const VALID_BULK_LEN_MAX: usize = 512 * 1024 * 1024;

/// Limits for a *stranger*, a client that has not authenticated, as in Redis.
const STRANGERS_ARGUMENTS_MAX: usize = 10;
const STRANGERS_BULK_LEN_MAX: usize = 16 * 1024;

/// Caps preallocation for an untrusted argument count.
const ARGUMENTS_AT_ONCE: usize = 64;

/// Reads requests. Each is a list of arguments, and the first one is the name of the command.
#[derive(Clone, Debug, Default)]
pub struct Decoder {
    arguments: Vec<Bytes>,
    /// Arguments of this request that have not arrived.
    missing: usize,
    /// The length of the next argument, if it is known.
    bulk_len: Option<usize>,
    /// Bytes that this request occupies.
    len: usize,
    /// Bytes at the start of the buffer already searched for a line ending.
    searched: usize,
    /// Whether the limits for unauthenticated clients apply.
    is_strangers: bool,
}

/// The line before an array or an argument, such as `*3`.
struct Header {
    mark: u8,
    /// `None` if no number follows the mark.
    number: Option<i64>,
}

/// A malformed or oversized request. The messages follow Redis's.
#[derive(Debug, thiserror::Error)]
pub enum ProtocolError {
    /// A line, a request or a transaction is too long.
    #[error("Protocol error: too big {0}")]
    TooBig(&'static str),
    /// The argument count is not a number, or too large.
    #[error("Protocol error: invalid multibulk length")]
    InvalidCount,
    /// An argument's length is not a number, or out of range.
    #[error("Protocol error: invalid bulk length")]
    InvalidLength,
    /// An unauthenticated client exceeded its limits.
    #[error("Protocol error: unauthenticated {0} length")]
    Stranger(&'static str),
    /// An argument does not begin with `$`.
    #[error("Protocol error: expected '$', got '{}'", char::from(*.0))]
    NoBulk(u8),
    /// A line or an argument does not end with CR LF.
    #[error("Protocol error: expected CR LF")]
    NoEnd,
    /// An inline command has unbalanced quotes.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl tokio_util::codec::Decoder for Decoder {
    type Item = Vec<Bytes>;
    type Error = ProtocolError;

    fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Self::Item>, ProtocolError> {
        while self.missing == 0 {
            match input.first() {
                None => return Ok(None),
                Some(b'*') => {
                    let Some(header) = self.header(input, "mbulk count string")? else { return Ok(None) };
                    let count = header.number.ok_or(ProtocolError::InvalidCount)?;
                    // A count below 1 is an empty request, which has no answer.
                    self.missing = usize::try_from(count).unwrap_or(0);
                    if self.missing > VALID_COUNT_MAX {
                        return Err(ProtocolError::InvalidCount);
                    }
                    if self.is_strangers && self.missing > STRANGERS_ARGUMENTS_MAX {
                        return Err(ProtocolError::Stranger("multibulk"));
                    }
                    if self.missing > ARGUMENTS_MAX {
                        return Err(ProtocolError::TooBig("request: the limit is 1,048,576 arguments"));
                    }
                    self.arguments = Vec::with_capacity(self.missing.min(ARGUMENTS_AT_ONCE));
                }
                Some(_) => {
                    let Some(line) = self.typed(input)? else { return Ok(None) };
                    let words = words(&line).ok_or(ProtocolError::UnbalancedQuotes)?;
                    if !words.is_empty() {
                        return Ok(Some(words));
                    }
                }
            }
        }
        while self.missing > 0 {
            let Some(argument) = self.argument(input)? else { return Ok(None) };
            self.arguments.push(argument);
            self.missing -= 1;
        }
        self.len = 0;
        Ok(Some(std::mem::take(&mut self.arguments)))
    }
}

impl Decoder {
    /// Whether a request has begun and is not complete.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.missing > 0
    }

    /// The memory that the current request needs, in bytes, according to the length headers seen so far.
    #[must_use]
    pub fn needed(&self) -> usize {
        self.len
    }

    /// Sets whether the client is unauthenticated, and so limited to short requests.
    pub fn set_strangers(&mut self, is_strangers: bool) {
        self.is_strangers = is_strangers;
    }

    fn argument(&mut self, input: &mut BytesMut) -> Result<Option<Bytes>, ProtocolError> {
        let len = match self.bulk_len {
            Some(len) => len,
            None => {
                let Some(header) = self.header(input, "bulk count string")? else { return Ok(None) };
                if header.mark != b'$' {
                    return Err(ProtocolError::NoBulk(header.mark));
                }
                let len = header.number.and_then(|len| usize::try_from(len).ok());
                let len = len.filter(|len| *len <= VALID_BULK_LEN_MAX).ok_or(ProtocolError::InvalidLength)?;
                if self.is_strangers && len > STRANGERS_BULK_LEN_MAX {
                    return Err(ProtocolError::Stranger("bulk"));
                }
                if len > BULK_LEN_MAX {
                    return Err(ProtocolError::TooBig("argument: the limit is 64 MiB, and less for a value"));
                }
                self.len += len + size_of::<Bytes>();
                if self.len > REQUEST_LEN_MAX {
                    return Err(ProtocolError::TooBig("request: the limit is 256 MiB"));
                }
                *self.bulk_len.insert(len)
            }
        };
        if input.len() < len + 2 {
            return Ok(None);
        }
        self.bulk_len = None;
        let argument = input.split_to(len).freeze();
        if !input.starts_with(b"\r\n") {
            return Err(ProtocolError::NoEnd);
        }
        input.advance(2);
        Ok(Some(argument))
    }

    /// Consumes a header line, which ends in CR LF.
    #[inline]
    fn header(&mut self, input: &mut BytesMut, what: &'static str) -> Result<Option<Header>, ProtocolError> {
        // Nearly all headers have one digit or two.
        let (number, len) = match input[..] {
            [b'*' | b'$', ones @ b'0'..=b'9', b'\r', b'\n', ..] => (ones - b'0', 4),
            [b'*' | b'$', tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
                (10 * (tens - b'0') + (ones - b'0'), 5)
            }
            _ => return self.any_header(input, what),
        };
        self.searched = 0;
        let header = Header { mark: input[0], number: Some(number.into()) };
        input.advance(len);
        Ok(Some(header))
    }

    fn any_header(
        &mut self,
        input: &mut BytesMut,
        what: &'static str,
    ) -> Result<Option<Header>, ProtocolError> {
        let Some(end) = self.search(input, b'\r', what)? else { return Ok(None) };
        let Some(next) = input.get(end + 1) else { return Ok(None) };
        if end == 0 {
            return Err(ProtocolError::NoBulk(b'\r'));
        }
        if *next != b'\n' {
            return Err(ProtocolError::NoEnd);
        }
        self.searched = 0;
        let header = Header { mark: input[0], number: integer(&input[1..end]) };
        input.advance(end + 2);
        Ok(Some(header))
    }

    /// Consumes an inline command, which may end in a bare LF.
    fn typed(&mut self, input: &mut BytesMut) -> Result<Option<BytesMut>, ProtocolError> {
        let Some(end) = self.search(input, b'\n', "inline request")? else { return Ok(None) };
        self.searched = 0;
        let mut line = input.split_to(end);
        input.advance(1);
        if line.ends_with(b"\r") {
            line.truncate(end - 1);
        }
        Ok(Some(line))
    }

    /// Finds the first `byte`, resuming where the previous search stopped.
    fn search(
        &mut self,
        input: &BytesMut,
        byte: u8,
        what: &'static str,
    ) -> Result<Option<usize>, ProtocolError> {
        let window = &input[self.searched..input.len().min(LINE_LEN_MAX + 1)];
        let found = window.iter().position(|candidate| *candidate == byte);
        self.searched += found.unwrap_or(window.len());
        if found.is_none() && self.searched > LINE_LEN_MAX {
            return Err(ProtocolError::TooBig(what));
        }
        Ok(found.map(|_| self.searched))
    }
}
