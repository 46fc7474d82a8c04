//! The few words of the Redis protocol that an import needs.
//!
//! A command is a list of byte strings. A reply is a number, a text, an error, a byte string or a list. The
//! import sends many commands before it reads their replies.

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Longest line of a reply. Errors and numbers are short.
const LINE_LEN_MAX: u64 = 64 * 1024;

/// Longest byte string. It is Redis's own limit.
const STRING_LEN_MAX: u64 = 512 << 20;

/// Most elements of a list. Redis answers `SCAN` with about as many keys as were asked for, and with more if some
/// share a place in its table.
const LIST_LEN_MAX: u64 = 1 << 20;

/// The reply to `SCAN` is a list with a list in it.
const NESTING_MAX: u8 = 2;

/// A reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// A short text such as OK.
    Text(String),
    Error(String),
    Number(i64),
    /// `None` if there is no value.
    Value(Option<Bytes>),
    List(Vec<Reply>),
}

/// A connection to a Redis server.
pub(super) struct Connection {
    stream: TcpStream,
}

impl Connection {
    pub(super) async fn open(host: &str, port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream })
    }

    /// Sends commands together, and reads their replies.
    pub(super) async fn ask(&mut self, commands: &[Vec<&[u8]>]) -> io::Result<Vec<Reply>> {
        let mut request = Vec::new();
        for command in commands {
            request.extend(format!("*{}\r\n", command.len()).bytes());
            for word in command {
                request.extend(format!("${}\r\n", word.len()).bytes());
                request.extend_from_slice(word);
                request.extend(b"\r\n");
            }
        }
        // Redis stops reading while its replies find no reader.
        let (reading, mut writing) = self.stream.split();
        let mut reading = BufReader::new(reading);
        let read = async {
            let mut replies = Vec::with_capacity(commands.len());
            for _ in commands {
                replies.push(read_reply(&mut reading, NESTING_MAX).await?);
            }
            Ok(replies)
        };
        let ((), replies) = tokio::try_join!(writing.write_all(&request), read)?;
        Ok(replies)
    }
}

async fn read_reply(stream: &mut (impl AsyncBufReadExt + Unpin), nesting: u8) -> io::Result<Reply> {
    let mut line = Vec::new();
    (&mut *stream).take(LINE_LEN_MAX).read_until(b'\n', &mut line).await?;
    let Some((&kind, rest)) = line.strip_suffix(b"\r\n").and_then(<[u8]>::split_first) else {
        return Err(if line.is_empty() {
            io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection")
        } else {
            malformed("a line without an end")
        });
    };
    let text = String::from_utf8_lossy(rest).into_owned();
    let number = || text.parse::<i64>().map_err(|_| malformed("a wrong number"));
    let len = |len_max| match u64::try_from(number()?) {
        Ok(len) if len <= len_max => Ok(Some(len)),
        Ok(_) => Err(malformed("a reply that is too long")),
        Err(_) => Ok(None),
    };
    match kind {
        b'+' => Ok(Reply::Text(text)),
        b'-' => Ok(Reply::Error(text)),
        b':' => Ok(Reply::Number(number()?)),
        b'$' => match len(STRING_LEN_MAX)? {
            None => Ok(Reply::Value(None)),
            Some(len) => {
                let mut value = Vec::new();
                (&mut *stream).take(len + 2).read_to_end(&mut value).await?;
                if !value.ends_with(b"\r\n") || value.len() as u64 != len + 2 {
                    return Err(malformed("half a value"));
                }
                value.truncate(value.len() - 2);
                Ok(Reply::Value(Some(value.into())))
            }
        },
        b'*' => match (len(LIST_LEN_MAX)?, nesting.checked_sub(1)) {
            (None, _) => Ok(Reply::Value(None)),
            (Some(_), None) => Err(malformed("lists in lists in lists")),
            (Some(len), Some(nesting)) => {
                let mut list = Vec::new();
                for _ in 0..len {
                    list.push(Box::pin(read_reply(stream, nesting)).await?);
                }
                Ok(Reply::List(list))
            }
        },
        _ => Err(malformed("an unknown kind of reply")),
    }
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("it sent {what}; is it a Redis server?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(bytes: &[u8]) -> io::Result<Reply> {
        read_reply(&mut BufReader::new(bytes), NESTING_MAX).await
    }

    #[tokio::test]
    async fn replies_are_understood() {
        let value = |text: &'static str| Reply::Value(Some(text.into()));
        for (bytes, expected) in [
            ("+OK\r\n", Reply::Text("OK".into())),
            ("-ERR no\r\n", Reply::Error("ERR no".into())),
            (":-2\r\n", Reply::Number(-2)),
            ("$-1\r\n", Reply::Value(None)),
            ("$4\r\na\r\nb\r\n", value("a\r\nb")),
            (
                "*2\r\n$1\r\n0\r\n*2\r\n$1\r\na\r\n$0\r\n\r\n",
                Reply::List(vec![value("0"), Reply::List(vec![value("a"), value("")])]),
            ),
        ] {
            assert_eq!(read(bytes.as_bytes()).await.unwrap(), expected, "{bytes:?}");
        }
    }

    #[tokio::test]
    async fn nonsense_is_an_error() {
        for bytes in [
            "",
            "+OK",
            "HTTP/1.1 400 Bad Request\r\n",
            ":x\r\n",
            "$5\r\nab\r\n",
            "$9999999999\r\n",
            "*9999999999\r\n",
            "*1\r\n*1\r\n*1\r\n:1\r\n",
            "$2\r\nabcd",
        ] {
            assert!(read(bytes.as_bytes()).await.is_err(), "{bytes:?}");
        }
    }
}
