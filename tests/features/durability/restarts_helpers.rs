//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use dkvs_tests::PATIENCE;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// A connection that is kept alive. It never looks whether the server has closed it, so it meets every race.
pub(crate) struct HttpConnection(pub(crate) BufReader<TcpStream>);

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) is_last: bool,
    pub(crate) body: String,
}

/// Fails over as the clients for Python and JavaScript do: only if nothing was written.
pub(crate) struct HttpClient {
    /// The one in use comes first.
    pub(crate) servers: Vec<SocketAddr>,
    pub(crate) connection: Option<HttpConnection>,
}

impl HttpConnection {
    pub(crate) async fn open(to: SocketAddr) -> io::Result<Self> {
        Ok(Self(BufReader::new(TcpStream::connect(to).await?)))
    }

    pub(crate) async fn ask(&mut self, request: &str, body: &str) -> Response {
        let text = format!(
            "{request} HTTP/1.1\r\nhost: localhost\r\ndkvs-timeout: {}\r\ncontent-length: {}\r\n\r\n{body}",
            PATIENCE.as_secs(),
            body.len()
        );
        self.0.write_all(text.as_bytes()).await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let read = self.0.read_line(&mut head).await;
            assert!(matches!(read, Ok(1..)), "the outcome of {request} is unknown: {read:?}");
        }
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; len.map_or(0, |len| len.parse().unwrap())];
        self.0.read_exact(&mut body).await.unwrap();
        Response {
            status: head.split(' ').nth(1).unwrap().parse().unwrap(),
            is_last: head.contains("connection: close"),
            body: String::from_utf8(body).unwrap(),
        }
    }
}

impl Response {
    /// A busy machine causes such answers too.
    pub(crate) fn says_nothing_was_written(&self) -> bool {
        self.status == 503 && self.body.contains(r#""kind":"#)
    }

    pub(crate) fn says_stopping(&self) -> bool {
        self.status == 503 && self.body.contains(r#""kind":"refused""#) && self.body.contains("stopping")
    }
}

impl HttpClient {
    pub(crate) fn new(servers: &[SocketAddr], first: usize) -> Self {
        Self { servers: [&servers[first..], &servers[..first]].concat(), connection: None }
    }

    /// The body of a successful response.
    pub(crate) async fn ask(&mut self, request: &str, body: &str) -> String {
        let start = Instant::now();
        let mut refusal = None;
        while start.elapsed() < PATIENCE {
            if self.connection.is_none() {
                self.connection = HttpConnection::open(self.servers[0]).await.ok();
            }
            if let Some(connection) = &mut self.connection {
                let response = connection.ask(request, body).await;
                self.connection.take_if(|_| response.is_last);
                if !response.says_nothing_was_written() {
                    assert!((200..300).contains(&response.status), "{request}: {response:?}");
                    return response.body;
                }
                refusal = Some(response);
            }
            self.connection = None;
            self.servers.rotate_left(1);
        }
        panic!("no server takes {request}: {refusal:?}");
    }
}
