//! A connection's buffers: unsent replies, and the requests read ahead behind them.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use dkvs_metrics::{Budget, Permit};
use dkvs_resp::{Reply, Version};
use dkvs_transaction::reply_budget::COPY_LEN_MAX;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

/// Limit on the slices in one vectored write.
const PIECES_MAX: usize = 32;

/// The backlog grows by this many bytes.
const CHUNK_LEN: usize = 64 * 1024;

/// Replies that are not sent yet.
#[derive(Default)]
pub(crate) struct Output {
    /// Long values, and the bytes before each.
    pieces: VecDeque<Bytes>,
    pieces_len: usize,
    /// The bytes after the last piece.
    tail: BytesMut,
}

/// Undecoded requests, read while the client was not reading its replies.
#[derive(Default)]
pub(crate) struct Backlog(VecDeque<(BytesMut, Permit)>);

impl Output {
    pub(crate) fn len(&self) -> usize {
        self.pieces_len + self.tail.len()
    }

    pub(crate) fn push(&mut self, reply: &Reply, version: Version) {
        if let Reply::Bulk(value) = reply
            && value.len() > COPY_LEN_MAX
        {
            Reply::begin_bulk(value.len(), &mut self.tail);
            self.seal_tail();
            self.pieces_len += value.len();
            self.pieces.push_back(value.clone());
            self.tail.extend_from_slice(b"\r\n");
        } else if let Reply::Array(replies) = reply {
            self.begin_array(replies.len());
            for reply in replies {
                self.push(reply, version);
            }
        } else {
            reply.encode(version, &mut self.tail);
        }
    }

    /// Appends a reply's header, and returns its elements for the caller to append.
    pub(crate) fn begin<'a>(
        &mut self,
        reply: &'a mut Reply,
        version: Version,
    ) -> Box<dyn Iterator<Item = Reply> + Send + 'a> {
        reply.begin(version, &mut self.tail)
    }

    /// Appends an array header. The elements follow.
    pub(crate) fn begin_array(&mut self, len: usize) {
        Reply::begin_array(len, &mut self.tail);
    }

    /// Frees the buffers unless they are small. The output must be empty.
    pub(crate) fn shrink(&mut self, kept_len: usize) {
        if self.tail.capacity() > kept_len || self.pieces.capacity() > 0 {
            *self = Self::default();
        }
    }

    /// Writes and flushes everything.
    pub(crate) fn poll_send(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while self.len() > 0 {
            let written = if self.pieces.is_empty() {
                Pin::new(&mut *stream).poll_write(cx, &self.tail)
            } else {
                let pieces = self.pieces.iter().map(|piece| &piece[..]).chain([&self.tail[..]]);
                let pieces: Vec<_> = pieces.take(PIECES_MAX).map(IoSlice::new).collect();
                Pin::new(&mut *stream).poll_write_vectored(cx, &pieces)
            };
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                len => self.advance(len),
            }
        }
        Pin::new(stream).poll_flush(cx)
    }

    fn advance(&mut self, mut len: usize) {
        if len == self.len() {
            self.pieces.clear();
            self.pieces_len = 0;
            return self.tail.clear();
        }
        self.seal_tail();
        self.pieces_len -= len;
        while let Some(piece) = self.pieces.front_mut() {
            if len < piece.len() {
                return piece.advance(len);
            }
            len -= piece.len();
            self.pieces.pop_front();
        }
    }

    fn seal_tail(&mut self) {
        if !self.tail.is_empty() {
            self.pieces_len += self.tail.len();
            self.pieces.push_back(std::mem::take(&mut self.tail).freeze());
        }
    }
}

impl Backlog {
    /// Allocated bytes.
    pub(crate) fn len(&self) -> usize {
        self.0.len() * CHUNK_LEN
    }

    /// Removes and returns the oldest chunk.
    pub(crate) fn pop(&mut self) -> Option<BytesMut> {
        let (chunk, _charge) = self.0.pop_front()?;
        if self.0.is_empty() {
            self.0 = VecDeque::new();
        }
        Some(chunk)
    }

    /// Reads once, and returns the number of bytes.
    pub(crate) fn poll_fill(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        budget: &Budget,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if let Some((chunk, _)) = self.0.back_mut().filter(|(chunk, _)| chunk.len() < CHUNK_LEN) {
            return pin!(stream.read_buf(chunk)).poll(cx);
        }
        let mut chunk = BytesMut::with_capacity(CHUNK_LEN);
        let len = ready!(pin!(stream.read_buf(&mut chunk)).poll(cx))?;
        if len > 0 {
            self.0.push_back((chunk, budget.charge(CHUNK_LEN)));
        }
        Poll::Ready(Ok(len))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn replies_arrive_as_encoded_however_little_a_write_takes() {
        let long = |byte| Reply::Bulk(vec![byte; COPY_LEN_MAX + 1].into());
        let replies =
            [Reply::OK, long(1), Reply::Array(vec![long(2), Reply::Null, long(3)]), Reply::text("a")];
        for capacity in [7, COPY_LEN_MAX, 1 << 20] {
            let (mut output, mut expected, mut arrived) = (Output::default(), BytesMut::new(), Vec::new());
            for reply in &replies {
                output.push(reply, Version::Two);
                reply.encode(Version::Two, &mut expected);
            }
            assert_eq!(output.len(), expected.len());
            let (mut near, mut far) = tokio::io::duplex(capacity);
            let send = async move { poll_fn(|cx| output.poll_send(&mut near, cx)).await };
            tokio::try_join!(send, far.read_to_end(&mut arrived)).unwrap();
            assert!(arrived == expected, "with writes of {capacity} bytes");
        }
    }
}
