//! Framing on a TCP connection.
//!
//! ```text
//!   caller: request | request ...
//!   server:         | answer | answer ...        one for each request, in order
//! ```
//! A connection carries one request at a time, so concurrent requests use several. The bytes are encrypted
//! ([`crate::seal::stream`]).

use std::io;

use bytes::Bytes;
use dkvs_proto::frame::{EXPIRY_LEN, FRAME_HEADER_LEN, Frame, FrameHeader, OLDEST_LEN, write_head_of};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A long body is read and budgeted in chunks of this size. Its claimed length reserves nothing before the first chunk.
pub(crate) const BODY_CHUNK_LEN: usize = 256 * 1024;

pub(crate) fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Writes an answer without flushing.
pub(crate) async fn write_answer<W: AsyncWrite + Unpin>(to: &mut W, answer: &Frame<'_>) -> io::Result<()> {
    let mut head = Vec::new();
    answer.write_head(&mut head);
    to.write_all(&head).await?;
    to.write_all(answer.body).await
}

/// A frame's header, and the fields that follow it in a request.
pub(crate) struct FramePrefix {
    pub(crate) frame: FrameHeader,
    pub(crate) expires: u64,
    /// The lowest id that the caller still waits for. It acknowledges all answers below that.
    pub(crate) oldest: u64,
}

/// Writes all that comes before the body of a request.
pub(crate) async fn write_request_head<W: AsyncWrite + Unpin>(
    to: &mut W,
    FramePrefix { frame, expires, oldest }: FramePrefix,
) -> io::Result<()> {
    let mut head = Vec::new();
    write_head_of(frame.kind, frame.id, expires, frame.body_len, &mut head);
    head.extend_from_slice(&oldest.to_be_bytes());
    to.write_all(&head).await
}

pub(crate) async fn read_head<R: AsyncRead + Unpin>(from: &mut R) -> io::Result<FramePrefix> {
    let mut bytes = [0; FRAME_HEADER_LEN + EXPIRY_LEN + OLDEST_LEN];
    let (header, rest) = bytes.split_at_mut(FRAME_HEADER_LEN);
    from.read_exact(header).await?;
    let frame = header.first_chunk().and_then(FrameHeader::parse);
    let frame = frame.ok_or_else(|| malformed("unknown kind or length"))?;
    if frame.kind.is_request() {
        from.read_exact(rest).await?;
    }
    let number = |bytes: &[u8]| bytes.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    Ok(FramePrefix { frame, expires: number(rest), oldest: number(&rest[EXPIRY_LEN..]) })
}

/// Reads an answer's body. After its first chunk it gets its whole length at once, because each growth would copy it.
pub(crate) async fn read_answer_body<R: AsyncRead + Unpin>(from: &mut R, len: usize) -> io::Result<Bytes> {
    let mut body = Vec::with_capacity(len.min(BODY_CHUNK_LEN));
    from.take(len.min(BODY_CHUNK_LEN) as u64).read_to_end(&mut body).await?;
    if body.len() == BODY_CHUNK_LEN {
        body.reserve_exact(len - body.len());
        from.take((len - body.len()) as u64).read_to_end(&mut body).await?;
    }
    if body.len() == len { Ok(body.into()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}
