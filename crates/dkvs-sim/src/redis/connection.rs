//! A client's connection to a front end, in RESP2 or RESP3.

use std::io;
use std::net::IpAddr;

use bytes::{Bytes, BytesMut};
use dkvs_resp::{Reply, Version};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use turmoil::net::TcpStream;

use super::PORT;

/// A command with its arguments.
pub(super) type Words = Vec<String>;

pub(super) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(super) async fn open(ip: IpAddr) -> io::Result<Self> {
        Ok(Self(BufReader::new(TcpStream::connect((ip, PORT)).await?)))
    }

    /// Sends commands in two segments. `cut` chooses the byte with which the second begins, given their number.
    pub(super) async fn send(
        &mut self,
        commands: &[Words],
        cut: impl FnOnce(usize) -> usize,
    ) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        for words in commands {
            Reply::Array(words.iter().map(Reply::text).collect()).encode(Version::Two, &mut bytes);
        }
        let (first, second) = bytes.split_at(cut(bytes.len()));
        self.0.write_all(first).await?;
        self.0.write_all(second).await
    }

    /// Reads one reply. Bytes that are no reply give [`io::ErrorKind::InvalidData`].
    pub(super) async fn read(&mut self) -> io::Result<Reply> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        let line = line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, format!("{line:?} is no reply"));
        let len = |text: &str| text.parse::<usize>().map_err(|_| invalid());
        Ok(match line.split_at_checked(1).ok_or_else(invalid)? {
            ("+", text) => Reply::Status(text.to_owned().into()),
            ("-", text) => Reply::Error(text.to_owned().into()),
            (":", number) => Reply::Integer(number.parse().map_err(|_| invalid())?),
            ("$", "-1") | ("_", "") => Reply::Null,
            ("*", "-1") => Reply::NullArray,
            ("$", text) => {
                let len = len(text)?;
                let mut bytes = vec![0; len + 2];
                self.0.read_exact(&mut bytes).await?;
                Reply::Bulk(Bytes::from(bytes).split_to(len))
            }
            ("*", text) => Reply::Array(self.read_items(len(text)?).await?),
            (">", text) => Reply::Push(self.read_items(len(text)?).await?),
            // Only the reply to `HELLO` is a map, and nobody looks into it.
            ("%", text) => Reply::Array(self.read_items(2 * len(text)?).await?),
            _ => return Err(invalid()),
        })
    }

    /// Returns when [`read`](Self::read) has something to say. Unlike that, it is cancel safe.
    pub(super) async fn until_readable(&mut self) {
        let _seen_by_the_read = self.0.fill_buf().await;
    }

    async fn read_items(&mut self, count: usize) -> io::Result<Vec<Reply>> {
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(Box::pin(self.read()).await?);
        }
        Ok(items)
    }
}

pub(super) fn words(line: &str) -> Words {
    line.split(' ').map(str::to_owned).collect()
}

pub(super) fn text(reply: &Reply) -> Option<&str> {
    if let Reply::Bulk(bytes) = reply { str::from_utf8(bytes).ok() } else { None }
}
