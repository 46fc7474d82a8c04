//! A link's bytes on TCP: *records*, which are sealed (encrypted and authenticated) batches of messages, with the same
//! contents as datagrams. Each *frame* is one message, and `oldest` is the lowest request id that the sender still
//! waits for.
//!
//! ```text
//!   | length u32 | oldest u64 | frames ... | tag |        the length counts all bytes after it
//!                └──────── sealed ─────────┘
//! ```
//! A record's nonce is its sequence number. Frames are encoded straight into the buffer that the kernel gets, and
//! sealed and opened in place. A record without frames is a ping, or the answer to one.

use std::cell::RefCell;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use dkvs_proto::datagram::{TAG_LEN, read_contents};
use dkvs_proto::frame::{Frame, OLDEST_LEN};
use dkvs_proto::limits::LINK_BODY_LEN_MAX;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use super::queue::{OVERHEAD_LEN, SHARE_LEN};
use crate::seal::handshake::ChannelKeys;
use crate::tcp::framing::malformed;

/// The channel number by which the first message of a handshake asks for a link. A connection for single calls has 0.
pub(crate) const LINK_INDEX: u32 = 1;

/// An incomplete record is a sign of life each time it has grown by this many bytes. Smaller growth does not count: a
/// record with a corrupt length swallows all later pings and their answers, and their bytes must not keep the link
/// open.
pub(crate) const PROGRESS_LEN_MIN: usize = 512;

const LENGTH_LEN: usize = 4;
const PING_LEN: usize = OLDEST_LEN + TAG_LEN;

/// The longest record, with its length. All buffers have this capacity.
const RECORD_LEN_MAX: usize = 640 << 10;

const _: () =
    assert!(3 * SHARE_LEN + OVERHEAD_LEN + LINK_BODY_LEN_MAX + LENGTH_LEN + PING_LEN <= RECORD_LEN_MAX);

/// Bytes to read beyond the current record. If they end in an incomplete record, that is moved to the front of the
/// buffer once.
const READ_AHEAD_LEN: usize = 32 << 10;

/// Buffers that a thread keeps for reuse.
const SPARE_MAX: usize = 4;

thread_local! {
    /// The thread's spare buffers. A link holds a buffer only while it reads or writes a record. So idle links take no
    /// memory, and busy ones share a few buffers that stay in the CPU's cache.
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

pub(crate) struct Wire<T> {
    stream: T,
    keys: ChannelKeys,
    input: Vec<u8>,
    opened: u64,
    /// Bytes of the opened records.
    opened_len: u64,
    output: Vec<u8>,
    /// Bytes of `output` that were written to the kernel.
    sent: usize,
    sealed: u64,
    /// Bytes of all records, in both directions.
    pub(crate) carried: u64,
}

impl<T: AsyncRead + AsyncWrite + Unpin> Wire<T> {
    pub(crate) fn new(stream: T, keys: ChannelKeys) -> Self {
        Self {
            stream,
            keys,
            input: Vec::new(),
            opened: 0,
            opened_len: 0,
            output: Vec::new(),
            sent: 0,
            sealed: 0,
            carried: 0,
        }
    }

    /// Whether part of a record has been read or written.
    pub(crate) fn is_within_record(&self) -> bool {
        !self.input.is_empty() || !self.is_flushed()
    }

    /// The number of bytes received so far.
    pub(crate) fn received_len(&self) -> u64 {
        self.opened_len + self.input.len() as u64
    }

    /// The number of bytes received of a record that is still incomplete.
    pub(crate) fn partial_len(&self) -> usize {
        self.input.len()
    }

    pub(crate) fn has_sealed(&self) -> bool {
        self.sealed > 0
    }

    pub(crate) fn is_flushed(&self) -> bool {
        self.output.is_empty()
    }

    /// Seals a record with the frames that `write` appends. The previous record must be flushed.
    pub(crate) fn seal(&mut self, oldest: u64, write: impl FnOnce(&mut Vec<u8>)) {
        assert!(self.is_flushed(), "one record at a time");
        let mut output = take_spare();
        output.extend_from_slice(&[0; LENGTH_LEN]);
        output.extend_from_slice(&oldest.to_be_bytes());
        write(&mut output);
        let (length, text) = output.split_at_mut(LENGTH_LEN);
        let len = u32::try_from(text.len() + TAG_LEN).expect("records have a limit");
        length.copy_from_slice(&len.to_be_bytes());
        let tag = self.keys.seal.seal(self.sealed, length, text);
        output.extend_from_slice(&tag);
        self.carried += output.len() as u64;
        self.output = output;
        self.sent = 0;
        self.sealed += 1;
    }

    /// Writes out the sealed record, if there is one.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_flushed() {
            return Poll::Ready(Ok(()));
        }
        while self.sent < self.output.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.sent += sent,
            }
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        give_back(&mut self.output);
        Poll::Ready(Ok(()))
    }

    /// Reads once. Calls `each` with `oldest` and the frames of each record that is now complete.
    pub(crate) fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        mut each: impl FnMut(u64, &[Frame<'_>]) -> io::Result<()>,
    ) -> Poll<io::Result<()>> {
        if self.input.capacity() == 0 {
            self.input = take_spare();
        }
        let missing = self.record_len(0)?.map_or(0, |len| len - self.input.len());
        let mut stream = (&mut self.stream).take((missing + READ_AHEAD_LEN) as u64);
        let read = pin!(stream.read_buf(&mut self.input)).poll(cx);
        let mut start = 0;
        while let Some(len) = self.record_len(start)?.filter(|len| start + len <= self.input.len()) {
            let (length, sealed) = self.input[start..start + len].split_at_mut(LENGTH_LEN);
            let text = self
                .keys
                .open
                .open(self.opened, length, sealed)
                .ok_or_else(|| malformed("a corrupt record"))?;
            let (oldest, frames) = read_contents(text).map_err(|error| malformed(&error.to_string()))?;
            each(oldest, &frames)?;
            start += len;
            self.opened += 1;
        }
        self.carried += start as u64;
        self.opened_len += start as u64;
        self.input.drain(..start);
        if self.input.is_empty() {
            give_back(&mut self.input);
        }
        Poll::Ready(if ready!(read)? == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
    }

    /// The length of the record at `start`, once it is known. The first record must be a ping: until that is decrypted,
    /// the peer may be an eavesdropper who replays a hello, and must not be able to tie up memory.
    fn record_len(&self, start: usize) -> io::Result<Option<usize>> {
        let Some(length) = self.input[start..].first_chunk() else { return Ok(None) };
        let len = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        let len_max = if self.opened == 0 { PING_LEN } else { RECORD_LEN_MAX - LENGTH_LEN };
        if len > len_max { Err(malformed("a record is too long")) } else { Ok(Some(LENGTH_LEN + len)) }
    }
}

fn take_spare() -> Vec<u8> {
    SPARE.with_borrow_mut(Vec::pop).unwrap_or_else(|| Vec::with_capacity(RECORD_LEN_MAX))
}

fn give_back(buffer: &mut Vec<u8>) {
    let mut buffer = std::mem::take(buffer);
    buffer.clear();
    SPARE.with_borrow_mut(|spare| {
        if spare.len() < SPARE_MAX {
            spare.push(buffer);
        }
    });
}
