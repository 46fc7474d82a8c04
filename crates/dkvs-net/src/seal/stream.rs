//! Sealing for TCP connections.
//!
//! ```text
//!   caller: hello | chunk | chunk ...
//!   server:       | answer | chunk ...        chunk: length u16 | text | tag
//! ```
//! Each connection has its own [handshake](super::handshake), and is never rekeyed: its caller limits its lifetime
//! instead. A chunk's nonce is its sequence number, so a dropped, replayed or reordered chunk fails authentication.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use dkvs_proto::datagram::TAG_LEN;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::Instant;

use super::handshake::{ANSWER_LEN, CLAIM_END, ChannelKeys, Claim, Hello};
use crate::config::KeyLimits;
use crate::tcp::framing::malformed;

/// Size of a chunk's length prefix.
const LENGTH_LEN: usize = 2;

/// The longest plaintext in a chunk. The length prefix counts the tag too.
const TEXT_LEN_MAX: usize = u16::MAX as usize - TAG_LEN;

pub(crate) struct SealedStream<T> {
    /// The session of the process at the other end.
    pub(crate) session: u64,
    inner: T,
    keys: ChannelKeys,
    made: Instant,
    incoming: Incoming,
    outgoing: Outgoing,
}

/// The chunk that is being read.
#[derive(Default)]
struct Incoming {
    /// Length, ciphertext and tag, as far as received.
    chunk: Vec<u8>,
    len: usize,
    /// The decrypted bytes not yet read.
    text: Range<usize>,
    counter: u64,
}

/// The chunk that is being written.
#[derive(Default)]
struct Outgoing {
    /// Length and plaintext; after sealing, length, ciphertext and tag.
    chunk: Vec<u8>,
    /// Bytes of the sealed chunk already written. `None` while plaintext accumulates.
    sent: Option<usize>,
    counter: u64,
}

impl<T> SealedStream<T> {
    pub(crate) fn new(inner: T, keys: ChannelKeys, session: u64) -> Self {
        Self {
            session,
            inner,
            keys,
            made: Instant::now(),
            incoming: Incoming::default(),
            outgoing: Outgoing::default(),
        }
    }

    /// Whether the keys have reached their limits, and must not be used for another call. Each chunk is counted as a
    /// full one.
    pub(crate) fn is_worn(&self, limits: KeyLimits) -> bool {
        let bytes = (self.incoming.counter + self.outgoing.counter) * TEXT_LEN_MAX as u64;
        self.made.elapsed() >= limits.age_max || bytes >= limits.bytes_max
    }

    /// The connection and its keys, before the first chunk.
    pub(crate) fn into_parts(self) -> (T, ChannelKeys) {
        (self.inner, self.keys)
    }
}

#[cfg(test)]
impl<T> SealedStream<T> {
    /// Swaps the underlying connection, and returns the old one.
    pub(crate) fn replace(&mut self, inner: T) -> T {
        std::mem::replace(&mut self.inner, inner)
    }
}

/// Runs the client's side of the handshake.
pub(crate) async fn connect<T: AsyncRead + AsyncWrite + Unpin>(
    mut stream: T,
    mut hello: Hello,
) -> io::Result<SealedStream<T>> {
    stream.write_all(hello.datagram()).await?;
    let mut answer = [0; ANSWER_LEN];
    stream.read_exact(&mut answer).await?;
    let (peer, keys) = hello.answered(&answer).ok_or_else(|| malformed("no answer to this hello"))?;
    Ok(SealedStream::new(stream, keys, peer.session))
}

/// Reads a caller's hello. The one-byte name length bounds its size.
pub(crate) async fn read_hello<T: AsyncRead + Unpin>(stream: &mut T) -> io::Result<Vec<u8>> {
    let mut begin = [0; CLAIM_END];
    stream.read_exact(&mut begin).await?;
    let mut hello = begin.to_vec();
    hello.resize(CLAIM_END + Claim::rest_len(&begin), 0);
    stream.read_exact(&mut hello[CLAIM_END..]).await?;
    Ok(hello)
}

impl<T: AsyncRead + Unpin> SealedStream<T> {
    /// Reads and decrypts the next chunk. Leaves `text` empty at the end of the stream.
    fn poll_text(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { inner, keys, incoming: Incoming { chunk, len, text, counter }, .. } = self;
        while text.start == text.end {
            let length = if *len >= LENGTH_LEN { chunk.first_chunk() } else { None };
            let wanted =
                length.map_or(LENGTH_LEN, |length| LENGTH_LEN + usize::from(u16::from_be_bytes(*length)));
            if *len < wanted {
                chunk.resize(wanted, 0);
                let mut unread = ReadBuf::new(&mut chunk[*len..]);
                ready!(Pin::new(&mut *inner).poll_read(cx, &mut unread))?;
                match unread.filled().len() {
                    0 if *len == 0 => return Poll::Ready(Ok(())),
                    0 => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                    read => *len += read,
                }
                continue;
            }
            let (length, sealed) = chunk.split_at_mut(LENGTH_LEN);
            let opened = keys.open.open(*counter, length, sealed).map(|text| text.len());
            let text_len = opened.filter(|&len| len > 0).ok_or_else(|| malformed("a corrupt chunk"))?;
            *text = LENGTH_LEN..LENGTH_LEN + text_len;
            *len = 0;
            *counter += 1;
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for SealedStream<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_text(cx))?;
        let Incoming { chunk, text, .. } = &mut self.incoming;
        let read = text.len().min(into.remaining());
        into.put_slice(&chunk[text.start..text.start + read]);
        text.start += read;
        if text.start == text.end {
            // Free the buffer: there may be many connections, and most are idle.
            *chunk = Vec::new();
            *text = 0..0;
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> SealedStream<T> {
    fn seal(&mut self) {
        let Outgoing { chunk, sent, counter } = &mut self.outgoing;
        let sealed_len = u16::try_from(chunk.len() - LENGTH_LEN + TAG_LEN).expect("texts have a limit");
        let (length, text) = chunk.split_at_mut(LENGTH_LEN);
        length.copy_from_slice(&sealed_len.to_be_bytes());
        let tag = self.keys.seal.seal(*counter, length, text);
        chunk.extend(tag);
        *sent = Some(0);
        *counter += 1;
    }

    /// Writes out the sealed chunk, if there is one.
    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Outgoing { chunk, sent, .. } = &mut self.outgoing;
        while let Some(done) = sent {
            if *done == chunk.len() {
                *chunk = Vec::new();
                *sent = None;
                break;
            }
            match ready!(Pin::new(&mut self.inner).poll_write(cx, &chunk[*done..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                more => *done += more,
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for SealedStream<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, text: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.poll_sent(cx))?;
            let chunk = &mut self.outgoing.chunk;
            if chunk.is_empty() {
                chunk.resize(LENGTH_LEN, 0);
            }
            let capacity = LENGTH_LEN + TEXT_LEN_MAX - chunk.len();
            if capacity > 0 || text.is_empty() {
                let taken = capacity.min(text.len());
                // Without space for the tag, sealing would copy the chunk.
                chunk.reserve(taken + TAG_LEN);
                chunk.extend_from_slice(&text[..taken]);
                return Poll::Ready(Ok(taken));
            }
            self.seal();
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.outgoing.sent.is_none() && self.outgoing.chunk.len() > LENGTH_LEN {
            self.seal();
        }
        ready!(self.poll_sent(cx))?;
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
