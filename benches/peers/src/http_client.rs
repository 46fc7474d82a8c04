//! Enough of HTTP/1.1 to load a server: connections that stay open, and bodies of a known length.

use std::cell::RefCell;
use std::net::SocketAddrV4;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use memchr::memmem;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A range fits, so one read usually takes the whole answer.
const BUFFER_LEN: usize = 32 << 10;

const END_OF_HEAD: &[u8] = b"\r\n\r\n";

/// Opens a connection for each request in flight.
pub(crate) struct HttpClient {
    pub(crate) server: SocketAddrV4,
    idle: RefCell<Vec<TcpStream>>,
}

impl HttpClient {
    pub(crate) async fn open(server: SocketAddrV4) -> Result<Self> {
        Ok(Self { server, idle: vec![connect(server).await?].into() })
    }

    /// Returns the body of a successful answer. `request` is a method and a target. Each header ends with CR LF.
    pub(crate) async fn ask(&self, request: &str, headers: &str, body: &str) -> Result<Bytes> {
        let idle = self.idle.borrow_mut().pop();
        let mut stream = match idle {
            Some(stream) => stream,
            None => connect(self.server).await?,
        };
        let host = self.server;
        let len = body.len();
        let message =
            format!("{request} HTTP/1.1\r\nhost: {host}\r\ncontent-length: {len}\r\n{headers}\r\n{body}");
        stream.write_all(message.as_bytes()).await?;
        let answer = read_answer(&mut stream).await.with_context(|| request.to_owned())?;
        self.idle.borrow_mut().push(stream);
        Ok(answer)
    }
}

async fn connect(server: SocketAddrV4) -> Result<TcpStream> {
    let stream = TcpStream::connect(server).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn read_answer(stream: &mut TcpStream) -> Result<Bytes> {
    let mut bytes = Vec::with_capacity(BUFFER_LEN);
    let head_len = loop {
        ensure!(stream.read_buf(&mut bytes).await? > 0, "the server has closed the connection");
        if let Some(at) = memmem::find(&bytes, END_OF_HEAD) {
            break at + END_OF_HEAD.len();
        }
    };
    let head = str::from_utf8(&bytes[..head_len])?.to_ascii_lowercase();
    ensure!(!head.contains("transfer-encoding:"), "the answer has no length");
    let body_len = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let body_len: usize = body_len.unwrap_or("0").parse()?;
    while bytes.len() < head_len + body_len {
        ensure!(stream.read_buf(&mut bytes).await? > 0, "the answer is cut short");
    }
    ensure!(head.starts_with("http/1.1 2"), "the server answers {}", String::from_utf8_lossy(&bytes));
    Ok(Bytes::from(bytes).slice(head_len..))
}
