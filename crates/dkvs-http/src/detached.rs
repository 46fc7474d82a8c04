//! Sends an endless body, a stream of server-sent events, without hyper, whose buffers take 16 KiB for each connection.
//!
//! Hyper sends only the head, as HTTP/1.0, in which a body is not chunked and ends with the connection.

use std::convert::Infallible;
use std::io;

use axum::body::Body;
use axum::http::{HeaderValue, Version, header};
use axum::response::Response;
use bytes::Bytes;
use futures::{StreamExt, stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The response extension that marks an endless body.
#[derive(Clone, Copy)]
pub(crate) struct Endless;

/// Takes the body out of an [`Endless`] response.
pub(crate) fn detach(response: &mut Response) -> Option<Body> {
    response.extensions().get::<Endless>()?;
    *response.version_mut() = Version::HTTP_10;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    let of_unknown_length = Body::from_stream(stream::empty::<Result<Bytes, Infallible>>());
    Some(std::mem::replace(response.body_mut(), of_unknown_length))
}

/// Sends the body, and returns when it ends or the client disconnects. A write fails if `stalled` completes first.
pub(crate) async fn send<F: Future<Output = ()>>(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    body: Body,
    stalled: impl Fn() -> F,
) -> io::Result<()> {
    let mut parts = body.into_data_stream();
    let mut ignored = [0; 64];
    loop {
        let part = tokio::select! {
            part = parts.next() => part,
            len = stream.read(&mut ignored) => if len? > 0 { continue } else { None },
        };
        let Some(part) = part.transpose().map_err(io::Error::other)? else { return Ok(()) };
        let write = async {
            stream.write_all(&part).await?;
            stream.flush().await
        };
        tokio::select! {
            biased;
            written = write => written?,
            () = stalled() => return Err(io::ErrorKind::TimedOut.into()),
        }
    }
}
