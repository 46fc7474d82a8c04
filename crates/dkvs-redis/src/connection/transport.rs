//! The bytes of a connection: TCP, or any stream that a simulation provides.

use std::io;
use std::time::Duration;

use futures::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite, Interest, Ready};
use tokio::net::TcpStream;
use tokio_util::either::Either;

/// How often a connection checks whether its client has disconnected, while a command blocks and nothing reads the
/// socket. A read would notice that by itself.
pub(super) const GONE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A connection of a simulated network.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// TCP on the left, and a simulated stream on the right.
pub(crate) type Transport = Either<TcpStream, Box<dyn ByteStream>>;

/// Whether the client is known to have closed its sending side. This reads nothing, so it works only on TCP.
pub(super) fn is_read_closed(transport: &Transport) -> io::Result<bool> {
    let Either::Left(tcp) = transport else { return Ok(false) };
    let state = tcp.ready(Interest::READABLE).now_or_never().transpose()?;
    Ok(state.is_some_and(Ready::is_read_closed))
}
