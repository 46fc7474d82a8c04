//! Reads the replies of Redis as they arrive.
//!
//! Only a single reply is a consistent snapshot of a collection, and it may have a gigabyte. So a caller can read the
//! elements of an array one at a time.

use std::hash::{DefaultHasher, Hash, Hasher};

use dkvs::register::{Kind, STRING_LEN_MAX};
use dkvs_commands::Element;
use dkvs_core::register::ELEMENT_LEN_MAX;
use dkvs_resp::Reply;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, copy_buf, sink};

use super::peer::Peer;
use super::types::RedisType;
use crate::error::Error;

/// Longest status or error.
const LINE_LEN_MAX: u64 = 1 << 20;

/// The memory limit of a reply that is read whole. By default, Redis limits a key or a string to half of that.
const WHOLE_LEN_MAX: usize = 1 << 30;

/// The deepest nesting of arrays.
const DEPTH_MAX: usize = 16;

pub(super) struct Replies<'a> {
    pub(super) peer: &'a Peer,
    reader: &'a mut (dyn AsyncBufRead + Unpin),
    line: Vec<u8>,
    /// The memory that the current whole reply has announced so far.
    whole_len: usize,
}

/// The first line of a reply.
#[derive(PartialEq)]
pub(super) enum ReplyStart {
    /// An array header. This many replies follow.
    Array(usize),
    /// A bulk string header. This many bytes follow.
    Bulk(usize),
    Whole(Reply),
}

impl ReplyStart {
    fn parse(line: &[u8]) -> Option<Self> {
        let (mark, text) = line.strip_suffix(b"\r\n")?.split_first()?;
        let text = String::from_utf8_lossy(text);
        Some(match mark {
            b'*' | b'$' if text == "-1" => Self::Whole(Reply::Null),
            b'*' => Self::Array(text.parse().ok()?),
            // The listener also gets these three of RESP3: a push, a map and a null.
            b'>' => Self::Array(text.parse().ok()?),
            b'%' => Self::Array(text.parse::<usize>().ok()?.checked_mul(2)?),
            b'_' => Self::Whole(Reply::Null),
            b'$' => Self::Bulk(text.parse().ok()?),
            b':' => Self::Whole(Reply::Integer(text.parse().ok()?)),
            b'+' => Self::Whole(Reply::Status(text.into_owned().into())),
            b'-' => Self::Whole(Reply::Error(text.into_owned().into())),
            _ => return None,
        })
    }
}

impl<'a> Replies<'a> {
    pub(super) fn new(peer: &'a Peer, reader: &'a mut (dyn AsyncBufRead + Unpin)) -> Self {
        Self { peer, reader, line: Vec::new(), whole_len: 0 }
    }

    pub(super) async fn whole(&mut self) -> Result<Reply, Error> {
        let start = self.start().await?;
        self.rest(start).await
    }

    pub(super) async fn several(&mut self, count: usize) -> Result<Vec<Reply>, Error> {
        self.whole_len = 0;
        self.array(count, 0).await
    }

    /// Reads the rest of a reply.
    pub(super) async fn rest(&mut self, start: ReplyStart) -> Result<Reply, Error> {
        self.whole_len = 0;
        self.rest_at(start, 0).await
    }

    pub(super) async fn start(&mut self) -> Result<ReplyStart, Error> {
        let peer = self.peer;
        // The first byte is checked alone, because a server that is not Redis may never end its line.
        let mark = self.reader.read_u8().await.map_err(|error| peer.ended(&error))?;
        if !b"*$+-:>%_".contains(&mark) {
            return Err(peer.bad_reply());
        }
        self.line.clear();
        self.line.push(mark);
        let mut line = (&mut self.reader).take(LINE_LEN_MAX);
        line.read_until(b'\n', &mut self.line).await.map_err(|error| peer.ended(&error))?;
        if line.limit() > 0 && !self.line.ends_with(b"\n") {
            return Err(peer.ended(&std::io::ErrorKind::UnexpectedEof.into()));
        }
        let start = ReplyStart::parse(&self.line).ok_or_else(|| peer.bad_reply())?;
        if let ReplyStart::Whole(Reply::Error(error)) = &start {
            peer.check_error(error)?;
        }
        Ok(start)
    }

    /// Reads the header of the array that a command on `key` returns, and returns its length. `None` if the key has
    /// another type.
    pub(super) async fn array_of(&mut self, key: &[u8]) -> Result<Option<usize>, Error> {
        match self.start().await? {
            ReplyStart::Array(len) => Ok(Some(len)),
            ReplyStart::Whole(error @ Reply::Error(_)) => self.peer.of_key(key, error),
            ReplyStart::Whole(_) | ReplyStart::Bulk(_) => Err(self.peer.bad_reply()),
        }
    }

    /// Reads an array of `words` strings, and passes its elements to `take`. Skips elements of more than
    /// [`ELEMENT_LEN_MAX`] bytes, and returns the total bytes that DKVS would need to encode those.
    pub(super) async fn elements(
        &mut self,
        kind: Kind,
        words: usize,
        mut take: impl FnMut(Element<'_>) -> Result<(), Error>,
    ) -> Result<usize, Error> {
        let width = RedisType::of_read(kind).width();
        if !words.is_multiple_of(width) {
            return Err(self.peer.bad_reply());
        }
        let mut name = Vec::new();
        let mut second = Vec::new();
        let mut skipped_len = 0;
        for _ in 0..words / width {
            let mut len = self.word(&mut name).await?;
            let mut element = Element { name: &name, ..Element::default() };
            if kind == Kind::HASH {
                len += self.word(&mut second).await?;
                element.value = &second;
            } else if kind == Kind::SORTED_SET {
                self.word(&mut second).await?;
                let score = str::from_utf8(&second).ok().and_then(|text| text.parse::<f64>().ok());
                element.score = score.filter(|score| !score.is_nan()).ok_or_else(|| self.peer.bad_reply())?;
            }
            if len > ELEMENT_LEN_MAX {
                skipped_len += Element::default().flat_len(kind) + len;
            } else {
                take(element)?;
            }
        }
        Ok(skipped_len)
    }

    /// Hashes a reply of any length. `None` for an error.
    pub(super) async fn digest(&mut self) -> Result<Option<u64>, Error> {
        let mut hasher = DefaultHasher::new();
        let mut bytes = Vec::new();
        let mut left = 1_usize;
        let mut is_error = false;
        while left > 0 {
            left -= 1;
            let start = self.start().await?;
            self.line.hash(&mut hasher);
            match start {
                ReplyStart::Array(len) => left = left.saturating_add(len),
                ReplyStart::Bulk(len) => {
                    self.bulk(len, &mut bytes).await?;
                    bytes.hash(&mut hasher);
                }
                ReplyStart::Whole(reply) => is_error |= matches!(reply, Reply::Error(_)),
            }
        }
        Ok((!is_error).then(|| hasher.finish()))
    }

    async fn rest_at(&mut self, start: ReplyStart, depth: usize) -> Result<Reply, Error> {
        self.charge(&start)?;
        match start {
            ReplyStart::Array(_) if depth >= DEPTH_MAX => Err(self.peer.bad_reply()),
            ReplyStart::Array(len) => Box::pin(self.array(len, depth + 1)).await.map(Reply::Array),
            ReplyStart::Bulk(len) => {
                let mut bytes = Vec::with_capacity(len.min(STRING_LEN_MAX));
                let read = (&mut self.reader).take(len as u64).read_to_end(&mut bytes).await;
                read.map_err(|error| self.peer.ended(&error))?;
                self.end_bulk().await?;
                Ok(Reply::Bulk(bytes.into()))
            }
            ReplyStart::Whole(reply) => Ok(reply),
        }
    }

    /// Counts a part of a whole reply against its limit, before that part is read.
    fn charge(&mut self, start: &ReplyStart) -> Result<(), Error> {
        self.whole_len = self.whole_len.saturating_add(match start {
            ReplyStart::Array(len) => len.saturating_mul(size_of::<Reply>()),
            ReplyStart::Bulk(len) => *len,
            ReplyStart::Whole(_) => self.line.len(),
        });
        if self.whole_len > WHOLE_LEN_MAX {
            return Err(self.peer.failed(&format!("a reply needs more than {WHOLE_LEN_MAX} bytes")));
        }
        Ok(())
    }

    async fn array(&mut self, len: usize, depth: usize) -> Result<Vec<Reply>, Error> {
        let mut replies = Vec::new();
        for _ in 0..len {
            let start = self.start().await?;
            replies.push(self.rest_at(start, depth).await?);
        }
        Ok(replies)
    }

    /// Reads a string, and returns its length. A string that is too long for any element is discarded.
    pub(super) async fn word(&mut self, into: &mut Vec<u8>) -> Result<usize, Error> {
        let ReplyStart::Bulk(len) = self.start().await? else { return Err(self.peer.bad_reply()) };
        self.bulk(len, into).await.map(|()| len)
    }

    async fn bulk(&mut self, len: usize, into: &mut Vec<u8>) -> Result<(), Error> {
        into.clear();
        let read = if len > ELEMENT_LEN_MAX {
            copy_buf(&mut (&mut self.reader).take(len as u64), &mut sink()).await.map(drop)
        } else {
            into.resize(len, 0);
            self.reader.read_exact(into).await.map(drop)
        };
        read.map_err(|error| self.peer.ended(&error))?;
        self.end_bulk().await
    }

    /// Reads the CR LF after a string. This also detects a connection that has ended within the string.
    async fn end_bulk(&mut self) -> Result<(), Error> {
        let mut end = [0; 2];
        self.reader.read_exact(&mut end).await.map_err(|error| self.peer.ended(&error))?;
        if end == *b"\r\n" { Ok(()) } else { Err(self.peer.bad_reply()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::url::RedisUrl;

    fn peer() -> Peer {
        Peer::new(RedisUrl::read("redis://redis.invalid").unwrap())
    }

    #[tokio::test]
    async fn a_malformed_or_endless_reply_is_an_error() {
        let nested = "*1\r\n".repeat(DEPTH_MAX + 1);
        for (reply, reason) in [
            ("$2000000000\r\n", "needs more than"),
            ("*2\r\n:1\r\n*2000000000\r\n", "needs more than"),
            ("$99999999999999999999\r\n", "another reply"),
            ("$1\r\nabc\r\n", "another reply"),
            ("HTTP/1.1 400", "another reply"),
            (nested.as_str(), "another reply"),
        ] {
            let failure = Replies::new(&peer(), &mut reply.as_bytes()).whole().await.unwrap_err();
            assert!(matches!(&failure, Error::Redis(text) if text.contains(reason)), "{reply}: {failure:?}");
        }
    }

    #[tokio::test]
    async fn a_reply_that_is_cut_off_never_counts() {
        let reply = b"*2\r\n$2\r\nab\r\n$3\r\n1.5\r\n";
        let peer = peer();
        let stream = async |mut bytes: &[u8]| {
            let mut replies = Replies::new(&peer, &mut bytes);
            let words = replies.array_of(b"k").await?.unwrap();
            replies.elements(Kind::SORTED_SET, words, |_| Ok(())).await
        };
        for len in 0..=reply.len() {
            let is_whole = len == reply.len();
            assert_eq!(stream(&reply[..len]).await.is_ok(), is_whole, "{len}");
            assert_eq!(Replies::new(&peer, &mut &reply[..len]).whole().await.is_ok(), is_whole, "{len}");
        }
    }
}
