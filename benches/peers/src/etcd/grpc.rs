//! gRPC calls over HTTP/2, without TLS or compression.

use std::cell::Cell;
use std::net::SocketAddrV4;

use anyhow::{Context, Result, ensure};
use bytes::{Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Request, Uri};
use tokio::net::TcpStream;

/// So large that flow control never delays a reply.
const WINDOW_BYTES: u32 = 16 << 20;

/// A flag for compression, and the message's length in four bytes.
const PREFIX_LEN: usize = 5;

/// Its calls go to its TCP connections in round robin, as in etcd's own client.
pub(super) struct Channel {
    connections: Vec<Connection>,
    calls: Cell<usize>,
}

struct Connection {
    sender: SendRequest<Bytes>,
    authority: Authority,
}

/// The messages of a call that stays open.
pub(super) struct Replies {
    body: RecvStream,
    buffer: BytesMut,
    _request: SendStream<Bytes>,
}

impl Channel {
    pub(super) async fn open(server: SocketAddrV4) -> Result<Self> {
        Self::balanced(&[server]).await
    }

    /// Opens a connection to each endpoint. There must be at least one.
    pub(super) async fn balanced(endpoints: &[SocketAddrV4]) -> Result<Self> {
        let mut connections = Vec::new();
        for &endpoint in endpoints {
            connections.push(Connection::open(endpoint).await?);
        }
        Ok(Self { connections, calls: Cell::new(0) })
    }

    /// Returns the reply's message if its `grpc-status` is OK.
    pub(super) async fn call(&self, method: &'static str, message: &[u8]) -> Result<Bytes> {
        let (response, _request) = self.send(method, message, true).await?;
        let (head, mut body) = response.await?.into_parts();
        ensure!(head.status.is_success(), "{method}: HTTP status {}", head.status);
        let mut reply = Vec::new();
        while let Some(chunk) = body.data().await.transpose()? {
            body.flow_control().release_capacity(chunk.len())?;
            reply.extend_from_slice(&chunk);
        }
        // An error may come without a body, and then has its status in the headers.
        require_ok(&body.trailers().await?.unwrap_or(head.headers)).context(method)?;
        let expected = prefix(reply.len().saturating_sub(PREFIX_LEN))?;
        ensure!(reply.starts_with(&expected), "{method}: the reply is not one message");
        Ok(Bytes::from(reply).slice(PREFIX_LEN..))
    }

    /// Sends one message, and leaves the call open.
    pub(super) async fn stream(&self, method: &'static str, message: &[u8]) -> Result<Replies> {
        let (response, _request) = self.send(method, message, false).await?;
        Ok(Replies { body: response.await?.into_body(), buffer: BytesMut::new(), _request })
    }

    async fn send(
        &self,
        method: &'static str,
        message: &[u8],
        is_last: bool,
    ) -> Result<(ResponseFuture, SendStream<Bytes>)> {
        let call = self.calls.replace(self.calls.get() + 1);
        let Connection { sender, authority } = &self.connections[call % self.connections.len()];
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(authority.clone());
        let request = Request::post(uri.path_and_query(PathAndQuery::from_static(method)).build()?)
            .header(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(http::header::TE, HeaderValue::from_static("trailers"))
            .body(())?;
        let (response, mut stream) = sender.clone().ready().await?.send_request(request, false)?;
        stream.send_data([&prefix(message.len())?, message].concat().into(), is_last)?;
        Ok((response, stream))
    }
}

impl Connection {
    async fn open(server: SocketAddrV4) -> Result<Self> {
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        let mut builder = h2::client::Builder::new();
        let (sender, connection) =
            builder.initial_connection_window_size(WINDOW_BYTES).handshake(stream).await?;
        // If the connection fails, so do its calls.
        tokio::spawn(connection);
        Ok(Self { sender, authority: server.to_string().parse()? })
    }
}

impl Replies {
    pub(super) async fn next(&mut self) -> Result<Bytes> {
        loop {
            if let Some(([_, len @ ..], rest)) = self.buffer.split_first_chunk::<PREFIX_LEN>()
                && let len = usize::try_from(u32::from_be_bytes(*len))?
                && rest.len() >= len
            {
                return Ok(self.buffer.split_to(PREFIX_LEN + len).freeze().slice(PREFIX_LEN..));
            }
            let chunk = self.body.data().await.context("the stream has ended")??;
            self.body.flow_control().release_capacity(chunk.len())?;
            self.buffer.extend_from_slice(&chunk);
        }
    }
}

fn prefix(len: usize) -> Result<[u8; PREFIX_LEN]> {
    let [a, b, c, d] = u32::try_from(len)?.to_be_bytes();
    Ok([0, a, b, c, d])
}

fn require_ok(trailers: &HeaderMap) -> Result<()> {
    let text = |name| trailers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("none");
    ensure!(text("grpc-status") == "0", "grpc-status {}: {}", text("grpc-status"), text("grpc-message"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_status_of_zero_is_a_success() {
        let mut trailers = HeaderMap::new();
        assert!(require_ok(&trailers).is_err());
        for (status, is_ok) in [("14", false), ("0", true)] {
            trailers.insert("grpc-status", HeaderValue::from_static(status));
            assert_eq!(require_ok(&trailers).is_ok(), is_ok);
        }
    }
}
